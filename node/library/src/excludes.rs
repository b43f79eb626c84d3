//! The patterns of `--exclude`, with the meaning that they have for `rsync SOURCE/`.

use serde::{Deserialize, Serialize};

/// Maximum number of rules.
const RULES_MAX: usize = 4096;
/// Longest rule, in bytes.
const RULE_BYTES_MAX: usize = 1024;

/// Rules that leave paths out of a sending. The first rule that matches a path decides.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<String>", into = "Vec<String>")]
pub struct Excludes {
    texts: Vec<String>,
    rules: Vec<Rule>,
}

/// There are too many rules, or one is too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("there may be {RULES_MAX} patterns of {RULE_BYTES_MAX} bytes each")]
pub struct TooManyRules;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    includes: bool,
    /// Whether the pattern begins at the top of the source. Otherwise it may begin at any name of a path.
    is_anchored: bool,
    only_folders: bool,
    tokens: Vec<Token>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Token {
    Byte(u8),
    /// `?` or `[…]`: one of these bytes. A slash is never among them.
    OneOf(Vec<u8>),
    /// `*`: any bytes of one name.
    Star,
    /// `**`: any bytes.
    Stars,
}

impl TryFrom<Vec<String>> for Excludes {
    type Error = TooManyRules;

    /// Parses patterns. `+ ` before one makes an exception, `- ` changes nothing, and `!` drops the patterns before it.
    fn try_from(texts: Vec<String>) -> Result<Self, TooManyRules> {
        if texts.len() > RULES_MAX || texts.iter().any(|text| text.len() > RULE_BYTES_MAX) {
            return Err(TooManyRules);
        }
        let mut rules = Vec::new();
        for text in &texts {
            let includes = text.starts_with("+ ");
            let pattern = text.strip_prefix("+ ").or(text.strip_prefix("- ")).unwrap_or(text);
            if text == "!" {
                rules.clear();
            } else if let Some(folder) = pattern.strip_suffix("/***") {
                rules.push(Rule::new(includes, &format!("{folder}/")));
                rules.push(Rule::new(includes, &format!("{folder}/**")));
            } else if !pattern.is_empty() {
                rules.push(Rule::new(includes, pattern));
            }
        }
        Ok(Self { texts, rules })
    }
}

impl From<Excludes> for Vec<String> {
    fn from(excludes: Excludes) -> Self {
        excludes.texts
    }
}

impl Excludes {
    /// Whether there is no rule.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Whether the entry at `path` is left out, given that the folders above it are not.
    #[must_use]
    pub fn matches(&self, path: &str, is_folder: bool) -> bool {
        self.rules.iter().find(|rule| rule.matches(path, is_folder)).is_some_and(|rule| !rule.includes)
    }

    /// Whether the entry at `path` is left out, by itself or with a folder above it.
    pub(crate) fn covers(&self, path: &str, is_folder: bool) -> bool {
        self.matches(path, is_folder) || path.match_indices('/').any(|(end, _)| self.matches(&path[..end], true))
    }
}

impl Rule {
    fn new(includes: bool, pattern: &str) -> Self {
        let inner = pattern.strip_suffix('/').unwrap_or(pattern);
        let (is_anchored, inner) = match inner.strip_prefix('/') {
            Some(rest) => (true, rest),
            // A leading `**/` also stands for no folder at all.
            None => (false, inner.strip_prefix("**/").unwrap_or(inner)),
        };
        Self { includes, is_anchored, only_folders: pattern.ends_with('/'), tokens: tokens(inner) }
    }

    fn matches(&self, path: &str, is_folder: bool) -> bool {
        if self.only_folders && !is_folder {
            return false;
        }
        let path = path.as_bytes();
        if matches!(self.tokens.last(), Some(Token::Byte(last)) if path.last() != Some(last)) {
            return false;
        }
        // For each length, whether the tokens so far can end after that many bytes of the path.
        let mut ends: Vec<bool> =
            (0..=path.len()).map(|at| at == 0 || (!self.is_anchored && path[at - 1] == b'/')).collect();
        for token in &self.tokens {
            match token {
                Token::Star | Token::Stars => {
                    for (at, byte) in path.iter().enumerate() {
                        ends[at + 1] |= ends[at] && (*token == Token::Stars || *byte != b'/');
                    }
                }
                Token::Byte(wanted) => advance(&mut ends, path, std::slice::from_ref(wanted)),
                Token::OneOf(wanted) => advance(&mut ends, path, wanted),
            }
        }
        ends[path.len()]
    }
}

/// Moves each of the `ends` in `path` over one of the `wanted` bytes.
fn advance(ends: &mut [bool], path: &[u8], wanted: &[u8]) {
    for (at, byte) in path.iter().enumerate().rev() {
        ends[at + 1] = ends[at] && wanted.contains(byte);
    }
    ends[0] = false;
}

fn tokens(pattern: &str) -> Vec<Token> {
    // A backslash is an escape only in a pattern with wildcards.
    if !pattern.contains(['*', '?', '[']) {
        return pattern.bytes().map(Token::Byte).collect();
    }
    let mut tokens = Vec::new();
    let mut rest = pattern.as_bytes();
    loop {
        let (token, after) = match rest {
            [] => return tokens,
            [b'*', b'*', after @ ..] => (Token::Stars, after),
            [b'*', after @ ..] => (Token::Star, after),
            [b'?', after @ ..] => (one_of(&[], true), after),
            [b'[', after @ ..] => set(after).unwrap_or((Token::Byte(b'['), after)),
            [b'\\', byte, after @ ..] | [byte, after @ ..] => (Token::Byte(*byte), after),
        };
        tokens.push(token);
        rest = after;
    }
}

fn one_of(listed: &[u8], is_negated: bool) -> Token {
    Token::OneOf((0..=u8::MAX).filter(|byte| *byte != b'/' && listed.contains(byte) != is_negated).collect())
}

/// Parses the text after a `[`. Returns the token and the text after the `]`, or `None` if there is no `]`.
fn set(text: &[u8]) -> Option<(Token, &[u8])> {
    let is_negated = matches!(text.first()?, b'!' | b'^');
    let mut rest = &text[usize::from(is_negated)..];
    let mut listed = Vec::new();
    loop {
        rest = match rest {
            [] => return None,
            [b']', after @ ..] if !listed.is_empty() => return Some((one_of(&listed, is_negated), after)),
            [b'[', b':', after @ ..] => {
                let end = after.windows(2).position(|pair| pair == b":]")?;
                listed.extend((0..=u8::MAX).filter(class(&after[..end])?));
                &after[end + 2..]
            }
            [first, b'-', last, after @ ..] if *last != b']' => {
                listed.extend(*first..=*last);
                after
            }
            [b'\\', byte, after @ ..] | [byte, after @ ..] => {
                listed.push(*byte);
                after
            }
        };
    }
}

/// The test for the POSIX character class `name`.
fn class(name: &[u8]) -> Option<fn(&u8) -> bool> {
    Some(match name {
        b"alnum" => u8::is_ascii_alphanumeric,
        b"alpha" => u8::is_ascii_alphabetic,
        b"blank" => |byte| matches!(byte, b' ' | b'\t'),
        b"cntrl" => u8::is_ascii_control,
        b"digit" => u8::is_ascii_digit,
        b"graph" => u8::is_ascii_graphic,
        b"lower" => u8::is_ascii_lowercase,
        b"print" => |byte| matches!(byte, b' '..=b'~'),
        b"punct" => u8::is_ascii_punctuation,
        b"space" => u8::is_ascii_whitespace,
        b"upper" => u8::is_ascii_uppercase,
        b"xdigit" => u8::is_ascii_hexdigit,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_for_rsync() {
        for (patterns, left_out, sent) in [
            ("*.log", "a.log d/a.log .log x.log/y", "a.logs log"),
            ("/build", "build build/x", "d/build builds"),
            ("cache/", "cache/ d/cache/ cache/x", "cache d/cache"),
            ("d/*.o", "d/a.o e/d/a.o", "d/e/a.o ed/a.o"),
            ("/d/**/x", "d/e/x d/e/f/x", "d/x e/d/e/x"),
            ("**/x", "x d/x", "dx"),
            ("d/***", "d/ d/x e/d/y/z", "d dd/x"),
            ("?[0-9][!a-c][[:upper:]]", "x1dA", "x1aA x1da 1dA"),
            ("+ keep.log,- *.log", "a.log", "keep.log d/keep.log"),
            ("*.a,!,*.b", "x.b", "x.a"),
            ("a\\b,\\*x*", "a\\b *xy", "ab axy"),
        ] {
            let excludes = Excludes::try_from(patterns.split(',').map(str::to_owned).collect::<Vec<_>>());
            let excludes = excludes.expect("they are few");
            let covers = |path: &str| excludes.covers(path.trim_end_matches('/'), path.ends_with('/'));
            assert!(left_out.split(' ').all(covers) && !sent.split(' ').any(covers), "{patterns}");
        }
        assert_eq!(Excludes::try_from(vec![String::new(); RULES_MAX + 1]), Err(TooManyRules));
    }

    proptest! {
        #[test]
        fn any_pattern_can_be_matched(pattern in r"[a*?/\[\]:!\\é-]{0,12}", path in "[aé/]{0,8}") {
            Excludes::try_from(vec![pattern]).expect("it is short").covers(&path, true);
        }
    }
}

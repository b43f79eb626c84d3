//! The patterns of `--exclude`, with the meaning that they have for `rsync SOURCE/`.
//!
//! A pattern may also begin with the name of the source, as for `rsync SOURCE`. [`Excludes::within`] turns those into
//! patterns of the first kind, which are all that a receiver sees.

use serde::{Deserialize, Serialize};

/// Maximum number of rules.
const RULES_MAX: usize = 4096;
/// Longest rule, in bytes.
const RULE_BYTES_MAX: usize = 1024;

/// Rules that leave paths out of a transfer. The first rule that matches a path decides.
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

/// Which patterns apply to the name of a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameRules {
    /// All: the source is one entry among others.
    All,
    /// Only patterns that have more than stars in the name's position. A final `*` then excludes the rest of a folder,
    /// and not the folder itself.
    Specific,
    /// None: the source stands for its content.
    None,
}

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
            let (includes, pattern) = split_sign(text);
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

    /// The rules for the paths within the source `name`, or `None` if the source itself is left out.
    ///
    /// # Errors
    /// The patterns that begin with the name count twice, and may exceed the limit.
    pub fn within(&self, name: &str, is_folder: bool, which: NameRules) -> Result<Option<Self>, TooManyRules> {
        let applies = |tokens: &[Token]| match which {
            NameRules::All => true,
            NameRules::Specific => !tokens.iter().all(|token| matches!(token, Token::Star | Token::Stars)),
            NameRules::None => false,
        };
        let first =
            self.rules.iter().find(|rule| (rule.includes || applies(&rule.tokens)) && rule.matches(name, is_folder));
        if first.is_some_and(|rule| !rule.includes) {
            return Ok(None);
        }
        let mut texts = Vec::new();
        for text in &self.texts {
            texts.push(text.clone());
            let (includes, pattern) = split_sign(text);
            for (head, rest) in cuts(pattern) {
                let head = Rule::new(includes, head);
                if is_folder && applies(&head.tokens) && head.matches(name, true) {
                    texts.push(format!("{} /{rest}", if includes { '+' } else { '-' }));
                }
            }
            if texts.len() > RULES_MAX {
                return Err(TooManyRules);
            }
        }
        Self::try_from(texts).map(Some)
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

/// Whether the rule `text` makes an exception, and its pattern.
fn split_sign(text: &str) -> (bool, &str) {
    match text.split_at_checked(2) {
        Some(("+ ", pattern)) => (true, pattern),
        Some(("- ", pattern)) => (false, pattern),
        _ => (false, text),
    }
}

/// The ways to cut `pattern` into a head for the first name of a path, and a rest for the other names. A cut lies at a
/// slash, or within a `**`, which then belongs to both.
fn cuts(pattern: &str) -> Vec<(&str, &str)> {
    let pattern = pattern.strip_prefix("**/").unwrap_or(pattern);
    let mut cuts = Vec::new();
    for (at, _) in pattern.match_indices('/') {
        if at > 0 && at + 1 < pattern.len() {
            cuts.push((&pattern[..at], &pattern[at + 1..]));
        }
    }
    for (at, _) in pattern.match_indices("**") {
        cuts.push((&pattern[..at + 2], &pattern[at..]));
    }
    cuts
}

/// Moves each of the `ends` in `path` over one of the `wanted` bytes.
fn advance(ends: &mut [bool], path: &[u8], wanted: &[u8]) {
    for (at, byte) in path.iter().enumerate().rev() {
        ends[at + 1] = ends[at] && wanted.contains(byte);
    }
    ends[0] = false;
}

/// The token that no byte matches. It ends a malformed pattern.
const NOTHING: Token = Token::OneOf(Vec::new());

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
            [b'[', after @ ..] => set(after).unwrap_or((NOTHING, &[])),
            [b'\\'] => (NOTHING, &[][..]),
            [b'\\', byte, after @ ..] | [byte, after @ ..] => (Token::Byte(*byte), after),
        };
        tokens.push(token);
        rest = after;
    }
}

fn one_of(listed: &[u8], is_negated: bool) -> Token {
    Token::OneOf((0..=u8::MAX).filter(|byte| *byte != b'/' && listed.contains(byte) != is_negated).collect())
}

/// Parses the text after a `[`. Returns the token and the text after the `]`, or `None` if there is no `]` or an unknown class.
fn set(text: &[u8]) -> Option<(Token, &[u8])> {
    let is_negated = matches!(text.first()?, b'!' | b'^');
    let mut rest = &text[usize::from(is_negated)..];
    let mut listed = Vec::new();
    loop {
        if let [b']', after @ ..] = rest
            && !listed.is_empty()
        {
            return Some((one_of(&listed, is_negated), after));
        }
        if let Some((name, after)) = class_name(rest) {
            listed.extend((0..=u8::MAX).filter(class(name)?));
            rest = after;
            continue;
        }
        // The first byte of a range counts also if the range is reversed.
        let (first, after) = member(rest)?;
        listed.push(first);
        rest = after;
        if let [b'-', end @ ..] = rest
            && !end.starts_with(b"]")
        {
            let (last, after) = member(end)?;
            listed.extend(first..=last);
            rest = after;
        }
    }
}

/// The byte of a set that `text` begins with, and the text after it.
const fn member(text: &[u8]) -> Option<(u8, &[u8])> {
    match text {
        [] => None,
        [b'\\', byte, after @ ..] | [byte, after @ ..] => Some((*byte, after)),
    }
}

/// The name in the `[:NAME:]` that `text` begins with, and the text after it.
fn class_name(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let text = text.strip_prefix(b"[:")?;
    let end = text.iter().position(|byte| *byte == b']')?;
    Some((text[..end].strip_suffix(b":")?, &text[end + 1..]))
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

    fn parsed(patterns: &str) -> Excludes {
        Excludes::try_from(patterns.split(',').map(str::to_owned).collect::<Vec<_>>()).expect("they are few")
    }

    #[test]
    fn patterns_apply_to_the_name_of_the_source_too() {
        let within = |patterns, which| parsed(patterns).within("key", true, which).expect("they are few");
        for patterns in ["key", "/key", "key/", "k*", "**/key", "key/***", "+ other,key"] {
            assert_eq!(
                [NameRules::All, NameRules::Specific].map(|it| within(patterns, it)),
                [None, None],
                "{patterns}"
            );
            assert_eq!(within(patterns, NameRules::None), Some(parsed(patterns)));
        }
        assert_eq!(within("+ *.pdf,*", NameRules::All), None);
        for (patterns, which, left_out, sent) in [
            ("+ *.pdf,*", NameRules::Specific, "a.tex", "a.pdf"),
            ("key/*.pdf", NameRules::Specific, "a.pdf key/a.pdf", "d/a.pdf"),
            ("/key/d/,/e", NameRules::Specific, "d/a e", "d f/d/a"),
            ("**/key/a,k**.o", NameRules::Specific, "a b.o d/b.o", "d/a"),
            ("*/a", NameRules::Specific, "d/a", "a"),
            ("*/a", NameRules::All, "d/a a", "b"),
            ("b,+ /key/***,*", NameRules::All, "b", "a d/a"),
            ("key,key/a,!,b", NameRules::All, "b", "a"),
        ] {
            let excludes = within(patterns, which).expect("the source is sent");
            let covers = |path: &str| excludes.covers(path, false);
            assert!(left_out.split(' ').all(covers) && !sent.split(' ').any(covers), "{patterns}");
        }
    }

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
            ("Icon[,?\\,[[:foo:]],[z-a]", "z", "Icon[ x\\ f a m"),
            ("[a-\\z]", "a m z", "\\ -"),
            ("[\\a-c-x],[[:y]", "a b - x [ : y", "\\ d"),
        ] {
            let excludes = parsed(patterns);
            let covers = |path: &str| excludes.covers(path.trim_end_matches('/'), path.ends_with('/'));
            assert!(left_out.split(' ').all(covers) && !sent.split(' ').any(covers), "{patterns}");
        }
        assert_eq!(Excludes::try_from(vec![String::new(); RULES_MAX + 1]), Err(TooManyRules));
    }

    proptest! {
        #[test]
        fn any_pattern_can_be_matched(pattern in r"[a*?/\[\]:!\\é-]{0,12}", path in "[aé/]{0,8}") {
            let excludes = Excludes::try_from(vec![pattern]).expect("it is short");
            excludes.covers(&path, true);
            excludes.within("a", true, NameRules::All).expect("they are few");
        }
    }
}

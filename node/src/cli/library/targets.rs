//! The words of `--to`, and the host files of Ansible, MPI and pdsh.
//!
//! A word that is not understood is an error and never a name: `all,!pc2` must not reach everybody.

use std::{collections::BTreeSet, net::IpAddr, path::Path};

use banyan_api::send::CHOICES_MAX;

use super::lists::Lists;
use crate::cli::{
    control::parse_tag,
    exit::{Failure, Outcome, one_line},
};

/// Maximum number of different choices, and the length of a word in bytes.
const NAMES_MAX: usize = CHOICES_MAX.0;
const WORD_BYTES_MAX: usize = CHOICES_MAX.1;
/// The characters between two choices of a line.
const SEPARATORS: [char; 3] = [',', ';', '\t'];
/// Maximum number of characters that a message quotes.
const QUOTED_MAX: usize = 80;

const NO_NAME: &str = "select nodes with all, labels, 'pc-*', 'pc[01-12]', tag:KEY=VALUE, site=NAME, peer ids or @FILE";
const NO_RANGE: &str = "write a range as in pc[01-12], pc[1,3,5-7], pc[01:12] or pc[a:f]";
const TOO_MANY: &str = "there may be 4096 names of 256 bytes each; use a pattern or a tag";

/// A part of a line, or the hint for one that is not understood.
type Understood<T> = Result<T, &'static str>;

/// The choices in `words`, sorted. A word `@FILE` stands for the content of that file. Blocks.
pub(super) fn read(words: &[String], lists: &mut Lists) -> Outcome<Vec<String>> {
    let mut targets = Targets::default();
    for word in words {
        if word.trim().contains(['\r', '\n']) {
            targets.add_list(word, "the list")?;
            continue;
        }
        let mut rest = word.as_str();
        while !rest.is_empty() {
            let (part, after) = split_outside_brackets(rest, |letter| letter == ',');
            match part.trim().strip_prefix('@') {
                Some(file) => targets.add_list(&lists.read(Path::new(file))?, file)?,
                None => targets.add_line(without_comment(part), false).map_err(|hint| refusal(part, "", hint))?,
            }
            rest = after.strip_prefix(',').unwrap_or(after);
        }
    }
    if targets.0.is_empty() {
        return Err(Failure::usage("--to names no node", "give labels with commas between them, or @FILE"));
    }
    Ok(targets.0.into_iter().collect())
}

/// The failure for the `text` at `place`.
fn refusal(text: &str, place: &str, hint: &str) -> Failure {
    let text: String = text.trim().chars().take(QUOTED_MAX).collect();
    Failure::usage(one_line(&format!("the target `{text}`{place} is not understood")), hint)
}

/// The choices so far.
#[derive(Debug, Default)]
struct Targets(BTreeSet<String>);

impl Targets {
    /// Adds all hosts of the list `text`, whichever groups they are in. Messages call it `name`.
    fn add_list(&mut self, text: &str, name: &str) -> Outcome {
        let mut lists_hosts = true;
        for (index, whole) in text.replace("\r\n", "\n").split(['\r', '\n']).enumerate() {
            let refuse = |hint| refusal(whole, &format!(" in line {} of {name}", index + 1), hint);
            if whole.starts_with("#include") && whole.split_whitespace().count() == 2 {
                return Err(refuse("give each file as a separate @FILE"));
            }
            let line = without_comment(whole);
            match section(line) {
                Some(has_hosts) => lists_hosts = has_hosts,
                None if lists_hosts => self.add_line(line, true).map_err(refuse)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Adds the choices of `line`. In a list, a host may be followed by variables such as `slots=8`, which end the line.
    fn add_line(&mut self, mut line: &str, is_in_list: bool) -> Understood<()> {
        loop {
            line = line.trim_start_matches(|letter: char| letter.is_whitespace() || SEPARATORS.contains(&letter));
            if line.is_empty() {
                return Ok(());
            }
            // The value of a tag may hold spaces and brackets.
            if ["tag:", "site="].iter().any(|kind| line.trim_start_matches('"').starts_with(kind)) {
                let (word, after) = line.split_once(SEPARATORS).unwrap_or((line, ""));
                self.add(checked_group(word.trim().trim_matches('"'))?.to_owned())?;
                line = after;
                continue;
            }
            let (word, after) = split_outside_brackets(line, |it| it.is_whitespace() || SEPARATORS.contains(&it));
            let word = word.trim_matches('"');
            if !word.is_empty() {
                self.add_hosts(word)?;
            }
            let next = after.trim_start();
            let is_one_host = word != "all" && !word.contains(['*', '?']);
            if is_in_list && is_one_host && is_variable(next) {
                return Ok(());
            }
            if !next.is_empty() && !after.trim_start_matches(' ').starts_with(SEPARATORS) {
                return Err("put commas between names, and # before a comment");
            }
            line = next;
        }
    }

    /// Adds what `word` stands for: `label=PATTERN` or `[USER@]HOST[:NUMBER]`, either with ranges.
    fn add_hosts(&mut self, word: &str) -> Understood<()> {
        if word.len() > WORD_BYTES_MAX {
            return Err(TOO_MANY);
        }
        if let Some(pattern) = word.strip_prefix("label=") {
            for label in expand(pattern)? {
                if !is_pattern(&label) {
                    return Err(NO_NAME);
                }
                self.add(format!("label={label}"))?;
            }
            return Ok(());
        }
        if word.starts_with(['!', '-', '^', '&', '~']) {
            return Err("nodes cannot be excluded from a selection: list the nodes that you want");
        }
        for name in expand(word)? {
            let host = host_of(&name);
            if name.parse::<IpAddr>().is_ok() || host.parse::<IpAddr>().is_ok() {
                return Err("several nodes can share an address, so use the label; `banyan peers` lists them");
            }
            if !is_pattern(host) || host.starts_with(['-', '.']) || (host == "all" && word != "all") {
                return Err(NO_NAME);
            }
            self.add(host.to_owned())?;
        }
        Ok(())
    }

    fn add(&mut self, choice: String) -> Understood<()> {
        if choice.len() > WORD_BYTES_MAX {
            return Err(TOO_MANY);
        }
        self.0.insert(choice);
        if self.0.len() > NAMES_MAX { Err(TOO_MANY) } else { Ok(()) }
    }
}

/// `line` up to a `#` or `;` that begins it or follows a space, and without spaces at its ends.
fn without_comment(line: &str) -> &str {
    for (at, _) in line.match_indices(['#', ';']) {
        if at == 0 || line[..at].ends_with(char::is_whitespace) {
            return line[..at].trim();
        }
    }
    line.trim()
}

/// Whether the lines after the heading `line` of an inventory are hosts. `None` if it is no heading.
fn section(line: &str) -> Option<bool> {
    let title = line.strip_prefix('[')?.strip_suffix(']')?;
    match title.split_once(':') {
        None if is_word(title) => Some(true),
        Some((group, "hosts")) if is_word(group) => Some(true),
        Some((group, "vars" | "children")) if is_word(group) => Some(false),
        _ => None,
    }
}

/// Splits `text` before the first character outside of brackets for which `is_end` holds.
fn split_outside_brackets(text: &str, is_end: impl Fn(char) -> bool) -> (&str, &str) {
    let mut is_inside = false;
    for (at, letter) in text.char_indices() {
        match letter {
            '[' => is_inside = true,
            ']' => is_inside = false,
            _ if !is_inside && is_end(letter) => return text.split_at(at),
            _ => {}
        }
    }
    (text, "")
}

/// Checks a word that begins with `tag:` or `site=`.
fn checked_group(word: &str) -> Understood<&str> {
    let is_valid = match word.strip_prefix("tag:") {
        Some(tag) if tag.contains('=') => parse_tag(tag).is_ok(),
        Some(key) => parse_tag(&format!("{key}=")).is_ok(),
        None => word != "site=",
    };
    if is_valid { Ok(word) } else { Err(NO_NAME) }
}

/// `name` without the user before it, and without the port or number of processes after it.
fn host_of(name: &str) -> &str {
    let host = match name.split_once('@') {
        // The user may follow a way to log in, as in `ssh:root@pc1`.
        Some((user, host)) if user.split(':').all(is_word) => host,
        _ => name,
    };
    match host.split_once(':') {
        Some((host, number)) if number_of(number).is_some() => host,
        _ => host,
    }
}

/// Whether `text` begins with `KEY=`.
fn is_variable(text: &str) -> bool {
    text.split_once('=').is_some_and(|(key, _)| is_word(key.trim_end()))
}

fn is_word(text: &str) -> bool {
    is_pattern(text) && !text.contains(['*', '?'])
}

/// Whether `text` can be a label or a host's name, with or without wildcards.
fn is_pattern(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.*?".contains(&byte))
}

/// The names that `word` stands for: one for each combination of the members of its brackets.
fn expand(word: &str) -> Understood<Vec<String>> {
    let mut names = vec![String::new()];
    let mut rest = word;
    while let Some((before, after)) = rest.split_once('[') {
        let (ranges, after) = after.split_once(']').ok_or(NO_RANGE)?;
        let mut longer = Vec::new();
        for range in ranges.split(',') {
            for member in members(range)? {
                longer.extend(names.iter().map(|name| format!("{name}{before}{member}")));
                if longer.len() > NAMES_MAX {
                    return Err(TOO_MANY);
                }
            }
        }
        names = longer;
        rest = after;
    }
    Ok(names.into_iter().map(|name| name + rest).collect())
}

/// The members of `7`, `01-12`, `01:12`, `1:9:2` or `a:f`. Numbers have at least as many digits as the first.
fn members(range: &str) -> Understood<Vec<String>> {
    let separator = if range.contains(':') { ':' } else { '-' };
    let parts: Vec<&str> = range.split(separator).collect();
    let (first, last, step) = match parts[..] {
        [only] => (only, only, 1),
        [first, last] => (first, last, 1),
        [first, last, step] if separator == ':' => (first, last, number_of(step).ok_or(NO_RANGE)?),
        _ => return Err(NO_RANGE),
    };
    if step == 0 {
        return Err(NO_RANGE);
    }
    if let (Some(from), Some(to)) = (number_of(first), number_of(last))
        && from <= to
    {
        let numbers = (from..=to).step_by(step).take(NAMES_MAX + 1);
        return Ok(numbers.map(|number| format!("{number:0width$}", width = first.len())).collect());
    }
    let is_of_one_case = |from: u8, to: u8| {
        (from.is_ascii_lowercase() && to.is_ascii_lowercase()) || (from.is_ascii_uppercase() && to.is_ascii_uppercase())
    };
    match (first.as_bytes(), last.as_bytes()) {
        (&[from], &[to]) if from <= to && is_of_one_case(from, to) => {
            Ok((from..=to).step_by(step).map(|letter| char::from(letter).to_string()).collect())
        }
        _ => Err(NO_RANGE),
    }
}

/// The number that `text` spells with digits alone.
fn number_of(text: &str) -> Option<usize> {
    if text.starts_with('+') { None } else { text.parse().ok() }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The choices of the words, with spaces between them.
    fn of_words(words: &[&str]) -> Option<String> {
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        read(&words, &mut Lists::default()).ok().map(|names| names.join(" "))
    }

    fn of_file(bytes: impl AsRef<[u8]>) -> Option<String> {
        let dir = tempfile::tempdir().expect("a folder");
        let file = dir.path().join("hosts");
        std::fs::write(&file, bytes).expect("writes");
        of_words(&[&format!("@{}", file.display())])
    }

    #[test]
    fn targets_are_read_as_people_write_and_save_them() {
        let text = "\u{feff}# room 1\r\npc1\r\n\r\n pc2 , \"pc3\" # new\r\npc1;pc4\tpc5";
        for bytes in [text.as_bytes().to_vec(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
            assert_eq!(of_file(bytes).as_deref(), Some("pc1 pc2 pc3 pc4 pc5"));
        }
        assert_eq!(of_file("# nobody\n"), None);
        let words = [" pc4\r", "all,label=-x*,", "tag:room=Lab [2],site=north,tag:gpu"];
        assert_eq!(of_words(&words).as_deref(), Some("all label=-x* pc4 site=north tag:gpu tag:room=Lab [2]"));
    }

    #[test]
    fn ranges_stand_for_their_members() {
        for (word, names) in [
            ("gpu[08-10],pc1", "gpu08 gpu09 gpu10 pc1"),
            ("n[1,3,9-10].lab", "n1.lab n10.lab n3.lab n9.lab"),
            ("r[a:b]n[01:05:4]", "ran01 ran05 rbn01 rbn05"),
            ("root@n[1:2]:22,label=x[1-2]*", "label=x1* label=x2* n1 n2"),
        ] {
            assert_eq!(of_words(&[word]).as_deref(), Some(names), "{word}");
        }
    }

    #[test]
    fn host_files_name_their_hosts_and_nothing_else() {
        for text in [
            "a\n;x\n  ; x,y\nb ; was x, y\n# x;y",
            "[all]\na ansible_host=10.0.0.1 peers=w,x note=\"y; z\"\n[all:vars]\nx=1\n[up:children]\ny\n[db] # z\nb\tsite=north",
            "a slots=8 max_slots=16\nb slots = 2\na",
            "a:4\nb:2 ifhn=x",
            "ssh:root@a\nroot@b",
        ] {
            assert_eq!(of_file(text).as_deref(), Some("a b"), "{text}");
            assert_eq!(of_words(&[text]).as_deref(), Some("a b"), "{text}");
        }
    }

    #[test]
    fn what_is_not_understood_is_refused() {
        let words = "all,!a|all,-a|all:!a|!root@a|all but a|all site=north|all:4|web:db|room=1|tag:|tag:a b|site=|label=|a#b|\
            10.0.0.1|root@10.0.0.[1-2]|::1|a/b|ä|a[|a]|a[]|a[2-1]|a[1-b]|a[1:5:0]|a[1-2-3]|a[1-4097]|a[1-99][1-99]|\
            a[0-18446744073709551615]|a[1-3000],b[1-3000]";
        for word in words.split('|') {
            assert_eq!((of_words(&["pc1", word]), of_file(format!("pc1\n{word}"))), (None, None), "{word}");
        }
        for text in ["all:\n  hosts:\n    a:", "a\n#include more", "a\n[web:other]\nb"] {
            assert_eq!(of_file(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_list_can_be_read(text in r#"[a1é\[\]:,;#@=" \t\n-]{0,24}"#) {
            let _ = Targets::default().add_list(&text, "the list");
        }
    }
}

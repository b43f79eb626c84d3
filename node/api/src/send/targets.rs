//! Parses the selectors (*choices*) for the receivers of a transfer, and the host files of Ansible, MPI and pdsh.
//!
//! A word that is not understood is an error and never a name: `all,!pc2` must not reach everybody.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use banyan_runtime::core::check_tags;

use super::CHOICES_MAX;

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
type Parsed<T> = Result<T, &'static str>;

/// A word or line that is not understood.
#[derive(Debug)]
pub struct Refusal {
    /// Quotes the text, which may hold control characters.
    pub message: String,
    /// What to write instead.
    pub hint: &'static str,
}

/// The refusal of the `text` at `place`.
fn refusal(text: &str, place: &str, hint: &'static str) -> Refusal {
    let text: String = text.trim().chars().take(QUOTED_MAX).collect();
    Refusal { message: format!("the target `{text}`{place} is not understood"), hint }
}

/// What stands between the commas of `word`. A comma in brackets belongs to a range.
pub fn parts(mut word: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    while !word.is_empty() {
        let (part, after) = split_outside_brackets(word, |letter| letter == ',');
        parts.push(part);
        word = after.strip_prefix(',').unwrap_or(after);
    }
    parts
}

/// The choices so far.
#[derive(Debug, Default)]
pub struct Targets(BTreeSet<String>);

impl Targets {
    /// The choices, sorted.
    pub fn into_choices(self) -> Vec<String> {
        self.0.into_iter().collect()
    }

    /// Adds one of the [`parts`] of a word.
    pub fn add_part(&mut self, part: &str) -> Result<(), Refusal> {
        self.add_line(without_comment(part), false).map_err(|hint| refusal(part, "", hint))
    }

    /// Adds all hosts of the list `text`, whichever groups they are in. Messages call it `name`.
    pub fn add_list(&mut self, text: &str, name: &str) -> Result<(), Refusal> {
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
    fn add_line(&mut self, mut line: &str, is_in_list: bool) -> Parsed<()> {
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
    fn add_hosts(&mut self, word: &str) -> Parsed<()> {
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

    fn add(&mut self, choice: String) -> Parsed<()> {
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
fn checked_group(word: &str) -> Parsed<&str> {
    let is_valid = match word.strip_prefix("tag:") {
        Some(tag) => {
            let (key, value) = tag.split_once('=').unwrap_or((tag, ""));
            check_tags(&BTreeMap::from([(key.to_owned(), value.to_owned())])).is_ok()
        }
        None => word != "site=",
    };
    if is_valid { Ok(word) } else { Err(NO_NAME) }
}

/// `name` without the user before it, and without the port or number of processes after it.
fn host_of(name: &str) -> &str {
    let host = match name.split_once('@') {
        // The user may follow a login method, as in `ssh:root@pc1`.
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
fn expand(word: &str) -> Parsed<Vec<String>> {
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
fn members(range: &str) -> Parsed<Vec<String>> {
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

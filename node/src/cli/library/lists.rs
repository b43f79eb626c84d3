//! Lists that `banyan send` reads from files as people save them: in UTF-8 or UTF-16, with any line ends, and with comments.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use banyan_library::unstable::{Excludes, raw_names::escape};

use crate::cli::exit::{Exit, Failure, Outcome};

/// Size limit of a list.
const LIST_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The choices in the words of `--to`. A word `@FILE` stands for the content of that file.
pub(super) fn targets(words: &[String]) -> Outcome<Vec<String>> {
    let mut targets: Vec<String> = Vec::new();
    for word in words {
        let text = match word.trim().strip_prefix('@') {
            Some(file) => read(Path::new(file))?,
            None => word.clone(),
        };
        for line in text.split(['\r', '\n']) {
            let names = without_comment(line).split([',', ';', '\t']).map(|name| name.trim().trim_matches('"'));
            targets.extend(names.filter(|name| !name.is_empty()).map(str::to_owned));
        }
    }
    targets.sort();
    targets.dedup();
    if targets.is_empty() {
        return Err(Failure::usage("--to names no node", "give labels with commas between them, or @FILE"));
    }
    Ok(targets)
}

/// `line` up to a `#` that begins it, or follows a space.
fn without_comment(line: &str) -> &str {
    let begins = |(at, _): &(usize, &str)| *at == 0 || line[..*at].ends_with(char::is_whitespace);
    line.match_indices('#').find(begins).map_or(line, |(at, _)| &line[..at])
}

/// The `patterns`, followed by those in `files`.
pub(super) fn excludes(patterns: &[String], files: &[PathBuf]) -> Outcome<Excludes> {
    let mut all = patterns.to_vec();
    for file in files {
        let text = read(file)?;
        let lines = text.split(['\r', '\n']).filter(|line| !line.is_empty() && !line.starts_with(['#', ';']));
        all.extend(lines.map(str::to_owned));
    }
    Excludes::try_from(all).map_err(|error| Failure::usage(error.to_string(), "use wildcards"))
}

/// The text of `file`, or of the standard input for `-`. Blocks.
fn read(file: &Path) -> Outcome<String> {
    let mut bytes = Vec::new();
    let read = if file == Path::new("-") {
        io::stdin().take(LIST_BYTES_MAX + 1).read_to_end(&mut bytes)
    } else {
        File::open(file).and_then(|opened| opened.take(LIST_BYTES_MAX + 1).read_to_end(&mut bytes))
    };
    let hint = "name a text file with one entry a line";
    match read {
        Ok(read) if read as u64 <= LIST_BYTES_MAX => Ok(decode(&bytes)),
        Ok(_) => Err(Failure::usage(format!("{} has more than {LIST_BYTES_MAX} bytes", file.display()), hint)),
        Err(error) => {
            let exit = if error.kind() == io::ErrorKind::NotFound { Exit::NotFound } else { Exit::Usage };
            Err(Failure::new(exit, format!("{}: {error}", file.display()), hint))
        }
    }
}

fn decode(bytes: &[u8]) -> String {
    let utf16 = |bytes: &[u8], number: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&bytes.as_chunks().0.iter().copied().map(number).collect::<Vec<u16>>())
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => escape(rest),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_read_as_people_write_and_save_them() {
        let dir = tempfile::tempdir().expect("a folder");
        let (file, text) = (dir.path().join("hosts"), "\u{feff}# room 1\r\npc1\r\n\r\n pc2 , \"pc#3\" # new\r\npc1");
        let word = [format!("@{}", file.display()), " pc4\r".to_owned()];
        for bytes in [text.as_bytes().to_vec(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
            std::fs::write(&file, bytes).expect("writes");
            assert_eq!(targets(&word).ok(), Some(["pc#3", "pc1", "pc2", "pc4"].map(str::to_owned).to_vec()));
        }
        std::fs::write(&file, "# nobody\n").expect("writes");
        assert!(targets(&word[..1]).is_err());
    }
}

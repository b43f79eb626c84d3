//! Parses the receiver selectors of `--to`, and reads the files that they name.

use std::path::Path;

use banyan_api::send::targets::{Refusal, Targets, parts};

use super::lists::Lists;
use crate::{
    cli::render::one_line,
    client::{Failure, Outcome},
};

/// The choices in `words`, sorted. A word `@FILE` stands for the content of that file. Blocks.
pub(super) fn read(words: &[String], lists: &mut Lists) -> Outcome<Vec<String>> {
    let mut targets = Targets::default();
    for word in words {
        if word.trim().contains(['\r', '\n']) {
            targets.add_list(word, "the list")?;
            continue;
        }
        for part in parts(word) {
            match part.trim().strip_prefix('@') {
                Some(file) => targets.add_list(&lists.read(Path::new(file))?, file)?,
                None => targets.add_part(part)?,
            }
        }
    }
    let choices = targets.into_choices();
    if choices.is_empty() {
        return Err(Failure::usage("--to names no node", "give labels with commas between them, or @FILE"));
    }
    Ok(choices)
}

impl From<Refusal> for Failure {
    fn from(Refusal { message, hint }: Refusal) -> Self {
        Self::usage(one_line(&message), hint)
    }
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

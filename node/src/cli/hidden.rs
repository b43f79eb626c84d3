//! Hiding secrets on the command line.
//!
//! Every user of a machine can read command lines with `ps`. So if this program finds a password in its arguments, it
//! re-executes itself with the password in an environment variable. Other users cannot read the environment.

use std::{env, ffi::OsString, process};

use banyan_system::{platform::process::reexec, text::without_logins};

/// The prefix of the environment variables that hold hidden arguments. Each name ends with the argument's position.
const VARIABLE_PREFIX: &str = "_BANYAN_WORD_";
/// Flags whose value is secret.
const SECRET_FLAGS: [&str; 3] = ["--http-password", "--mqtt-password", "--rtmp-key"];

/// Returns the command line arguments with their secrets restored. Re-executes the program first if a secret is visible.
pub(super) fn words() -> Vec<OsString> {
    let given: Vec<OsString> = env::args_os().collect();
    // Each value is prefixed with this process's id, so that a child process ignores the variables that it inherits.
    let own = format!("{}:", process::id());
    let variable = |at: usize| env::var(format!("{VARIABLE_PREFIX}{at}")).ok()?.strip_prefix(&own).map(OsString::from);
    let words: Vec<OsString> =
        given.iter().enumerate().map(|(at, word)| variable(at).unwrap_or_else(|| word.clone())).collect();
    let shown = mask_secrets(&words);
    if given != shown {
        let hidden = words.iter().zip(&shown).enumerate().filter(|(_, (word, shown))| word != shown);
        let variables =
            hidden.map(|(at, (word, _))| (format!("{VARIABLE_PREFIX}{at}"), own.clone() + &word.to_string_lossy()));
        reexec(&shown, &variables.collect::<Vec<_>>());
    }
    words
}

/// The arguments with secrets masked. Those after `--` belong to another program and stay unchanged.
fn mask_secrets(words: &[OsString]) -> Vec<OsString> {
    let (mut is_secret, mut is_ours) = (false, true);
    let show = |word: &OsString| {
        let Some(text) = word.to_str().filter(|_| is_ours) else { return word.clone() };
        is_ours = text != "--";
        if std::mem::replace(&mut is_secret, SECRET_FLAGS.contains(&text)) {
            return "…".into();
        }
        match text.split_once('=') {
            Some((flag, _)) if SECRET_FLAGS.contains(&flag) => format!("{flag}=…").into(),
            _ => without_logins(text).into_owned().into(),
        }
    };
    words.iter().map(show).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_among_the_words_that_everybody_sees() {
        let shown = |line: &str| {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            mask_secrets(&words).iter().map(|word| word.to_string_lossy().into_owned()).collect::<Vec<_>>().join(" ")
        };
        for (line, seen) in [
            ("banyan publish cam/1 rtsp://a:b@camera/1 --mode live", "banyan publish cam/1 rtsp://camera --mode live"),
            (
                "banyan run --http-password a --http 1 --rtmp-key=b",
                "banyan run --http-password … --http 1 --rtmp-key=…",
            ),
            ("banyan run --source=cam=rtsp://a:b@camera/1", "banyan run --source=cam=rtsp://camera"),
            (
                "banyan publish cam/1 -- ffmpeg -i rtsp://a:b@camera/1",
                "banyan publish cam/1 -- ffmpeg -i rtsp://a:b@camera/1",
            ),
            ("banyan status", "banyan status"),
        ] {
            assert_eq!(shown(line), seen);
            assert_eq!(shown(seen), seen, "once is enough");
        }
    }
}

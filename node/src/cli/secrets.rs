//! Hiding secrets on the command line.
//!
//! Every user of a machine can read command lines with `ps`. So if this program finds a secret in its arguments, it
//! re-executes itself with the secret in an environment variable. Other users cannot read the environment.

use std::{env, ffi::OsString, process};

use banyan_proto::admission::without_secrets;
use banyan_system::{platform::process::reexec, text::without_logins};

use super::config::SECRETS;

/// The prefix of the environment variables that hold hidden arguments. Each name ends with the argument's position.
const VARIABLE_PREFIX: &str = "_BANYAN_WORD_";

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

/// The arguments with secrets masked: the values of secret settings, cameras' credentials, and keys and invitations in any
/// place.
fn mask_secrets(words: &[OsString]) -> Vec<OsString> {
    let is_secret_flag = |word: &str| word.strip_prefix("--").is_some_and(|key| SECRETS.contains(&key));
    let mut is_secret = false;
    let show = |word: &OsString| {
        let Some(text) = word.to_str() else { return word.clone() };
        if std::mem::replace(&mut is_secret, is_secret_flag(text)) {
            return "…".into();
        }
        match text.split_once('=') {
            Some((flag, _)) if is_secret_flag(flag) => format!("{flag}=…").into(),
            _ => without_secrets(&without_logins(text)).into_owned().into(),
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
                "banyan publish cam/1 -- ffmpeg -i rtsp://camera",
            ),
            (
                "banyan run --join a --key=b --share-key c --key-file d",
                "banyan run --join … --key=… --share-key … --key-file d",
            ),
            ("banyan status", "banyan status"),
        ] {
            assert_eq!(shown(line), seen);
            assert_eq!(shown(seen), seen, "once is enough");
        }
        for line in ["banyan join", "banyan join --", "banyan invite revoke"] {
            assert!(!shown(&format!("{line} bnyi0123456789abcdef")).contains("0123"), "{line}");
        }
    }
}

//! `banyan config from-mosquitto`: converts a mosquitto configuration to node settings. The settings never admit more than
//! mosquitto did: a listener is left out if a node cannot restrict it in the same way, or if it is not known to have served MQTT
//! at that address. Exit code 0 means the same rights on every port, and settings that a node starts with on any machine that has
//! the files.

mod conf;
mod options;
#[cfg(test)]
mod tests;
mod translate;

use std::path::PathBuf;

use banyan_broker::files::Files;
use banyan_gossip::sort;
use clap::Args;

use self::translate::{Severity, Translation};
use super::{
    check_run, file,
    settings::{self, Flags, Layer},
};
use crate::{
    cli::show::print,
    client::{Exit, Failure, Outcome},
};

#[derive(Debug, Args)]
pub(crate) struct FromMosquitto {
    /// The mosquitto.conf; the files that it includes are read too
    file: PathBuf,
    /// Also report minor differences
    #[arg(long)]
    all_notes: bool,
}

pub(super) fn convert(args: &FromMosquitto) -> Outcome {
    let conf = conf::read(&args.file)
        .map_err(|error| Failure::usage(error, "give a valid mosquitto configuration file that this user can read"))?;
    let mut translation = translate::translate(&conf);
    try_out(&mut translation);
    print(&translation.to_toml())?;
    sort::by_key(&mut translation.notes, |(severity, _)| *severity);
    let (mut faults, mut omitted) = (0, 0);
    for (severity, note) in &translation.notes {
        faults += usize::from(*severity == Severity::Fault);
        if *severity == Severity::Detail && !args.all_notes {
            omitted += 1;
        } else {
            eprintln!("note: {}", note.replace(char::is_control, " "));
        }
    }
    if omitted > 0 {
        eprintln!("note: --all-notes lists {omitted} minor differences");
    }
    if faults > 0 {
        let hint = match faults {
            1 => "the first note says why; fix that, and try the result with `banyan config check`".to_owned(),
            _ => format!("the first {faults} notes say why; fix those, and try the result with `banyan config check`"),
        };
        return Err(Failure::new(Exit::Partial, "these settings cannot replace mosquitto as they are", hint));
    }
    Ok(())
}

/// Reads the settings and their files as a node would at its start, and notes what it would refuse or read otherwise.
fn try_out(translation: &mut Translation) {
    let tried = file::parse(&translation.to_toml(), "the result")
        .and_then(|layer| settings::resolve(&Flags::default(), &Layer::new(), &layer))
        .and_then(|(run, _)| check_run(&run));
    if let Err(failure) = tried {
        translation.note(Severity::Fault, format!("a node would not start: {}", failure.view.message));
    }
    if let Some(path) = translation.file("mqtt-password-file")
        && let Ok((Some(users), _)) = (Files { passwords: Some(path.clone()), ..Files::default() }).read()
    {
        for error in users.skipped().iter().take(10) {
            translation
                .note(Severity::Fault, format!("a node would reject all clients with {}, {error}", path.display()));
        }
    }
    let Some(path) = translation.file("mqtt-acl-file") else { return };
    let Ok(acl) = conf::text_of(&path) else { return };
    let lines: Vec<&str> = acl.lines().map(str::trim).filter(|line| !line.starts_with('#')).collect();
    if lines.iter().any(|line| line.split_whitespace().take(2).eq(["pattern", "deny"])) {
        let note =
            format!("{} has `pattern deny`, which in Banyan also overrides a user's own `topic` line", path.display());
        translation.note(Severity::Fault, note);
    }
    if lines.iter().any(|line| line.contains('\t')) {
        let note =
            format!("{} has a line with a tab, which Banyan reads as a space and mosquitto does not", path.display());
        translation.note(Severity::Fault, note);
    }
}

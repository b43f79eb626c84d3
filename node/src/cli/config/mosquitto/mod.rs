//! `banyan config from-mosquitto`. The settings never admit more than mosquitto did: a listener is left out if a node cannot
//! restrict it in the same way, or if it is not known to have served MQTT at that address.

mod conf;
mod options;
#[cfg(test)]
mod tests;
mod translate;

use std::{
    io::{self, IsTerminal},
    path::PathBuf,
};

use clap::Args;

use crate::cli::{
    exit::{Exit, Failure, Outcome},
    show::print,
};

#[derive(Debug, Args)]
pub(crate) struct FromMosquitto {
    /// The mosquitto.conf; the files that it includes are read too
    file: PathBuf,
}

pub(super) fn convert(args: &FromMosquitto) -> Outcome {
    let conf = conf::read(&args.file).map_err(|error| {
        Failure::usage(error, "name a file that mosquitto starts with, and that this user may read")
    })?;
    let translation = translate::translate(&conf);
    print(&translation.to_toml())?;
    // Whoever writes the settings to a file should see the notes all the same.
    if !io::stdout().is_terminal() {
        for note in &translation.notes {
            eprintln!("note: {note}");
        }
    }
    if translation.left_out > 0 {
        let message = format!("{} of the listeners are left out", translation.left_out);
        return Err(Failure::new(
            Exit::Partial,
            message,
            "the notes say why; add to mqtt-listen those that may be open as they are",
        ));
    }
    Ok(())
}

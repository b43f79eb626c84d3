//! `banyan import`: imports retained messages from a mosquitto database.

use std::{
    fs::File,
    io::{self, ErrorKind, Read},
    net::SocketAddr,
    path::{Path, PathBuf},
    time::SystemTime,
};

use banyan_system::spawn_blocking;

use super::warn;
use crate::{
    cli::show::print,
    client::{
        Exit, Failure, Outcome,
        retained::{self, database},
    },
};

/// Largest database, in bytes. It is read into memory.
const FILE_BYTES_MAX: u64 = 2 << 30;
/// Maximum number of refused messages that are named.
const NAMED_MAX: usize = 20;

pub(in crate::cli) const EXAMPLES: &str = "EXAMPLES:
  banyan import /var/lib/mosquitto/mosquitto.db --to 127.0.0.1:1885

Stop mosquitto first, so that it saves its database. The file is only read.
Each message replaces the node's retained message on its topic.";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The database of mosquitto 1.6 or later
    file: PathBuf,
    /// An MQTT port of the node that needs neither a password nor TLS
    #[arg(long, value_name = "IP:PORT")]
    to: SocketAddr,
}

pub(in crate::cli) async fn import(args: Args) -> Outcome {
    let imported = spawn_blocking(move || copy(&args)).await;
    imported.map_err(|error| Failure::internal(error.to_string(), "run the command again"))?
}

fn copy(Args { file, to }: &Args) -> Outcome {
    let bytes = read(file).map_err(|error| {
        let exit = if error.kind() == ErrorKind::PermissionDenied { Exit::Denied } else { Exit::Usage };
        Failure::new(
            exit,
            format!("cannot read {}: {error}", file.display()),
            "give a mosquitto.db that this user can read",
        )
    })?;
    let unix_s = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let messages = database::read(&bytes, unix_s).map_err(|error| {
        let hint = "nothing is imported; a current mosquitto writes the file anew when it is started and stopped";
        Failure::usage(format!("cannot read {}: {error}", file.display()), hint)
    })?;
    let refused = retained::publish(*to, &messages).map_err(|error| {
        let exit = if error.kind() == ErrorKind::PermissionDenied { Exit::Denied } else { Exit::Unreachable };
        let hint = format!("start the node with `--mqtt {to}` and without a password, and run the command again");
        Failure::new(exit, format!("cannot publish at {to}: {error}"), hint)
    })?;
    print(&format!("imported {} of {} retained messages\n", messages.len() - refused.len(), messages.len()))?;
    for (topic, why) in refused.iter().take(NAMED_MAX) {
        warn(&format!("{:?} is not imported: {why}", topic.chars().take(200).collect::<String>()));
    }
    if refused.is_empty() {
        return Ok(());
    }
    let message = format!("the node has refused {} of the messages", refused.len());
    Err(Failure::new(Exit::Partial, message, "change the node's settings, and run the command again"))
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("it is larger than 2 GiB"));
    }
    Ok(bytes)
}

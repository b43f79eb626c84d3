//! The files that say who may connect: passwords, rights and the certificate. They are read again when they change.

use std::{
    convert::Infallible,
    fs::File,
    io::Read,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use banyan_mqtt::unstable::{Access, Acl, LineError, Passwords};
use tokio::{task::spawn_blocking, time::sleep};

use super::port::Port;
use crate::net::tls::Certificate;

/// The interval at which the files are read.
const INTERVAL: Duration = Duration::from_secs(1);
/// Largest password file or ACL file, in bytes.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The files of a server.
#[derive(Debug, Clone, Default)]
pub(crate) struct Files {
    pub(crate) passwords: Option<PathBuf>,
    pub(crate) acl: Option<PathBuf>,
    pub(crate) certificate: Option<Arc<Certificate>>,
}

impl Files {
    /// Reads the users and their rights. The error is a message for people. Blocks.
    pub(crate) fn read(&self) -> Result<(Option<Passwords>, Option<Acl>), String> {
        let users = self.passwords.as_deref().map(|path| parse(path, Passwords::parse)).transpose()?;
        Ok((users, self.acl.as_deref().map(|path| parse(path, Acl::parse)).transpose()?))
    }

    /// Applies changes of the files. `access` is in force at the beginning. A file that cannot be used changes nothing.
    pub(super) async fn watch(self, port: &Port, mut access: Access) -> Infallible {
        let (mut before, mut errors) = (None, [None, None]);
        while self.passwords.is_some() || self.acl.is_some() || self.certificate.is_some() {
            sleep(INTERVAL).await;
            let files = self.clone();
            let work =
                spawn_blocking(move || (files.read(), files.certificate.map(|certificate| certificate.reload())));
            let Ok((read, reloaded)) = work.await else { break };
            if reloaded == Some(Ok(true)) {
                tracing::info!("MQTT: the certificate has changed");
            }
            let found = [read.as_ref().err().cloned(), reloaded.and_then(Result::err).map(|error| error.to_string())];
            for error in found.iter().flatten().filter(|error| !errors.contains(&Some((*error).clone()))) {
                tracing::warn!("MQTT: {error}; what was read before stays in force");
            }
            errors = found;
            // A file that is being written may be empty or cut off, so it counts when it has been read alike twice.
            if let Ok((users, acl)) =
                before.replace(read.clone()).filter(|before| *before == read).unwrap_or(Err(String::new()))
                && (&users, &acl) != (&access.users, &access.acl)
            {
                (access.users, access.acl) = (users, acl);
                tracing::info!("MQTT: the passwords or rights have changed");
                port.with(|server, topics, now| server.set_access(topics, now, access.clone()));
            }
        }
        std::future::pending().await
    }
}

fn parse<T>(path: &Path, parse: fn(&str) -> Result<T, LineError>) -> Result<T, String> {
    let failed = |reason: &dyn std::fmt::Display| format!("cannot use {}: {reason}", path.display());
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| failed(&error))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(failed(&"it has more than 4 MiB"));
    }
    parse(&String::from_utf8_lossy(&bytes)).map_err(|error| failed(&error))
}

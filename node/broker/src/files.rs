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
use banyan_system::logging;
use banyan_transport::tls::Certificate;
use tokio::{task::spawn_blocking, time::sleep};

use super::port::Port;

/// The interval at which the files are read.
const INTERVAL: Duration = Duration::from_secs(1);
/// Largest password file or ACL file, in bytes.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The files of a server.
#[derive(Debug, Clone, Default)]
pub struct Files {
    /// The file of users and passwords.
    pub passwords: Option<PathBuf>,
    /// The file that says who may use which topics.
    pub acl: Option<PathBuf>,
    /// The certificate of the ports with TLS.
    pub certificate: Option<Arc<Certificate>>,
}

/// What the last looks at one file have found.
#[derive(Debug)]
struct Watched<T> {
    last: Option<Result<T, String>>,
    /// The error that was logged last.
    logged: Option<String>,
}

impl Files {
    /// Reads the users and their rights. The error is a message for people. Blocks.
    pub fn read(&self) -> Result<(Option<Passwords>, Option<Acl>), String> {
        Ok((self.read_passwords()?, self.read_acl()?))
    }

    fn read_passwords(&self) -> Result<Option<Passwords>, String> {
        self.passwords.as_deref().map(|path| parse(path, Passwords::parse)).transpose()
    }

    fn read_acl(&self) -> Result<Option<Acl>, String> {
        self.acl.as_deref().map(|path| parse(path, Acl::parse)).transpose()
    }

    fn reload_certificate(&self) -> Result<bool, String> {
        self.certificate
            .as_ref()
            .map_or(Ok(false), |certificate| certificate.reload().map_err(|error| error.to_string()))
    }

    /// Applies changes of the files, of each by itself. `access` is in force at the beginning. A file that cannot be used
    /// changes nothing.
    pub(super) async fn watch(self, port: &Port, mut access: Access) -> Infallible {
        let mut passwords = Watched::new();
        let mut acl = Watched::new();
        let mut certificate_error = None;
        self.log_skipped(&access);
        while self.passwords.is_some() || self.acl.is_some() || self.certificate.is_some() {
            sleep(INTERVAL).await;
            let files = self.clone();
            let work = spawn_blocking(move || (files.read_passwords(), files.read_acl(), files.reload_certificate()));
            let Ok((read_passwords, read_acl, reloaded)) = work.await else { break };
            log_once(&mut certificate_error, reloaded.as_ref().err());
            if reloaded == Ok(true) {
                logging::info!("MQTT: the certificate has changed");
            }
            let has_new_users = passwords.update(read_passwords, &mut access.users);
            let has_new_rights = acl.update(read_acl, &mut access.acl);
            if has_new_users {
                self.log_skipped(&access);
            }
            if has_new_users || has_new_rights {
                logging::info!("MQTT: the passwords or rights have changed");
                port.with(|server, topics, now| server.set_access(topics, now, access.clone()));
            }
        }
        std::future::pending().await
    }

    fn log_skipped(&self, access: &Access) {
        if let (Some(path), Some(users)) = (&self.passwords, &access.users)
            && let Some(first) = users.skipped().first()
        {
            logging::warn!(lines = users.skipped().len(), "MQTT: skipped in {}: {first}", path.display());
        }
    }
}

impl<T: Clone + PartialEq> Watched<T> {
    const fn new() -> Self {
        Self { last: None, logged: None }
    }

    /// Takes the result of another look. Returns whether it has replaced what is `in_force`.
    fn update(&mut self, read: Result<T, String>, in_force: &mut T) -> bool {
        log_once(&mut self.logged, read.as_ref().err());
        // A file that is being written may be empty or cut off, so it counts when it has been read alike twice.
        let is_steady = self.last.as_ref() == Some(&read);
        match self.last.insert(read) {
            Ok(contents) if is_steady && contents != in_force => {
                in_force.clone_from(contents);
                true
            }
            _ => false,
        }
    }
}

/// Logs the `error` of a file, unless it is the one that was `logged` at the last look.
fn log_once(logged: &mut Option<String>, error: Option<&String>) {
    if let Some(error) = error
        && logged.as_ref() != Some(error)
    {
        logging::warn!("MQTT: {error}; what was read before from this file stays in force");
    }
    *logged = error.cloned();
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

//! The MQTT server's access files: passwords, ACL and certificate. They are reloaded when they change.

use std::{
    convert::Infallible,
    fs::File,
    io::Read,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use banyan_mqtt::{Access, Acl, LineError, Passwords};
use banyan_runtime::settings_file::{note_certificate, note_reading};
use banyan_system::{logging, problems::Problems, spawn_blocking};
use banyan_transport::tls::Certificate;
use tokio::time::sleep;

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

/// The results of the last reads of one file.
#[derive(Debug)]
struct Watched<T> {
    /// The setting that names the file.
    setting: &'static str,
    last: Option<Result<T, String>>,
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
    /// changes nothing, and is a problem of the node.
    pub(super) async fn watch(self, port: &Port, mut access: Access) -> Infallible {
        let problems = &port.hub.problems;
        let mut passwords = Watched::new("mqtt-password-file");
        let mut acl = Watched::new("mqtt-acl-file");
        self.log_skipped(&access);
        while self.passwords.is_some() || self.acl.is_some() || self.certificate.is_some() {
            sleep(INTERVAL).await;
            let files = self.clone();
            let work = spawn_blocking(move || (files.read_passwords(), files.read_acl(), files.reload_certificate()));
            let Ok((read_passwords, read_acl, reloaded)) = work.await else { break };
            if reloaded == Ok(true) {
                logging::info!("MQTT: the certificate has changed");
            }
            // The certificate has replaced itself.
            note_certificate(problems, "mqtt-cert-file", reloaded.err().as_deref());
            let has_new_users = passwords.update(problems, read_passwords, &mut access.users);
            let has_new_rights = acl.update(problems, read_acl, &mut access.acl);
            if has_new_users {
                self.log_skipped(&access);
            }
            if has_new_users || has_new_rights {
                logging::info!("MQTT: the passwords or permissions have changed");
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
    const fn new(setting: &'static str) -> Self {
        Self { setting, last: None }
    }

    /// Takes the result of another read. Returns whether it has replaced what is `in_force`.
    fn update(&mut self, problems: &Problems, read: Result<T, String>, in_force: &mut T) -> bool {
        // A file that is being written may be empty or cut off, so it counts when two reads in a row are equal.
        let is_steady = self.last.as_ref() == Some(&read);
        let read = self.last.insert(read);
        if !is_steady {
            return false;
        }
        note_reading(problems, self.setting, read.as_ref().err().map(String::as_str));
        match read {
            Ok(contents) if contents != in_force => {
                in_force.clone_from(contents);
                true
            }
            _ => false,
        }
    }
}

fn parse<T>(path: &Path, parse: fn(&str) -> Result<T, LineError>) -> Result<T, String> {
    let failed = |reason: &dyn std::fmt::Display| format!("cannot use {}: {reason}", path.display());
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| failed(&error))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(failed(&"it is larger than 4 MiB"));
    }
    parse(&String::from_utf8_lossy(&bytes)).map_err(|error| failed(&error))
}

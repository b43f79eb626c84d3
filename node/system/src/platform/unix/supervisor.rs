//! Notifies a supervisor such as systemd that the node is ready and alive, using the sd_notify(3) protocol.
//!
//! The crate `sd-notify` sends on a blocking socket, so a supervisor that does not read would stop the node.

use std::{
    env, io,
    os::unix::net::{SocketAddr, UnixDatagram},
    process,
    time::Duration,
};

use rustix::fs::fstat;

/// The socket of the supervisor, if there is one.
#[derive(Debug)]
pub struct Supervisor(Option<(UnixDatagram, SocketAddr)>);

impl Supervisor {
    /// The supervisor that `NOTIFY_SOCKET` names.
    pub fn from_environment() -> Self {
        let open = |name: String| -> io::Result<_> {
            let address = match name.strip_prefix('@') {
                Some(name) => abstract_name(name)?,
                None => SocketAddr::from_pathname(&name)?,
            };
            let socket = UnixDatagram::unbound()?;
            socket.set_nonblocking(true)?;
            Ok((socket, address))
        };
        Self(env::var("NOTIFY_SOCKET").ok().and_then(|name| open(name).ok()))
    }

    /// Sends a state: `READY=1`, `WATCHDOG=1`, `STOPPING=1`, …
    pub fn tell(&self, state: &str) {
        if let Some((socket, address)) = &self.0 {
            // Best effort: never block on a supervisor that is not reading.
            let _ = socket.send_to_addr(state.as_bytes(), address);
        }
    }

    /// The interval for watchdog messages: half of the supervisor's timeout.
    pub fn watchdog(&self) -> Option<Duration> {
        self.0.as_ref()?;
        let number = |name| env::var(name).ok()?.parse::<u64>().ok();
        let meant = number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(process::id()));
        let usec = number("WATCHDOG_USEC").filter(|usec| meant && *usec > 0)?;
        Some(Duration::from_micros(usec / 2))
    }
}

/// The address of a socket in the abstract namespace.
#[cfg(target_os = "linux")]
fn abstract_name(name: &str) -> io::Result<SocketAddr> {
    <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name)
}

#[cfg(not(target_os = "linux"))]
fn abstract_name(_: &str) -> io::Result<SocketAddr> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Whether standard error is the systemd journal, that is, whether `JOURNAL_STREAM` holds its device and inode.
pub fn is_journal() -> bool {
    let named = env::var("JOURNAL_STREAM").unwrap_or_default();
    fstat(io::stderr()).is_ok_and(|stderr| named == format!("{}:{}", stderr.st_dev, stderr.st_ino))
}

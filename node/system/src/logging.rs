//! The macros of `tracing`, with targets below `banyan_node`.
//!
//! Users name targets in their log filters, and read them in JSON logs. So a target does not depend on which crate holds the
//! code: `banyan_transport::host` logs as `banyan_node::net::host`.

pub use tracing;

pub use crate::{log_debug as debug, log_error as error, log_info as info, log_warn as warn};

/// Maximum length of a target, in bytes. A longer one fails the build.
const TARGET_BYTES_MAX: usize = 80;

/// The beginnings of module paths, each with what replaces it in a target. The first match counts.
const PREFIXES: [(&str, &str); 12] = [
    ("banyan_api::logs", "banyan_node::logs"),
    ("banyan_api", "banyan_node::api"),
    ("banyan_broker", "banyan_node::mqtt"),
    ("banyan_files", "banyan_node::net"),
    ("banyan_runtime", "banyan_node::net"),
    ("banyan_system::platform", "banyan_node::platform"),
    ("banyan_system", "banyan_node::net"),
    ("banyan_transport", "banyan_node::net"),
    ("banyan_video::ingest::flv", "banyan_node::rtmp::publication"),
    ("banyan_video::ingest::permanent", "banyan_node::cli::cameras"),
    ("banyan_video::share", "banyan_node::api::share::sessions"),
    ("banyan_video", "banyan_node"),
];

/// The log target of a module, computed while compiling.
#[derive(Debug)]
pub struct Target {
    bytes: [u8; TARGET_BYTES_MAX],
    length: usize,
}

impl Target {
    /// The target of the module with the path `module`.
    pub const fn of(module: &str) -> Self {
        let module = module.as_bytes();
        let target = Self { bytes: [0; TARGET_BYTES_MAX], length: 0 };
        let mut index = 0;
        while index < PREFIXES.len() {
            let (prefix, replacement) = PREFIXES[index];
            if starts_with(module, prefix.as_bytes()) {
                return target.append(replacement.as_bytes()).append(module.split_at(prefix.len()).1);
            }
            index += 1;
        }
        target.append(module)
    }

    /// The target as text.
    pub const fn as_str(&self) -> &str {
        match str::from_utf8(self.bytes.split_at(self.length).0) {
            Ok(text) => text,
            Err(_) => panic!("a path is cut only after a prefix in ASCII"),
        }
    }

    const fn append(mut self, bytes: &[u8]) -> Self {
        self.bytes.split_at_mut(self.length).1.split_at_mut(bytes.len()).0.copy_from_slice(bytes);
        self.length += bytes.len();
        self
    }
}

const fn starts_with(text: &[u8], prefix: &[u8]) -> bool {
    let mut index = 0;
    while index < prefix.len() && index < text.len() && text[index] == prefix[index] {
        index += 1;
    }
    index == prefix.len()
}

/// The log target of the calling module.
#[macro_export]
macro_rules! log_target {
    () => {{
        const TARGET: &str = $crate::logging::Target::of(module_path!()).as_str();
        TARGET
    }};
}

/// As `tracing::debug!`.
#[macro_export]
macro_rules! log_debug {
    ($($event:tt)+) => { $crate::logging::tracing::debug!(target: $crate::log_target!(), $($event)+) };
}

/// As `tracing::info!`.
#[macro_export]
macro_rules! log_info {
    ($($event:tt)+) => { $crate::logging::tracing::info!(target: $crate::log_target!(), $($event)+) };
}

/// As `tracing::warn!`.
#[macro_export]
macro_rules! log_warn {
    ($($event:tt)+) => { $crate::logging::tracing::warn!(target: $crate::log_target!(), $($event)+) };
}

/// As `tracing::error!`.
#[macro_export]
macro_rules! log_error {
    ($($event:tt)+) => { $crate::logging::tracing::error!(target: $crate::log_target!(), $($event)+) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_target_is_below_banyan_node() {
        for (module, target) in [
            ("banyan_transport::host::swarm", "banyan_node::net::host::swarm"),
            ("banyan_files::library", "banyan_node::net::library"),
            ("banyan_system::platform::unix::local", "banyan_node::platform::unix::local"),
            ("banyan_broker", "banyan_node::mqtt"),
            ("banyan_video::rtsp", "banyan_node::rtsp"),
            ("banyan_node::cli", "banyan_node::cli"),
        ] {
            assert_eq!(Target::of(module).as_str(), target);
        }
        assert_eq!(log_target!(), "banyan_node::net::logging::tests");
    }
}

//! The delay by which the HTTP, RTSP, RTMP and MQTT ports slow down the brute-force guessing of passwords and keys.

use std::time::Duration;

/// The delay before a wrong password or key is rejected.
pub const WRONG_SECRET_DELAY: Duration = Duration::from_secs(1);

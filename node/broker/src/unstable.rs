//! Methods of released types for the other crates of this workspace only. They may change in any release.
//!
//! They are in traits, so that programs do not see them. Each calls the private method of the same name.

use crate::{Mqtt, MqttListenError, Settings, listen::Listen};

/// More methods of [`Mqtt`].
pub trait MqttExt: Sized {
    /// Listens on several ports.
    fn bind_all(
        first: Listen,
        others: &[Listen],
        settings: Settings,
    ) -> impl Future<Output = Result<Self, MqttListenError>> + Send;
}

impl MqttExt for Mqtt {
    fn bind_all(
        first: Listen,
        others: &[Listen],
        settings: Settings,
    ) -> impl Future<Output = Result<Self, MqttListenError>> + Send {
        Self::bind_all(first, others, settings)
    }
}

//! Methods of released types for the other crates of this workspace only. They may change in any release.
//!
//! They are in traits, so that programs do not see them. Each calls the private method of the same name.

use crate::{http::Http, live::Audience};

/// More methods of [`Http`].
pub trait HttpExt {
    /// Counts the port's viewers in `audience`, and admits its passes.
    fn audience(self, audience: Audience) -> Self;
}

impl HttpExt for Http {
    fn audience(self, audience: Audience) -> Self {
        Self::audience(self, audience)
    }
}

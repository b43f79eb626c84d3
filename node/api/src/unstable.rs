//! Methods of released types for the other crates of this workspace only. They may change in any release.
//!
//! They are in traits, so that programs do not see them. Each calls the private method of the same name.

use crate::{http::Http, live::Audience, tokens::Tokens};

/// More methods of [`Http`].
pub trait HttpExt {
    /// Counts the port's viewers in `audience`, and admits its passes.
    fn audience(self, audience: Audience) -> Self;

    /// Admits the programs that have one of `tokens`, and nobody who has neither that nor the password.
    fn tokens(self, tokens: Option<Tokens>) -> Self;
}

impl HttpExt for Http {
    fn audience(self, audience: Audience) -> Self {
        Self::audience(self, audience)
    }

    fn tokens(self, tokens: Option<Tokens>) -> Self {
        Self::tokens(self, tokens)
    }
}

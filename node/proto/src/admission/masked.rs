//! Masking secrets in text.

use std::borrow::Cow;

use super::{invite, key};

/// A word that begins like a secret is masked if it is longer than this.
const UNMASKED_LENGTH_MAX: usize = 12;

/// Masks the mesh keys and invitations in `text`, for messages and logs. Only their first letters and lengths remain.
#[must_use]
pub fn without_secrets(text: &str) -> Cow<'_, str> {
    let first = |text: &str| [key::PREFIX, invite::PREFIX].iter().filter_map(|prefix| text.find(*prefix)).min();
    if first(text).is_none() {
        return text.into();
    }
    let (mut shown, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(at) = first(rest) {
        let (before, found) = rest.split_at(at);
        let end = found.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(found.len());
        let secret = end > UNMASKED_LENGTH_MAX;
        shown.push_str(before);
        shown.push_str(&found[..if secret { key::PREFIX.len() } else { end }]);
        if secret {
            shown.push_str(&format!("… ({end} characters)"));
        }
        rest = &found[end..];
    }
    (shown + rest).into()
}

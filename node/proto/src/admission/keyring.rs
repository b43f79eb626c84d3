//! The keys and invitations that a node knows.

use std::{collections::BTreeMap, str::FromStr};

use super::{Fingerprint, InvalidKey, Invite, InviteId, MeshKey, key::trim_quotes};

/// Maximum number of keys that a node accepts.
pub const KEYS_MAX: usize = 8;
/// Maximum number of open invitations.
pub const INVITES_MAX: usize = 256;

/// The keys that a node accepts. The node uses the first key. A node without any key is open.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Keyring {
    keys: Vec<MeshKey>,
    invites: BTreeMap<InviteId, Invite>,
}

/// Why a keyring was not changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyringError {
    /// The keyring is full.
    #[error("at most {KEYS_MAX} keys can be accepted")]
    TooManyKeys,
    /// The key is accepted already.
    #[error("key {0} is accepted already")]
    Known(Fingerprint),
    /// No such key is accepted.
    #[error("no key {0} is accepted")]
    Unknown(Fingerprint),
    /// The key is the one in use.
    #[error("key {0} is in use")]
    InUse(Fingerprint),
    /// The limit of open invitations is reached.
    #[error("at most {INVITES_MAX} invitations can wait to be used")]
    TooManyInvites,
    /// The invitation is used up, or has expired.
    #[error("the invitation is used up, or has expired")]
    Spent,
}

/// The reason why a text is not a list of keys. The error never quotes the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKeys {
    /// A word in the text is not a key.
    #[error("line {line}: {reason}; there is a word of {length} characters")]
    Key {
        /// The line, from 1.
        line: usize,
        /// The reason why the word is not a key.
        reason: InvalidKey,
        /// The word's length in characters.
        length: usize,
    },
    /// The text has a duplicate key, or too many keys.
    #[error("line {line}: {reason}")]
    Keyring {
        /// The line, from 1.
        line: usize,
        /// The reason why the keyring refused the key.
        reason: KeyringError,
    },
    /// The text is empty, or has only comments.
    #[error("it holds no key")]
    Empty,
}

/// First line of the files that Banyan writes.
const FILE_HEADER: &str = "# Mesh keys of Banyan: the first is used, all are accepted.";

/// Parses keys from a file or an environment variable: one key per line, the key in use first. `#` begins a comment. Line
/// ends, quotes and a byte-order mark around a key are ignored.
impl FromStr for Keyring {
    type Err = InvalidKeys;

    fn from_str(text: &str) -> Result<Self, InvalidKeys> {
        let mut ring = Self::default();
        // A file that was copied into a variable may have lost its line breaks. Remove the header, so that it does not
        // comment out the keys.
        for (index, line) in text.replace(FILE_HEADER, "").lines().enumerate() {
            let number = index + 1;
            for word in line.split('#').next().unwrap_or_default().split_whitespace().map(trim_quotes) {
                let invalid = |reason| InvalidKeys::Key { line: number, reason, length: word.chars().count() };
                if !word.is_empty() {
                    let key = word.parse().map_err(invalid)?;
                    let refused = |reason| InvalidKeys::Keyring { line: number, reason };
                    ring.install(key).map_err(refused)?;
                }
            }
        }
        if ring.keys.is_empty() { Err(InvalidKeys::Empty) } else { Ok(ring) }
    }
}

impl From<MeshKey> for Keyring {
    fn from(key: MeshKey) -> Self {
        Self { keys: vec![key], invites: BTreeMap::new() }
    }
}

impl Keyring {
    /// Formats the keys as text that [`Keyring::from_str`] can parse.
    #[must_use]
    pub fn to_text(&self) -> String {
        self.keys.iter().fold(format!("{FILE_HEADER}\n"), |text, key| text + &key.to_text() + "\n")
    }

    /// A keyring that accepts all `keys` and uses the first.
    ///
    /// # Errors
    /// [`KeyringError::TooManyKeys`], or [`KeyringError::Known`] for a duplicate key.
    pub fn new(keys: impl IntoIterator<Item = MeshKey>) -> Result<Self, KeyringError> {
        let mut ring = Self::default();
        keys.into_iter().try_for_each(|key| ring.install(key))?;
        Ok(ring)
    }

    /// The keys, the one in use first.
    #[must_use]
    pub fn keys(&self) -> &[MeshKey] {
        &self.keys
    }

    /// Adds an accepted key. In an empty keyring it also becomes the key in use.
    ///
    /// # Errors
    /// [`KeyringError::TooManyKeys`], [`KeyringError::Known`].
    pub fn install(&mut self, key: MeshKey) -> Result<(), KeyringError> {
        if self.keys.contains(&key) {
            return Err(KeyringError::Known(key.fingerprint()));
        }
        if self.keys.len() >= KEYS_MAX {
            return Err(KeyringError::TooManyKeys);
        }
        self.keys.push(key);
        Ok(())
    }

    /// Makes an accepted key the key in use.
    ///
    /// # Errors
    /// [`KeyringError::Unknown`].
    pub fn select(&mut self, key: Fingerprint) -> Result<(), KeyringError> {
        let position = self.position(key)?;
        self.keys[..=position].rotate_right(1);
        Ok(())
    }

    /// Removes an accepted key.
    ///
    /// # Errors
    /// [`KeyringError::Unknown`], [`KeyringError::InUse`].
    pub fn remove(&mut self, key: Fingerprint) -> Result<(), KeyringError> {
        match self.position(key)? {
            0 => Err(KeyringError::InUse(key)),
            position => {
                self.keys.remove(position);
                Ok(())
            }
        }
    }

    fn position(&self, key: Fingerprint) -> Result<usize, KeyringError> {
        self.keys.iter().position(|known| known.fingerprint() == key).ok_or(KeyringError::Unknown(key))
    }

    /// The fingerprints of the keys, that of the key in use first.
    #[must_use]
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        self.keys.iter().map(MeshKey::fingerprint).collect()
    }

    /// Whether this keyring admits every node that a keyring with the keys `before` admitted. An empty `before` admitted anybody.
    #[must_use]
    pub fn accepts_all(&self, before: &[Fingerprint]) -> bool {
        before.is_empty() == self.keys.is_empty() && before.iter().all(|key| self.position(*key).is_ok())
    }

    /// Whether an invitation that was issued under the keys `before` is still valid: none of them was removed, and the same key
    /// is in use. Otherwise it could hand the new key to a machine that the change was meant to lock out.
    #[must_use]
    pub fn honours_invites_from(&self, before: &[Fingerprint]) -> bool {
        self.accepts_all(before) && self.keys.first().map(MeshKey::fingerprint).as_ref() == before.first()
    }

    /// Drops the invitations of `before`, an earlier state of this keyring, if the keys have changed so that they
    /// [no longer hold](Self::honours_invites_from).
    pub fn end_invites_of(&mut self, before: &Self) {
        if !self.honours_invites_from(&before.fingerprints()) {
            self.revoke(|id| before.invites.contains_key(id));
        }
    }

    /// Drops the invitations whose ids are selected.
    pub fn revoke(&mut self, is_selected: impl Fn(&InviteId) -> bool) {
        self.invites.retain(|id, _| !is_selected(id));
    }

    /// The invitations, by id.
    #[must_use]
    pub const fn invites(&self) -> &BTreeMap<InviteId, Invite> {
        &self.invites
    }

    /// Stores an invitation, and drops the expired ones.
    ///
    /// # Errors
    /// [`KeyringError::TooManyInvites`].
    pub fn invite(&mut self, id: InviteId, invite: Invite, now_ms: u64) -> Result<(), KeyringError> {
        self.invites.retain(|_, known| known.expires_ms > now_ms);
        if self.invites.len() >= INVITES_MAX {
            return Err(KeyringError::TooManyInvites);
        }
        self.invites.insert(id, invite);
        Ok(())
    }

    /// The invitation `id`, if it is still valid.
    #[must_use]
    pub fn invited(&self, id: InviteId, now_ms: u64) -> Option<&Invite> {
        self.invites.get(&id).filter(|invite| invite.expires_ms > now_ms && invite.uses > 0)
    }

    /// Consumes one use of an invitation.
    ///
    /// # Errors
    /// [`KeyringError::Spent`].
    pub fn redeem(&mut self, id: InviteId, now_ms: u64) -> Result<(), KeyringError> {
        self.invited(id, now_ms).ok_or(KeyringError::Spent)?;
        if let Some(invite) = self.invites.get_mut(&id) {
            invite.uses -= 1;
        }
        self.invites.retain(|_, invite| invite.uses > 0);
        Ok(())
    }
}

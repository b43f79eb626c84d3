//! Invitations: tokens that give a new node the mesh's addresses and key, with limited uses and lifetime.

use std::{fmt, str::FromStr};

use banyan_gossip::{MeshName, PeerId};
use serde::{Deserialize, Serialize};

use super::key::{InvalidKey, checked_text, from_checked_text, trim_quotes};

/// First characters of a token's text.
pub(super) const PREFIX: &str = "bnyi";
/// Maximum size of a token before its encoding as text, in bytes.
const TOKEN_BYTES_MAX: usize = 1024;
/// Maximum number of addresses in a token.
const ADDRESSES_MAX: usize = 8;

/// The id of an invitation. Never zero.
pub type InviteId = [u8; 8];

/// The text by which commands name an invitation: 16 hexadecimal digits. It is no secret.
#[must_use]
pub fn invite_id_text(id: InviteId) -> String {
    format!("{:016x}", u64::from_be_bytes(id))
}

/// Parses an [`invite_id_text`].
#[must_use]
pub fn parse_invite_id(text: &str) -> Option<InviteId> {
    if text.len() != 16 || !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    u64::from_str_radix(text, 16).ok().map(u64::to_be_bytes)
}

/// The inviting node's record of an invitation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invite {
    /// The secret that the invited node must prove it knows.
    #[serde(with = "serde_bytes")]
    pub secret: [u8; 32],
    /// The expiry, in milliseconds since 1970.
    pub expires_ms: u64,
    /// The number of nodes that the invitation still admits.
    pub uses: u32,
}

/// The invited node's copy of an invitation. Its text form consists of letters and digits.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The mesh to join.
    pub mesh: MeshName,
    /// The node that invites.
    pub inviter: PeerId,
    /// The inviting node's addresses.
    pub addresses: Vec<String>,
    /// The id of the invitation.
    pub id: InviteId,
    /// The secret that the invited node must prove it knows.
    #[serde(with = "serde_bytes")]
    pub secret: [u8; 32],
}

/// The error for a text that is not a valid token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidToken {
    /// The text does not begin with `bnyi`.
    #[error("an invitation begins with {PREFIX}")]
    Prefix,
    /// The text is cut off, or of another version.
    #[error("the invitation is not complete")]
    Form,
    /// The checksum differs.
    #[error("the invitation is mistyped: its checksum differs")]
    Checksum,
}

impl Token {
    /// Whether `text` is meant to be a token, even if it is cut off or mistyped.
    #[must_use]
    pub fn resembles(text: &str) -> bool {
        !matches!(text.parse::<Self>(), Err(InvalidToken::Prefix))
    }

    /// A token with as many of `addresses` as fit.
    #[must_use]
    pub fn new(mesh: MeshName, inviter: PeerId, addresses: Vec<String>, id: InviteId, secret: [u8; 32]) -> Self {
        let mut token = Self { mesh, inviter, addresses, id, secret };
        token.addresses.truncate(ADDRESSES_MAX);
        while token.encode().len() > TOKEN_BYTES_MAX {
            token.addresses.pop();
        }
        token
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        ciborium::into_writer(self, &mut bytes).expect("writing to memory does not fail");
        bytes
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}", checked_text(&self.encode()))
    }
}

/// Omits the secret.
impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { mesh, inviter, addresses, .. } = self;
        write!(f, "Token {{ mesh: {mesh}, inviter: {inviter}, addresses: {addresses:?} }}")
    }
}

impl FromStr for Token {
    type Err = InvalidToken;

    /// Parses a token. Line breaks and spaces, which mail programs and terminals insert, are ignored.
    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let text: String = text.split_whitespace().map(trim_quotes).collect();
        let text = text.strip_prefix(PREFIX).ok_or(InvalidToken::Prefix)?;
        let bytes = from_checked_text(text, TOKEN_BYTES_MAX).map_err(|error| match error {
            InvalidKey::Checksum => InvalidToken::Checksum,
            InvalidKey::Prefix | InvalidKey::Form => InvalidToken::Form,
        })?;
        let token: Self = ciborium::from_reader(&bytes[..]).map_err(|_| InvalidToken::Form)?;
        let good = token.addresses.len() <= ADDRESSES_MAX && token.id != InviteId::default();
        good.then_some(token).ok_or(InvalidToken::Form)
    }
}

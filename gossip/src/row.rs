//! A peer's row in the peer table: its own description of itself.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Label, Participation, PeerId, TrackDigest, TrackKey, TrackName};

/// Largest encoded row, in bytes.
pub const ROW_BYTES_MAX: usize = 4096;
/// Maximum number of addresses in a row.
pub const ADDRESSES_MAX: usize = 8;
/// Longest address, in bytes.
pub const ADDRESS_BYTES_MAX: usize = 128;
/// Maximum number of tags in a row.
pub const TAGS_MAX: usize = 16;
/// Longest key of a tag, in bytes.
pub const TAG_KEY_BYTES_MAX: usize = 32;
/// Longest value of a tag, in bytes.
pub const TAG_VALUE_BYTES_MAX: usize = 64;
/// Maximum size of all tracks of a row, in bytes; see [`TrackEntry::budget`].
pub const TRACKS_BUDGET_BYTES: usize = 2048;
/// Longest site name, in bytes.
pub const SITE_BYTES_MAX: usize = 64;
/// Longest topic advertisement, in bytes.
pub const TOPICS_BYTES_MAX: usize = 144;
/// Maximum number of tracks in a row's [roll call](Row::roll_call).
pub(crate) const ROLL_CALL_MAX: usize = 16;
/// Maximum number of mesh keys in a row.
pub(crate) const MESH_KEYS_MAX: usize = 8;
/// Longest program version, in bytes.
const VERSION_BYTES_MAX: usize = 16;

/// A peer's description of itself. Only its owner writes it, and always as a whole.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Row {
    /// The owner.
    pub peer: PeerId,
    /// The owner's incarnation. It grows at each restart, and each time that the owner refutes a suspicion.
    pub incarnation: u64,
    /// Grows with each op (signed gossip update) of the owner within an incarnation.
    pub version: u64,
    /// Whether the owner is in the mesh or has left.
    pub presence: Presence,
    /// The peer's human-readable name.
    pub label: Option<Label>,
    /// Listener addresses as multiaddrs, without the `/p2p/…` part; best first.
    pub addresses: Vec<String>,
    /// Free-form tags.
    pub tags: BTreeMap<String, String>,
    /// Slots that the peer offers over all tracks.
    pub capacity: u16,
    /// Slots still free over all tracks.
    pub free: u16,
    /// Whether the peer relays tracks that it does not follow.
    #[serde(default, skip_serializing_if = "RelayPolicy::is_default")]
    pub relay: RelayPolicy,
    /// Tracks that the peer publishes, subscribes to or relays: as many as fit.
    pub tracks: BTreeMap<TrackName, TrackEntry>,
    /// The peer's library, if it offers one.
    pub library: Option<LibraryDigest>,
    /// The peer's upload bandwidth in bytes a second. It is estimated from probes and from traffic; `None` until then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uplink: Option<u64>,
    /// A digest of all the peer's tracks. It is empty if `tracks` lists them all.
    #[serde(default, skip_serializing_if = "TrackDigest::is_empty")]
    pub more: TrackDigest,
    /// Whether the peer may follow or relay tracks that neither `tracks` nor `more` names.
    #[serde(rename = "s", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_sparse: bool,
    /// A *roll call*: the tracks that the peer publishes and asks every member to list in its own row.
    #[serde(rename = "r", default, skip_serializing_if = "Vec::is_empty")]
    pub roll_call: Vec<TrackKey>,
    /// The number of publications that the peer has begun since its start, if `tracks` does not list all its tracks.
    #[serde(rename = "a", default, skip_serializing_if = "Option::is_none")]
    pub publications: Option<u64>,
    /// The peer's site: a name or a subnet. If the peer has inferred the site from delays, `~` and an identifier follow.
    #[serde(rename = "l", default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// The rate to which the outgoing link of the peer's site has limited a track, in bytes a second; `None` if that link was no
    /// bottleneck.
    #[serde(rename = "e", default, skip_serializing_if = "Option::is_none")]
    pub egress: Option<u64>,
    /// A lower bound of the peer's uplink in bytes a second, if its probes have not found the limit.
    #[serde(rename = "b", default, skip_serializing_if = "Option::is_none")]
    pub uplink_bound: Option<u64>,
    /// Bytes a second that the peer can receive, as it has measured.
    #[serde(rename = "n", default, skip_serializing_if = "Option::is_none")]
    pub downlink: Option<u64>,
    /// Whether the peer's uplink is the bottleneck of a full-speed track, so that the peer should relay no high-rate track.
    #[serde(rename = "f", default, skip_serializing_if = "std::ops::Not::not")]
    pub prefers_leaf: bool,
    /// Whether the peer is on Wi-Fi or behind a tunnel. A copy that such a node relays crosses the shared medium twice.
    #[serde(rename = "w", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unwired: bool,
    /// Whether an unwired peer is behind a tunnel rather than on Wi-Fi.
    #[serde(rename = "u", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_tunnel: bool,
    /// Whether the peer's settings allow link probes.
    #[serde(rename = "p", default, skip_serializing_if = "std::ops::Not::not")]
    pub accepts_probes: bool,
    /// The peer's advertisement of its topics and requests. It is opaque to gossip.
    #[serde(rename = "t", default, with = "serde_bytes", skip_serializing_if = "Vec::is_empty")]
    pub topics: Vec<u8>,
    /// The digest of the peer's transfer records, if it keeps them. It is opaque to gossip.
    #[serde(rename = "c", default, skip_serializing_if = "Option::is_none")]
    pub records: Option<u64>,
    /// The fingerprints of the mesh keys that the peer accepts.
    #[serde(rename = "m", default, skip_serializing_if = "Vec::is_empty")]
    pub mesh_keys: Vec<u32>,
    /// The version of the peer's program.
    #[serde(rename = "v", default, skip_serializing_if = "Option::is_none")]
    pub program_version: Option<String>,
}

/// Whether the owner of a row is in the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Presence {
    /// The owner is in the mesh.
    #[default]
    Alive,
    /// The owner has announced that it leaves.
    Left,
}

/// Whether a peer relays tracks that it does not follow. Peers with a later variant are asked to relay first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RelayPolicy {
    /// The peer never relays a track that it does not follow.
    Never,
    /// The peer relays a track on request, when the requesting node has found no free slot in the track's tree.
    #[default]
    WhenAsked,
    /// As [`RelayPolicy::WhenAsked`], but the peer is asked before peers with that policy.
    Always,
}

/// A peer's role and position in the tree of one track.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackEntry {
    /// Whether the peer is the track's origin.
    pub role: Role,
    /// The track's origin as this peer sees it; `None` while the peer knows no origin.
    pub origin: Option<PeerId>,
    /// The origin's publishing epoch; 0 while unknown.
    pub epoch: u64,
    /// Distance from the origin (0 at the origin itself); `None` while not attached to a live origin.
    pub depth: Option<u8>,
    /// The peer's parent in the track.
    pub parent: Option<PeerId>,
    /// Children fed on this track.
    pub children: u16,
    /// Slots that a new child of this track could get now.
    pub free: u16,
    /// Whether the peer only relays the track, without a subscriber of its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub volunteer: bool,
}

/// A peer's role in a track.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Publishes the track.
    Origin,
    /// Subscribes to the track, and relays it if it has children.
    Member,
    /// Has published the track to its end, and still serves late subscribers.
    Ended,
}

/// The revision and hash of a peer's library catalog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LibraryDigest {
    /// Grows with each change of the library.
    pub revision: u64,
    /// BLAKE3 of the catalog.
    #[serde(with = "serde_bytes")]
    pub digest: [u8; 32],
}

impl Row {
    /// The free slots over all tracks, capped at the capacity.
    #[must_use]
    pub fn believed_free(&self) -> u16 {
        self.free.min(self.capacity)
    }

    /// Whether the peer is in `track` according to its row, or may be in it according to its digest.
    #[must_use]
    pub fn may_have(&self, track: &TrackName) -> bool {
        self.tracks.contains_key(track) || self.may_contain(TrackKey::of(track), Participation::InTree)
    }

    /// Whether the row's digest may contain an entry of this `kind` for `track`.
    #[must_use]
    pub fn may_contain(&self, track: TrackKey, kind: Participation) -> bool {
        self.more.may_contain(track, kind)
    }

    /// Whether the peer has more tracks than fit into its row.
    #[must_use]
    pub const fn has_digest(&self) -> bool {
        !self.more.is_empty()
    }

    /// Whether both rows describe the same site and link, and list their tracks by the same rules.
    pub(crate) fn has_same_conditions(&self, other: &Self) -> bool {
        let link = |row: &Self| (row.egress, row.uplink_bound, row.downlink, row.is_unwired, row.is_tunnel);
        link(self) == link(other)
            && self.site == other.site
            && self.prefers_leaf == other.prefers_leaf
            && self.accepts_probes == other.accepts_probes
            && self.is_sparse == other.is_sparse
            && self.roll_call == other.roll_call
    }
}

impl RelayPolicy {
    /// Whether this is the default policy, which an encoded row omits.
    fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The policy's name in settings and views.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::WhenAsked => "when-asked",
            Self::Always => "always",
        }
    }
}

impl TrackEntry {
    /// The origin of the publication that this entry belongs to. `peer` is the owner of the entry.
    #[must_use]
    pub const fn publisher(&self, peer: PeerId) -> Option<PeerId> {
        if matches!(self.role, Role::Member) { self.origin } else { Some(peer) }
    }

    /// The bytes that track `name` counts against [`TRACKS_BUDGET_BYTES`]: its name plus the largest encoding of its entry.
    #[must_use]
    pub fn budget(name: &TrackName) -> usize {
        name.as_str().len() + 160
    }
}

/// Whether a tag's key and value are within their length limits.
pub(crate) fn tag_fits(key: &str, value: &str) -> bool {
    !key.is_empty() && key.len() <= TAG_KEY_BYTES_MAX && value.len() <= TAG_VALUE_BYTES_MAX
}

pub(crate) fn is_site(text: &str) -> bool {
    (1..=SITE_BYTES_MAX).contains(&text.len()) && !text.chars().any(char::is_control)
}

pub(crate) fn is_version(text: &str) -> bool {
    (1..=VERSION_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_entry_keeps_its_budget() {
        let name = TrackName::new("a").expect("valid");
        let peer = Some(PeerId::from_key_bytes([255; 32]));
        let entry = TrackEntry {
            role: Role::Member,
            origin: peer,
            epoch: u64::MAX,
            depth: Some(u8::MAX),
            parent: peer,
            children: u16::MAX,
            free: u16::MAX,
            volunteer: true,
        };
        let mut bytes = Vec::new();
        ciborium::into_writer(&(&name, &entry), &mut bytes).expect("writing to memory does not fail");
        assert!(bytes.len() <= TrackEntry::budget(&name), "{} bytes", bytes.len());
    }
}

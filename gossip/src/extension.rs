//! Additional fields of a [`Row`]. They are encoded under the key `x`, which nodes of version 0.1.0 skip.

use serde::{Deserialize, Serialize};

use crate::{Row, TrackKey};

/// Maximum number of tracks in a row's *roll call*. Every member of such a track must list the track in its own row.
const ROLL_CALL_MAX: usize = 16;
/// Longest site name, in bytes. A row with a longer name counts as having no site.
pub const SITE_BYTES_MAX: usize = 64;
/// Longest topic advertisement, in bytes.
pub const TOPICS_BYTES_MAX: usize = 144;
/// Maximum number of mesh keys in a row.
pub(crate) const MESH_KEYS_MAX: usize = 8;
/// Longest program version, in bytes.
pub(crate) const VERSION_BYTES_MAX: usize = 16;

/// The additional fields of a row. A row has them only if its owner speaks the protocol of version 0.1.1.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RowExtension {
    #[serde(rename = "s", default, skip_serializing_if = "std::ops::Not::not")]
    sparse: bool,
    #[serde(rename = "r", default, skip_serializing_if = "Vec::is_empty")]
    roll_call: Vec<u64>,
    #[serde(rename = "l", default, skip_serializing_if = "Option::is_none")]
    site: Option<String>,
    #[serde(rename = "e", default, skip_serializing_if = "Option::is_none")]
    egress: Option<u64>,
    #[serde(rename = "f", default, skip_serializing_if = "std::ops::Not::not")]
    prefers_leaf: bool,
    #[serde(rename = "w", default, skip_serializing_if = "std::ops::Not::not")]
    is_unwired: bool,
    #[serde(rename = "t", default, with = "serde_bytes", skip_serializing_if = "Vec::is_empty")]
    topics: Vec<u8>,
    #[serde(rename = "h", default, skip_serializing_if = "std::ops::Not::not")]
    serves_history: bool,
    #[serde(rename = "d", default, skip_serializing_if = "std::ops::Not::not")]
    takes_long_paths: bool,
    #[serde(rename = "m", default, skip_serializing_if = "Vec::is_empty")]
    mesh_keys: Vec<u32>,
    #[serde(rename = "p", default, skip_serializing_if = "std::ops::Not::not")]
    accepts_probes: bool,
    #[serde(rename = "n", default, skip_serializing_if = "Option::is_none")]
    downlink: Option<u64>,
    #[serde(rename = "b", default, skip_serializing_if = "Option::is_none")]
    uplink_bound: Option<u64>,
    #[serde(rename = "u", default, skip_serializing_if = "std::ops::Not::not")]
    is_tunnel: bool,
    #[serde(rename = "v", default, skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    #[serde(rename = "c", default, skip_serializing_if = "Option::is_none")]
    records: Option<u64>,
    #[serde(rename = "a", default, skip_serializing_if = "Option::is_none")]
    publications: Option<u64>,
}

impl RowExtension {
    /// Creates an extension with the `sparse` flag and the first 16 tracks of `roll_call`.
    pub fn new(sparse: bool, roll_call: impl Iterator<Item = TrackKey>) -> Self {
        Self { sparse, roll_call: roll_call.take(ROLL_CALL_MAX).map(TrackKey::number).collect(), ..Self::default() }
    }

    /// The same extension with another [site](Self::site).
    #[must_use]
    pub fn with_site(self, site: Option<&str>) -> Self {
        Self { site: site.filter(|site| is_site(site)).map(str::to_owned), ..self }
    }

    /// The owner's site: a name or a subnet. If the owner has inferred the site from delays, `~` and an identifier follow.
    #[must_use]
    pub fn site(&self) -> Option<&str> {
        self.site.as_deref()
    }

    /// The same extension with another [egress limit](Self::egress).
    #[must_use]
    pub fn with_egress(self, egress: Option<u64>) -> Self {
        Self { egress, ..self }
    }

    /// Bytes a second to which the outgoing link of the owner's site has held a track; `None` if that link was no bottleneck.
    #[must_use]
    pub const fn egress(&self) -> Option<u64> {
        self.egress
    }

    /// The same extension with another [preference](Self::prefers_leaf).
    #[must_use]
    pub fn with_prefers_leaf(self, prefers_leaf: bool) -> Self {
        Self { prefers_leaf, ..self }
    }

    /// Whether the owner's uplink holds up a full-speed track, so that the owner should relay no heavy track.
    #[must_use]
    pub const fn prefers_leaf(&self) -> bool {
        self.prefers_leaf
    }

    /// The same extension with another [medium](Self::is_unwired).
    #[must_use]
    pub fn with_unwired(self, is_unwired: bool) -> Self {
        Self { is_unwired, ..self }
    }

    /// Whether the owner is on Wi-Fi or behind a tunnel. A copy that such a node relays crosses the shared medium twice.
    #[must_use]
    pub const fn is_unwired(&self) -> bool {
        self.is_unwired
    }

    /// The same extension with the topic advertisement `advert`, truncated to [`TOPICS_BYTES_MAX`] bytes.
    #[must_use]
    pub fn with_topics(mut self, advert: &[u8]) -> Self {
        self.topics = advert[..advert.len().min(TOPICS_BYTES_MAX)].to_vec();
        self
    }

    /// The owner's advertisement of its topics and questions. It is opaque to gossip.
    #[must_use]
    pub fn topics(&self) -> Option<&[u8]> {
        if self.topics.is_empty() { None } else { Some(&self.topics) }
    }

    /// The same extension, of a node that [serves history](Self::serves_history).
    #[must_use]
    pub fn with_history(self) -> Self {
        Self { serves_history: true, ..self }
    }

    /// Whether the owner understands the messages about the kept objects of tracks. Other nodes would close the link.
    #[must_use]
    pub const fn serves_history(&self) -> bool {
        self.serves_history
    }

    /// The same extension, of a node that [takes long paths](Self::takes_long_paths).
    #[must_use]
    pub fn with_long_paths(self) -> Self {
        Self { takes_long_paths: true, ..self }
    }

    /// Whether the owner accepts root paths of more than 32 nodes. Other nodes would drop such a message without an answer.
    #[must_use]
    pub const fn takes_long_paths(&self) -> bool {
        self.takes_long_paths
    }

    /// The same extension with the first eight of these [mesh keys](Self::mesh_keys).
    #[must_use]
    pub fn with_mesh_keys(self, fingerprints: &[u32]) -> Self {
        Self { mesh_keys: fingerprints.iter().copied().take(MESH_KEYS_MAX).collect(), ..self }
    }

    /// The fingerprints of the mesh keys that the owner accepts.
    #[must_use]
    pub fn mesh_keys(&self) -> &[u32] {
        &self.mesh_keys[..self.mesh_keys.len().min(MESH_KEYS_MAX)]
    }

    /// The same extension, of a node that does or does not [accept probes](Self::accepts_probes).
    #[must_use]
    pub fn with_probes(self, accepts_probes: bool) -> Self {
        Self { accepts_probes, ..self }
    }

    /// Whether the owner is a partner for link probes. Nodes up to version 0.4.0 would close the link.
    #[must_use]
    pub const fn accepts_probes(&self) -> bool {
        self.accepts_probes
    }

    /// The same extension with another [lower bound](Self::uplink_bound).
    #[must_use]
    pub fn with_uplink_bound(self, uplink_bound: Option<u64>) -> Self {
        Self { uplink_bound, ..self }
    }

    /// Bytes a second that the owner can send at least, if its probes have not found the limit of its uplink.
    #[must_use]
    pub const fn uplink_bound(&self) -> Option<u64> {
        self.uplink_bound
    }

    /// The same extension with another [downlink](Self::downlink).
    #[must_use]
    pub fn with_downlink(self, downlink: Option<u64>) -> Self {
        Self { downlink, ..self }
    }

    /// Bytes a second that the owner can receive, as it has measured.
    #[must_use]
    pub const fn downlink(&self) -> Option<u64> {
        self.downlink
    }

    /// The same extension, of an [unwired](Self::is_unwired) node that is behind a tunnel rather than on Wi-Fi.
    #[must_use]
    pub fn with_tunnel(self, is_tunnel: bool) -> Self {
        Self { is_tunnel, ..self }
    }

    /// Whether the owner is a Wi-Fi station. Nodes up to version 0.4.0 say so behind a tunnel too.
    #[must_use]
    pub const fn is_station(&self) -> bool {
        self.is_unwired && !self.is_tunnel
    }

    /// The same extension with another digest of the [transfer records](Self::records).
    #[must_use]
    pub fn with_records(self, records: Option<u64>) -> Self {
        Self { records, ..self }
    }

    /// The digest of the owner's transfer records, if it keeps them. It is opaque to gossip.
    #[must_use]
    pub const fn records(&self) -> Option<u64> {
        self.records
    }

    /// The same extension with another number of [publications](Self::publications).
    #[must_use]
    pub fn with_publications(self, publications: Option<u64>) -> Self {
        Self { publications, ..self }
    }

    /// The number of publications that the owner has begun since its start, if its row omits tracks. Nodes up to version 0.4.0
    /// tell none, and would close the link if they were asked for the names.
    #[must_use]
    pub const fn publications(&self) -> Option<u64> {
        self.publications
    }

    /// Whether two extensions differ only in fields that no tree reads.
    pub(crate) fn is_same_to_trees(&self, other: &Self) -> bool {
        let bare = |of: &Self| Self { topics: Vec::new(), records: None, publications: None, ..of.clone() };
        self == other || bare(self) == bare(other)
    }

    /// The same extension with another [version](Self::version).
    #[must_use]
    pub fn with_version(self, version: Option<&str>) -> Self {
        Self { version: version.filter(|version| is_version(version)).map(str::to_owned), ..self }
    }

    /// The version of the owner's program. Version 0.2.0 and older ones do not tell theirs.
    #[must_use]
    pub fn version(&self) -> Option<&str> {
        self.version.as_deref()
    }

    /// Whether the owner may follow or relay tracks that neither its row nor its digest names.
    #[must_use]
    pub const fn is_sparse(&self) -> bool {
        self.sparse
    }

    /// Whether the owner publishes `track` and asks every member to list that track in its row.
    #[must_use]
    pub fn calls_roll(&self, track: TrackKey) -> bool {
        self.roll_call.contains(&track.number())
    }

    /// The CBOR of the op that carries `row` with this extension.
    pub(crate) fn encode_with(&self, row: &Row) -> Vec<u8> {
        #[derive(Serialize)]
        enum Extended<'a> {
            #[serde(rename = "r")]
            Row {
                #[serde(flatten)]
                row: &'a Row,
                x: &'a RowExtension,
            },
        }
        let mut bytes = Vec::with_capacity(256);
        ciborium::into_writer(&Extended::Row { row, x: self }, &mut bytes).expect("writing to memory does not fail");
        bytes
    }

    /// The extension in the CBOR of an op; `None` if the op is no row, or has no readable extension.
    pub(crate) fn decode_from(op: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        enum Extended {
            #[serde(rename = "r")]
            Row { x: Option<RowExtension> },
        }
        let Extended::Row { x } = ciborium::de::from_reader_with_recursion_limit(op, 16).ok()?;
        x.map(|x| Self {
            site: x.site.filter(|site| is_site(site)),
            version: x.version.filter(|it| is_version(it)),
            ..x
        })
    }
}

fn is_site(text: &str) -> bool {
    (1..=SITE_BYTES_MAX).contains(&text.len()) && !text.chars().any(char::is_control)
}

fn is_version(text: &str) -> bool {
    (1..=VERSION_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        PeerId, Presence, RowBody, TrackName,
        op::{Op, OpId, encode},
    };

    #[test]
    fn a_row_reads_the_same_with_and_without_an_extension() {
        let id = OpId { author: PeerId::from_key_bytes([1; 32]), incarnation: 2, version: 3 };
        let row = RowBody { capacity: 7, uplink: Some(9), ..RowBody::default() }.to_row(id, Presence::Alive);
        let keys: Vec<TrackKey> =
            (0..=ROLL_CALL_MAX).map(|n| TrackKey::of(&TrackName::new(&format!("t/{n}")).expect("valid"))).collect();
        let site = "s".repeat(SITE_BYTES_MAX);
        let bytes = RowExtension::new(true, keys.iter().copied())
            .with_site(Some(&site))
            .with_egress(Some(u64::MAX))
            .with_prefers_leaf(true)
            .with_unwired(true)
            .with_history()
            .with_long_paths()
            .with_mesh_keys(&[u32::MAX; MESH_KEYS_MAX + 1])
            .with_probes(true)
            .with_downlink(Some(u64::MAX))
            .with_uplink_bound(Some(u64::MAX))
            .with_tunnel(true)
            .with_records(Some(u64::MAX))
            .with_publications(Some(u64::MAX))
            .with_topics(&[7; 200])
            .with_version(Some("10.20.300-beta.4"))
            .encode_with(&row);
        let plain = Op::Row(row);
        assert_eq!(ciborium::from_reader::<Op, _>(&bytes[..]).expect("unknown keys are skipped"), plain);
        assert!(bytes.len() <= encode(&plain).len() + crate::own_row::EXTENSION_BYTES_MAX);
        let read = RowExtension::decode_from(&bytes).expect("it has one");
        assert!(read.is_sparse() && read.calls_roll(keys[ROLL_CALL_MAX - 1]) && !read.calls_roll(keys[ROLL_CALL_MAX]));
        assert_eq!((read.site(), read.egress()), (Some(&*site), Some(u64::MAX)));
        assert_eq!(read.version(), Some("10.20.300-beta.4"));
        assert_eq!(read.topics(), Some(&[7; TOPICS_BYTES_MAX][..]));
        assert_eq!(RowExtension::decode_from(&encode(&plain)), None);
    }

    #[test]
    fn a_site_or_version_that_is_too_long_or_has_control_characters_is_dropped() {
        let id = OpId { author: PeerId::from_key_bytes([1; 32]), incarnation: 2, version: 3 };
        let row = RowBody::default().to_row(id, Presence::Alive);
        for site in ["s".repeat(SITE_BYTES_MAX + 1), "\u{1b}[2J".to_owned(), String::new()] {
            let bytes = RowExtension { site: Some(site.clone()), version: Some(site), ..RowExtension::default() }
                .encode_with(&row);
            assert_eq!(RowExtension::decode_from(&bytes), Some(RowExtension::default()));
        }
    }
}

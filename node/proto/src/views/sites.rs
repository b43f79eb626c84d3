//! Sites, and the links between them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{View, peers::PeerName};

/// `GET /v1/sites`, and `GET /v1/tracks/{track}/sites` for the nodes and links of one track.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Sites {
    /// This node's site, if it has one.
    pub here: Option<String>,
    /// The sites of the live nodes, by name. Nodes without a site are not listed.
    pub sites: Vec<Site>,
    /// The traffic between sites: one entry for each track and direction.
    pub links: Vec<SiteLink>,
    /// Links between sites that lacked the bandwidth for a track published by this node. Covers the last minute.
    pub narrow: Vec<NarrowLink>,
}

impl View for Sites {
    const SCHEMA: &'static str = "banyan.sites/v1";
}

impl Sites {
    /// Whether there is more than one site.
    #[must_use]
    pub const fn are_several(&self) -> bool {
        self.sites.len() > 1
    }

    /// The name of the site of `peer_id`. `None` if the peer has no site, or the mesh has only one.
    #[must_use]
    pub fn of(&self, peer_id: &str) -> Option<&str> {
        let site = self.sites.iter().find(|site| site.members.iter().any(|member| member.peer_id == peer_id))?;
        self.are_several().then_some(&site.name)
    }
}

/// A group of nodes with no slow link between them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Site {
    /// The name or subnet, followed by `~` and a tag if the site was learned.
    pub name: String,
    /// How the site was determined: `name`, `subnet`, or `learned` (from round-trip times while a link was saturated).
    pub source: String,
    /// The live nodes of the site.
    pub members: Vec<PeerName>,
}

/// The traffic of one track from one site to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SiteLink {
    /// The track.
    pub track: String,
    /// The site that sends.
    pub from: String,
    /// The site that receives.
    pub to: String,
    /// The number of copies that cross the link: one for each node in site `to` whose parent is in site `from`.
    pub copies: u32,
    /// The total rate of all copies, in bytes per second. Missing if the track is published at full speed, or if this
    /// node is not in the track's tree.
    pub bytes_per_s: Option<u64>,
}

/// A link between two sites that has too little bandwidth for a track.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct NarrowLink {
    /// The track.
    pub track: String,
    /// The site that sends.
    pub from: String,
    /// The site that receives.
    pub to: String,
    /// The rate that arrives, in bytes per second.
    pub carries_bytes_per_s: u64,
    /// The rate of the track, in bytes per second.
    pub needs_bytes_per_s: u64,
}

impl NarrowLink {
    /// The link between two sites, which `carries` fewer bytes per second than `track` `needs`.
    #[must_use]
    pub fn new(track: String, (from, to): (String, String), carries: u64, needs: u64) -> Self {
        Self { track, from, to, carries_bytes_per_s: carries, needs_bytes_per_s: needs }
    }
}

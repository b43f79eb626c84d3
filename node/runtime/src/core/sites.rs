//! This node's site, the sites of its peers, and reports of narrow links (bottlenecks) between sites.
//!
//! A *site* is a group of nodes with no bottleneck between them, such as a building. A *row* is one node's entry in the
//! gossiped peer table.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, TrackName};
use banyan_library::Position;
use banyan_proto::{
    mesh::inspect,
    views::{
        Event,
        sites::{NarrowLink, Sites},
    },
};

use super::Core;
use crate::types::NodeError;

/// Longest name of a site, in bytes. A row's site field is longer, to fit the suffix of a site that was learned from
/// round-trip times.
const NAME_BYTES_MAX: usize = 48;
/// How long a link stays listed as narrow, and the maximum number of listed links.
const NARROW_LIFETIME: Duration = Duration::from_secs(60);
const NARROW_MAX: usize = 64;

/// This node's site name and subnet, and the recent reports of narrow links between sites.
#[derive(Debug, Default)]
pub(super) struct OwnSite {
    pub(super) name: Option<String>,
    pub(super) subnet: Option<String>,
    /// The site that was last declared to the mesh.
    declared: Option<String>,
    /// The narrow links and when each was reported, the oldest first.
    narrow: VecDeque<(Instant, NarrowLink)>,
}

impl OwnSite {
    pub(super) fn new(name: Option<String>) -> Self {
        Self { name, ..Self::default() }
    }

    fn note(&mut self, now: Instant, link: NarrowLink) {
        self.narrow.retain(|(_, known)| (&known.track, &known.to) != (&link.track, &link.to));
        if self.narrow.len() >= NARROW_MAX {
            self.narrow.pop_front();
        }
        self.narrow.push_back((now, link));
    }
}

impl Core {
    /// Tells the mesh the name of this node's site, or else its subnet, if that has changed.
    pub(super) fn declare_site(&mut self, now: Instant) {
        let site = self.site.name.clone().or_else(|| self.site.subnet.clone());
        if site != self.site.declared {
            self.site.declared.clone_from(&site);
            self.mesh.set_site(now, site);
        }
    }

    /// Reports that the path between two `sites` carries fewer bytes a second than `track` needs.
    pub(super) fn on_narrow_link(&mut self, track: &TrackName, sites: (String, String), carries: u64, needs: u64) {
        self.note_overload(track, &format!("the link from {} to {} is too slow", sites.0, sites.1), needs, carries);
        let track = track.to_string();
        self.site.note(Instant::now(), NarrowLink::new(track.clone(), sites, carries, needs));
        self.emit(Event::TooMuch { track, bytes_per_s: needs, fits_bytes_per_s: carries });
    }

    pub(crate) fn site_views(&self, only: Option<&TrackName>) -> Sites {
        let is_wanted = |link: &NarrowLink| only.is_none_or(|track| track.as_str() == link.track);
        let narrow = self.site.narrow.iter().filter(|(at, link)| at.elapsed() < NARROW_LIFETIME && is_wanted(link));
        let mut sites = inspect::sites(&self.mesh, only);
        sites.narrow = narrow.map(|(_, link)| link.clone()).collect();
        sites
    }

    /// Whether `peer` is known to be in another site.
    pub(super) fn is_in_other_site(&self, peer: &PeerId) -> bool {
        self.mesh.table().is_far(&self.mesh.me(), peer)
    }

    /// The location of each peer that shares folders, relative to this node. `None` if this node has no site, or the mesh
    /// has only one.
    pub(super) fn positions(&self) -> Option<BTreeMap<PeerId, Position>> {
        let (table, me) = (self.mesh.table(), self.mesh.me());
        table.site(&me).filter(|_| table.has_sites())?;
        let position = |peer: &PeerId| Position {
            site: table.site(peer).map(str::to_owned),
            is_near: table.is_near(&me, peer) && !self.mesh.is_far(peer),
            queues: self.mesh.path_queues(peer),
        };
        let sharing = table.iter_live().filter(|row| row.peer != me && row.library.is_some());
        Some(sharing.map(|row| (row.peer, position(&row.peer))).collect())
    }
}

/// Checks the name of a site. It must not contain `/`, which marks a subnet, or `~`, which marks a site that was learned
/// from round-trip times.
pub fn check_site(name: &str) -> Result<(), NodeError> {
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        Err(NodeError::InvalidSite("the name of a site must have 1 to 48 bytes"))
    } else if name.contains(['/', '~']) || name.contains(char::is_control) || name.trim() != name {
        Err(NodeError::InvalidSite(
            "the name of a site has no / or ~, no control characters, and no spaces at its ends",
        ))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn narrow_links_are_bounded_and_listed_once() {
        let mut own = OwnSite::default();
        let link = |to: usize| NarrowLink::new("t".to_owned(), ("a".to_owned(), to.to_string()), 1, 2);
        (0..2 * NARROW_MAX).chain([NARROW_MAX + 1]).for_each(|to| own.note(Instant::now(), link(to)));
        assert_eq!(own.narrow.len(), NARROW_MAX);
        assert_eq!([&own.narrow[0].1, &own.narrow[1].1], [&link(NARROW_MAX), &link(NARROW_MAX + 2)]);
    }

    #[test]
    fn names_of_sites_are_bounded() {
        for name in ["eu-west-1a", "Haus Süd, 2. Stock", &"x".repeat(NAME_BYTES_MAX)] {
            assert_eq!(check_site(name), Ok(()));
        }
        for name in ["", "10.0.0.0/8", "a~1", "a\n", "\u{1b}[2J", " a", &"x".repeat(NAME_BYTES_MAX + 1)] {
            assert!(check_site(name).is_err(), "{name:?}");
        }
    }
}

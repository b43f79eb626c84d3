//! This node's site, and where its peers are.

use std::{collections::BTreeMap, time::Instant};

use banyan_gossip::PeerId;
use banyan_library::unstable::Position;

use super::Core;
use crate::net::types::NodeError;

/// Longest name of a site, in bytes. A row's site also has room for the tag of a learned site.
const NAME_BYTES_MAX: usize = 48;

/// The sources of this node's site, other than delays.
#[derive(Debug, Default)]
pub(super) struct OwnSite {
    pub(super) name: Option<String>,
    pub(super) subnet: Option<String>,
    /// The site that the mesh was last told.
    declared: Option<String>,
}

impl OwnSite {
    pub(super) fn new(name: Option<String>) -> Self {
        Self { name, ..Self::default() }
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

    /// The positions of the peers that share folders. `None` unless this node has a site and there are others.
    pub(super) fn positions(&self) -> Option<BTreeMap<PeerId, Position>> {
        let (table, me) = (self.mesh.table(), self.mesh.me());
        table.site(&me).filter(|_| table.has_sites())?;
        let position = |peer: &PeerId| Position {
            site: table.site(peer).map(str::to_owned),
            is_near: table.is_near(&me, peer),
            queues: self.mesh.path_queues(peer),
        };
        let sharing = table.iter_live().filter(|row| row.peer != me && row.library.is_some());
        Some(sharing.map(|row| (row.peer, position(&row.peer))).collect())
    }
}

/// Checks the name of a site. `/` marks a subnet and `~` a learned site, so a name has neither.
pub(crate) fn check_site(name: &str) -> Result<(), NodeError> {
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        Err(NodeError::InvalidSite("the name of a site has 1 to 48 bytes"))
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
    fn names_of_sites_are_bounded() {
        for name in ["eu-west-1a", "Haus Süd, 2. Stock", &"x".repeat(NAME_BYTES_MAX)] {
            assert_eq!(check_site(name), Ok(()));
        }
        for name in ["", "10.0.0.0/8", "a~1", "a\n", "\u{1b}[2J", " a", &"x".repeat(NAME_BYTES_MAX + 1)] {
            assert!(check_site(name).is_err(), "{name:?}");
        }
    }
}

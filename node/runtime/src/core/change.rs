//! Runtime reconfiguration: the calls that change a running node.
//!
//! A *row* is one node's entry in the gossiped peer table.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeBounds,
    sync::Arc,
    time::Instant,
};

use banyan_gossip::{
    PeerId,
    op::UserEventError,
    row::{TAG_KEY_BYTES_MAX, TAG_VALUE_BYTES_MAX, TAGS_MAX},
    table::Status,
};
use banyan_topics::Tags;
use banyan_transport::host::Multiaddr;
use banyan_tree::Rules;
use tokio::sync::oneshot;

use super::{Core, events::event_id, links::DialFor};
use crate::types::NodeError;

/// The mesh as this node knows it: itself, and the members that have not left.
#[derive(Debug, Default)]
pub(crate) struct Members {
    pub(crate) peers: BTreeSet<PeerId>,
    /// The addresses that the nodes in `peers` advertise.
    pub(crate) addresses: BTreeSet<String>,
}

impl Core {
    pub(crate) fn set_capacity(&mut self, slots: u16) {
        self.mesh.set_capacity(Instant::now(), slots);
    }

    /// Sets and removes tags. Returns the new set of tags.
    pub(crate) fn change_tags(&mut self, set: Tags, unset: &[String]) -> Result<Tags, NodeError> {
        let mut tags = self.mesh.config().tags.clone();
        tags.retain(|key, _| !unset.contains(key));
        tags.extend(set);
        self.set_tags(tags.clone())?;
        Ok(tags)
    }

    /// Sets the site's name; with `None`, the subnet determines the site.
    pub(crate) fn set_site(&mut self, name: Option<String>) {
        self.site.name = name;
        self.declare_site(Instant::now());
    }

    pub(crate) fn set_rules(&mut self, rules: Rules) {
        let rules = Arc::new(rules);
        self.subsystems.set_rules(&rules);
        self.mesh.set_rules(Instant::now(), rules);
    }

    /// Broadcasts a user event, and returns its id.
    pub(crate) fn tell(&mut self, name: String, payload: String) -> Result<String, UserEventError> {
        self.mesh.tell(Instant::now(), name, payload).map(|event| event_id(&event.id))
    }

    /// Replaces the bootstrap addresses from an invitation. `has_moved` means that the node has left its former mesh.
    pub(crate) fn on_invited(&mut self, addresses: Vec<Multiaddr>, has_moved: bool) {
        if has_moved {
            // Connections have 5 s to prove a new key. Meanwhile, this node would relay between the two meshes.
            for peer in self.links.keys() {
                self.host.disconnect(*peer);
            }
        }
        self.replace_bootstraps(self.bootstraps_named.., addresses);
    }

    /// Dials the addresses of one node once, and replies with the peer found there.
    pub(crate) fn join(&mut self, addresses: Vec<Multiaddr>, reply: oneshot::Sender<Result<PeerId, NodeError>>) {
        let dial = self.register_dial(DialFor::Join);
        self.joining.retain(|_, waiting| !waiting.is_closed());
        self.joining.insert(dial, reply);
        self.try_dial(dial, None, addresses);
    }

    pub(crate) fn members(&self) -> Members {
        // Dead peers count as members, so that the caller does not dial them. The mesh already redials them, and
        // if an overload caused their loss, more dials would worsen it.
        let rows = || self.mesh.table().iter().filter(|(status, _)| *status != Status::Left).map(|(_, row)| row);
        let peers = rows().map(|row| row.peer).chain(self.links.keys().copied()).chain([self.mesh.me()]).collect();
        let held = rows().filter(|row| !self.successors.has_replaced(&row.peer));
        let addresses = held.flat_map(|row| row.addresses.clone()).chain(self.status().addresses).collect();
        Members { peers, addresses }
    }

    /// Replaces the bootstrap addresses that the user gave. The addresses from an invitation are kept.
    pub(crate) fn set_bootstraps(&mut self, addresses: Vec<Multiaddr>) {
        let named = std::mem::replace(&mut self.bootstraps_named, addresses.len());
        self.replace_bootstraps(..named, addresses);
    }

    fn replace_bootstraps(&mut self, range: impl RangeBounds<usize>, addresses: Vec<Multiaddr>) {
        self.dials.retain(|_, purpose| !matches!(purpose, DialFor::Bootstrap(_)));
        self.bootstraps.send_modify(|all| drop(all.splice(range, addresses)));
        self.evidence.has_reached_bootstrap = false;
        self.evidence.bootstrap_failure = None;
        self.mesh.set_bootstraps(Instant::now(), self.bootstraps.borrow().len());
    }

    pub(crate) fn set_tags(&mut self, tags: Tags) -> Result<(), NodeError> {
        check_tags(&tags)?;
        let now = Instant::now();
        self.mesh.set_tags(now, tags);
        self.subsystems_tags_changed(now);
        Ok(())
    }

    pub(super) fn on_join_failed(&mut self, dial: u64, reason: &str) {
        if let Some(waiting) = self.joining.remove(&dial) {
            let reason = reason.to_owned();
            // The waiting caller knows the address, so it is left empty here.
            let _ = waiting.send(Err(NodeError::NotJoined { address: String::new(), reason }));
        }
    }
}

/// Checks `tags` against the limits that other nodes enforce on a row.
pub fn check_tags(tags: &BTreeMap<String, String>) -> Result<(), NodeError> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'/' | b'-');
    for (key, value) in tags {
        if key.is_empty() || key.len() > TAG_KEY_BYTES_MAX || !key.bytes().all(plain) {
            return Err(NodeError::InvalidTag("a tag's key has 1 to 32 characters of A-Z a-z 0-9 . _ / -"));
        }
        if value.len() > TAG_VALUE_BYTES_MAX || value.contains(char::is_control) {
            return Err(NodeError::InvalidTag("a tag's value has at most 64 bytes and no control characters"));
        }
    }
    if tags.len() > TAGS_MAX { Err(NodeError::InvalidTag("a node has at most 16 tags")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(key: &str, value: &str) -> bool {
        check_tags(&BTreeMap::from([(key.to_owned(), value.to_owned())])).is_ok()
    }

    #[test]
    fn tags_are_bounded() {
        assert!(checked("site", "Berlin, 3rd floor") && checked("a/b.c-d_E", "") && checked("a", &"x".repeat(64)));
        assert!(!checked("", "a") && !checked("ä", "a") && !checked(&"x".repeat(33), "a"));
        assert!(!checked("a", &"x".repeat(65)) && !checked("a", "\u{1b}[2J"));
        let many = |count: usize| (0..count).map(|index| (index.to_string(), String::new())).collect();
        assert!(check_tags(&many(16)).is_ok() && check_tags(&many(17)).is_err());
    }
}

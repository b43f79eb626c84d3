//! Runtime reconfiguration: the requests that change a running node.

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
use banyan_proto::{admission::Fingerprint, views::keys::OtherKey};
use banyan_transport::host::Multiaddr;
use banyan_tree::Rules;
use tokio::sync::oneshot;

use super::{Core, events::event_id, forgetting::Member, links::DialFor};
use crate::types::NodeError;

/// A change that a user of the node asks for.
#[derive(Debug)]
pub(crate) enum ControlRequest {
    /// Set the number of slots.
    Capacity(u16, oneshot::Sender<()>),
    /// Set and remove tags. The answer is the new set of tags.
    Tags {
        set: BTreeMap<String, String>,
        unset: Vec<String>,
        reply: oneshot::Sender<Result<BTreeMap<String, String>, NodeError>>,
    },
    /// Replace all tags.
    AllTags(BTreeMap<String, String>, oneshot::Sender<Result<(), NodeError>>),
    /// Set the site's name; with `None`, the subnet determines the site.
    Site(Option<String>, oneshot::Sender<()>),
    /// Replace the access rules.
    Rules(Rules, oneshot::Sender<()>),
    /// Broadcast a user event. The answer is the event's id.
    Tell { name: String, payload: String, reply: oneshot::Sender<Result<String, UserEventError>> },
    /// Replace the bootstrap addresses from an invitation. `has_moved` means that the node has left its former mesh.
    Invited { addresses: Vec<Multiaddr>, has_moved: bool, reply: oneshot::Sender<()> },
    /// Dial the addresses of one node once. The answer is the peer found there.
    Join(Vec<Multiaddr>, oneshot::Sender<Result<PeerId, NodeError>>),
    /// Replace the bootstrap addresses that the user gave. The addresses from an invitation are kept.
    Bootstraps(Vec<Multiaddr>, oneshot::Sender<()>),
    /// Record that a bootstrap address leads to a member.
    BootstrapReached(oneshot::Sender<()>),
    /// List the nodes of the mesh and their addresses.
    Members(oneshot::Sender<Members>),
    /// List the keys that members accept, other than this node's active key. The argument is this node's keys, active key first.
    OtherKeys(Vec<Fingerprint>, oneshot::Sender<Vec<OtherKey>>),
    /// List all nodes that this one has heard of.
    KnownMembers(oneshot::Sender<BTreeMap<PeerId, Member>>),
    /// Tell the mesh that these peers, each with its label, are gone for good.
    Forget(Vec<(PeerId, Option<String>)>, oneshot::Sender<()>),
}

/// The mesh as this node knows it: itself, and the members that have not left.
#[derive(Debug, Default)]
pub(crate) struct Members {
    pub(crate) peers: BTreeSet<PeerId>,
    /// The addresses that the nodes in `peers` advertise.
    pub(crate) addresses: BTreeSet<String>,
}

impl Core {
    pub(super) fn on_control_request(&mut self, request: ControlRequest) {
        let now = Instant::now();
        match request {
            ControlRequest::Capacity(slots, reply) => {
                self.mesh.set_capacity(now, slots);
                let _ = reply.send(());
            }
            ControlRequest::Tags { set, unset, reply } => {
                let mut tags = self.mesh.config().tags.clone();
                tags.retain(|key, _| !unset.contains(key));
                tags.extend(set);
                let _ = reply.send(self.set_tags(now, tags.clone()).map(|()| tags));
            }
            ControlRequest::AllTags(tags, reply) => {
                let _ = reply.send(self.set_tags(now, tags));
            }
            ControlRequest::Site(name, reply) => {
                self.site.name = name;
                self.declare_site(now);
                let _ = reply.send(());
            }
            ControlRequest::Rules(rules, reply) => {
                let rules = Arc::new(rules);
                self.subsystems.set_rules(&rules);
                self.mesh.set_rules(now, rules);
                let _ = reply.send(());
            }
            ControlRequest::Tell { name, payload, reply } => {
                let _ = reply.send(self.mesh.tell(now, name, payload).map(|event| event_id(&event.id)));
            }
            ControlRequest::Invited { addresses, has_moved, reply } => {
                if has_moved {
                    // Connections have 5 s to prove a new key. Meanwhile, this node would relay between the two meshes.
                    for peer in self.links.keys() {
                        self.host.disconnect(*peer);
                    }
                }
                self.replace_bootstraps(now, self.bootstraps_named.., addresses);
                let _ = reply.send(());
            }
            ControlRequest::Join(addresses, reply) => {
                let dial = self.register_dial(DialFor::Join);
                self.joining.retain(|_, waiting| !waiting.is_closed());
                self.joining.insert(dial, reply);
                self.try_dial(dial, None, addresses);
            }
            ControlRequest::BootstrapReached(reply) => {
                self.on_bootstrap_reached();
                let _ = reply.send(());
            }
            ControlRequest::Members(reply) => {
                // Dead peers count as members, so that the caller does not dial them. The mesh already redials them, and
                // if an overload caused their loss, more dials would worsen it.
                let rows =
                    || self.mesh.table().iter().filter(|(status, _)| *status != Status::Left).map(|(_, row)| row);
                let peers =
                    rows().map(|row| row.peer).chain(self.links.keys().copied()).chain([self.mesh.me()]).collect();
                let held = rows().filter(|row| !self.successors.has_replaced(&row.peer));
                let addresses = held.flat_map(|row| row.addresses.clone()).chain(self.status().addresses).collect();
                let _ = reply.send(Members { peers, addresses });
            }
            ControlRequest::OtherKeys(own, reply) => {
                self.note_keys(&own);
                let _ = reply.send(self.other_keys(own.first().copied()));
            }
            ControlRequest::KnownMembers(reply) => drop(reply.send(self.known_members())),
            ControlRequest::Forget(peers, reply) => {
                self.forget(peers, false);
                self.judge_named_subscribers(now, true);
                let _ = reply.send(());
            }
            ControlRequest::Bootstraps(addresses, reply) => {
                let named = std::mem::replace(&mut self.bootstraps_named, addresses.len());
                self.replace_bootstraps(now, ..named, addresses);
                let _ = reply.send(());
            }
        }
    }

    fn replace_bootstraps(&mut self, now: Instant, range: impl RangeBounds<usize>, addresses: Vec<Multiaddr>) {
        self.dials.retain(|_, purpose| !matches!(purpose, DialFor::Bootstrap(_)));
        self.bootstraps.send_modify(|all| drop(all.splice(range, addresses)));
        self.evidence.has_reached_bootstrap = false;
        self.evidence.bootstrap_failure = None;
        self.mesh.set_bootstraps(now, self.bootstraps.borrow().len());
    }

    fn set_tags(&mut self, now: Instant, tags: BTreeMap<String, String>) -> Result<(), NodeError> {
        check_tags(&tags)?;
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

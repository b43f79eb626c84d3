//! Forwards a message of a group (a shared subscription) to another node with members, if it was assigned to a node whose members
//! hang or have left.
//!
//! It travels inside an ordinary message on a topic below `$banyan/`, so it comes once, also across a partition. A group is named
//! there by the `hash` of its name.

use std::{sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_topics::{Draft, Filter, Handle, Message, Now, Packer, RECORDS, Subscription, Topic, Topics, Unpacker};

use super::assignment::peers::PeerShares;
use crate::Server;

/// The beginning of the topics of the forwarded messages for `node`. The hash of the group follows.
fn prefix(node: PeerId) -> String {
    format!("{RECORDS}passes/{node}/")
}

/// Lets `listener` get the forwarded messages for this node of the last `since`, which were meant for it before it has crashed.
pub(super) fn replay(topics: &mut Topics, now: Now, listener: Handle, since: Duration) {
    let Ok(filter) = Filter::new(&(prefix(topics.me().0) + "#")) else { return };
    let asked = Subscription { filters: vec![filter], since, ..Subscription::default() };
    // Beyond the limit of writers no forwarded message comes at all.
    let _ = topics.subscribe(now, listener, asked);
}

/// Forwards `message` of the group with this `hash` to its [recipient](PeerShares::recipient). Returns whether it is forwarded.
pub(super) fn forward_to_recipient(
    topics: &mut Topics,
    now: Now,
    (hash, peers): (&str, &PeerShares),
    message: &Arc<Message>,
    must_leave: bool,
) -> bool {
    peers.recipient(topics, message, must_leave).is_some_and(|to| forward(topics, now, (hash, to), message))
}

/// Forwards `message` of the group with this `hash` to the node `to`. Returns whether it is forwarded.
pub(super) fn forward(topics: &mut Topics, now: Now, (hash, to): (&str, PeerId), message: &Arc<Message>) -> bool {
    // All brokers get the forwarded message.
    if !topics.brokers().all(|node| topics.may_read(node, message.topic())) {
        return false;
    }
    let Ok(topic) = Topic::new(&(prefix(to) + hash)) else { return false };
    let mut packed = Packer::default();
    topics.pack_message(message, &mut packed);
    topics.put(now, Draft { qos: message.draft().qos.min(1), ..Draft::new(topic, packed.finish().into()) }).is_ok()
}

impl Server {
    /// Takes `record` if it is a message that is forwarded to this node.
    pub(crate) fn take_forwarded(&mut self, topics: &mut Topics, now: Now, record: &Message) {
        if record.is_retained() {
            return;
        }
        let Some(hash) = record.topic().as_str().strip_prefix(&prefix(topics.me().0)) else { return };
        let Some(message) = topics.unpack_message(&mut Unpacker::new(record.payload(), topics.age(record))) else {
            return;
        };
        // Messages are not signed, so the node that forwards one needs the right to write it.
        if !topics.may_write(record.id().writer, message.topic()) {
            return self.warn(format!(
                "a message on {:?} for a group is dropped: a rule forbids it",
                message.topic().as_str()
            ));
        }
        if let Some(group) = self.shared.groups.values().find(|group| group.hash == hash) {
            group.inherit(topics, &message);
            return self.set_timeout(now.at);
        }
        self.forward_without_members(topics, now, hash, &message);
    }

    /// Forwards `message` of the group with this `hash`, whose members here have left.
    pub(super) fn forward_without_members(
        &mut self,
        topics: &mut Topics,
        now: Now,
        hash: &str,
        message: &Arc<Message>,
    ) {
        // The last member may be on its way to a node whose share is not known yet.
        if let Some(group) = self.shared.draining.iter_mut().rfind(|group| group.hash == hash) {
            group.due.push(Arc::clone(message));
            return self.set_timeout(now.at);
        }
        let mut peers = PeerShares::new(topics.me().0, hash);
        peers.review(topics, now);
        if !forward_to_recipient(topics, now, (hash, &peers), message, true) {
            self.warn(format!(
                "a message on {:?} is dropped: its group has no member any more",
                message.topic().as_str()
            ));
        }
    }
}

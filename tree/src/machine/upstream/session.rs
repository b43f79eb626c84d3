//! The ways to end the session with a parent. They differ in whether the parent keeps this node's *claim*: the objects that
//! this subtree has not acknowledged yet.

use std::time::Instant;

use banyan_gossip::PeerId;

use super::{Parent, Upstream};
use crate::{Context, DetachReason, Event, Message, Output, machine::Tree};

impl Tree {
    /// Closes a session and releases this node's claim. The release is signalled only on the data stream, so the parent
    /// cannot see the session end before the claim is released.
    pub(super) fn release_session(&mut self, parent: PeerId, ticket: u64) {
        self.push(Output::Close { parent, ticket, owed: false });
    }

    /// Closes the session with the current parent, or with the parent that was abandoned as silent. At most one exists.
    pub(super) fn release_parent(&mut self) {
        let session = self.upstream.parent.take().map(|parent| (parent.peer, parent.ticket));
        if let Some((parent, ticket)) = session.or_else(|| self.upstream.given_up.take()) {
            self.release_session(parent, ticket);
        }
    }

    /// Closes the session with a former parent.
    /// That parent keeps the objects that this subtree has not consumed, for a while.
    pub(super) fn close_parent(&mut self, cx: &Context<'_>, parent: &Parent, reason: DetachReason) {
        self.push(Output::Close { parent: parent.peer, ticket: parent.ticket, owed: true });
        if cx.links.linked(&parent.peer) {
            self.send(parent.peer, Message::Detach { ticket: parent.ticket, reason });
        }
    }

    /// Closes the session with the parent that was abandoned as silent. If `peer` is set, that parent must be `peer`.
    pub(super) fn close_given_up(&mut self, peer: Option<PeerId>) {
        let Some((parent, ticket)) = self.upstream.given_up else { return };
        if peer.is_none_or(|peer| peer == parent) {
            self.upstream.given_up = None;
            self.push(Output::Close { parent, ticket, owed: true });
        }
    }

    /// Ends all upstream sessions, because this node leaves the track.
    pub(crate) fn leave_parent(&mut self, cx: &Context<'_>, has_orphans: bool) {
        self.cancel_search(cx);
        if !has_orphans {
            self.release_parent();
        }
        if let Some(parent) = self.upstream.parent.take() {
            self.close_parent(cx, &parent, DetachReason::Leaving);
        }
        self.close_given_up(None);
    }

    /// Ends all upstream sessions and resets all state but the running search, because the publication has changed.
    pub(crate) fn reset_upstream(&mut self, cx: &Context<'_>) {
        if let Some(parent) = self.upstream.parent.take() {
            self.close_parent(cx, &parent, DetachReason::OriginChanged);
            self.event(Event::Detached { parent: parent.peer, reason: DetachReason::OriginChanged });
        }
        self.close_given_up(None);
        self.upstream = Upstream { search: self.upstream.search.take(), ..Upstream::default() };
        self.backups.clear();
    }

    /// Called after every step: tells the parent the height of this subtree, and its tail.
    pub(crate) fn send_height_if_changed(&mut self, now: Instant, cx: &Context<'_>) {
        let Some(parent) = self.parent() else { return };
        let height = self.children.height();
        // A light track never becomes a chain, and a node may have thousands of them.
        let last = if self.is_proved_light() { None } else { self.tail(now, cx) };
        if self.upstream.reported != (height, last) {
            self.upstream.reported = (height, last);
            self.send(parent, Message::Height { height, last });
        }
    }
}

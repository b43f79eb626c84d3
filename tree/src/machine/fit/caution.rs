//! A conservative initial fan-out: keeps a tree narrow until there is evidence that more children fit.
//!
//! A star of thirty overloads most uplinks, and its backlog then competes with the moves that relieve it. A narrow tree that
//! could have been wider costs a few milliseconds. So a node admits few children, unless
//!
//! - the track has [proved light](Tree::is_proved_light);
//! - the driver [raises the limit](crate::Input::ProvenChildren): the uplink is known to carry more, or a subscriber has no
//!   parent;
//! - none of its children is a good relay, so that a refused peer would find no better place below.
//!
//! Until the track's rate is known, nobody can tell whether a link carries it. A node whose link is much slower than the
//! others is a leaf until then. Only such a node sheds children, or is shed (told to find another parent), for the sake of this
//! limit.

use std::time::Instant;

use banyan_gossip::PeerId;

use crate::{
    Context, ShedReason,
    machine::{LocalRole, Tree},
};

impl Tree {
    /// Whether the track's rate is known, is too low to load a link, and can be expected to stay so.
    ///
    /// A live track with several objects a second may be a still picture, whose next frame is a hundred times as large. A
    /// reliable track may burst too, but its window then holds the publisher back.
    #[must_use]
    pub fn is_proved_light(&self) -> bool {
        let may_be_video = self.is_fast() && !self.shape.is_reliable;
        self.shape.load.rate > 0 && self.shape.is_light() && !may_be_video
    }

    /// Whether the track may be heavy, and the uplink is not known to carry every child.
    pub(crate) fn is_cautious(&self) -> bool {
        self.fit.proven < u16::MAX && !self.is_proved_light()
    }

    /// The limit on new children while there is no evidence that more fit.
    pub(super) fn cautious_max(&self) -> u16 {
        match self.fit.proven {
            _ if !self.is_cautious() => u16::MAX,
            proven if self.is_slow_member() => proven,
            // Allow one child at least: a slow node must still relay a track that it publishes.
            proven if self.children.has_good_relay() => proven.max(1),
            _ => u16::MAX,
        }
    }

    /// Whether the track has no rate yet, or a low one that may rise.
    fn is_weight_unknown(&self) -> bool {
        self.shape.is_light() && !self.is_proved_light()
    }

    /// Whether this node stays a leaf for now, because its link is much slower than the others.
    #[must_use]
    pub fn is_slow_member(&self) -> bool {
        self.fit.slow_links.1 && self.role == LocalRole::Member && self.is_weight_unknown()
    }

    /// Whether the link of `peer` is measured, and too slow for a relay: by the track's rate, or else compared with the others.
    pub(crate) fn has_slow_link(&self, cx: &Context<'_>, peer: &PeerId) -> bool {
        let uplink = cx.peers.live(peer).and_then(|row| row.uplink);
        let Some(speed) = uplink.into_iter().chain(cx.peers.downlink(peer)).min() else { return false };
        if self.is_weight_unknown() { speed < self.fit.slow_links.0 } else { !self.shape.load.fits_alone(speed) }
    }

    /// Records which links are slow. A node that joined before it knew that its own link is slow sheds its children.
    pub(crate) fn on_slow_links(&mut self, now: Instant, cx: &mut Context<'_>, below: u64, is_own: bool) {
        let (_, was_own) = std::mem::replace(&mut self.fit.slow_links, (below, is_own));
        if was_own != is_own && self.is_slow_member() {
            self.shed_to_planned_places(now, cx, self.children.staying().into());
        }
    }

    /// Sends slow children beyond the limit to the new child `relay`. They were admitted because nobody else had room.
    pub(crate) fn pass_slow_children_to(&mut self, now: Instant, cx: &mut Context<'_>, relay: PeerId) {
        if !self.is_weight_unknown() || self.is_slow_member() {
            return;
        }
        let surplus = self.children.staying().saturating_sub(self.cautious_max());
        let slow = self.children.peers().filter(|peer| self.children.stays(peer) && self.has_slow_link(cx, peer));
        for peer in slow.take(surplus.into()).collect::<Vec<_>>() {
            self.shed_child(now, cx, peer, vec![relay], ShedReason::Newcomer);
        }
    }
}

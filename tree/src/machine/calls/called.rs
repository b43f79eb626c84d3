//! The called node: it asks only the caller, and then calls the peers that belong below it.

use std::time::Instant;

use banyan_gossip::PeerId;

use super::{CALL_PHASE_MAX, Received};
use crate::{
    Context, Load, Message, MoveReason, Source,
    machine::{Tree, upstream::search::Goal},
    wire::Striping,
};

impl Tree {
    /// Follows the call of `from`, or declines it.
    pub(crate) fn on_call(
        &mut self,
        now: Instant,
        cx: &mut Context<'_>,
        from: PeerId,
        source: Source,
        load: Load,
        below: Vec<PeerId>,
    ) {
        let call = Received { caller: from, load, below, at: now };
        if self.source != Some(source) || !self.may_follow(now, cx, &call) {
            return self.send(from, Message::NotComing);
        }
        self.calls.received = Some(call);
        self.cancel_search(cx);
        if self.parent() == Some(from) {
            self.upstream.forget_shed();
            return self.continue_calls(now, cx);
        }
        let may_skip = load.stripes.is_some_and(|stripes| stripes.live);
        let goal = Goal { named_only: true, may_skip, ..Goal::needed(MoveReason::Called) };
        self.seek(now, cx, goal.asking([from]));
    }

    fn may_follow(&self, now: Instant, cx: &Context<'_>, call: &Received) -> bool {
        let feeds = cx.slots.capacity() > 0 && self.shape.uplink.is_none_or(|uplink| call.load.fits_alone(uplink));
        call.load.stripes.is_some_and(|stripes| stripes.calling)
            && (feeds || call.below.is_empty())
            && self.may_seek()
            && !self.calls.is_recent(now)
            && !self.upstream.exclusions.distrusts(now, &call.caller)
    }

    /// The height of the subtree that this node brings to a new parent. In a chain, a called node keeps only the peers that its
    /// call lists. The others have moved above it, although their former sessions last until all objects are acknowledged.
    pub(crate) fn height_after_move(&self) -> u8 {
        let height = self.children.height();
        if let Some(call) = &self.calls.received
            && self.upstream.is_searching_for(MoveReason::Called)
            && Striping::decode(&call.load) == Striping::ChainInCalls
        {
            return height.min(u8::try_from(call.below.len()).unwrap_or(u8::MAX));
        }
        height
    }

    /// Ends the search of a called node whose caller has not become its parent.
    pub(crate) fn abandon_call(&mut self, now: Instant, cx: &mut Context<'_>) {
        self.cancel_search(cx);
        // An orphan's search may still end at the caller, who then takes the call for answered and calls nobody else.
        if self.parent().is_some() {
            self.calls.received = None;
        }
        self.seek_if_needed(now, cx);
    }

    /// Runs when this node gets a parent.
    /// If that parent had called it, this node in turn calls the peers that belong below it.
    pub(crate) fn continue_calls(&mut self, now: Instant, cx: &mut Context<'_>) {
        let Some(call) = self.calls.received.take() else { return };
        if now < call.at + CALL_PHASE_MAX && self.parent() == Some(call.caller) {
            self.on_load(now, cx, call.load);
            self.call_below(now, cx, call.below);
        }
    }
}

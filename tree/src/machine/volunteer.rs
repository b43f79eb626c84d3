//! Volunteers: nodes that relay a track which they do not follow, for as long as other nodes need them.
//!
//! The node that looks for a parent: when all subscribers' slots are taken, it recruits one peer with
//! spare slots, and after a while another. It draws two random peers and asks the one with more slots (the power of two choices).
//! Each joining node first waits for a random time, and a volunteer's row (gossiped peer-table entry) soon shows its free slots.
//! So even many joining nodes recruit only a few volunteers.
//!
//! The volunteer: it joins like any other member, and may replace a leaf without capacity. It leaves after it has been
//! unused for [`VOLUNTEER_IDLE_TIMEOUT`], and sooner once the publication has ended.

use std::time::{Duration, Instant};

use banyan_gossip::{PeerId, RelayPolicy, Role, Row, backoff};

use super::{LocalRole, Tree};
use crate::{
    Context, ExclusionReason, Message, Output, RelayRefusal, StuckReason,
    candidates::{Eligibility, SAMPLES},
    config::{REFUSAL_EXCLUSION, RELAY_REQUEST_BACKOFF, VOLUNTEER_IDLE_TIMEOUT},
};

/// Free slots that a volunteer must have. It needs more than one, because it takes up a slot at its own parent.
pub const VOLUNTEER_SLOTS_MIN: u16 = 2;

/// Time for which an unused volunteer stays in a publication that has ended. Only the peer that has recruited it may still come.
const ENDED_PATIENCE: Duration = Duration::from_secs(1);

/// The state of the search for a volunteer. It is reset when this node gets a parent.
#[derive(Debug, Default)]
pub(super) struct Recruiting {
    /// Time at which the next peer is asked to relay.
    pub(super) at: Option<Instant>,
    /// The peer that is being asked to relay. It may have to be dialled first.
    pub(super) asked: Option<PeerId>,
    /// Whether this node waits for its link to the `asked` peer to come up.
    connecting: bool,
    /// The number of peers asked so far; sets the backoff.
    count: u32,
}

impl Tree {
    // --- The joining node --------------------------------------------------------------------

    /// Schedules a request for a volunteer if the search failed because every slot is taken.
    pub(super) fn want_volunteer(&mut self, now: Instant, reason: StuckReason) {
        if reason != StuckReason::AllFull || self.volunteer {
            self.recruiting.at = None;
        } else if self.recruiting.at.is_none() {
            self.recruiting.at = Some(now + self.relay_request_delay(self.recruiting.count));
        }
    }

    /// The backoff with jitter, so that joining nodes do not ask together.
    fn relay_request_delay(&mut self, count: u32) -> Duration {
        let full = backoff(RELAY_REQUEST_BACKOFF, count);
        full / 4 + full.mul_f64(self.rng.f64()) * 3 / 4
    }

    pub(super) fn on_volunteer_timeout(&mut self, now: Instant, cx: &mut Context<'_>) {
        if self.recruiting.at.is_some_and(|at| at <= now) {
            self.recruiting.at = None;
            if self.upstream.needs_new_parent() {
                self.request_relay(now, cx);
            }
        }
        if self.idle_until.is_some_and(|at| at <= now) {
            self.begin_leaving(now, cx);
        }
    }

    fn request_relay(&mut self, now: Instant, cx: &Context<'_>) {
        self.recruiting.count += 1;
        self.recruiting.at = Some(now + self.relay_request_delay(self.recruiting.count));
        self.recruiting.asked = self.draw_volunteer(now, cx);
        let Some(peer) = self.recruiting.asked else {
            return;
        };
        self.recruiting.connecting = !cx.links.linked(&peer);
        if self.recruiting.connecting {
            self.push(Output::Connect { peer });
        } else {
            self.send_relay_request(peer);
        }
    }

    fn send_relay_request(&mut self, peer: PeerId) {
        if let Some(source) = self.source {
            self.send(peer, Message::RelayRequest { source });
        }
    }

    /// Draws a peer to ask. Peers with the policy `always` come first.
    fn draw_volunteer(&mut self, now: Instant, cx: &Context<'_>) -> Option<PeerId> {
        let mut rng = self.rng.fork();
        let sample = (0..SAMPLES).filter_map(|_| cx.peers.sample_live(&mut rng));
        let drawn: Vec<&Row> = sample.filter(|row| self.may_volunteer(now, cx, row)).collect();
        let most = drawn.iter().map(|row| row.relay).max()?;
        let two = drawn.into_iter().filter(|row| row.relay == most).take(2);
        two.max_by_key(|row| row.believed_free()).map(|row| row.peer)
    }

    /// Whether a row shows a peer outside of the track that is willing and has slots.
    fn may_volunteer(&self, now: Instant, cx: &Context<'_>, row: &Row) -> bool {
        row.peer != self.me
            && row.relay != RelayPolicy::Never
            && row.believed_free() >= VOLUNTEER_SLOTS_MIN
            && !row.may_have(&self.track)
            && self.eligibility(now, cx, row.peer) == Eligibility::Open
    }

    pub(super) fn on_volunteer_linked(&mut self, peer: PeerId) {
        if self.recruiting.asked == Some(peer) && std::mem::take(&mut self.recruiting.connecting) {
            self.send_relay_request(peer);
        }
    }

    pub(super) fn on_relay_response(&mut self, now: Instant, from: PeerId, refused: Option<RelayRefusal>) {
        if refused.is_some() {
            self.on_relay_request_failed(now, from);
        }
    }

    /// Excludes `peer`, and asks another peer soon.
    pub(super) fn on_relay_request_failed(&mut self, now: Instant, peer: PeerId) {
        if self.recruiting.asked == Some(peer) {
            self.recruiting.asked = None;
            self.recruiting.connecting = false;
            self.upstream.exclusions.exclude(now, peer, REFUSAL_EXCLUSION, ExclusionReason::Unwilling);
            let soon = now + self.relay_request_delay(0);
            self.recruiting.at = self.recruiting.at.map(|at| at.min(soon));
        }
    }

    // --- The volunteer -----------------------------------------------------------------------

    /// Responds to a `RelayRequest` when this node is in the track already. The sender sees in this node's row whether it has
    /// room.
    pub(super) fn on_relay_request(&mut self, from: PeerId) {
        let coming = self.volunteer && self.leaving.is_none();
        let refused = if coming { None } else { Some(RelayRefusal::Inside) };
        self.send(from, Message::RelayResponse { refused });
    }

    /// Sets the time at which a volunteer without children, or without a parent, leaves.
    pub(super) fn update_idle_timer(&mut self, now: Instant, cx: &Context<'_>) {
        let idle = self.children.is_empty() || !self.is_attached();
        let watched = self.volunteer && self.role == LocalRole::Member && self.leaving.is_none() && idle;
        if !watched {
            self.idle_until = None;
            return;
        }
        let patience = if self.has_origin_ended(cx) { ENDED_PATIENCE } else { VOLUNTEER_IDLE_TIMEOUT };
        let until = self.idle_until.get_or_insert(now + patience);
        *until = (*until).min(now + patience);
    }

    fn has_origin_ended(&self, cx: &Context<'_>) -> bool {
        let Some(source) = self.source else { return false };
        self.listed(cx, &source.origin).is_some_and(|entry| entry.role == Role::Ended && entry.epoch >= source.epoch)
    }
}

//! One step of the state machine: dispatches an input or a timeout, and then reports all changes.

use std::time::Instant;

use banyan_gossip::PeerId;

use super::{
    LocalRole, Tree,
    children::Join,
    upstream::search::{Goal, Opening, Phase},
};
use crate::{
    Context, DetachReason, Event, Input, Message, MoveReason, Output, ShedReason, State, StuckReason,
    config::{OPEN_TIMEOUT, ORIGIN_TIMEOUT, SCAN_INTERVAL},
    source::OriginAge,
};

impl Tree {
    /// Processes one input.
    pub fn handle_input(&mut self, now: Instant, cx: &mut Context<'_>, input: Input) {
        if self.left {
            return;
        }
        self.step_time = now;
        match input {
            Input::Publish { epoch } => self.on_publish(now, cx, epoch),
            Input::EndPublish => {
                if let LocalRole::Origin { ended } = &mut self.role {
                    *ended = true;
                }
            }
            Input::Subscribe => {
                self.volunteer = false;
                self.on_subscribe(now, cx);
            }
            Input::Volunteer if self.role == LocalRole::Idle => {
                self.volunteer = true;
                self.on_subscribe(now, cx);
            }
            Input::Volunteer => {}
            Input::Unsubscribe if self.role == (LocalRole::Origin { ended: false }) => {}
            Input::Unsubscribe | Input::Leave => self.begin_leaving(now, cx),
            Input::Ring { oldest, next } => self.on_ring(now, oldest, next),
            Input::Delivered { ticket, next } => self.on_delivered(now, cx, ticket, next),
            Input::Message { from, message } if message.is_well_formed(&from) => {
                self.on_message(now, cx, from, message)
            }
            Input::Message { .. } => self.malformed += 1,
            Input::LinkUp { peer } => {
                self.resend_join(now, cx, peer);
                self.on_link_up(now, cx, peer);
                self.on_volunteer_linked(peer);
            }
            Input::LinkDown { peer } => {
                self.end_child(cx, peer, DetachReason::LinkDown, false);
                self.on_upstream_gone(now, cx, peer, DetachReason::LinkDown);
                self.on_backup_lost(now, peer);
            }
            Input::ConnectFailed { peer } => {
                self.on_backup_lost(now, peer);
                self.on_connect_failed(now, cx, peer);
                self.on_relay_request_failed(now, peer);
            }
            Input::Silent { peer } => self.on_silent(now, cx, peer),
            Input::Lost { peer } => {
                self.on_upstream_gone(now, cx, peer, DetachReason::Silent);
                self.on_backup_lost(now, peer);
            }
            Input::Heard { peer } => self.on_heard(now, cx, peer),
            Input::ChildOpened { peer, ticket } => self.on_child_opened(now, cx, peer, ticket),
            Input::ChildClosed { peer, ticket } => self.on_child_closed(cx, peer, ticket),
            Input::ParentOpened { peer, ticket } => self.on_parent_opened(now, cx, peer, ticket),
            Input::ParentClosed { peer, ticket } => self.on_parent_closed(now, cx, peer, ticket),
            Input::Forged { peer } => self.on_forged(now, cx, peer),
            Input::TableChanged => self.on_table_changed(now, cx),
            Input::CapacityChanged => self.on_capacity_changed(now, cx),
            Input::Load(load) if self.is_origin() => self.on_load(now, cx, load),
            Input::Load(_) => {}
            Input::Fit { children_max, uplink } => self.on_fit(now, cx, children_max, uplink),
            Input::SlowChild { peer } => self.on_slow_child(now, cx, peer),
            Input::Reliable(is_reliable) => self.shape.is_reliable = is_reliable,
            Input::NewestIsPartial => self.is_newest_partial = true,
            Input::ProvenChildren(children) => self.fit.set_proven(children),
            Input::SlowLinks { below, is_own } => self.on_slow_links(now, cx, below, is_own),
            Input::Demand { askers, links } => self.large_mesh.set_demand(askers, links),
            Input::Offer(peer) => self.upstream.exclusions.forget_refusal(&peer),
            Input::Vacate => self.vacate(now, cx),
            Input::StepAside => self.step_aside(now, cx),
            Input::ReviewExtraLeaves => self.review_extra_leaves(now, cx),
            Input::Rules(rules) => self.on_rules(now, cx, rules),
        }
        self.settle(now, cx);
    }

    /// Processes the finding that a link between sites makes the path to the far `child` too slow for the track. The child may
    /// relay again, and is sent to another site. With `any_order`, any other site that this site feeds is acceptable.
    ///
    /// Returns whether the child is about to move.
    pub fn handle_narrow_path(&mut self, now: Instant, cx: &mut Context<'_>, child: PeerId, any_order: bool) -> bool {
        if self.left {
            return false;
        }
        self.step_time = now;
        let moves = self.on_narrow_path(now, cx, child, any_order);
        self.settle(now, cx);
        moves
    }

    /// Runs the timers that are due.
    pub fn handle_timeout(&mut self, now: Instant, cx: &mut Context<'_>) {
        if self.left {
            return;
        }
        self.step_time = now;
        self.large_mesh.on_timeout(now);
        self.expire_children(now, cx);
        self.on_heartbeat_timeout(now);
        self.on_search_timeout(now, cx);
        self.on_volunteer_timeout(now, cx);
        if self.scan_at.is_some_and(|at| at <= now) {
            self.scan_table(now, cx);
        }
        self.on_moves_timeout(now, cx);
        self.on_pause_timeout(now, cx);
        self.settle(now, cx);
    }

    /// The time at which [`Tree::handle_timeout`] must be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        if self.left {
            return None;
        }
        // The origin's age comes from the parent's heartbeats, so it has no deadline without a parent.
        let stale_at = match self.age {
            Some(age) if self.state == State::Attached && !self.has_lease => Some(age.reaches(ORIGIN_TIMEOUT)),
            _ => None,
        };
        let own = [
            self.children.deadline(),
            self.leaving,
            self.scan_at,
            stale_at,
            self.upstream.phase().map(Phase::deadline),
            self.moves.deadline(),
            self.pauses.deadline(),
            self.recruiting.at,
            self.idle_until,
            self.large_mesh.deadline(),
        ];
        own.into_iter().flatten().min()
    }

    /// Takes the next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn on_message(&mut self, now: Instant, cx: &mut Context<'_>, from: PeerId, message: Message) {
        match message {
            Message::Join { request, source, height, need, repair, lost } => {
                self.on_join(now, cx, &Join { peer: from, request, source, height, need, repair, lost });
            }
            Message::Accept { request, ticket, path, source, origin_age_ms, backups } => {
                let age = OriginAge::from_ms(now, origin_age_ms);
                let deadline = now + OPEN_TIMEOUT;
                let opening = Opening {
                    peer: from,
                    ticket,
                    path,
                    source,
                    age,
                    siblings: backups,
                    deadline,
                    trial: None,
                    known: 0,
                    has_delivered: false,
                    shed: None,
                    load: None,
                    fresh: true,
                };
                self.on_accept(now, cx, request, opening);
            }
            Message::Refuse { request, reason, try_instead } => {
                self.on_refuse(now, cx, from, request, reason, try_instead);
            }
            Message::Path { path, source, backups } => self.on_path(now, cx, from, path, source, backups),
            Message::Heartbeat { origin_age_ms, load } => {
                self.on_heartbeat(now, cx, from, OriginAge::from_ms(now, origin_age_ms), load)
            }
            Message::Height { height, last } => self.children.set_height(&from, height, last),
            Message::Detach { ticket, reason } => self.on_detach(now, cx, from, ticket, reason),
            Message::Shed { try_instead } => self.on_shed(now, cx, from, try_instead),
            Message::Redirect { to } => self.on_redirect(now, cx, from, to),
            Message::RelayRequest { .. } => self.on_relay_request(from),
            Message::RelayResponse { refused } => self.on_relay_response(now, from, refused),
        }
    }

    fn on_subscribe(&mut self, now: Instant, cx: &mut Context<'_>) {
        if self.role == LocalRole::Idle {
            self.role = LocalRole::Member;
            self.scan_table(now, cx);
            if !self.upstream.is_searching() && self.parent().is_none() {
                self.seek(now, cx, Goal::needed(MoveReason::Joined));
            }
        } else if self.leaving.take().is_some() {
            // The node stays after all. Its shed children may still leave, but are no longer dropped at the deadline.
            self.children.keep_shed_for(ShedReason::Leaving, usize::MAX);
            if self.parent().is_none() {
                self.seek(now, cx, Goal::needed(MoveReason::Joined));
            }
        }
    }

    fn on_table_changed(&mut self, now: Instant, cx: &mut Context<'_>) {
        if self.role != LocalRole::Member || self.leaving.is_some() {
            return;
        }
        self.wake_upkeep(now);
        let seeking = self.upstream.is_searching();
        let pause = if seeking { SCAN_INTERVAL } else { 4 * SCAN_INTERVAL };
        let due = self.last_scan.map_or(now, |last| last + pause);
        if due <= now {
            self.scan_table(now, cx);
        } else {
            self.scan_at = Some(self.scan_at.map_or(due, |at| at.min(due)));
        }
    }

    /// Scans the table for urgent changes: a newer publication, or a candidate for a waiting search.
    pub(super) fn scan_table(&mut self, now: Instant, cx: &mut Context<'_>) {
        self.scan_at = None;
        self.last_scan = Some(now);
        if self.role == LocalRole::Member && self.leaving.is_none() {
            self.follow_source(now, cx);
            self.wake_search(now, cx);
            self.merge_entries(now, cx);
            self.let_earlier_site_pass(now, cx);
        }
    }

    /// Called at the end of every step: reports changes to the parent, the children and the driver.
    fn settle(&mut self, now: Instant, cx: &mut Context<'_>) {
        self.update_idle_timer(now, cx);
        self.finish_leaving_if_due(now, cx);
        if self.left {
            self.state = State::Idle;
            if self.shown.take().is_some() {
                self.push(Output::RowChanged);
            }
            return self.push(Output::Left);
        }
        self.defer_children();
        self.send_path_if_changed(cx);
        self.send_height_if_changed(now, cx);
        self.update_lease(now);
        self.update_heartbeats(now);
        let state = self.current_state(now);
        if state == State::Stalled && self.state != state {
            self.event(Event::Stuck { reason: StuckReason::OriginSilent });
            // This publication is silent: scan the table for an older one to follow.
            self.scan_at = Some(now);
        }
        self.state = state;
        self.update_stall_timer(now, cx);
        self.update_trial_timer(cx);
        let entry = self.current_entry(now, cx);
        if entry != self.shown {
            self.shown = entry;
            self.push(Output::RowChanged);
        }
    }
}

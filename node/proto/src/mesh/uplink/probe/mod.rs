//! Active bandwidth probing with packet trains: a node measures its link while it is idle, with peers as *partners*.
//!
//! ```text
//! wait ─▶ ask the linked peers who is free ─▶ run a train ─▶ proved? ─▶ the other direction, or a long wait
//!   ▲                   │ too slow, or busy                     │ no
//!   └───────────────────┴───────────────────────────────────────┘
//! ```
//!
//! A [`Series`] of [trains](Train) measures the uplink, and a second one the downlink. A node serves no train while it runs its
//! own, and real traffic at either end stops that train. See `docs/decisions/0013-trees-fit-uplinks.md`.

mod message;
mod partner;
mod peers;
mod series;
mod train;

use std::time::{Duration, Instant};

use banyan_gossip::{Backoff, PeerId};
use banyan_tree::LIGHT_BYTES_PER_S;
pub use message::ProbeMessage;
use message::{Direction, Offer};
use partner::Responder;
pub(super) use series::agree;
use series::{Partner, Prior, Series, capacity_of};
use train::Train;

use super::{Action, Context, estimate::Capacity, recent::Recent};
use crate::mesh::{Control, Link};

/// The mean pause before a query.
const PAUSE: Duration = Duration::from_millis(200);
/// After it has learned of a new member, a node waits this much longer for each member. A large mesh takes longer to form.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(20);
/// The wait for each pair of members, which applies if it gives more than the wait per member. Every result is gossiped to every
/// member, and on shared processors that work slows the trains of the others. These then repeat, and end with estimates that are
/// too low.
const PAUSE_PER_PAIR: Duration = Duration::from_micros(500);
/// A train of this many bytes a second (250 Mbit/s) is over in a moment, and measures the processors as much as the link. It
/// gives only a lower bound, and no further train follows.
const FAST: u64 = 31_250_000;
/// The limit of the mean wait for the first series, and of the time for which a growing mesh restarts that wait. A series ends if
/// it has no result after three times as long.
const PATIENCE: Duration = Duration::from_secs(10);
/// The time for which a query waits for its slowest answer.
const QUERY_TIMEOUT: Duration = Duration::from_millis(150);
/// The wait for the next series doubles from the first to the second of these, while the result stays the same.
const RECHECK: (Duration, Duration) = (Duration::from_secs(120), Duration::from_hours(6));
/// A new result below the peers' is checked this soon. It may stem from the gossip of a forming mesh, above all at a bootstrap
/// node.
const EARLY_RECHECK: Duration = Duration::from_secs(4);
/// Maximum number of peers in a query. A node with fewer possible partners among its links may dial one more.
const ASKED_MAX: usize = 16;
/// A link is idle if its traffic is below this part of its speed.
const IDLE_PART: u64 = 10;

/// The bytes that tracks and packages have recently sent and received.
type RecentBytes = Recent<u64, 1_000>;

#[derive(Debug)]
enum Stage {
    /// Nothing happens until this time, or until the mesh grows.
    Waiting(Option<Instant>),
    Asking {
        id: u32,
        until: Instant,
        silent: Vec<PeerId>,
        offers: Vec<(PeerId, Offer)>,
    },
    Running(Train, Vec<Partner>),
}

/// The context of one step of the prober.
pub(super) struct Step<'s, 'c> {
    pub(super) now: Instant,
    pub(super) cx: &'s mut Context<'c>,
    pub(super) capacity: &'s mut Capacity,
    pub(super) actions: &'s mut Vec<Action>,
    /// Set if the step has measured the uplink.
    pub(super) has_result: bool,
}

impl Step<'_, '_> {
    fn send(&mut self, to: PeerId, message: ProbeMessage) {
        self.actions.push(Action::Send(to, Control::LinkProbe(message)));
    }

    /// A time about [`PAUSE`] from now. It is random, so that nodes which start together take turns.
    fn soon(&mut self) -> Instant {
        self.now + PAUSE.mul_f64(0.5 + self.cx.rng.f64())
    }
}

/// Both sides of the probes of one node.
#[derive(Debug)]
pub(super) struct Prober {
    /// Whether this node probes, and is a partner for others.
    pub(super) is_on: bool,
    stage: Stage,
    series: Option<Series>,
    responder: Responder,
    recheck: Backoff,
    /// Whether a series has had a result in this network.
    has_measured: bool,
    /// Whether the next series follows after [`EARLY_RECHECK`].
    is_doubtful: bool,
    /// The number of live nodes at the last change of the table, and the time up to which new ones postpone a series.
    members: (usize, Option<Instant>),
    /// Until this time the mesh seems to be forming, and this node is no partner. A peer may not have heard of the new members
    /// yet.
    forming_until: Option<Instant>,
    traffic: RecentBytes,
}

impl Default for Prober {
    fn default() -> Self {
        Self {
            is_on: false,
            stage: Stage::Waiting(None),
            series: None,
            responder: Responder::default(),
            recheck: Backoff::new(RECHECK),
            has_measured: false,
            is_doubtful: false,
            members: (1, None),
            forming_until: None,
            traffic: RecentBytes::default(),
        }
    }
}

impl Prober {
    pub(super) fn deadline(&self) -> Option<Instant> {
        match &self.stage {
            Stage::Waiting(until) => *until,
            Stage::Asking { until, .. } => Some(*until),
            Stage::Running(train, _) => Some(train.deadline()),
        }
    }

    /// Measures again as soon as the link is idle: the node is in a new network, or traffic has cast doubt on the result.
    pub(super) fn restart(&mut self, step: &mut Step<'_, '_>) {
        if self.is_on {
            self.stop_train(step);
            self.series = None;
            self.has_measured = false;
            self.recheck.reset();
            self.stage = Stage::Waiting(Some(step.soon()));
        }
    }

    /// Called when the peer table has changed. A new member may be the partner that was missing. The series begins when
    /// no more arrive, because their rows (gossiped peer-table entries) load slow links.
    pub(super) fn on_table_changed(&mut self, step: &mut Step<'_, '_>) {
        let (before, latest) = &mut self.members;
        let has_grown = std::mem::replace(before, step.cx.table.live_len()) < *before;
        let has_begun =
            matches!(self.stage, Stage::Running(..)) || self.series.as_ref().is_some_and(Series::has_trains);
        let may_wait = has_grown && self.is_on && !self.has_measured && !has_begun;
        if may_wait && step.now <= *latest.get_or_insert(step.now + PATIENCE) {
            let wait = first_wait(step.cx.table.live_len());
            let wait_more = wait.mul_f64(step.cx.rng.f64());
            self.series = None;
            self.forming_until = Some(step.now + wait / 2);
            self.stage = Stage::Waiting(Some(step.soon() + wait / 2 + wait_more));
        }
    }

    /// Records `bytes` that tracks or packages have sent or received. Real traffic stops a train.
    pub(super) fn on_traffic(&mut self, step: &mut Step<'_, '_>, bytes: u64) {
        if bytes > 0 {
            self.traffic.push(step.now, step.now, bytes);
        }
        if matches!(self.stage, Stage::Running(..)) && !self.is_idle(step) {
            self.end_train(step, None);
        }
    }

    fn is_idle(&self, step: &Step<'_, '_>) -> bool {
        self.is_idle_for(step.now, step.capacity.known())
    }

    /// Whether the recent traffic is negligible on a link of `rate` bytes a second.
    fn is_idle_for(&self, now: Instant, rate: u64) -> bool {
        let recent = self.traffic.iter().filter(|(at, _)| now <= *at + RecentBytes::SPAN);
        recent.map(|(_, bytes)| bytes).sum::<u64>() <= LIGHT_BYTES_PER_S.max(rate / IDLE_PART)
    }

    // --- Messages ----------------------------------------------------------------------------

    pub(super) fn on_message(&mut self, step: &mut Step<'_, '_>, from: PeerId, message: ProbeMessage) {
        match (message, &mut self.stage) {
            (ProbeMessage::Query(id), _) => {
                let is_free = self.is_free(step);
                let load = if is_free { self.responder.load(step.now) } else { 0 };
                let [uplink, downlink] =
                    [step.capacity.known(), step.capacity.known_downlink()].map(|known| known.saturating_sub(load));
                let offer = Offer { is_free, uplink, downlink };
                step.send(from, ProbeMessage::Offer(id, offer));
            }
            (ProbeMessage::Request(id, request), _) => {
                let may_serve = self.is_free(step) || self.responder.serves(from, id) && self.is_idle(step);
                let response = if may_serve {
                    self.responder.respond(step.now, from, id, &request)
                } else {
                    ProbeMessage::Busy(id)
                };
                step.send(from, response);
            }
            (ProbeMessage::End(id), _) => self.responder.on_end(from, id),
            (ProbeMessage::Offer(of, offer), Stage::Asking { id, silent, offers, .. }) if of == *id => {
                if let Some(index) = silent.iter().position(|peer| *peer == from) {
                    offers.push((silent.swap_remove(index), offer));
                }
                if silent.is_empty() {
                    self.begin_train(step);
                }
            }
            (ProbeMessage::Response(id, padding), Stage::Running(train, _)) if id == train.id => {
                train.on_response(step.now, from, padding.len());
                match train.rate() {
                    Some(rate) => self.end_train(step, Some(rate)),
                    None => send_requests(step, train),
                }
            }
            (ProbeMessage::Busy(id), Stage::Running(train, _)) if id == train.id => {
                if train.on_busy(from) {
                    return;
                }
                if train.partners().next().is_some() {
                    self.end_train(step, None);
                } else {
                    // Other probers have taken the partners. The train has cost nothing, and does not count.
                    self.stage = Stage::Waiting(Some(step.soon()));
                }
            }
            _ => {}
        }
    }

    fn is_free(&self, step: &Step<'_, '_>) -> bool {
        self.is_on
            && self.forming_until.is_none_or(|until| until <= step.now)
            && !matches!(self.stage, Stage::Running(..))
            && self.responder.has_room(step.now, step.capacity.known())
            && self.is_idle(step)
    }

    /// Whether the trains of peers take so much of the link that this node's own train must wait.
    fn is_serving(&self, step: &Step<'_, '_>) -> bool {
        self.responder.load(step.now) > step.capacity.known() / IDLE_PART
    }

    // --- The steps of a series ---------------------------------------------------------------

    pub(super) fn on_timeout(&mut self, step: &mut Step<'_, '_>) {
        if self.deadline().is_none_or(|at| at > step.now) {
            return;
        }
        match self.stage {
            Stage::Waiting(_) => self.ask(step),
            Stage::Asking { .. } => self.begin_train(step),
            Stage::Running(..) => self.end_train(step, None),
        }
    }

    /// Asks the linked peers who is free, unless this node's link is in use.
    fn ask(&mut self, step: &mut Step<'_, '_>) {
        if !self.is_idle(step) {
            // Only time on an idle link counts towards the age of a series.
            if let Some(series) = &mut self.series {
                series.began = step.now;
            }
            self.stage = Stage::Waiting(Some(step.soon() + RecentBytes::SPAN));
            return;
        }
        if self.is_serving(step) {
            self.stage = Stage::Waiting(Some(step.soon()));
            return;
        }
        let series = self.series.get_or_insert_with(|| first_series(step));
        let possible = peers::possible(step.cx);
        series.peers = possible.len();
        if possible.is_empty() || series.is_exhausted() || step.now >= series.began + 3 * PATIENCE {
            return self.rest(step);
        }
        let (mut linked, others) = peers::by_link(step.cx, possible);
        if linked.is_empty() {
            step.actions.extend(others.first().map(|row| Action::Dial(row.peer)));
        }
        linked.truncate(ASKED_MAX);
        let (id, silent) = (step.cx.rng.u32(..), peers::ids(&linked));
        for peer in &silent {
            step.send(*peer, ProbeMessage::Query(id));
        }
        let until = step.now + QUERY_TIMEOUT + rtt(step.cx, &silent);
        self.stage = Stage::Asking { id, until, silent, offers: Vec::new() };
    }

    /// Begins a train with the peers that have answered the query, if they are fast enough.
    fn begin_train(&mut self, step: &mut Step<'_, '_>) {
        let is_serving = self.is_serving(step);
        let Some(series) = &mut self.series else { return self.rest(step) };
        // Ask less often as the series gets older: partners that are busy or too slow may stay so.
        let retry = step.soon() + step.now.saturating_duration_since(series.began) / 16;
        let Stage::Asking { offers, .. } = std::mem::replace(&mut self.stage, Stage::Waiting(Some(retry))) else {
            return;
        };
        if is_serving {
            return;
        }
        let table = step.cx.table;
        let partner = |(peer, offer): &(PeerId, Offer)| Partner {
            peer: *peer,
            capacity: offer.capacity(series.direction),
            is_station: table.is_station(peer),
        };
        let all: Vec<Partner> = offers.iter().map(partner).collect();
        let free = offers.iter().filter(|(_, offer)| offer.is_free).map(partner).collect();
        series.note_offers(&all);
        if let Some(partners) = series.choose(free) {
            let peers: Vec<PeerId> = partners.iter().map(|partner| partner.peer).collect();
            let mut train = Train::new(step.now, step.cx.rng.u32(..), series.direction, &peers, rtt(step.cx, &peers));
            send_requests(step, &mut train);
            self.stage = Stage::Running(train, partners);
            return;
        }
        let (linked, others) = peers::by_link(step.cx, peers::possible(step.cx));
        let lacks_variety = series.needs_others() && !all.iter().any(|partner| series.is_worth_trying(partner));
        // Only a peer that has measured its link is known to help.
        let helpful = others
            .first()
            .filter(|row| lacks_variety || capacity_of(&all) < series.aim() && table.known_uplink(&row.peer).is_some());
        if let Some(row) = helpful.filter(|_| linked.len() < ASKED_MAX) {
            step.actions.push(Action::Dial(row.peer));
        }
    }

    /// Frees the partners of the running train. Returns those that have contributed to its rate.
    fn stop_train(&mut self, step: &mut Step<'_, '_>) -> Vec<Partner> {
        let stage = std::mem::replace(&mut self.stage, Stage::Waiting(Some(step.soon())));
        let Stage::Running(train, mut partners) = stage else { return Vec::new() };
        for peer in train.partners() {
            step.send(peer, ProbeMessage::End(train.id));
        }
        partners.retain(|partner| train.has_timed(&partner.peer));
        partners
    }

    fn end_train(&mut self, step: &mut Step<'_, '_>, rate: Option<u64>) {
        let partners = self.stop_train(step);
        // Traffic that seemed negligible is not, if the link has become much slower.
        let rate = rate.filter(|rate| self.is_idle_for(step.now, *rate));
        let Some(series) = &mut self.series else { return };
        series.note(rate, &partners);
        let Some(rate) = rate else { return };
        match (series.direction, series.result()) {
            (direction, _) if rate >= FAST => {
                self.has_measured = true;
                step.has_result = direction == Direction::Up;
                step.capacity.on_fast(rate, direction == Direction::Up);
                self.rest(step);
            }
            (Direction::Up, None) => step.capacity.note_sent(rate),
            (Direction::Down, None) => step.capacity.note_received(rate),
            (Direction::Up, Some(rate)) => {
                let is_first = !std::mem::replace(&mut self.has_measured, true);
                step.has_result = true;
                if step.capacity.on_measured(rate) {
                    // Only a first result counts, so that a link whose speed varies is not probed all the time.
                    self.is_doubtful = is_first && series.is_below_typical(rate);
                    self.recheck.reset();
                } else if step.capacity.downlink().is_some() {
                    return self.rest(step);
                }
                self.series = Some(downlink_series(step));
            }
            (Direction::Down, Some(rate)) => {
                self.has_measured = true;
                step.capacity.on_downlink_measured(rate);
                self.rest(step);
            }
        }
    }

    /// Ends the series, and waits for the next.
    fn rest(&mut self, step: &mut Step<'_, '_>) {
        self.series = None;
        self.members.1 = None;
        step.capacity.publish_bound();
        let wait = if std::mem::take(&mut self.is_doubtful) { EARLY_RECHECK } else { self.recheck.wait() };
        self.stage = Stage::Waiting(Some(step.now + wait.mul_f64(1.0 + step.cx.rng.f64() / 2.0)));
        self.recheck.fail();
    }
}

/// The mean time for which the first series waits in a mesh that has just grown to `members` nodes.
fn first_wait(members: usize) -> Duration {
    let members = members as u32;
    (PAUSE_PER_MEMBER.max(PAUSE_PER_PAIR * members) * members).min(PATIENCE)
}

/// The series with which a measurement begins. An uplink that is configured needs none.
fn first_series(step: &Step<'_, '_>) -> Series {
    let capacity = &step.capacity;
    if capacity.is_configured() {
        return downlink_series(step);
    }
    let prior = Prior { at_least: capacity.known(), expected: capacity.rate(), card: capacity.card.speed };
    Series::new(step.now, Direction::Up, prior)
}

/// Most links are symmetric, so one train that agrees with the uplink is enough.
fn downlink_series(step: &Step<'_, '_>) -> Series {
    let capacity = &step.capacity;
    let expected = capacity.downlink().or(capacity.rate());
    Series::new(step.now, Direction::Down, Prior { at_least: 0, expected, card: capacity.card.speed })
}

fn send_requests(step: &mut Step<'_, '_>, train: &mut Train) {
    for (to, request) in train.take_requests() {
        step.send(to, request);
    }
}

/// The round-trip time of an idle path to `peers`, which are all in one site. A link that was opened while the mesh formed may
/// have seen only queues, so the least counts.
fn rtt(cx: &Context<'_>, peers: &[PeerId]) -> Duration {
    peers.iter().filter_map(|peer| cx.links.link(peer).and_then(Link::least_rtt)).min().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::{Output, tests::World};

    #[test]
    fn a_node_whose_mesh_is_forming_is_no_partner() {
        let mut world = World::new(30, |_| {});
        let now = world.now;
        world.mesh(0).enable_probes(now);
        for (wait_ms, is_free) in [(100, false), (2_000, true)] {
            world.run(Duration::from_millis(wait_ms));
            let (now, mesh) = (world.now, world.mesh(0));
            let asker = mesh.links().iter().map(|(peer, _)| *peer).next();
            mesh.on_probe_message(now, asker.expect("it has peers"), ProbeMessage::Query(7));
            let Some(Output::Send { message: Control::LinkProbe(offer), .. }) = mesh.poll_output() else {
                panic!("no offer")
            };
            assert_eq!(offer, ProbeMessage::Offer(7, Offer { is_free, ..Offer::default() }));
        }
    }

    #[test]
    fn a_crowd_spreads_its_first_trains_over_a_longer_but_bounded_time() {
        assert_eq!([30, 100, 100_000].map(|members| first_wait(members).as_millis()), [600, 5_000, 10_000]);
    }
}

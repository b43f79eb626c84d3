//! A series of packet trains in one direction: which partners the next train needs, and when the results prove the link's speed.
//!
//! Every train gives a lower bound. A slow partner, a busy processor or other traffic can only lower it. So the best train is the
//! result, once its partners are known to be faster and a second train agrees.

use std::{cmp::Reverse, collections::BTreeSet, time::Instant};

use banyan_gossip::{PeerId, sort};

use super::message::Direction;
use crate::mesh::quartile;

/// Partners prove a rate if together they are known to carry this many times as much.
const MARGIN: f64 = 1.25;
/// The fraction of a network card's speed that Ethernet, IP and TCP leave for data.
const CARD_PAYLOAD: f64 = 0.94;
/// Two rates agree if the lower is at least this part of the higher.
const AGREEMENT: f64 = 0.85;
/// After this many trains with partners that were fast enough, the best counts even if no other agrees.
const NOISY_TRAINS: usize = 3;
/// Maximum number of trains in a series.
const TRAINS_MAX: usize = 12;
/// Number of lanes of a node's first train, and the maximum number.
const FIRST_LANES: usize = 2;
const LANES_MAX: usize = 12;
/// A link that seems much slower than most peers' must be tried with this many partners. The first few may all lie behind a
/// slow link between two buildings.
const PARTNERS_FOR_SLOW_LINK: usize = 6;

/// A possible partner.
#[derive(Debug, Clone, Copy)]
pub(super) struct Partner {
    pub(super) peer: PeerId,
    /// The bytes a second that its link is known to carry in the direction of the train; 0 if it has not probed yet.
    pub(super) capacity: u64,
    pub(super) is_station: bool,
}

/// The rate that `partners` are known to carry together. Wi-Fi stations may share one channel, so only the fastest counts.
pub(super) fn capacity_of(partners: &[Partner]) -> u64 {
    let stations = partners.iter().filter(|partner| partner.is_station).map(|partner| partner.capacity).max();
    let others = partners.iter().filter(|partner| !partner.is_station).map(|partner| partner.capacity);
    others.fold(stations.unwrap_or(0), u64::saturating_add)
}

/// Whether two rates are equal within the error of a train.
pub(in crate::mesh::uplink) fn agree(one: u64, other: u64) -> bool {
    one.min(other) as f64 >= AGREEMENT * one.max(other) as f64
}

/// Whether partners of this `capacity` cannot have limited a train to `rate`.
fn is_ample(capacity: u64, rate: u64) -> bool {
    capacity as f64 >= MARGIN * rate as f64
}

/// The result of one train.
#[derive(Debug, Clone, Copy)]
struct Trial {
    rate: u64,
    /// The [capacity](capacity_of) of its wired partners.
    capacity: u64,
}

/// What is known of a link before a series begins. All are bytes a second.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Prior {
    /// A lower bound; 0 if there is none.
    pub(super) at_least: u64,
    /// An earlier result, which one agreeing train confirms.
    pub(super) expected: Option<u64>,
    /// The speed of a wired card, which no train can exceed.
    pub(super) card: Option<u64>,
}

/// A series in progress.
#[derive(Debug)]
pub(super) struct Series {
    pub(super) direction: Direction,
    pub(super) began: Instant,
    /// The number of possible partners at the last query.
    pub(super) peers: usize,
    prior: Prior,
    /// The number of trains that have run for a while, with or without a result.
    trains: usize,
    trials: Vec<Trial>,
    tried: BTreeSet<PeerId>,
    /// The median capacity of the peers that have answered the last query, as far as they know it.
    typical: u64,
}

impl Series {
    pub(super) const fn new(now: Instant, direction: Direction, prior: Prior) -> Self {
        Self {
            direction,
            began: now,
            peers: 0,
            prior,
            trains: 0,
            trials: Vec::new(),
            tried: BTreeSet::new(),
            typical: 0,
        }
    }

    /// The rate that the next train probably gets.
    fn target(&self) -> u64 {
        let best = self.trials.iter().map(|trial| trial.rate).max();
        best.unwrap_or(self.prior.expected.unwrap_or(self.prior.at_least))
    }

    /// The capacity that the partners of the next train should have. It is well above the target, so that a link that is faster
    /// than it seems is found in few trains. 0 if nothing is known yet.
    pub(super) fn aim(&self) -> u64 {
        self.target().saturating_mul(3) / 2
    }

    /// Whether a train that gets `rate` from partners of this `capacity` was limited by this node's link.
    fn is_proof(&self, rate: u64, capacity: u64) -> bool {
        is_ample(capacity, rate) || self.prior.card.is_some_and(|card| MARGIN * rate as f64 >= card as f64)
    }

    /// Whether `partners` are too slow to tell anything new.
    fn needs_faster_than(&self, partners: &[Partner]) -> bool {
        !self.is_proof(self.target(), capacity_of(partners))
    }

    /// Whether the link seems slow, and too few of the possible partners have been tried.
    pub(super) fn needs_others(&self) -> bool {
        let target = self.target();
        let is_expected = self.prior.expected.is_some_and(|expected| agree(expected, target));
        target < self.typical / 2 && !is_expected && self.tried.len() < self.peers.min(PARTNERS_FOR_SLOW_LINK)
    }

    /// Records the peers that have answered a query.
    pub(super) fn note_offers(&mut self, all: &[Partner]) {
        let known = all.iter().map(|partner| partner.capacity).filter(|capacity| *capacity > 0);
        self.typical = quartile(2, known).unwrap_or(0);
    }

    /// Whether `rate` is clearly less than most peers have.
    pub(super) fn is_below_typical(&self, rate: u64) -> bool {
        rate < self.typical && !agree(rate, self.typical)
    }

    /// Whether `partner` is one of the further partners with which a seemingly slow link must be tried.
    pub(super) fn is_worth_trying(&self, partner: &Partner) -> bool {
        !self.has_tried(&partner.peer) && partner.capacity >= self.aim()
    }

    fn has_tried(&self, peer: &PeerId) -> bool {
        self.tried.contains(peer)
    }

    /// The partners for the next train, out of those that are `free`; `None` if a train with them would tell nothing new.
    pub(super) fn choose(&self, mut free: Vec<Partner>) -> Option<Vec<Partner>> {
        let needs_others = self.needs_others() && self.target() > 0;
        // The fastest come first, and among equal ones the given order decides.
        sort::by_key(&mut free, |partner| Reverse(partner.capacity));
        let mut chosen: Vec<Partner> = Vec::new();
        for partner in free {
            let adds_capacity = partner.capacity > 0 && capacity_of(&chosen) < self.aim();
            let adds_variety = match self.target() {
                0 => chosen.len() < FIRST_LANES,
                _ => needs_others && self.is_worth_trying(&partner) && chosen.len() < PARTNERS_FOR_SLOW_LINK,
            };
            if chosen.len() < LANES_MAX && (adds_capacity || adds_variety) {
                chosen.push(partner);
            }
        }
        let has_new = chosen.iter().any(|partner| !self.has_tried(&partner.peer));
        let is_useful = !chosen.is_empty() && !self.needs_faster_than(&chosen) && (has_new || !needs_others);
        if is_useful { Some(chosen) } else { None }
    }

    /// Records a train with these `partners`, and its `rate` if it has one.
    pub(super) fn note(&mut self, rate: Option<u64>, partners: &[Partner]) {
        self.trains += 1;
        let Some(rate) = rate else { return };
        // The trains of other nodes may have shared a station's channel with this one, so a station proves nothing. A train with
        // stations is still worth running: it may reach the speed of the card.
        let wired: Vec<Partner> = partners.iter().filter(|partner| !partner.is_station).copied().collect();
        self.trials.push(Trial { rate, capacity: capacity_of(&wired) });
        self.tried.extend(partners.iter().map(|partner| partner.peer));
    }

    pub(super) const fn has_trains(&self) -> bool {
        self.trains > 0
    }

    pub(super) const fn is_exhausted(&self) -> bool {
        self.trains >= TRAINS_MAX
    }

    /// The link's speed, once it is proved.
    pub(super) fn result(&self) -> Option<u64> {
        let best = self.trials.iter().map(|trial| trial.rate).max()?;
        let proofs = self.trials.iter().filter(|trial| self.is_proof(best, trial.capacity));
        let rates = self.trials.iter().map(|trial| trial.rate).chain(self.prior.expected);
        let is_confirmed = rates.filter(|rate| agree(*rate, best)).count() >= 2;
        let is_proved = proofs.clone().any(|trial| agree(trial.rate, best)) && is_confirmed;
        if !is_proved && proofs.count() < NOISY_TRAINS || self.needs_others() {
            return None;
        }
        // Slow partners may have lowered every train. The trains then show only that the card is the limit, whose speed is known.
        if let Some(card) = self.prior.card
            && !self.trials.iter().any(|trial| is_ample(trial.capacity, best))
        {
            return Some(best.max((CARD_PAYLOAD * card as f64) as u64));
        }
        Some(best)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::uplink::tests::peer;

    fn partners(first: u8, capacities: &[u64]) -> Vec<Partner> {
        (first..)
            .zip(capacities)
            .map(|(id, capacity)| Partner { peer: peer(id), capacity: *capacity, is_station: false })
            .collect()
    }

    /// The result after `trains`, each a rate and the capacities of new partners.
    fn result(prior: Prior, trains: &[(u64, &[u64])]) -> Option<u64> {
        let mut series = Series { peers: 20, ..Series::new(Instant::now(), Direction::Up, prior) };
        for (nth, (rate, capacities)) in (0..).zip(trains) {
            series.note_offers(&partners(0, capacities));
            series.note(Some(*rate), &partners(10 * nth, capacities));
        }
        series.result()
    }

    #[test]
    fn a_result_needs_faster_partners_and_a_second_train() {
        let none = Prior::default();
        assert_eq!(result(none, &[(100, &[100, 100])]), None);
        assert_eq!(result(none, &[(100, &[0]), (95, &[100, 100])]), Some(100));
        assert_eq!(result(none, &[(100, &[100]), (100, &[100])]), None, "the partners may be the limit");
        assert_eq!(result(none, &[(100, &[100, 100]), (60, &[100, 100])]), None);
        assert_eq!(result(none, &[(70, &[150]), (100, &[150]), (40, &[150])]), Some(100), "noise only lowers a rate");
        assert_eq!(result(Prior { expected: Some(90), ..none }, &[(100, &[200])]), Some(100));
    }

    #[test]
    fn a_card_that_is_nearly_reached_gives_the_result_unless_faster_partners_show_less() {
        let card = Prior { card: Some(100), ..Prior::default() };
        assert_eq!(result(card, &[(70, &[80]), (70, &[80])]), None);
        assert_eq!(result(card, &[(82, &[90]), (80, &[90])]), Some(94));
        assert_eq!(result(card, &[(96, &[90]), (95, &[90])]), Some(96));
        assert_eq!(result(card, &[(82, &[150]), (80, &[150])]), Some(82));
    }

    #[test]
    fn a_slow_result_needs_many_partners() {
        let none = Prior::default();
        assert_eq!(result(none, &[(20, &[100, 100]), (20, &[100, 100])]), None);
        assert_eq!(result(none, &[(20, &[100; 3]), (20, &[100; 3])]), Some(20));
    }

    #[test]
    fn stations_do_not_add_up() {
        let stations: Vec<Partner> =
            partners(0, &[50, 80, 80]).into_iter().map(|partner| Partner { is_station: true, ..partner }).collect();
        assert_eq!(capacity_of(&[stations, partners(9, &[10, 10])].concat()), 100);
    }

    #[test]
    fn no_train_runs_with_partners_that_are_too_slow_to_tell_anything() {
        let series = Series::new(Instant::now(), Direction::Up, Prior { at_least: 100, ..Prior::default() });
        let lanes = |capacities: &[u64]| series.choose(partners(0, capacities)).map(|chosen| chosen.len());
        assert_eq!([lanes(&[100, 10]), lanes(&[10, 100, 100, 50]), lanes(&[500, 100])], [None, Some(2), Some(1)]);
    }
}

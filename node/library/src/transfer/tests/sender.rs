//! A sender in virtual time. Its machines are switched on and off, refuse, fail and lie; its source changes and vanishes.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use fastrand::Rng;

use crate::{
    transfer::{
        audience::{Audience, Availability, Names},
        recipient::{NO_LIBRARY, Outcome, Recipient},
        rounds::{CONFIRMATIONS_MAX, Condition, Ending, Rounds, Step},
        target_table::{LOST_AFTER, Signal, TargetTable},
    },
    wire::PushState,
};

/// All faults begin and end within this many seconds.
const FAULTS_S: u64 = 100;
/// The length of an offer, which leaves time for some rounds after the last fault.
const OFFER_S: u64 = 400;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Manner {
    Takes,
    Refuses,
    Fails,
    Lies,
    /// Its row shows a library that it does not have.
    Desk,
}

#[derive(Debug)]
struct Machine {
    label: String,
    manner: Manner,
    off_s: Range<u64>,
    /// The number of rounds after which it tells of another command.
    unconfirmed: usize,
    has_it: bool,
}

#[derive(Debug)]
struct World {
    rng: Rng,
    start: Instant,
    now: Instant,
    machines: BTreeMap<PeerId, Machine>,
    unmounted_s: Range<u64>,
    /// The number of times that a file may still change under a round.
    changes_left: u8,
    has_changed: bool,
    cancelled_s: u64,
}

impl World {
    fn draw(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mut machines = BTreeMap::new();
        for number in 0..rng.u8(1..7) {
            let label = format!("{}{number}", if number > 0 && rng.u8(..4) == 0 { "other" } else { "pc" });
            let odd = [Manner::Refuses, Manner::Fails, Manner::Lies, Manner::Desk];
            let manner = odd.get(rng.usize(..24)).copied().unwrap_or(Manner::Takes);
            let unconfirmed = if rng.u8(..6) == 0 { rng.usize(..=CONFIRMATIONS_MAX + 1) } else { 0 };
            let machine = Machine { label, manner, off_s: span(&mut rng), unconfirmed, has_it: false };
            machines.insert(PeerId::from_key_bytes([number; 32]), machine);
        }
        let start = Instant::now();
        let cancelled_s = if rng.u8(..8) == 0 { rng.u64(..FAULTS_S) } else { u64::MAX };
        let (unmounted_s, changes_left) = (span(&mut rng), rng.u8(..3));
        Self { rng, start, now: start, machines, unmounted_s, changes_left, has_changed: false, cancelled_s }
    }

    fn second(&self) -> u64 {
        (self.now - self.start).as_secs()
    }

    fn condition(&self) -> Condition {
        let is_over = self.second() >= self.cancelled_s;
        Condition { has_changed: self.has_changed, can_go_on: self.has_changed, is_over }
    }

    fn check(&self) -> Result<(), &'static str> {
        if self.condition().is_over {
            return Err("cancelled");
        }
        if self.has_changed { Err("changed") } else { Ok(()) }
    }

    fn run(&mut self, targets: &mut TargetTable, mut rounds: Rounds<&'static str>, seed: u64) -> Ending<&'static str> {
        let mut step = Step::Look;
        for _ in 0..10_000 {
            step = match step {
                Step::Look => {
                    let known = self.machines.iter().map(|(peer, machine)| {
                        let availability = if machine.off_s.contains(&self.second()) {
                            Availability::Gone
                        } else {
                            Availability::Able
                        };
                        (*peer, (Names { label: Some(machine.label.clone()), ..Names::default() }, availability))
                    });
                    rounds.handle_known(targets, known.collect(), self.condition())
                }
                Step::Relist if self.unmounted_s.contains(&self.second()) => {
                    rounds.handle_unlisted(self.now, targets, "unmounted")
                }
                Step::Relist | Step::Repack => {
                    self.has_changed = false;
                    rounds.handle_packed(targets)
                }
                Step::Check => rounds.handle_checked(self.now, targets),
                Step::Offer => {
                    let result = self.round(targets, seed);
                    rounds.handle_offered(targets, result)
                }
                Step::Record(_) => rounds.handle_recorded(self.now, targets, self.condition()),
                Step::Wait(time) | Step::Stall(time, _) => {
                    self.now += time;
                    rounds.handle_waited(targets, self.check(), self.condition())
                }
                Step::End(ending) => return ending,
            };
        }
        panic!("seed {seed}: it does not end");
    }

    fn round(&mut self, targets: &mut TargetTable, seed: u64) -> Result<(), &'static str> {
        let begun = self.now;
        targets.begin_round(begun);
        let mut attached: BTreeSet<PeerId> = targets.pending().collect();
        for peer in &attached {
            let machine = &self.machines[peer];
            assert!(machine.label.starts_with("pc"), "seed {seed}: {machine:?} is not meant");
            assert!(!machine.has_it, "seed {seed}: a second offer would undo the work at {machine:?}");
            targets.handle_attached(*peer);
        }
        let result = loop {
            self.now += Duration::from_secs(1);
            assert!(self.second() < 2 * OFFER_S, "seed {seed}: a round does not end");
            if self.changes_left > 0 && self.second() < FAULTS_S && self.rng.u8(..8) == 0 {
                (self.changes_left, self.has_changed) = (self.changes_left - 1, true);
            }
            if let Err(error) = self.check() {
                break Err(error);
            }
            for peer in targets.pending().collect::<Vec<_>>() {
                self.hear(targets, peer);
            }
            let lost = targets.handle_timeout(self.now);
            assert!(lost.is_empty() || self.now - begun > LOST_AFTER, "seed {seed}: given up early");
            if targets.decide().is_some() {
                break Ok(());
            }
        };
        let mut fetching: BTreeSet<PeerId> = targets.pending().collect();
        let answered = targets.end_round(result.is_err());
        for peer in targets.those_of(&answered, Recipient::is_done) {
            let machine = self.machines.get_mut(&peer).expect("it was offered");
            machine.has_it = machine.unconfirmed == 0;
            machine.unconfirmed = machine.unconfirmed.saturating_sub(1);
            if machine.has_it {
                targets.get_mut(&peer).expect("it is a target").outcome = Some(Outcome::default());
            }
        }
        while let Some((peer, signal)) = targets.poll_signal() {
            match signal {
                Signal::Install => panic!("seed {seed}: a sending is not installed"),
                Signal::Withdraw => fetching.remove(&peer),
                Signal::Detach => attached.remove(&peer),
            };
        }
        assert!(attached.is_empty() && fetching.is_empty(), "seed {seed}: an offer outlives its round");
        result
    }

    fn hear(&mut self, targets: &mut TargetTable, peer: PeerId) {
        let machine = &self.machines[&peer];
        if machine.off_s.contains(&self.second()) {
            return targets.handle_down(self.now, peer);
        }
        let state = match machine.manner {
            _ if self.second() < FAULTS_S && self.rng.u8(..4) > 0 => PushState::Fetching,
            Manner::Takes => PushState::Done,
            Manner::Refuses => PushState::Refused("no".to_owned()),
            Manner::Desk => PushState::Refused(NO_LIBRARY.to_owned()),
            Manner::Fails => PushState::Failed("full".to_owned()),
            Manner::Lies => return targets.handle_misbehaved(peer, "lies".to_owned()),
        };
        targets.handle_state(peer, state);
    }
}

/// The seconds of a fault. Every second one has none.
fn span(rng: &mut Rng) -> Range<u64> {
    let first = if rng.bool() { 0 } else { rng.u64(..10) };
    if rng.bool() { first..rng.u64(first..FAULTS_S) } else { 0..0 }
}

#[test]
fn transfer_ends_tells_the_truth_and_an_offer_outlasts_every_passing_fault() {
    for seed in super::seeds() {
        let mut world = World::draw(seed);
        let is_offered = world.rng.bool();
        let until = is_offered.then_some(world.start + Duration::from_secs(OFFER_S));
        let willing = world.machines.iter().filter(|(_, it)| {
            it.label.starts_with("pc") && it.manner == Manner::Takes && it.unconfirmed <= CONFIRMATIONS_MAX
        });
        let willing: Vec<PeerId> = willing.map(|(peer, _)| *peer).collect();
        let mut targets = TargetTable::new(None);
        let ending = world.run(&mut targets, Rounds::new(Audience::new(&["pc*".to_owned()]), until, is_offered), seed);

        let targeted = world.machines.values().filter(|it| it.label.starts_with("pc")).count();
        let have = world.machines.values().filter(|it| it.has_it).count();
        assert_eq!(targets.count(Recipient::is_done), have, "seed {seed}");
        if world.condition().is_over && matches!(ending, Ending::Failed(_)) {
            continue;
        }
        assert_eq!(
            ending,
            if have == targeted { Ending::Complete } else { Ending::Lacking(have, targeted) },
            "seed {seed}"
        );
        for machine in willing.iter().map(|peer| &world.machines[peer]) {
            assert!(machine.has_it || !(is_offered || machine.off_s.is_empty()), "seed {seed}: {machine:?} lacks it");
        }
    }
}

#[test]
fn nobody_installs_before_enough_are_ready_and_then_all_do() {
    for seed in super::seeds() {
        let mut rng = Rng::with_seed(seed);
        let (all, percent) = (rng.u8(1..9), rng.u8(1..=100));
        let needed = (usize::from(all) * usize::from(percent)).div_ceil(100);
        let mut peers: Vec<PeerId> = (0..all).map(|number| PeerId::from_key_bytes([number; 32])).collect();
        rng.shuffle(&mut peers);
        let mut targets = TargetTable::new(Some(percent));
        for peer in &peers {
            targets.add(*peer, Availability::Able, None);
        }
        let (mut ready, mut installed, mut result) = (0, 0, None);
        for peer in peers {
            let is_ready = rng.u8(..4) > 0;
            ready += usize::from(is_ready);
            targets.handle_state(peer, if is_ready { PushState::Ready } else { PushState::Failed("full".to_owned()) });
            targets.decide();
            while let Some((peer, signal)) = targets.poll_signal() {
                assert!(signal == Signal::Install && ready >= needed, "seed {seed}");
                targets.handle_state(peer, PushState::Done);
                installed += 1;
            }
            result = targets.decide();
        }
        let expected = if ready >= needed { (ready, Some(true)) } else { (0, Some(false)) };
        assert_eq!((installed, result.map(|it| it.is_ok())), expected, "seed {seed}");
    }
}

#[test]
fn a_thousand_targets_are_served_in_waves_and_none_is_lost_while_it_waits() {
    let (mut targets, mut now) = (TargetTable::new(None), Instant::now());
    for number in 0..1000_u32 {
        targets.add(PeerId::from_key_bytes(*blake3::hash(&number.to_le_bytes()).as_bytes()), Availability::Able, None);
    }
    let mut waves = Vec::new();
    while targets.pending().next().is_some() {
        let wave = targets.begin_round(now);
        wave.iter().for_each(|peer| targets.handle_state(*peer, PushState::Fetching));
        now += 2 * LOST_AFTER;
        assert!(targets.handle_timeout(now).is_empty() && targets.decide().is_none());
        wave.iter().for_each(|peer| targets.handle_state(*peer, PushState::Done));
        assert_eq!(targets.decide(), Some(Ok(())));
        targets.end_round(false);
        waves.push(wave.len());
    }
    assert_eq!((waves, targets.count(Recipient::is_done)), (vec![256, 256, 256, 232], 1000));
}

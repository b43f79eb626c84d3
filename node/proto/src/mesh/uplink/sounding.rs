//! Finds out what this node's uplink carries before others depend on it.
//!
//! When the uplink of whoever publishes is full, its children are sent on to nodes whose uplinks nobody knows. One that
//! carries nobody would be found out only once it had children, and these would fall behind meanwhile. So each node that hears
//! of a full uplink above it sends a few hundred KiB to a peer, as a [`Train`] of probes.
//! The peer may have little room itself: what seems to carry less than expected is tried with others.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;
use banyan_tree::{State, Tree};

use super::{shape, strains, train::Train};
use crate::mesh::{Mesh, message::Probed};

/// Most peers that are tried.
const TRIES: usize = 2;
/// Children that an uplink should carry as long as nobody above has measured one.
const ENOUGH: u64 = 8;
/// Part of what is expected that is as good as that.
const GOOD: f64 = 0.8;

/// For so long what was found is compared with what others find.
const COMPARED_FOR: Duration = Duration::from_secs(10);

/// How far it is.
#[derive(Debug, Default)]
pub(in crate::mesh) struct Sounding {
    tried: Vec<PeerId>,
    /// Bytes a second: the most that any peer got.
    best: u64,
    train: Option<Train>,
    is_done: bool,
    /// Bytes a second that the uplink carries, as long as nobody has taken note of it.
    pub(super) found: Option<u64>,
}

impl Sounding {
    /// The peer to try next: the one after this node in the order of ids, then the one after that. So each is tried by one.
    fn next(&self, me: PeerId, peers: &[PeerId]) -> Option<PeerId> {
        let from = self.tried.last().copied().unwrap_or(me);
        let open = || peers.iter().copied().filter(|peer| !self.tried.contains(peer));
        open().filter(|peer| *peer > from).min().or_else(|| open().min())
    }

    /// Takes an answer.
    pub(in crate::mesh) fn on_answer(&mut self, now: Instant, from: PeerId, answer: &Probed) {
        if let Some(train) = &mut self.train {
            train.on_answer(now, from, answer);
        }
    }
}

impl Mesh {
    /// Goes on with it, if the publisher's uplink seems full and nobody knows this one.
    pub(in crate::mesh) fn sound(&mut self, now: Instant) {
        if self.uplink().is_some() || self.slots.capacity() == 0 || self.sounding.is_done {
            return;
        }
        let followed = || self.trees.values().filter(|tree| tree.state() != State::Origin);
        let loads = || followed().map(Tree::load).filter(|load| load.rate > 0 && !load.takes_all());
        if !loads().any(|load| strains(&load)) {
            return;
        }
        let rate = loads().map(|load| load.rate).max().unwrap_or(0);
        let expected = loads().filter_map(|load| load.uplink).min().unwrap_or(ENOUGH * rate);
        if let Some(train) = self.sounding.train.take_if(|train| train.is_over(now)) {
            self.sounding.best = self.sounding.best.max(train.rate());
            let best = self.sounding.best;
            if best as f64 >= GOOD * expected as f64 || self.sounding.tried.len() == TRIES {
                (self.sounding.is_done, self.sounding.found) = (true, Some(best).filter(|best| *best > 0));
            }
        }
        if self.sounding.train.is_none() && !self.sounding.is_done {
            self.try_next(now, expected);
        }
    }

    /// Corrects a measure that is too rough for a heavy track by those of the others. Returns whether it did.
    pub(super) fn compare_sounding(&mut self, now: Instant) -> bool {
        let Some(own) = self.uplink().filter(|_| self.uplink.sounded.is_some_and(|at| now < at + COMPARED_FOR)) else {
            return false;
        };
        let rate = self.trees.values().map(|tree| tree.load().rate).max().unwrap_or(0);
        if own / 4 >= rate {
            return false;
        }
        let usual = shape::usual_uplink(self.table().iter_live());
        let corrected = shape::corrected(own, usual, rate);
        self.uplink.carries = Some(corrected);
        corrected != own
    }

    fn try_next(&mut self, now: Instant, expected: u64) {
        let family: Vec<PeerId> = self.trees.values().flat_map(Tree::link_peers).collect();
        let linked: Vec<PeerId> = self.links.iter().map(|(peer, _)| *peer).collect();
        let others: Vec<PeerId> = linked.iter().copied().filter(|peer| !family.contains(peer)).collect();
        let Some(to) = self.sounding.next(self.me, &others).or_else(|| self.sounding.next(self.me, &linked)) else {
            return;
        };
        let train = Train::new(now, to, expected, &mut self.rng);
        train.probes().for_each(|(to, probe)| self.send(to, probe));
        self.sounding.tried.push(to);
        self.sounding.train = Some(train);
    }
}

#[cfg(test)]
mod tests {
    use super::{super::tests::peer, *};

    #[test]
    fn each_node_tries_another_peer() {
        let all: Vec<PeerId> = (1..20).map(peer).collect();
        for tried in 0..TRIES {
            let next = |me: &PeerId| {
                let others: Vec<PeerId> = all.iter().copied().filter(|peer| peer != me).collect();
                let mut sounding = Sounding::default();
                for _ in 0..tried {
                    sounding.tried.extend(sounding.next(*me, &others));
                }
                sounding.next(*me, &others).expect("there are peers")
            };
            let chosen: std::collections::BTreeSet<PeerId> = all.iter().map(next).collect();
            assert_eq!(chosen.len(), all.len());
        }
    }
}

//! The search for a forwarder: a peer that relays a connection (a *circuit*) to a *target* that this node cannot dial.
//!
//! The first round of a search only asks the linked peers, which is all that a dead target costs. If the target then
//! shows by gossip that it is alive, later rounds make links that may lead to it: from this node to further peers, and from
//! a few linked peers to the target.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, RelayPolicy, table::Status};
use banyan_system::activity::Activity;
use banyan_transport::host::{Circuit, DialFailure, Host};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::super::{Core, links::DialFor};
use crate::circuit::{self, Opening, STEP_TIMEOUT};

/// Maximum number of searches at a time.
const SEARCHES_MAX: usize = 32;
/// Maximum number of targets whose last long search is remembered.
const RESTING_MAX: usize = 1024;
/// Maximum number of linked peers that one round asks.
const ASKED_MAX: usize = 16;
/// In a later round: the number of asked peers that dial the target, and of peers that this node dials.
const DIALS_PER_ROUND: usize = 2;
/// The number of rounds of a long search: one that asks, one for new links, one for their dials, and one that uses those.
const ROUNDS_MAX: u32 = 4;
/// The pause between rounds: the time for a dial to fail, and for the dial-back.
const ROUND_PAUSE: Duration = Duration::from_secs(4);
/// For this long after a long search has failed, searches for its target are limited to one round.
const REST: Duration = Duration::from_secs(60);
/// Maximum number of remembered hubs: peers that are likely to reach other networks.
const HUBS_MAX: usize = 4;

/// The searches of this node.
#[derive(Debug, Default)]
pub(super) struct Searches {
    running: BTreeMap<PeerId, Search>,
    /// The targets of failed long searches, each with the end of its cooldown, [`REST`].
    resting: BTreeMap<PeerId, Instant>,
    /// The last forwarders and bootstrap nodes, newest first. They are asked first.
    hubs: VecDeque<PeerId>,
}

#[derive(Debug, Default)]
struct Search {
    /// The number of rounds that have failed.
    failed: u32,
    /// The forwarder whose offer was taken in the last round. The next round skips it: its offers may be worthless.
    tried: Option<PeerId>,
    /// The task that asks the peers, or that waits for the next round.
    task: Option<AbortOnDropHandle<()>>,
}

impl Searches {
    /// Whether a search for `target` is running or has recently failed.
    pub(super) fn has_sought(&self, target: &PeerId) -> bool {
        self.running.contains_key(target) || self.resting.get(target).is_some_and(|until| Instant::now() < *until)
    }

    fn note_hub(&mut self, peer: PeerId) {
        self.hubs.retain(|hub| *hub != peer);
        self.hubs.push_front(peer);
        self.hubs.truncate(HUBS_MAX);
    }

    /// Counts a failed round of the search for `target`. Returns the search if it goes on.
    fn fail_round(&mut self, now: Instant, target: PeerId) -> Option<&mut Search> {
        self.resting.retain(|_, until| now < *until);
        let search = self.running.get_mut(&target)?;
        search.failed += 1;
        let is_exhausted = search.failed >= ROUNDS_MAX;
        if is_exhausted || self.resting.contains_key(&target) {
            self.running.remove(&target);
        }
        if is_exhausted && self.resting.len() < RESTING_MAX {
            self.resting.insert(target, now + REST);
        }
        self.running.get_mut(&target)
    }
}

impl Core {
    /// Starts a search for a circuit to `peer`, if its link is needed and its dial has failed with `reason`. Returns
    /// whether the users of the link should wait for the first round. To be called before the mesh hears of the failure.
    pub(in crate::core) fn seek_circuit(&mut self, peer: PeerId, reason: &DialFailure) -> bool {
        if let Some(search) = self.circuits.searches.running.get(&peer) {
            return search.failed == 0;
        }
        // A limit of either end would deny a circuit too.
        let is_denied = matches!(reason, DialFailure::Denied(_));
        let is_wanted = self.mesh.needs_link(&peer) && self.mesh.table().live(&peer).is_some();
        if is_denied || !is_wanted || self.stopping || self.circuits.searches.running.len() >= SEARCHES_MAX {
            return false;
        }
        self.circuits.searches.running.insert(peer, Search::default());
        self.ask_for_circuit(peer, 0);
        true
    }

    /// Ends the search for `peer`, whose link is up. `hub` is its forwarder, or the peer itself if it is a bootstrap node.
    pub(in crate::core) fn end_search(&mut self, peer: &PeerId, hub: Option<PeerId>) {
        let searches = &mut self.circuits.searches;
        searches.running.remove(peer);
        searches.resting.remove(peer);
        if let Some(hub) = hub {
            searches.note_hub(hub);
        }
    }

    /// Starts a later round of the search for `target`.
    fn continue_search(&mut self, target: PeerId) {
        if !self.circuits.searches.running.contains_key(&target) {
            return;
        }
        match self.mesh.table().status(&target) {
            Some(Status::Alive) => {
                self.dial_possible_forwarders(target);
                self.ask_for_circuit(target, DIALS_PER_ROUND);
            }
            Some(Status::Suspect) => self.ask_for_circuit(target, 0),
            Some(Status::Dead | Status::Left) | None => self.end_search(&target, None),
        }
    }

    /// Dials a few unlinked peers for the next round: hubs, or else random members.
    fn dial_possible_forwarders(&mut self, target: PeerId) {
        let table = self.mesh.table();
        let mut rng = fastrand::Rng::new();
        let drawn = (0..ASKED_MAX).filter_map(|_| table.sample_live(&mut rng));
        let hubs = self.circuits.searches.hubs.iter().filter_map(|hub| table.live(hub));
        let willing = hubs.chain(drawn).filter(|row| row.relay != RelayPolicy::Never);
        let others = willing.map(|row| row.peer).filter(|peer| ![target, self.mesh.me()].contains(peer));
        let unlinked: Vec<PeerId> =
            others.filter(|peer| !self.links.contains_key(peer)).take(DIALS_PER_ROUND).collect();
        for peer in unlinked {
            self.try_direct_link(peer);
        }
    }

    /// Asks the linked peers for a circuit to `target`. The first `dialling` of them are to dial it if necessary.
    fn ask_for_circuit(&mut self, target: PeerId, dialling: usize) {
        let mut peers: Vec<PeerId> = self.links.keys().copied().filter(|peer| self.has_direct_link(peer)).collect();
        let Searches { running, hubs, .. } = &mut self.circuits.searches;
        let Some(search) = running.get_mut(&target) else { return };
        if let Some(tried) = search.tried.take() {
            peers.retain(|peer| *peer != tried);
        }
        fastrand::shuffle(&mut peers);
        // Move one hub to the front. The others keep their random order, so that unhelpful hubs do not use up all dials.
        if let Some(hub) = peers.iter().position(|peer| hubs.contains(peer)) {
            peers.swap(0, hub);
        }
        let requests = peers.into_iter().take(ASKED_MAX).enumerate().map(|(place, forwarder)| {
            let opening = Opening::Request { target, dials: place < dialling };
            request(self.host.clone(), forwarder, Arc::clone(&self.links[&forwarder].activity), opening)
        });
        let (requests, tasks) = (requests.collect(), self.tasks.clone());
        search.task = Some(AbortOnDropHandle::new(banyan_system::spawn(async move {
            let circuit = timeout(STEP_TIMEOUT, take_first_offer(requests)).await.ok().flatten();
            tasks.post(move |core| core.on_circuit_answer(target, circuit)).await;
        })));
    }

    fn on_circuit_answer(&mut self, target: PeerId, circuit: Option<Circuit>) {
        let Some(search) = self.circuits.searches.running.get_mut(&target) else { return };
        let Some(circuit) = circuit else { return self.on_round_failed(target) };
        search.tried = Some(circuit.forwarder);
        let dial = self.register_dial(DialFor::Circuit(target));
        if !self.host.try_dial_circuit(dial, target, circuit) {
            self.dials.remove(&dial);
            self.on_round_failed(target);
        }
    }

    /// Schedules the next round. After the first, tells the users of the link to `target` that there is none for now.
    pub(in crate::core) fn on_round_failed(&mut self, target: PeerId) {
        if self.circuits.searches.running.get(&target).is_some_and(|search| search.failed == 0) {
            self.fail_link_requests(target);
        }
        if let Some(search) = self.circuits.searches.fail_round(Instant::now(), target) {
            let tasks = self.tasks.clone();
            search.task = Some(AbortOnDropHandle::new(banyan_system::spawn(async move {
                sleep(ROUND_PAUSE).await;
                tasks.post(move |core| core.continue_search(target)).await;
            })));
        }
    }
}

/// Asks `forwarder` for a circuit, and waits for its offer.
async fn request(host: Host, forwarder: PeerId, activity: Arc<Activity>, opening: Opening) -> io::Result<Circuit> {
    let mut stream = host.open_circuit(forwarder).await.map_err(io::Error::other)?;
    opening.write(&mut stream).await?;
    circuit::agreed(&mut stream).await?;
    Ok(Circuit { forwarder, stream, activity })
}

/// Confirms the first offer. Dropping the other requests declines theirs.
async fn take_first_offer(
    mut requests: FuturesUnordered<impl Future<Output = io::Result<Circuit>>>,
) -> Option<Circuit> {
    while let Some(answer) = requests.next().await {
        if let Ok(mut offer) = answer
            && circuit::agree(&mut offer.stream).await.is_ok()
        {
            return Some(offer);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: PeerId = PeerId::from_key_bytes([1; 32]);

    /// The number of rounds of a search that begins at `now` and never succeeds.
    fn rounds(searches: &mut Searches, now: Instant) -> u32 {
        searches.running.insert(TARGET, Search::default());
        let mut rounds = 1;
        while searches.fail_round(now, TARGET).is_some() {
            rounds += 1;
        }
        rounds
    }

    #[test]
    fn a_target_that_nobody_reaches_costs_one_long_search_in_each_rest() {
        let (now, mut searches) = (Instant::now(), Searches::default());
        let counts = [now, now + REST / 2, now + REST].map(|at| rounds(&mut searches, at));
        assert_eq!(counts, [ROUNDS_MAX, 1, ROUNDS_MAX]);
        assert!(searches.running.is_empty());
    }
}

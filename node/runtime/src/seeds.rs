//! Split-brain repair: merges all nodes that share a bootstrap name or address into one mesh.
//!
//! A node joins the mesh through the first node that answers at a bootstrap address. Nodes that start together, or during
//! a partition, can therefore end up in separate meshes. This task resolves the bootstrap addresses periodically. Each
//! resolved address is a *seed*, and should be advertised by a known node (a *member*). If none advertises it, the task
//! identifies the node at that address, and joins it unless it is a member. No node advertises a load balancer's address. It is
//! therefore probed repeatedly, and eventually leads to each of the separate meshes.
//!
//! A mesh that is not split costs one name lookup per round and no connection.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::sort;
use banyan_system::logging;
use banyan_transport::host::{self, DialFailure, Host, Multiaddr, Protocol};
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{sleep, timeout},
};

use super::core::{Call, Core, Members};

/// Maximum number of addresses resolved from one name, and of seeds remembered.
const SEEDS_MAX: usize = 1024;
/// Maximum number of seeds probed in one round.
const PROBES_PER_ROUND_MAX: usize = 8;
/// Delay between the probes of two seeds. A round ends at the first unknown node, whose gossip may introduce all the others.
const STAGGER: Duration = Duration::from_millis(250);
/// A seed is forgotten if no bootstrap address has resolved to it for this long.
const SEED_TTL: Duration = Duration::from_secs(600);
/// The initial pause between rounds. The pause doubles with each round, and is reset when a new seed or an unknown node
/// is found.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// Maximum pauses between rounds. `SEEKING_PAUSE` applies while this node is alone or a seed does not respond, and
/// `SETTLED_PAUSE` otherwise.
const SEEKING_PAUSE: Duration = Duration::from_secs(8);
const SETTLED_PAUSE: Duration = Duration::from_secs(30);
/// Pauses are multiplied by the number of members divided by this, rounded up. That keeps the load on a seed constant.
const MEMBERS_PER_PAUSE: usize = 24;

/// The kind of node that answered at a seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    /// A node with this mesh's name that is not a known member yet.
    Stranger,
    /// A member, this node itself, or a node of another mesh.
    Settled,
    NoResponse,
}

#[derive(Debug)]
struct Seed {
    resolved: Instant,
    asked: Option<Instant>,
}

/// Decides which seeds to ask, and when.
#[derive(Debug)]
struct Rounds {
    seeds: BTreeMap<Multiaddr, Seed>,
    pause: Duration,
}

impl Rounds {
    const fn new() -> Self {
        Self { seeds: BTreeMap::new(), pause: FIRST_PAUSE }
    }

    /// Begins a round. Returns the seeds that match no member, least recently asked first.
    fn choose(&mut self, now: Instant, mut resolved: Vec<Multiaddr>, members: &Members) -> Vec<Multiaddr> {
        self.seeds.retain(|_, seed| now < seed.resolved + SEED_TTL);
        sort::ascending(&mut resolved);
        resolved.dedup();
        fastrand::shuffle(&mut resolved);
        resolved.retain(|address| {
            let has_room = self.seeds.len() < SEEDS_MAX || self.seeds.contains_key(address);
            if has_room {
                let new = || {
                    self.pause = Duration::ZERO;
                    Seed { resolved: now, asked: None }
                };
                self.seeds.entry(address.clone()).or_insert_with(new).resolved = now;
            }
            has_room && !members.addresses.contains(&address.to_string())
        });
        sort::by_key(&mut resolved, |address| self.seeds[address].asked);
        if resolved.get(PROBES_PER_ROUND_MAX).is_some_and(|address| self.seeds[address].asked.is_none()) {
            self.pause = Duration::ZERO;
        }
        resolved.truncate(PROBES_PER_ROUND_MAX);
        for address in &resolved {
            self.seeds.entry(address.clone()).and_modify(|seed| seed.asked = Some(now));
        }
        resolved
    }

    /// Ends a round, and returns the pause before the next.
    fn finish(&mut self, answers: &[Answer], members: &Members) -> Duration {
        let is_seeking = members.peers.len() <= 1 || answers.contains(&Answer::NoResponse);
        let longest = if is_seeking { SEEKING_PAUSE } else { SETTLED_PAUSE };
        self.pause = if answers.contains(&Answer::Stranger) {
            FIRST_PAUSE
        } else {
            (2 * self.pause).clamp(FIRST_PAUSE, longest)
        };
        self.pause * members.peers.len().div_ceil(MEMBERS_PER_PAUSE).max(1) as u32
    }
}

/// Runs until the core drops the sender of `bootstraps`.
pub(super) async fn run(mut bootstraps: watch::Receiver<Vec<Multiaddr>>, host: Host, core: mpsc::WeakSender<Call>) {
    let (mut rounds, mut pause) = (Rounds::new(), FIRST_PAUSE);
    loop {
        // Add jitter, so that nodes that started together do not probe together.
        match timeout(pause.mul_f64(0.75 + fastrand::f64() / 2.0), bootstraps.changed()).await {
            Ok(Ok(())) => (rounds, pause) = (Rounds::new(), FIRST_PAUSE),
            Ok(Err(_)) => return,
            Err(_) => {
                let addresses = bootstraps.borrow().clone();
                let Some(next) = round(&mut rounds, addresses, &host, &core).await else { return };
                pause = next;
            }
        }
    }
}

/// Runs one round. Returns the pause before the next, or `None` if the node has stopped.
async fn round(
    rounds: &mut Rounds,
    mut bootstraps: Vec<Multiaddr>,
    host: &Host,
    core: &mpsc::WeakSender<Call>,
) -> Option<Duration> {
    // Skip addresses with a peer id. Each names one specific peer, which the mesh dials anyway.
    bootstraps.retain(|address| !matches!(address.iter().last(), Some(Protocol::P2p(_))));
    if bootstraps.is_empty() {
        return Some(SEED_TTL);
    }
    let resolved = join_all(bootstraps.into_iter().map(|address| host::resolve_all(address, SEEDS_MAX))).await;
    let members = call(core, |core| core.members()).await?;
    if resolved.iter().flatten().any(|address| members.addresses.contains(&address.to_string())) {
        call(core, |core| core.on_bootstrap_reached()).await?;
    }
    let chosen = rounds.choose(Instant::now(), resolved.concat(), &members);
    let asked = chosen.into_iter().zip(0..).map(async |(seed, place)| {
        sleep(STAGGER * place).await;
        (host.identify(seed.clone()).await, seed)
    });
    let (mut asked, mut answers) = (asked.collect::<FuturesUnordered<_>>(), Vec::new());
    while let Some((found, seed)) = asked.next().await {
        if found.is_ok() {
            call(core, |core| core.on_bootstrap_reached()).await?;
        }
        answers.push(match found {
            Ok(peer) if !members.peers.contains(&peer) => {
                // Check again: gossip may have made the peer a member meanwhile.
                if !call(core, |core| core.members()).await?.peers.contains(&peer) {
                    logging::debug!(%peer, %seed, "a bootstrap address leads to another part of the mesh");
                    // If the join fails, the next round finds this node again.
                    let _ = ask(core, |core, reply| core.join(vec![seed], reply)).await?;
                }
                return Some(rounds.finish(&[Answer::Stranger], &members));
            }
            Ok(_) | Err(DialFailure::SelfDial | DialFailure::NotThisMesh) => Answer::Settled,
            Err(_) => Answer::NoResponse,
        });
    }
    Some(rounds.finish(&answers, &members))
}

/// As [`CoreQueue::call`](super::core::CoreQueue::call). This task must not keep a node running whose handles are all dropped.
async fn call<T: Send + 'static>(core: &mpsc::WeakSender<Call>, call: fn(&mut Core) -> T) -> Option<T> {
    ask(core, move |core, reply| drop(reply.send(call(core)))).await
}

async fn ask<T: Send + 'static>(
    core: &mpsc::WeakSender<Call>,
    call: impl FnOnce(&mut Core, oneshot::Sender<T>) + Send + 'static,
) -> Option<T> {
    let (reply, answer) = oneshot::channel();
    core.upgrade()?.send(Box::new(|core| call(core, reply))).await.ok()?;
    answer.await.ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use banyan_gossip::PeerId;

    use super::*;

    fn seeds(count: usize) -> Vec<Multiaddr> {
        (1..=count).map(|port| format!("/ip4/192.0.2.1/tcp/{port}").parse().expect("an address")).collect()
    }

    fn members(seeds: &[Multiaddr]) -> Members {
        let peers = (0..seeds.len()).map(|number| PeerId::from_key_bytes([number as u8; 32])).collect();
        Members { peers, addresses: seeds.iter().map(ToString::to_string).collect() }
    }

    #[test]
    fn every_seed_outside_of_the_mesh_is_asked_before_the_pause_grows() {
        let (now, mut rounds, all) = (Instant::now(), Rounds::new(), seeds(100));
        let (members, mut asked) = (members(&all[..4]), BTreeSet::new());
        for _ in 0..96 / PROBES_PER_ROUND_MAX {
            assert_eq!(rounds.pause, FIRST_PAUSE);
            asked.extend(rounds.choose(now, all.clone(), &members));
            rounds.finish(&[Answer::NoResponse], &members);
        }
        assert_eq!(asked, all[4..].iter().cloned().collect());
        let pauses = [(); 4].map(|()| rounds.finish(&[Answer::NoResponse], &members).as_secs());
        assert_eq!(pauses, [4, 8, 8, 8]);
        assert_eq!(rounds.finish(&[Answer::Stranger], &members), FIRST_PAUSE);
    }

    #[test]
    fn a_whole_mesh_is_not_dialled_and_a_new_seed_is_news() {
        let (now, mut rounds, all) = (Instant::now(), Rounds::new(), seeds(5));
        let members = members(&all[..4]);
        for _ in 0..8 {
            assert_eq!(rounds.choose(now, all[..4].to_vec(), &members), []);
            rounds.finish(&[], &members);
        }
        assert_eq!(rounds.pause, SETTLED_PAUSE);
        assert_eq!(rounds.choose(now, all.clone(), &members), all[4..]);
        assert_eq!(rounds.finish(&[Answer::NoResponse], &members), FIRST_PAUSE);
    }

    #[test]
    fn remembered_seeds_are_bounded() {
        let (now, mut rounds) = (Instant::now(), Rounds::new());
        rounds.choose(now, seeds(SEEDS_MAX + 1), &Members::default());
        assert_eq!(rounds.seeds.len(), SEEDS_MAX);
        rounds.choose(now + SEED_TTL, seeds(1), &Members::default());
        assert_eq!(rounds.seeds.len(), 1);
    }
}

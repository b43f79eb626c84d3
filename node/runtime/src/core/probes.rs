//! Probes (pings) of peers: they measure the round-trip time and the clock offset, and can test a dial-back.
//!
//! Probes use the control link, so they take the same path as other traffic. A missing link is dialled first. This module
//! also answers the probes of peers. That costs little, because it dials back only the addresses in the requesting peer's
//! own row (its entry in the gossiped peer table).

use std::{
    collections::BTreeMap,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use banyan_gossip::PeerId;
use banyan_proto::{
    mesh::{
        Control, inspect,
        message::{Probe, Probed, REACHED_MAX},
        select,
    },
    views::peers::PeerName,
};
use banyan_transport::host::{Multiaddr, Protocol};
use tokio::{
    sync::oneshot,
    time::{sleep_until, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{Core, diagnostics::peer_lookup_error, holds::Holder};
use crate::types::NodeError;

/// Maximum number of pending probes.
const WAITING_MAX: usize = 256;

/// Maximum number of concurrent dial-backs that this node performs for peers.
const DIALS_BACK_MAX: usize = 8;

/// Timeout of a dial-back.
const DIAL_BACK_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The timeout of a dial-back that this node requested on its own initiative.
const OWN_DIAL_BACK_TIMEOUT: Duration = DIAL_BACK_TIMEOUT.saturating_mul(4);

/// Time for a changed row to reach a linked peer.
const ROW_DELAY: Duration = Duration::from_secs(1);

/// The result of a probe.
#[derive(Debug, Clone)]
pub(crate) struct Answer {
    pub(crate) peer: PeerName,
    /// The time taken to establish the link, if it had to be dialled.
    pub(crate) connect: Option<Duration>,
    pub(crate) rtt: Duration,
    /// How far the peer's clock is ahead, in milliseconds.
    pub(crate) clock_ahead_ms: f64,
    pub(crate) version: String,
    /// Each address that the peer dialled back, and whether it reached this node there.
    pub(crate) reached: Vec<(String, bool)>,
}

pub(crate) type Reply = oneshot::Sender<Result<Answer, NodeError>>;

/// The pending probes and dial-backs.
#[derive(Debug, Default)]
pub(super) struct Probes {
    waiting: BTreeMap<u64, PendingProbe>,
    next: u64,
    /// The peers that this node is dialling back, each with the start time.
    dialling_back: BTreeMap<PeerId, Instant>,
    /// The deadline and the timer task for the next dial-back of this node's observed addresses.
    dial_back_timer: Option<(Instant, AbortOnDropHandle<()>)>,
}

#[derive(Debug)]
struct PendingProbe {
    peer: PeerId,
    /// Whether the peer is asked to dial this node back.
    reach: bool,
    requested_at: Instant,
    /// When the link came up, if it had to be dialled for this probe.
    connected: Option<Instant>,
    sent: Option<Instant>,
    /// `None` for a dial-back that this node has begun by itself.
    reply: Option<Reply>,
}

impl PendingProbe {
    fn is_abandoned(&self, now: Instant) -> bool {
        self.reply.as_ref().map_or(now >= self.requested_at + OWN_DIAL_BACK_TIMEOUT, Reply::is_closed)
    }

    fn finish(self, result: Result<Answer, NodeError>) {
        if let Some(reply) = self.reply {
            let _ = reply.send(result);
        }
    }
}

impl Core {
    /// Probes the peer that `text` names. If `reach` is set, also asks the peer to dial this node back.
    pub(crate) fn ping(&mut self, text: &str, reach: bool, reply: Reply) {
        let peer = match select::peer(&self.mesh, text) {
            Ok(peer) => peer,
            Err(error) => return drop(reply.send(Err(peer_lookup_error(text, error)))),
        };
        if self.prepare_probe(peer) {
            self.begin_probe(peer, reach, Some(reply));
        } else {
            let _ = reply.send(Err(NodeError::NoAnswer(text.to_owned())));
        }
    }

    /// Returns whether `peer` can be probed now, and dials the peer if it is not linked.
    fn prepare_probe(&mut self, peer: PeerId) -> bool {
        let now = Instant::now();
        self.remove_abandoned_probes(now);
        let is_possible = peer != self.mesh.me()
            && self.probes.waiting.len() < WAITING_MAX
            && (self.links.contains_key(&peer) || self.hold_link(peer, Holder::Probes));
        if !is_possible {
            self.release_link_if_unused(&peer);
        }
        is_possible
    }

    fn begin_probe(&mut self, peer: PeerId, reach: bool, reply: Option<Reply>) {
        let (now, nonce) = (Instant::now(), self.probes.next);
        self.probes.next += 1;
        let waiting = PendingProbe { peer, reach, requested_at: now, connected: None, sent: None, reply };
        self.probes.waiting.insert(nonce, waiting);
        if self.links.contains_key(&peer) {
            self.send_probe(now, nonce);
        }
    }

    /// Sends the pending probes to `peer` over its new link. An earlier probe may have been lost with the old connection.
    pub(super) fn on_probe_link_up(&mut self, peer: PeerId) {
        let now = Instant::now();
        let (due, others): (BTreeMap<_, _>, _) =
            std::mem::take(&mut self.probes.waiting).into_iter().partition(|(_, waiting)| waiting.peer == peer);
        self.probes.waiting = others;
        for waiting in due.into_values() {
            // A new nonce, so that a late answer is not timed against the second probe.
            let nonce = self.probes.next;
            self.probes.next += 1;
            let connected = if waiting.sent.is_none() { Some(now) } else { waiting.connected };
            self.probes.waiting.insert(nonce, PendingProbe { connected, ..waiting });
            self.send_probe(now, nonce);
        }
    }

    /// Fails the probes that were waiting for the link to `peer`.
    pub(super) fn on_probe_dial_failed(&mut self, peer: PeerId) {
        let waits = |waiting: &PendingProbe| waiting.peer == peer && waiting.sent.is_none();
        let failed = self.probes.waiting.iter().filter(|(_, waiting)| waits(waiting)).map(|(nonce, _)| *nonce);
        for nonce in failed.collect::<Vec<_>>() {
            if let Some(waiting) = self.probes.waiting.remove(&nonce) {
                waiting.finish(Err(NodeError::NoAnswer(peer.to_string())));
                self.release_link_if_unused(&peer);
            }
        }
    }

    fn send_probe(&mut self, now: Instant, nonce: u64) {
        if let Some(waiting) = self.probes.waiting.get_mut(&nonce) {
            waiting.sent = Some(now);
            let (peer, reach) = (waiting.peer, waiting.reach);
            self.send(peer, &Control::Probe(Probe { nonce, reach }));
        }
    }

    /// Schedules a request that `peer` dial back this node's observed addresses. It is sent when the next dial-back is due.
    pub(super) fn ask_for_dial_back(&mut self, peer: PeerId) {
        let Some(due) = self.own_addresses.dial_back_at() else { return };
        let due = due.max(Instant::now() + ROW_DELAY);
        // There is one timer at a time, and a pending timer is never postponed.
        if self.probes.dial_back_timer.as_ref().is_some_and(|(at, timer)| *at <= due && !timer.is_finished()) {
            return;
        }
        let tasks = self.tasks.clone();
        let timer = banyan_system::spawn(async move {
            sleep_until(due.into()).await;
            tasks.post(move |core| core.on_dial_back_due(peer)).await;
        });
        self.probes.dial_back_timer = Some((due, AbortOnDropHandle::new(timer)));
    }

    fn on_dial_back_due(&mut self, peer: PeerId) {
        if self.prepare_probe(peer) {
            self.begin_probe(peer, true, None);
        }
    }

    pub(super) fn on_probed(&mut self, from: PeerId, probed: Probed) {
        let asked = self.probes.waiting.get(&probed.nonce).is_some_and(|waiting| waiting.peer == from);
        let Some(waiting) = self.probes.waiting.remove(&probed.nonce).filter(|_| asked) else {
            return;
        };
        if self.own_addresses.dialled_back(Instant::now(), &probed.reached) {
            self.advertise_addresses(Instant::now());
        }
        if !probed.reached.is_empty() {
            self.ask_for_dial_back(from);
        }
        let rtt = waiting.sent.map(|sent| sent.elapsed()).unwrap_or_default();
        // The peer read its clock when the probe arrived. That was about half a round trip ago. If the peer dialled back
        // before it responded, it was nearly the whole round trip ago.
        let then = unix_ms() - if waiting.reach { rtt.as_secs_f64() } else { rtt.as_secs_f64() / 2.0 } * 1e3;
        let answer = Answer {
            peer: inspect::name(&self.mesh, &from),
            connect: waiting.connected.map(|at| at.saturating_duration_since(waiting.requested_at)),
            rtt,
            clock_ahead_ms: ((probed.unix_ms as f64 - then) * 1e3).round() / 1e3,
            version: probed.version,
            reached: probed.reached,
        };
        waiting.finish(Ok(answer));
        self.release_link_if_unused(&from);
    }

    /// Answers a peer's probe, after dialling the peer back if it asks for that.
    pub(super) fn on_probe(&mut self, from: PeerId, probe: Probe) {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let probed = Probed { nonce: probe.nonce, unix_ms: unix_ms() as u64, version, reached: Vec::new() };
        let now = Instant::now();
        let dialling = &mut self.probes.dialling_back;
        dialling.retain(|_, since| now.saturating_duration_since(*since) < 2 * DIAL_BACK_TIMEOUT);
        if !probe.reach || dialling.len() >= DIALS_BACK_MAX || dialling.contains_key(&from) {
            return self.send(from, &Control::Probed(probed));
        }
        dialling.insert(from, now);
        let is_tcp = |address: &Multiaddr| address.iter().any(|part| matches!(part, Protocol::Tcp(_)));
        let addresses = self.addresses_of(&from).into_iter().filter(is_tcp).take(REACHED_MAX);
        let (tasks, host) = (self.tasks.clone(), self.host.clone());
        banyan_system::spawn(async move {
            // Verify the peer id, not just the open port: containers on different machines often have the same address.
            let dials = addresses.map(async |address| {
                (address.to_string(), timeout(DIAL_BACK_TIMEOUT, host.identify(address)).await == Ok(Ok(from)))
            });
            let reached = futures::future::join_all(dials).await;
            tasks.post(move |core| core.on_dialled_back(from, Probed { reached, ..probed })).await;
        });
    }

    fn on_dialled_back(&mut self, peer: PeerId, probed: Probed) {
        self.probes.dialling_back.remove(&peer);
        self.send(peer, &Control::Probed(probed));
    }

    /// Removes the probes whose callers have stopped waiting, and the dial-backs that have timed out.
    fn remove_abandoned_probes(&mut self, now: Instant) {
        let closed = self.probes.waiting.iter().filter(|(_, waiting)| waiting.is_abandoned(now));
        for (nonce, peer) in closed.map(|(nonce, waiting)| (*nonce, waiting.peer)).collect::<Vec<_>>() {
            self.probes.waiting.remove(&nonce);
            self.release_link_if_unused(&peer);
        }
    }

    fn release_link_if_unused(&mut self, peer: &PeerId) {
        let probing = self.probes.waiting.values().any(|waiting| waiting.peer == *peer);
        if !probing {
            self.release_link(peer, Holder::Probes);
        }
    }
}

/// The current Unix time in milliseconds.
fn unix_ms() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64() * 1e3
}

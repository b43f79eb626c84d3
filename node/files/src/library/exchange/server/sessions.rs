//! The list of the peers that are being served, for the limits that hold for all of them together.

use std::{
    collections::BTreeMap,
    sync::{Mutex, atomic::AtomicUsize},
};

use banyan_gossip::PeerId;
use banyan_library::serve::{Config, Refused, connections::CONNECTIONS_MAX};
use banyan_system::lock;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use super::connections::Writer;
use crate::parallel;

/// The number of pieces that are read and compressed at a time is that of the cores, within these bounds.
const LOADS: (usize, usize) = (4, 24);

/// The open sessions.
#[derive(Debug)]
pub(crate) struct Sessions {
    list: Mutex<List>,
    /// Sessions take turns at reading and compressing, in the order in which they ask.
    pub(super) loads: Semaphore,
    /// The number of cores that compress.
    pub(super) threads: usize,
    /// The number of parallel connections that was last found useful for any peer, in either direction.
    pub(in crate::library::exchange) usual_connections: AtomicUsize,
}

/// Identifies a session. A peer's old session may still be ending when its next one begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionId(pub(super) u64);

#[derive(Debug, Default)]
struct List {
    open: BTreeMap<SessionId, Session>,
    count: u64,
    /// The bytes of pieces sent to each peer since the last report to the core task.
    served: BTreeMap<PeerId, u64>,
}

#[derive(Debug)]
struct Session {
    peer: PeerId,
    ended: CancellationToken,
    /// Takes the parallel connections that the peer opens.
    joining: mpsc::Sender<Writer>,
    /// The bytes that the peer has asked for and not got.
    queued_bytes: u64,
    connections: usize,
}

impl Default for Sessions {
    fn default() -> Self {
        let threads = parallel::cores().min(LOADS.1);
        Self {
            list: Mutex::default(),
            loads: Semaphore::new(threads.max(LOADS.0)),
            threads,
            usual_connections: 1.into(),
        }
    }
}

impl Sessions {
    /// Adds a session. Its token is cancelled by `stop`, and when `peer` begins another. The channel brings its parallel
    /// connections.
    pub(super) fn open(
        &self,
        peer: PeerId,
        stop: &CancellationToken,
    ) -> (SessionId, CancellationToken, mpsc::Receiver<Writer>) {
        let mut list = lock(&self.list);
        for earlier in list.open.values().filter(|session| session.peer == peer) {
            earlier.ended.cancel();
        }
        list.count += 1;
        let (id, ended) = (SessionId(list.count), stop.child_token());
        let (joining, joined) = mpsc::channel(CONNECTIONS_MAX);
        list.open.insert(id, Session { peer, ended: ended.clone(), joining, queued_bytes: 0, connections: 1 });
        (id, ended, joined)
    }

    /// Gives the session `id` a parallel connection, if that session is one of `peer`.
    pub(super) fn join(&self, id: SessionId, peer: PeerId, writer: Writer) {
        if let Some(session) = lock(&self.list).open.get(&id).filter(|session| session.peer == peer) {
            // The peer has opened more than it was asked for.
            let _ = session.joining.try_send(writer);
        }
    }

    pub(crate) fn close(&self, id: SessionId) {
        lock(&self.list).open.remove(&id);
    }

    /// Refuses a further request in the session `id` if the other sessions keep this node busy.
    pub(super) fn admit(&self, id: SessionId) -> Result<(), Refused> {
        let (list, limits) = (lock(&self.list), Config::default());
        let busy = || list.open.iter().filter(|(_, session)| session.queued_bytes > 0);
        let has_place = busy().any(|(other, _)| *other == id) || busy().count() < limits.peers;
        let has_room = busy().map(|(_, session)| session.queued_bytes).sum::<u64>() < limits.bytes;
        if has_place && has_room { Ok(()) } else { Err(Refused::Busy(limits.retry_after)) }
    }

    /// Notes that the session `id` has sent `served_bytes` more, and has `queued_bytes` left to send on so many `connections`.
    pub(crate) fn note(&self, id: SessionId, served_bytes: u64, queued_bytes: u64, connections: usize) {
        let List { open, served, .. } = &mut *lock(&self.list);
        let Some(session) = open.get_mut(&id) else { return };
        (session.queued_bytes, session.connections) = (queued_bytes, connections);
        if served_bytes > 0 {
            *served.entry(session.peer).or_default() += served_bytes;
        }
    }

    pub(in crate::library::exchange) fn connections(&self) -> usize {
        lock(&self.list).open.values().map(|session| session.connections).max().unwrap_or(1)
    }

    /// The bytes of pieces sent to each peer since the last call.
    pub(in crate::library::exchange) fn take_served(&self) -> BTreeMap<PeerId, u64> {
        std::mem::take(&mut lock(&self.list).served)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crowd_is_told_to_wait_until_a_session_is_idle() {
        let (sessions, stop, limits) = (Sessions::default(), CancellationToken::new(), Config::default());
        let open = |number: usize| sessions.open(PeerId::from_key_bytes([number as u8; 32]), &stop);
        let all: Vec<_> = (0..=limits.peers).map(open).collect();
        let (first, last) = (all[0].0, all[limits.peers].0);
        for (id, ..) in &all[..limits.peers] {
            sessions.note(*id, 0, 1, 1);
        }
        assert!(sessions.admit(first).is_ok() && sessions.admit(last).is_err());
        sessions.note(first, 1, 0, 1);
        assert!(sessions.admit(last).is_ok());
        sessions.note(last, 0, limits.bytes, 1);
        assert!(sessions.admit(last).is_err());
        open(0);
        assert!(all[0].1.is_cancelled() && !all[1].1.is_cancelled(), "a peer has one session");
    }

    #[test]
    fn only_its_own_peer_can_join_a_session() {
        let (sessions, [own, other]) = (Sessions::default(), [1, 2].map(|byte| PeerId::from_key_bytes([byte; 32])));
        let (id, _, joined) = sessions.open(own, &CancellationToken::new());
        for (peer, count) in [(other, 0), (own, 1)] {
            sessions.join(id, peer, Box::new(futures::io::sink()));
            assert_eq!(joined.len(), count);
        }
    }
}

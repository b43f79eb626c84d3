//! The list of the peers that are being served, for the limits that hold for all of them together.

use std::{collections::BTreeMap, num::NonZero, sync::Mutex, thread};

use banyan_gossip::PeerId;
use banyan_library::serve::{Config, Refused};
use banyan_system::lock;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// The number of pieces that are read and compressed at a time is that of the cores, within these bounds.
const LOADS: (usize, usize) = (4, 8);

/// The open sessions.
#[derive(Debug)]
pub(crate) struct Sessions {
    list: Mutex<List>,
    /// Sessions take turns at reading and compressing, in the order in which they ask.
    pub(super) loads: Semaphore,
    /// The number of cores that compress.
    pub(super) threads: usize,
}

/// Identifies a session. A peer's old session may still be ending when its next one begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionId(u64);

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
    /// The bytes that the peer has asked for and not got.
    queued_bytes: u64,
}

impl Default for Sessions {
    fn default() -> Self {
        let threads = thread::available_parallelism().map_or(1, NonZero::get).min(LOADS.1);
        Self { list: Mutex::default(), loads: Semaphore::new(threads.max(LOADS.0)), threads }
    }
}

impl Sessions {
    /// Adds a session. Its token is cancelled by `stop`, and when `peer` begins another.
    pub(crate) fn open(&self, peer: PeerId, stop: &CancellationToken) -> (SessionId, CancellationToken) {
        let mut list = lock(&self.list);
        for earlier in list.open.values().filter(|session| session.peer == peer) {
            earlier.ended.cancel();
        }
        list.count += 1;
        let (id, ended) = (SessionId(list.count), stop.child_token());
        list.open.insert(id, Session { peer, ended: ended.clone(), queued_bytes: 0 });
        (id, ended)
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

    /// Notes that the session `id` has sent `served_bytes` more, and has `queued_bytes` left to send.
    pub(crate) fn note(&self, id: SessionId, served_bytes: u64, queued_bytes: u64) {
        let List { open, served, .. } = &mut *lock(&self.list);
        let Some(session) = open.get_mut(&id) else { return };
        session.queued_bytes = queued_bytes;
        if served_bytes > 0 {
            *served.entry(session.peer).or_default() += served_bytes;
        }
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
        for (id, _) in &all[..limits.peers] {
            sessions.note(*id, 0, 1);
        }
        assert!(sessions.admit(first).is_ok() && sessions.admit(last).is_err());
        sessions.note(first, 1, 0);
        assert!(sessions.admit(last).is_ok());
        sessions.note(last, 0, limits.bytes);
        assert!(sessions.admit(last).is_err());
        open(0);
        assert!(all[0].1.is_cancelled() && !all[1].1.is_cancelled(), "a peer has one session");
    }
}

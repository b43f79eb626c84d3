//! Processors: the cores of a machine with their run queue, and the account of one process.

use std::{collections::VecDeque, sync::Arc};

use crate::{keys::Signatures, queue::Nanos};

/// An entry of a run queue.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Runner {
    /// The node of this host.
    Node(u32),
    /// Another program, which uses every time slice up until this time.
    Spinner(Nanos),
}

/// The cores of one machine, shared round-robin.
#[derive(Debug)]
pub(crate) struct Cores {
    /// When each core ends its current time slice.
    pub(crate) free_at: Vec<Nanos>,
    pub(crate) queue: VecDeque<Runner>,
    /// When the event is due that serves the queue next.
    pub(crate) dispatch_at: Option<Nanos>,
}

impl Cores {
    pub(crate) fn new(cores: usize) -> Self {
        Self { free_at: vec![0; cores.max(1)], queue: VecDeque::new(), dispatch_at: None }
    }

    /// The core that is free first, and when.
    pub(crate) fn first_free(&self) -> (usize, Nanos) {
        self.free_at.iter().copied().enumerate().min_by_key(|(_, at)| *at).expect("there is at least one core")
    }
}

/// A socket of a process, and the direction in which it is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SocketUse {
    /// The host at the other end.
    pub(crate) other: u32,
    /// The connection of the link; otherwise the data connection.
    pub(crate) link: bool,
    pub(crate) write: bool,
}

/// How the process of a host uses its machine.
#[derive(Debug)]
pub(crate) struct Account {
    /// Index of the machine's [`Cores`].
    pub(crate) machine: usize,
    /// Factor on the duration of all its work.
    pub(crate) slowness: u64,
    /// Duration of the work done since the last time slice ended.
    pub(crate) owed: Nanos,
    /// End of the last time slice.
    pub(crate) busy_until: Nanos,
    /// Whether it is in a run queue, or an event is due that puts it there.
    pub(crate) scheduled: bool,
    /// Sockets used in this time slice. Further messages on them share the system call and the packet.
    pub(crate) sockets: Vec<SocketUse>,
    /// Signatures that are not charged yet.
    pub(crate) signatures: Arc<Signatures>,
}

impl Account {
    pub(crate) fn new(machine: usize) -> Self {
        let signatures = Arc::default();
        Self { machine, slowness: 1, owed: 0, busy_until: 0, scheduled: false, sockets: Vec::new(), signatures }
    }

    /// Notes the use of a socket; returns whether it is the first in this time slice.
    pub(crate) fn uses(&mut self, socket: SocketUse) -> bool {
        let first = !self.sockets.contains(&socket);
        if first {
            self.sockets.push(socket);
        }
        first
    }
}

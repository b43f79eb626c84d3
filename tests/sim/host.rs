//! One host: its process, its disk, its speed.

use std::collections::{BTreeMap, VecDeque};

use banyan_gossip::{PeerId, TrackName};
use banyan_proto::{
    mesh::{Mesh, Session},
    relay::history::Register,
};

use crate::{
    conn::{ConnId, Packet},
    data::{DataConnections, LocalTrack},
    disk::Disk,
    liar::Liar,
    processor::Account,
    queue::Nanos,
    uplink::Downlink,
    world::Handshake,
};

/// What a dial is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DialFor {
    Peer(PeerId),
    Bootstrap(usize),
}

/// One end of a link.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LinkEnd {
    pub(crate) conn: ConnId,
    pub(crate) session: Session,
}

/// Something that a process has to deal with.
#[derive(Debug)]
pub(crate) enum Arrival {
    Timer,
    Tick,
    /// From the host `other`, on a link or a data stream.
    Packet {
        conn: ConnId,
        other: u32,
        link: bool,
        packet: Packet,
        size: usize,
    },
    /// A flight of a handshake, where computing costs time.
    Flight(Handshake),
    /// A dial by another host gets here: its hello.
    Dialled {
        from: u32,
        from_life: u32,
        dial: u64,
        session: Session,
    },
    /// An own dial is answered: the connection and the other's hello.
    DialDone {
        to: u32,
        dial: u64,
        conn: ConnId,
        session: Session,
    },
    DialFailed {
        dial: u64,
    },
    Writable(ConnId),
    AckDue(ConnId),
}

/// The program, running.
#[derive(Debug)]
pub struct Process {
    /// The node's machine.
    pub mesh: Mesh,
    /// Names this life of the process.
    pub(crate) instance: u64,
    /// The hosts of its bootstrap addresses.
    pub(crate) bootstraps: Vec<u32>,
    pub(crate) links: BTreeMap<u32, LinkEnd>,
    pub(crate) dials: BTreeMap<u64, DialFor>,
    pub(crate) tracks: BTreeMap<TrackName, LocalTrack>,
    pub(crate) data_connections: DataConnections,
    /// When the next tick is due, if the tracks are looked after.
    pub(crate) tick_due: Option<Nanos>,
    pub(crate) traffic_sampled: Nanos,
    pub(crate) liar: Option<Box<Liar>>,
    /// Whether the node hands its kept objects over, and will leave afterwards.
    pub(crate) is_stopping: bool,
    /// When the timer that is set goes off.
    pub(crate) timer: Nanos,
}

/// Bytes, messages and processor time, by kind.
#[derive(Debug, Clone, Copy, Default)]
pub struct Traffic {
    /// Messages sent.
    pub messages: u64,
    /// Bytes of all control messages, with their length prefix.
    pub bytes: u64,
    /// Of them, gossip.
    pub gossip_bytes: u64,
    /// Of them, trees.
    pub tree_bytes: u64,
    /// Of them, probes of the uplink.
    pub probe_bytes: u64,
    /// Connections that this host dialled.
    pub dials: u64,
    /// Bytes of data streams.
    pub data_bytes: u64,
    /// Connections that others dialled to this host, finished or not. Counted only with costs, as are the next two.
    pub accepted: u64,
    /// All bytes sent, with handshakes, ACKs, and the headers of Ethernet, IP, TCP, TLS and the multiplexer.
    pub wire_bytes: u64,
    /// Work done, in nanoseconds of a processor of ordinary speed.
    pub processor_ns: Nanos,
}

/// One machine.
#[derive(Debug)]
pub struct Host {
    /// Its id.
    pub peer: PeerId,
    /// Counts its processes.
    pub life: u32,
    /// What runs on it.
    pub process: Option<Process>,
    /// What it sent.
    pub traffic: Traffic,
    pub(crate) account: Account,
    pub(crate) disk: Disk,
    /// Powered: a host without a process refuses connections, one without power says nothing.
    pub(crate) powered: bool,
    /// It does nothing before then.
    pub(crate) stalled_until: Nanos,
    pub(crate) backlog: VecDeque<(u32, Arrival)>,
    /// What it needs for each arrival.
    pub(crate) cost: Nanos,
    /// When its network card has sent everything, if its uplink has no rate.
    pub(crate) egress_free: Nanos,
    /// Which uplink it sends through, if that has a rate, and its downlink.
    pub(crate) uplink: Option<usize>,
    pub(crate) downlink: Option<Downlink>,
    /// Its uplink is a medium that carries what it gets, too.
    pub(crate) is_station: bool,
    /// Its site; 0 is the hub.
    pub(crate) site: usize,
    /// Its wall clock, in milliseconds.
    pub(crate) wall_ms: u64,
    /// Its publications, which outlast its processes.
    pub(crate) register: Register,
    /// It crashes after so many more outputs, or loses power in the midst of a write.
    pub(crate) doomed: Option<u32>,
}

impl Host {
    pub(crate) fn new(peer: PeerId, wall_ms: u64, machine: usize) -> Self {
        Self {
            peer,
            life: 0,
            process: None,
            traffic: Traffic::default(),
            account: Account::new(machine),
            disk: Disk::default(),
            powered: true,
            stalled_until: 0,
            backlog: VecDeque::new(),
            cost: 0,
            egress_free: 0,
            uplink: None,
            downlink: None,
            is_station: false,
            site: 0,
            wall_ms,
            register: Register::default(),
            doomed: None,
        }
    }

    /// Its machine, if it runs.
    #[must_use]
    pub fn mesh(&self) -> Option<&Mesh> {
        self.process.as_ref().map(|process| &process.mesh)
    }
}

//! Data connections, in a world where computing costs time. As in `host/data.rs` and `core/spares.rs`, the streams
//! to a peer share one connection that is dialled for the first of them, and a node keeps one to each of its backups.
//! A light track in a crowd uses the connection of the link instead; here it stays there if it becomes heavy.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    conn::{ConnId, Packet},
    queue::{Nanos, SECOND},
    world::{Carries, HANDSHAKE_TIMEOUT, World},
};

/// Streams that have waited this long for a data connection use the connection of the link.
const FALLBACK_AFTER: Nanos = SECOND;
/// After a failed dial, streams use the connection of the link for this long.
const RETRY_AFTER: Nanos = 10 * SECOND;
/// A connection without streams is closed after this time.
const IDLE_TIMEOUT: Nanos = 10 * SECOND;
/// Most backups that a node keeps a connection to.
const SPARES_MAX: usize = 8;
/// Interval between two looks at the backups.
const SPARES_TICK: Nanos = SECOND / 2;

/// The data connections that a process has dialled.
#[derive(Debug, Default)]
pub(crate) struct DataConnections {
    by_host: BTreeMap<u32, State>,
    spares_due: Nanos,
}

#[derive(Debug)]
enum State {
    /// `waiting`: streams with their encoded openings.
    Dialling {
        since: Nanos,
        waiting: Vec<(ConnId, Vec<u8>)>,
    },
    Open {
        life: u32,
        used: Nanos,
    },
}

impl World {
    /// Sends the opening of a stream to `other` as soon as there is a connection for it.
    pub(super) fn open_when_connected(&mut self, host: u32, other: u32, conn: ConnId, opening: Vec<u8>) {
        let now = self.now;
        match self.connect(host, other) {
            Some(State::Dialling { since, waiting }) if now < *since + FALLBACK_AFTER => waiting.push((conn, opening)),
            _ => self.send_opening(host, conn, opening),
        }
    }

    /// Sends the opening of a stream now, unless the stream was given up.
    pub(super) fn send_opening(&mut self, host: u32, conn: ConnId, opening: Vec<u8>) {
        if self.conns.get(conn).is_some_and(|conn| conn.open[0]) {
            self.charge_stream(host);
            let size = opening.len() + 2;
            self.transmit(conn, 1, Packet::Opening(opening), size);
        }
    }

    /// The data connection to `other`, which is dialled if there is none. `None` if either host does not run.
    fn connect(&mut self, host: u32, other: u32) -> Option<&mut State> {
        let (now, other_life) = (self.now, self.mesh(other).map(|_| self.hosts[other as usize].life)?);
        let connections = &mut self.process(host)?.data_connections.by_host;
        match connections.get_mut(&other) {
            Some(State::Open { life, used }) if *life == other_life => *used = now,
            Some(State::Dialling { since, .. }) if now < *since + HANDSHAKE_TIMEOUT + RETRY_AFTER => {}
            _ => {
                connections.insert(other, State::Dialling { since: now, waiting: Vec::new() });
                self.hosts[host as usize].traffic.dials += 1;
                self.begin_handshake(host, other, Carries::Data);
            }
        }
        self.process(host)?.data_connections.by_host.get_mut(&other)
    }

    /// The handshake of a data connection to this life of `other` is complete.
    pub(crate) fn on_data_connection(&mut self, host: u32, other: u32, life: u32) {
        let open = State::Open { life, used: self.now };
        let before = self.process(host).and_then(|process| process.data_connections.by_host.insert(other, open));
        if let Some(State::Dialling { waiting, .. }) = before {
            waiting.into_iter().for_each(|(conn, opening)| self.send_opening(host, conn, opening));
        }
    }

    /// Lets overdue streams fall back to the link, connects to backups, and closes idle connections.
    pub(super) fn tend_connections(&mut self, host: u32) -> Option<()> {
        let now = self.now;
        let process = self.process(host)?;
        let mut overdue = Vec::new();
        for state in process.data_connections.by_host.values_mut() {
            if let State::Dialling { since, waiting } = state
                && now >= *since + FALLBACK_AFTER
            {
                overdue.append(waiting);
            }
        }
        let spares_due = process.data_connections.spares_due <= now;
        overdue.into_iter().for_each(|(conn, opening)| self.send_opening(host, conn, opening));
        if !spares_due {
            return None;
        }
        let spares = self.spares(host)?;
        for other in &spares {
            self.connect(host, *other);
        }
        let process = self.process(host)?;
        let parents: BTreeSet<u32> =
            process.tracks.values().flat_map(|local| local.pulls.keys()).map(|key| key.0).collect();
        process.data_connections.spares_due = now + SPARES_TICK;
        process.data_connections.by_host.retain(|other, state| match state {
            State::Open { used, .. } if parents.contains(other) => {
                *used = now;
                true
            }
            State::Open { used, .. } => now < *used + IDLE_TIMEOUT,
            State::Dialling { since, .. } => now < *since + HANDSHAKE_TIMEOUT + RETRY_AFTER,
        });
        Some(())
    }

    /// The backups that a host keeps a data connection to.
    fn spares(&self, host: u32) -> Option<Vec<u32>> {
        let mesh = self.mesh(host)?;
        let backups =
            mesh.trees().filter(|(track, _)| !mesh.is_light_in_large_mesh(track)).flat_map(|(_, tree)| tree.backups());
        let linked = backups.filter(|peer| mesh.links().link(peer).is_some());
        Some(linked.take(SPARES_MAX).filter_map(|peer| self.host_of(peer)).collect())
    }
}

//! Handshakes flight by flight, in a world where computing costs time.
//!
//! Each flight waits in its receiver's backlog. The acceptor cannot know that the dialer has given up, and pays for every
//! flight that was sent to it.

use banyan_proto::mesh::Session;

use super::{Event, World};
use crate::{
    costs,
    host::Arrival,
    queue::{MS, Nanos},
};

/// Time that the program allows for the first answer of a host that it dials, and for the whole handshake.
pub(crate) const ANSWER_TIMEOUT: Nanos = 2_500 * MS;
pub(crate) const HANDSHAKE_TIMEOUT: Nanos = 10_000 * MS;

/// Flights of a handshake; the dialer sends the even ones.
const FLIGHTS: u8 = 2 * costs::HANDSHAKE_ROUND_TRIPS;
/// The flights that carry the two hellos of TLS.
const TLS_FLIGHTS: [u8; 2] = [2, 3];

/// What a connection is dialled for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Carries {
    /// A link: the number of the dial, and the dialer's greeting.
    Link { dial: u64, session: Session },
    /// Data streams.
    Data,
}

/// A handshake under way.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Handshake {
    /// Host and life of the dialer, then of the acceptor.
    ends: [(u32, u32); 2],
    carries: Carries,
    /// The flight that is on its way.
    flight: u8,
    began: Nanos,
}

impl World {
    /// Begins a handshake with a host that runs.
    pub(crate) fn begin_handshake(&mut self, host: u32, to: u32, carries: Carries) {
        let ends = [host, to].map(|end| (end, self.hosts[end as usize].life));
        self.hosts[to as usize].traffic.accepted += 1;
        self.charge(host, costs::FLIGHT);
        let tcp = 2 * self.net.transit(host, to);
        self.send_flight(Handshake { ends, carries, flight: 0, began: self.now }, tcp);
    }

    pub(crate) fn on_flight(&mut self, host: u32, handshake: Handshake) {
        let Handshake { ends: [(dialer, dialer_life), (acceptor, life)], carries, flight, began } = handshake;
        if host == dialer && self.now >= began + if flight == 1 { ANSWER_TIMEOUT } else { HANDSHAKE_TIMEOUT } {
            if let Carries::Link { dial, .. } = carries {
                self.queue
                    .push(self.now, Event::Arrive { host, life: dialer_life, arrival: Arrival::DialFailed { dial } });
            }
            return;
        }
        self.charge(host, costs::FLIGHT + if TLS_FLIGHTS.contains(&flight) { costs::HANDSHAKE_CRYPTO } else { 0 });
        match carries {
            // The last flight of a link is the acceptor's greeting.
            Carries::Link { dial, session } if flight + 2 == FLIGHTS => {
                self.hosts[host as usize].traffic.wire_bytes += costs::HANDSHAKE_BYTES / u64::from(FLIGHTS);
                self.on_dialled(host, dialer, dialer_life, dial, session);
            }
            Carries::Data if flight + 1 == FLIGHTS => self.on_data_connection(host, acceptor, life),
            _ => self.send_flight(Handshake { flight: flight + 1, ..handshake }, 0),
        }
    }

    fn send_flight(&mut self, handshake: Handshake, delay: Nanos) {
        let sender = usize::from(handshake.flight % 2);
        let ((from, _), (host, life)) = (handshake.ends[sender], handshake.ends[1 - sender]);
        self.hosts[from as usize].traffic.wire_bytes += costs::HANDSHAKE_BYTES / u64::from(FLIGHTS);
        if self.net.reaches(from, host) {
            let at = self.ready_at(from) + delay + self.net.transit(from, host);
            self.queue.push(at, Event::Arrive { host, life, arrival: Arrival::Flight(handshake) });
        }
    }
}

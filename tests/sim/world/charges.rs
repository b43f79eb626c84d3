//! Accounting: which prices of [`costs`] apply to which work. Nothing is charged before [`World::enable_costs`].

use banyan_proto::mesh::Control;

use super::World;
use crate::{conn::Packet, costs, host::Arrival, processor::SocketUse, queue::Nanos};

impl World {
    /// Charges a host for work that takes `time` on a processor of ordinary speed.
    pub(crate) fn charge(&mut self, host: u32, time: Nanos) {
        let place = &mut self.hosts[host as usize];
        if self.costs && place.process.is_some() {
            place.traffic.processor_ns += time;
            place.account.owed += time * place.account.slowness;
        }
    }

    /// Charges a host for the signatures that its machine has made and verified since the last call.
    pub(crate) fn charge_signatures(&mut self, host: u32) {
        if self.costs {
            let (signed, verified) = self.hosts[host as usize].account.signatures.take();
            self.charge(host, signed * costs::SIGN + verified * costs::VERIFY);
        }
    }

    /// Charges one end of a data stream for the negotiation that opens it.
    pub(crate) fn charge_stream(&mut self, host: u32) {
        if self.costs {
            self.charge(host, costs::STREAM);
            self.hosts[host as usize].traffic.wire_bytes += costs::STREAM_BYTES;
        }
    }

    /// Charges a host for sending a packet with `size` bytes of payload, and the receiver for the ACKs.
    pub(super) fn charge_send(&mut self, host: u32, other: u32, link: bool, packet: &Packet, size: usize) {
        if !self.costs {
            return;
        }
        let (size, place) = (size as u64, &mut self.hosts[host as usize]);
        let writes = u64::from(place.account.uses(SocketUse { other, link, write: true }));
        let segments = writes + size / costs::SEGMENT_BYTES;
        let records = if link { writes } else { 1 };
        place.traffic.wire_bytes += size + records * costs::RECORD_BYTES + segments * costs::HEADER_BYTES;
        self.hosts[other as usize].traffic.wire_bytes += segments * costs::ACK_BYTES;
        let per_byte = if is_bulk(packet) { costs::BULK_BYTE } else { costs::CONTROL_BYTE_OUT };
        self.charge(host, writes * costs::WRITE + size * per_byte);
    }

    /// Charges a host for taking an arrival in. Signatures, and what it sends in answer, are charged apart.
    pub(super) fn charge_arrival(&mut self, host: u32, arrival: &Arrival) {
        let place = &mut self.hosts[host as usize];
        let time = match arrival {
            Arrival::Packet { other, link, packet, size, .. } => {
                let reads = u64::from(place.account.uses(SocketUse { other: *other, link: *link, write: false }));
                let per_byte = if is_bulk(packet) { costs::BULK_BYTE } else { costs::CONTROL_BYTE_IN };
                reads * costs::READ + costs::MESSAGE + *size as u64 * per_byte
            }
            Arrival::Tick => {
                place.process.as_ref().map_or(0, |process| process.tracks.len() as u64) * costs::TEND_TRACK
            }
            Arrival::DialDone { .. } => costs::FLIGHT,
            _ => 0,
        };
        self.charge(host, time);
    }
}

/// Whether the bytes of a packet are only copied, not decoded.
const fn is_bulk(packet: &Packet) -> bool {
    matches!(packet, Packet::Frames(_) | Packet::Control(Control::LinkProbe(_)))
}

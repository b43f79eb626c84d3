//! Extracting one program from an MPEG-TS multiplex. In broadcasting, a program is called a service.

use super::{
    fields::u16_at,
    packets::{self, PROBE_BYTES, Packets},
    psi::{self, PAT, PMT, Sections},
    ts::{PACKET_BYTES, Packet, SYNC},
};

/// Why a service cannot be taken out of a stream.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
    /// The stream is not MPEG-TS.
    #[error("it is not MPEG-TS, and has no services")]
    Container,
    /// The first program association table lacks the service. Holds the service numbers that the table lists.
    #[error("it has no such service, but {}", .0.iter().map(u16::to_string).collect::<Vec<_>>().join(", "))]
    Unknown(Vec<u16>),
}

/// A filter that passes only the packets of one service. It rewrites the program association table to list only that service.
#[derive(Debug, Default)]
pub struct Service {
    number: u16,
    /// The first bytes, held until the packet size is known.
    probe: Vec<u8>,
    packets: Option<Packets>,
    pat: Sections,
    pmt: Sections,
    pmt_pid: Option<u16>,
    /// The PIDs of the service's streams and of its program clock.
    pids: Vec<u16>,
    counter: u8,
}

impl Service {
    /// A filter for the service with this number.
    #[must_use]
    pub fn new(number: u16) -> Self {
        Self { number, ..Self::default() }
    }

    /// Adds the next bytes, and returns the packets of the service.
    ///
    /// # Errors
    /// [`ServiceError`].
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<u8>, ServiceError> {
        match &mut self.packets {
            Some(packets) => packets.push(bytes),
            None => {
                self.probe.extend_from_slice(bytes);
                if self.probe.len() >= PROBE_BYTES {
                    let probe = std::mem::take(&mut self.probe);
                    self.packets
                        .insert(Packets::new(packets::stride(&probe).ok_or(ServiceError::Container)?))
                        .push(&probe);
                }
            }
        }
        let mut out = Vec::new();
        while let Some(bytes) = self.packets.as_mut().and_then(Packets::next) {
            let Some(packet) = Packet::read(&bytes) else { continue };
            if packet.pid == 0 {
                self.rewrite_pat(&packet, &mut out)?;
            } else if Some(packet.pid) == self.pmt_pid {
                let map = self.pmt.push(packet.is_unit_start, packet.payload, PMT);
                if let Some(map) = map.filter(|map| u16_at(map, 3) == Some(self.number)) {
                    let clock = u16_at(&map, 8).map(|pid| pid & 0x1FFF).filter(|pid| *pid != 0x1FFF);
                    self.pids = psi::streams(&map).map(|entry| entry.pid).chain(clock).collect();
                }
                out.extend_from_slice(&bytes);
            } else if self.pids.contains(&packet.pid) {
                out.extend_from_slice(&bytes);
            }
        }
        Ok(out)
    }

    fn rewrite_pat(&mut self, packet: &Packet<'_>, out: &mut Vec<u8>) -> Result<(), ServiceError> {
        let Some(table) = self.pat.push(packet.is_unit_start, packet.payload, PAT) else { return Ok(()) };
        let found = psi::services(&table).find(|(number, _)| *number == self.number);
        // If the service disappears from the table, keep its PID, since the service may return.
        let pid = found.map(|(_, pid)| pid).or(self.pmt_pid);
        let pid =
            pid.ok_or_else(|| ServiceError::Unknown(psi::services(&table).map(|(number, _)| number).collect()))?;
        let begin = out.len();
        out.extend([SYNC, 0x40, 0, 0x10 | self.counter, 0]);
        out.extend(psi::section(
            PAT,
            table[5] >> 1 & 0x1F,
            &[self.number.to_be_bytes(), (0xE000 | pid).to_be_bytes()].concat(),
        ));
        out.resize(begin + PACKET_BYTES, 0xFF);
        (self.pmt_pid, self.counter) = (Some(pid), (self.counter + 1) & 0xF);
        Ok(())
    }
}

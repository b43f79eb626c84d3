//! Chooses a program in MPEG-TS: the first program with video, or the first program if none has video.

use super::super::{
    psi::{self, PAT, PMT, Sections},
    ts::Packet,
};

/// Stop waiting for the other programs' maps after one map has arrived this many times. A multiplex may list programs that
/// it does not carry.
const MAP_REPEATS_MAX: u8 = 3;

/// Reads the program tables of a stream, and chooses a program.
#[derive(Debug, Default)]
pub(super) struct Programs {
    pat: Sections,
    programs: Vec<Program>,
    /// The PID and the content of the chosen map.
    chosen: Option<(u16, Vec<u8>)>,
}

#[derive(Debug, Default)]
struct Program {
    pid: u16,
    sections: Sections,
    map: Option<Vec<u8>>,
    map_count: u8,
}

impl Programs {
    /// Whether packets with this PID carry tables.
    pub(super) fn is_table_pid(&self, pid: u16) -> bool {
        pid == 0 || self.programs.iter().any(|program| program.pid == pid)
    }

    /// Adds a table packet. Returns the chosen program's map when it first arrives, and whenever it changes.
    pub(super) fn push(&mut self, packet: &Packet<'_>) -> Option<Vec<u8>> {
        if packet.pid == 0 {
            let pids = psi::programs(&self.pat.push(packet.is_unit_start, packet.payload, PAT)?);
            if !self.programs.iter().map(|program| &program.pid).eq(&pids) {
                self.chosen.take_if(|(pid, _)| !pids.contains(pid));
                self.programs = pids.into_iter().map(|pid| Program { pid, ..Program::default() }).collect();
            }
            return None;
        }
        let program = self.programs.iter_mut().find(|program| program.pid == packet.pid)?;
        let map = program.sections.push(packet.is_unit_start, packet.payload, PMT)?;
        (program.map, program.map_count) = (Some(map.clone()), program.map_count.saturating_add(1));
        let is_overdue = program.map_count >= MAP_REPEATS_MAX;
        match &self.chosen {
            Some((_, chosen)) if *chosen == map => None,
            // Several programs may share a PID. Bytes 3 and 4 of a map are its program number.
            Some((pid, chosen)) if *pid == packet.pid && (chosen[3..5] == map[3..5] || self.programs.len() == 1) => {
                Some(self.choose(packet.pid, map))
            }
            Some((_, chosen)) if has_video(chosen) => None,
            _ if has_video(&map) => Some(self.choose(packet.pid, map)),
            None if is_overdue || self.programs.iter().all(|program| program.map.is_some()) => self.force_choice(),
            _ => None,
        }
    }

    /// Chooses among the maps received so far, if no program is chosen yet.
    pub(super) fn force_choice(&mut self) -> Option<Vec<u8>> {
        let maps = self.programs.iter().filter_map(|program| Some((program.pid, program.map.clone()?)));
        let (pid, map) =
            maps.min_by_key(|(_, map)| psi::reference_stream(map).is_none()).filter(|_| self.chosen.is_none())?;
        Some(self.choose(pid, map))
    }

    fn choose(&mut self, pid: u16, map: Vec<u8>) -> Vec<u8> {
        self.chosen = Some((pid, map.clone()));
        map
    }
}

fn has_video(map: &[u8]) -> bool {
    psi::reference_stream(map).is_some_and(|reference| reference.video.is_some())
}

//! The file `uplinks` of the data directory: the uplink that this node has measured in each of its last networks.
//!
//! A line has a rate in bytes per second, a space, and the name of a network. The newest line comes last.

use banyan_system::state_file::StateFile;

use super::data_dir::{DataDir, read_lines};

/// Maximum number of networks that are remembered. The one that was measured longest ago is forgotten first.
const NETWORKS_MAX: usize = 16;
/// Maximum size of the file, in bytes. The largest valid file has less than 2 KiB.
const BYTES_MAX: u64 = 4 * 1024;

/// The remembered uplinks, and the network that the node is in.
#[derive(Debug, Default)]
pub(crate) struct Uplinks {
    /// `None` for a node without a data directory.
    file: Option<StateFile>,
    known: Vec<(String, u64)>,
    network: Option<String>,
}

impl Uplinks {
    /// Reads the file of `dir`. Damaged lines are skipped: a node measures such an uplink again.
    pub(crate) fn load(dir: Option<&DataDir>) -> Self {
        let Some(dir) = dir else { return Self::default() };
        let file = StateFile::new(dir.path().join("uplinks"), BYTES_MAX);
        let known = parse(&read_lines(&file, |text| to_text(&parse(text))));
        Self { file: Some(file), known, network: None }
    }

    /// Notes that the node is in `network`. Returns whether it has just come there.
    pub(crate) fn enter(&mut self, network: String) -> bool {
        let is_new = self.network.as_ref() != Some(&network);
        self.network = Some(network);
        is_new
    }

    /// The remembered uplink in the present network.
    pub(crate) fn here(&self) -> Option<u64> {
        let (_, rate) = self.known.iter().find(|(network, _)| Some(network) == self.network.as_ref())?;
        Some(*rate)
    }

    /// Remembers `rate` for the present network. If that is a change, returns the file and the text to store in it.
    pub(crate) fn note(&mut self, rate: u64) -> Option<(StateFile, String)> {
        let network = self.network.clone()?;
        if self.here() == Some(rate) {
            return None;
        }
        self.known.retain(|(other, _)| *other != network);
        self.known.push((network, rate));
        self.known.drain(..self.known.len().saturating_sub(NETWORKS_MAX));
        Some((self.file.clone()?, to_text(&self.known)))
    }
}

fn to_text(known: &[(String, u64)]) -> String {
    known.iter().map(|(network, rate)| format!("{rate} {network}\n")).collect()
}

fn parse(text: &str) -> Vec<(String, u64)> {
    let mut known = Vec::new();
    for line in text.lines().take(NETWORKS_MAX) {
        if let Some((rate, network)) = line.split_once(' ')
            && let Ok(rate @ 1..) = rate.parse()
        {
            known.push((network.to_owned(), rate));
        }
    }
    known
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_of_the_last_networks_has_its_own_uplink_after_a_restart() {
        let folder = tempfile::tempdir().expect("a folder");
        let (dir, _) = DataDir::open(folder.path()).expect("it opens");
        for number in 0..=NETWORKS_MAX as u64 {
            let mut uplinks = Uplinks::load(Some(&dir));
            assert!(uplinks.enter(format!("10.{number}.0.0/16 wired")) && uplinks.here().is_none());
            let (file, text) = uplinks.note(100 + number).expect("it is news");
            file.write(text.as_bytes()).expect("it is written");
            assert_eq!(uplinks.note(100 + number), None);
        }
        let mut uplinks = Uplinks::load(Some(&dir));
        for (number, expected) in [(0, None), (1, Some(101)), (16, Some(116))] {
            uplinks.enter(format!("10.{number}.0.0/16 wired"));
            assert_eq!(uplinks.here(), expected);
        }
    }

    #[test]
    fn damaged_lines_are_skipped() {
        assert_eq!(parse("\0\0\n0 a\n-1 b\n7 c d\n8"), [("c d".to_owned(), 7)]);
    }
}

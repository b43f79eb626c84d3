//! Rendering views as human-readable text.

pub(crate) mod events;
pub(crate) mod graph;
pub(crate) mod lag;
pub(crate) mod library;
pub(crate) mod offload;
pub(crate) mod peers;
pub(crate) mod repairs;
pub(crate) mod sites;
pub(crate) mod style;
pub(crate) mod table;
pub(crate) mod tree;
pub(crate) mod views;
pub(crate) mod why;

use std::collections::BTreeMap;

use crate::views::TreeView;

/// The part of a peer id that tells peers apart: its last eight characters.
pub(crate) fn short(peer_id: &str) -> &str {
    let start = peer_id.char_indices().rev().nth(7).map_or(0, |(index, _)| index);
    &peer_id[start..]
}

/// The labels of peers, by their ids.
#[derive(Debug, Default)]
pub(crate) struct Labels(pub(crate) BTreeMap<String, String>);

impl Labels {
    /// Maximum number of labels: twice the live rows of a peer table.
    const MAX: usize = 8_192;

    /// Records a peer's label. At the limit, another label is forgotten.
    pub(crate) fn add(&mut self, peer_id: &str, label: &str) {
        if self.0.len() >= Self::MAX {
            self.0.pop_first();
        }
        self.0.insert(peer_id.to_owned(), label.to_owned());
    }

    /// A peer's display name.
    pub(crate) fn name<'a>(&'a self, peer_id: &'a str) -> &'a str {
        self.0.get(peer_id).map_or(short(peer_id), String::as_str)
    }
}

/// Formats a byte count in binary units.
pub(crate) fn amount(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["KiB", "MiB", "GiB", "TiB", "PiB"];
    if bytes < 1024 {
        return format!("{bytes} bytes");
    }
    let mut amount = bytes as f64 / 1024.0;
    let mut unit = 0;
    while amount >= 1024.0 && unit + 1 < UNITS.len() {
        amount /= 1024.0;
        unit += 1;
    }
    format!("{amount:.1} {}", UNITS[unit])
}

/// Formats a rate in Mbit/s, the usual unit of link speeds.
pub(crate) fn mbit(bytes_per_s: u64) -> String {
    let mbit = bytes_per_s as f64 / 125_000.0;
    if mbit < 9.95 { format!("{mbit:.1} Mbit/s") } else { format!("{mbit:.0} Mbit/s") }
}

/// Formats a duration given in milliseconds.
pub(crate) fn milliseconds(ms: f64) -> String {
    if ms >= 10_000.0 {
        format!("{:.1} s", ms / 1000.0)
    } else if ms >= 10.0 {
        format!("{ms:.0} ms")
    } else {
        format!("{ms:.1} ms")
    }
}

/// Formats a duration given in seconds, using its two largest units.
pub(crate) fn seconds(seconds: u64) -> String {
    let (days, hours, minutes) = (seconds / 86400, seconds / 3600 % 24, seconds / 60 % 60);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds} s"),
        (0, 0, _) => format!("{minutes} min {} s", seconds % 60),
        (0, ..) => format!("{hours} h {minutes} min"),
        _ => format!("{days} d {hours} h"),
    }
}

/// The display names of a tree's peers: labels, or short ids.
pub(crate) fn names(tree: &TreeView) -> BTreeMap<&str, &str> {
    tree.nodes.iter().map(|node| (&*node.peer_id, node.label.as_deref().unwrap_or(short(&node.peer_id)))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_and_durations_are_short() {
        assert_eq!(amount(1023), "1023 bytes");
        assert_eq!(amount(1536), "1.5 KiB");
        assert_eq!(amount(u64::MAX), "16384.0 PiB");
        assert_eq!([12_500_000, 25_000].map(mbit), ["100 Mbit/s", "0.2 Mbit/s"]);
        assert_eq!(milliseconds(3.125), "3.1 ms");
        assert_eq!(milliseconds(412.4), "412 ms");
        assert_eq!(milliseconds(12_345.0), "12.3 s");
        assert_eq!([59, 61, 3661, 90_000].map(seconds), ["59 s", "1 min 1 s", "1 h 1 min", "1 d 1 h"]);
    }

    #[test]
    fn short_ids_are_the_end_of_ids() {
        assert_eq!(short("12D3KooWabcdefgh"), "abcdefgh");
        assert_eq!(short("abc"), "abc");
        assert_eq!(short(""), "");
        assert_eq!(short("ééééééééé"), "éééééééé");
    }
}

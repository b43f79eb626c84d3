//! Rendering views as human-readable text.

pub(crate) mod clock;
pub(crate) mod events;
pub(crate) mod graph;
pub(crate) mod lag;
pub(crate) mod library;
mod link;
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

pub(crate) use banyan_system::text::bit_rate;
use banyan_system::text::is_unprintable;

/// Converts untrusted text to one line without control characters.
pub(crate) fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").replace(is_unprintable, "?")
}

/// The part of a peer id that tells peers apart: its last eight characters.
pub(crate) fn short(peer_id: &str) -> &str {
    let start = peer_id.char_indices().rev().nth(7).map_or(0, |(index, _)| index);
    &peer_id[start..]
}

/// A peer's label, or else its short id.
pub(crate) fn peer_name<'a>(label: &'a Option<String>, peer_id: &'a str) -> &'a str {
    label.as_deref().unwrap_or(short(peer_id))
}

/// The labels of peers, by their ids. A label that several peers have is followed by the short id.
#[derive(Debug, Default)]
pub(crate) struct Labels(pub(crate) BTreeMap<String, String>);

impl Labels {
    /// Maximum number of labels: twice the number of peers that a node can know.
    const MAX: usize = 8_192;

    /// Collects the labels of `peers`, each given as `(id, label)`.
    pub(crate) fn of<'a>(peers: impl IntoIterator<Item = (&'a String, &'a Option<String>)>) -> Self {
        let peers: BTreeMap<_, _> = peers.into_iter().filter_map(|(id, label)| Some((id, label.as_ref()?))).collect();
        let mut counts = BTreeMap::new();
        for label in peers.values() {
            *counts.entry(*label).or_insert(0_usize) += 1;
        }
        let name = |id: &String, label: &String| if counts[label] > 1 { with_id(label, id) } else { label.clone() };
        Self(peers.iter().map(|(&id, &label)| (id.clone(), name(id, label))).collect())
    }

    /// Records a peer's label. At the limit, another label is forgotten.
    pub(crate) fn add(&mut self, peer_id: &str, label: &str) {
        if self.0.len() >= Self::MAX {
            self.0.pop_first();
        }
        self.0.remove(peer_id);
        let mut is_shared = false;
        // Labels contain no spaces, so the first word of a name is the label.
        for (id, name) in self.0.iter_mut().filter(|(_, name)| name.split(' ').next() == Some(label)) {
            (*name, is_shared) = (with_id(label, id), true);
        }
        self.0.insert(peer_id.to_owned(), if is_shared { with_id(label, peer_id) } else { label.to_owned() });
    }

    /// A peer's display name.
    pub(crate) fn name<'a>(&'a self, peer_id: &'a str) -> &'a str {
        self.name_or(peer_id, None)
    }

    /// As [`Self::name`], with the `label` to use if the peer is not known here.
    pub(crate) fn name_or<'a>(&'a self, peer_id: &'a str, label: Option<&'a str>) -> &'a str {
        self.0.get(peer_id).map(String::as_str).or(label).unwrap_or(short(peer_id))
    }
}

fn with_id(label: &str, peer_id: &str) -> String {
    format!("{label} ({})", short(peer_id))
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

/// Formats a node's slots (the number of children that it may relay to) as `used/total`.
pub(crate) fn slots(free: u16, capacity: u16) -> String {
    format!("{}/{capacity}", capacity.saturating_sub(free))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_and_durations_are_short() {
        assert_eq!(amount(1023), "1023 bytes");
        assert_eq!(amount(1536), "1.5 KiB");
        assert_eq!(amount(u64::MAX), "16384.0 PiB");
        assert_eq!(milliseconds(3.125), "3.1 ms");
        assert_eq!(milliseconds(412.4), "412 ms");
        assert_eq!(milliseconds(12_345.0), "12.3 s");
        assert_eq!([59, 61, 3661, 90_000].map(seconds), ["59 s", "1 min 1 s", "1 h 1 min", "1 d 1 h"]);
    }

    #[test]
    fn slots_are_used_of_total() {
        assert_eq!([slots(3, 8), slots(8, 8), slots(9, 8)], ["5/8", "0/8", "0/8"]);
    }

    #[test]
    fn an_id_is_shown_only_if_the_label_is_missing_or_shared() {
        let peers = [("a", Some("pi")), ("b", Some("pi")), ("c", Some("hall")), ("d", None)]
            .map(|(id, label)| (id.to_owned(), label.map(str::to_owned)));
        let mut labels = Labels::of(peers.iter().map(|(id, label)| (id, label)));
        assert_eq!(["a", "b", "c", "d"].map(|id| labels.name(id)), ["pi (a)", "pi (b)", "hall", "d"]);
        labels.add("c", "hall");
        assert_eq!(labels.name("c"), "hall");
        labels.add("e", "hall");
        labels.add("f", "pi");
        assert_eq!(["c", "e", "f"].map(|id| labels.name(id)), ["hall (c)", "hall (e)", "pi (f)"]);
    }

    #[test]
    fn short_ids_are_the_end_of_ids() {
        assert_eq!(short("12D3KooWabcdefgh"), "abcdefgh");
        assert_eq!(short("abc"), "abc");
        assert_eq!(short(""), "");
        assert_eq!(short("ééééééééé"), "éééééééé");
    }

    #[test]
    fn messages_are_one_line() {
        assert_eq!(one_line("a\n  b\tc \u{7}"), "a b c ?");
    }
}

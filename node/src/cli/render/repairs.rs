//! The log of repairs as a table. In a repair, a node replaces the parent that it has lost in a track's relay tree.

use banyan_gossip::sort;

use super::{
    clock::Clock,
    milliseconds, peer_name,
    style::{Paint, Style},
    table::table,
};
use crate::views::{
    peers::PeerName,
    repairs::{Repair, Repairs},
};

/// The repairs, newest last, and a summary.
pub(crate) fn repairs(style: Style, view: &Repairs) -> String {
    repairs_at(style, view, &Clock::local())
}

fn repairs_at(style: Style, view: &Repairs, clock: &Clock) -> String {
    if view.repairs.is_empty() {
        return "no parent was lost so far\n".to_owned();
    }
    let rows = view.repairs.iter().map(|repair| row(repair, clock));
    let headings = [
        "TIME", "TRACK", "CAUSE", "SEEN BY", "SILENT", "FROM", "TO", "TRIES", "ATTACHED", "PAUSE", "REPLAYED",
        "MISSING",
    ];
    table(style, &headings, rows) + &style.whole_line(Paint::Dim, summary(view))
}

fn row(repair: &Repair, clock: &Clock) -> Vec<String> {
    let dash = || "-".to_owned();
    let time = |ms: Option<f64>| ms.map_or_else(dash, milliseconds);
    let number = |number: Option<u64>| number.map_or_else(dash, |number| number.to_string());
    let to = match repair.state.as_str() {
        "seeking" => "seeking…".to_owned(),
        "given_up" => "given up".to_owned(),
        _ => repair.to.as_ref().map_or_else(dash, display_name),
    };
    vec![
        clock.unix(repair.unix_ms),
        repair.track.clone(),
        repair.cause.clone(),
        repair.detected_by.clone(),
        time(repair.silent_ms),
        repair.from.as_ref().map_or_else(dash, display_name),
        to,
        number(repair.tries.map(u64::from)),
        time(repair.attach_ms),
        time(repair.gap_ms),
        number(repair.replayed),
        repair.missing.to_string(),
    ]
}

fn summary(view: &Repairs) -> String {
    let mut gaps: Vec<f64> = view.repairs.iter().filter_map(|repair| repair.gap_ms).collect();
    sort::by(&mut gaps, f64::total_cmp);
    let missing: u64 = view.repairs.iter().map(|repair| repair.missing).sum();
    let pauses = match (gaps.get(gaps.len() / 2), gaps.last()) {
        (Some(median), Some(longest)) => {
            format!(" · pause {} in the median, {} at most", milliseconds(*median), milliseconds(*longest))
        }
        _ => String::new(),
    };
    let listed = if view.total > view.repairs.len() as u64 {
        format!(", the last {} listed", view.repairs.len())
    } else {
        String::new()
    };
    let repairs = if view.total == 1 { "repair" } else { "repairs" };
    format!("{} {repairs}{listed}{pauses} · {missing} objects missing", view.total)
}

/// A peer's display name: its label, or else its short id.
pub(crate) fn display_name(peer: &PeerName) -> String {
    peer_name(&peer.label, &peer.peer_id).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repair() -> Repair {
        let peer = |label: Option<&str>, id: &str| {
            Some(PeerName { peer_id: format!("12D3KooW{id}"), label: label.map(str::to_owned) })
        };
        Repair {
            id: 0,
            track: "cam/1".to_owned(),
            at_ms: 4_000,
            unix_ms: 1_795_308_876_543,
            cause: "link_down".to_owned(),
            detected_by: "connection".to_owned(),
            silent_ms: Some(4.0),
            state: "repaired".to_owned(),
            from: peer(Some("attic"), "aaaaaaaa"),
            to: peer(None, "bbbbbbbb"),
            depth: Some(2),
            tries: Some(1),
            attach_ms: Some(1.25),
            gap_ms: Some(23.0),
            replayed: Some(4),
            missing: 0,
        }
    }

    #[test]
    fn repairs_are_a_row_each_and_a_summary() {
        let seeking = Repair { state: "seeking".to_owned(), to: None, gap_ms: None, attach_ms: None, ..repair() };
        let text = repairs_at(Style::PLAIN, &Repairs { total: 2, repairs: vec![repair(), seeking] }, &Clock::sample());
        let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        let expected = [
            "02:54:36",
            "cam/1",
            "link_down",
            "connection",
            "4.0",
            "ms",
            "attic",
            "bbbbbbbb",
            "1",
            "1.2",
            "ms",
            "23",
            "ms",
            "4",
            "0",
        ];
        assert_eq!(lines[1], expected, "{text}");
        assert!(lines[2].contains(&"seeking…"), "{text}");
        assert!(text.ends_with("2 repairs · pause 23 ms in the median, 23 ms at most · 0 objects missing\n"), "{text}");
        assert_eq!(repairs(Style::PLAIN, &Repairs { total: 0, repairs: vec![] }), "no parent was lost so far\n");
    }
}

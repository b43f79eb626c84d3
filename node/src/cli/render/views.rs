//! Tables of the views.

use super::{
    Labels, mbit, seconds,
    style::Style,
    table::{pairs, table},
};
use crate::views::{Track, TrackHere, Tracks, standing::StatusReport};

/// The status of a node.
pub(crate) fn status(style: Style, report: &StatusReport) -> String {
    let status = &report.status;
    let list = |items: &[String]| if items.is_empty() { "-".to_owned() } else { items.join(" ") };
    let mut lines = vec![
        ("peer", status.peer_id.clone()),
        ("label", or_dash(status.label.as_deref())),
        ("tags", list(&status.tags.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>())),
        ("mesh", status.mesh.clone()),
        ("version", status.version.clone()),
        ("up", seconds(status.uptime_s)),
        ("addresses", list(&status.addresses)),
        ("slots", format!("{} of {} free", status.slots_free, status.capacity)),
        (
            "uplink",
            status.uplink_bytes_per_s.map_or("not measured".to_owned(), |bytes| format!("carries {}", mbit(bytes))),
        ),
        ("relay", status.relay.clone()),
        ("links", status.links.to_string()),
        ("peers", peer_counts(report)),
        ("tracks", list(&status.tracks)),
        ("incarnation", status.incarnation.to_string()),
    ];
    lines.extend(report.viewers.iter().map(|(track, count)| ("viewers", format!("{count} of {track}"))));
    // A recorder in trouble is among the problems.
    let working = report.recorders.iter().filter(|recorder| recorder.trouble.is_none());
    lines.extend(working.map(|recorder| ("recording", recorder.summary())));
    lines.extend(report.problems.iter().map(|problem| ("problem", problem.clone())));
    pairs(style, &lines)
}

/// The number of live peers, and those of the suspected and the lost ones if there are any.
fn peer_counts(report: &StatusReport) -> String {
    let live = report.status.peers;
    match (report.peers_suspect, report.peers_lost) {
        (0, 0) => live.to_string(),
        (0, lost) => format!("{live} (and {lost} lost)"),
        (suspect, 0) => format!("{live} ({suspect} of them suspect)"),
        (suspect, lost) => format!("{live} ({suspect} of them suspect, and {lost} lost)"),
    }
}

/// The table of tracks.
pub(crate) fn tracks(style: Style, tracks: &Tracks, labels: &Labels) -> String {
    if tracks.tracks.is_empty() {
        return "no track is known\n".to_owned();
    }
    let row = |track: &Track| {
        let here = track.here.as_ref();
        vec![
            track.track.clone(),
            track.state.clone(),
            track.origin.as_deref().map_or("-", |origin| labels.name(origin)).to_owned(),
            track.members.to_string(),
            here.map_or("-".to_owned(), |here| {
                if here.role == here.state { here.role.clone() } else { format!("{}, {}", here.role, here.state) }
            }),
            here.and_then(mode).unwrap_or("-".to_owned()),
            here.map_or("-".to_owned(), |here| here.ring_next.to_string()),
            here.map_or("-".to_owned(), |here| here.missing.to_string()),
        ]
    };
    let rows: Vec<_> = tracks.tracks.iter().map(row).collect();
    table(style, &["TRACK", "STATE", "ORIGIN", "MEMBERS", "HERE", "MODE", "NEXT ID", "MISSING"], &rows)
}

/// A track's mode. Integrity is mentioned only if the track is unsigned.
fn mode(here: &TrackHere) -> Option<String> {
    let unsigned = if here.integrity.as_deref() == Some("none") { ", unsigned" } else { "" };
    Some(format!("{}{unsigned}", here.mode.as_deref()?))
}

fn or_dash(text: Option<&str>) -> String {
    text.unwrap_or("-").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracks_are_a_row_each() {
        let track = Track {
            track: "cam/1".to_owned(),
            origin: Some("12D3KooWabcdefgh".to_owned()),
            epoch: 4,
            state: "live".to_owned(),
            members: 3,
            here: None,
        };
        let expected = "\
TRACK  STATE  ORIGIN    MEMBERS  HERE  MODE  NEXT ID  MISSING
cam/1  live   abcdefgh  3        -     -     -        -
";
        let view = Tracks { tracks: vec![track] };
        assert_eq!(tracks(Style::PLAIN, &view, &Labels::default()), expected);
        let labels = Labels([("12D3KooWabcdefgh".to_owned(), "front-door".to_owned())].into());
        assert!(tracks(Style::PLAIN, &view, &labels).contains("cam/1  live   front-door  3"));
    }
}

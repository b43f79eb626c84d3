//! Renders a node's status and its tracks as tables.

use banyan_system::text::is_unprintable;

use super::{
    Labels, bit_rate, link, seconds, slots,
    style::{Paint, Style},
    table::{pairs, table},
};
use crate::views::{
    Recorder, Status, Track, TrackHere, Tracks,
    problems::{Problem, Severity},
};

/// The width of the names in the status, of which `addresses` is the longest.
const NAME_COLUMNS: usize = 11;

/// The status of a node.
pub(crate) fn status(style: Style, status: &Status) -> String {
    let list = |items: &[String]| if items.is_empty() { "-".to_owned() } else { items.join(" ") };
    let mut lines = vec![
        ("peer", status.peer_id.clone()),
        ("label", or_dash(status.label.as_deref())),
        ("tags", list(&status.tags.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>())),
        ("mesh", status.mesh.clone()),
        ("key", mesh_key(&status.key)),
        ("version", status.version.clone()),
        ("up", seconds(status.uptime_s)),
        ("addresses", list(&status.addresses)),
        ("slots", format!("{} used", slots(status.slots_free, status.capacity))),
        ("uplink", link::uplink(status.uplink_bytes_per_s, &status.link)),
    ];
    lines.extend(status.link.downlink_bytes_per_s.map(|rate| ("downlink", bit_rate(rate))));
    lines.extend([
        ("relay", status.relay.clone()),
        ("links", status.links.to_string()),
        ("peers", peer_counts(status)),
        ("tracks", list(&status.tracks)),
    ]);
    lines.extend(status.viewers.iter().map(|(track, count)| ("viewers", format!("{count} of {track}"))));
    lines.extend(status.cameras.iter().map(|(track, sends)| ("camera", format!("{track} {}", camera(*sends)))));
    lines.extend(status.recorders.iter().map(|recorder| ("recording", recording(recorder))));
    let mut text = pairs(style, &lines);
    // A line that is cut at the terminal's edge would hide what to do.
    let style = Style { width: None, ..style };
    for Problem { kind, severity, text: what, remedy, since_s, .. } in &status.problem_list {
        let word = if *severity == Severity::Error { "problem" } else { "doubt" };
        let lines = [
            (Paint::Yellow, format!("{word:NAME_COLUMNS$}{what}")),
            (Paint::Cyan, format!("{:NAME_COLUMNS$}{kind} for {} → {remedy}", "", seconds(*since_s))),
        ];
        for (paint, line) in lines {
            text += &style.whole_line(paint, line.replace(is_unprintable, "?"));
        }
    }
    text
}

/// The `key` of a status, in words.
pub(crate) fn mesh_key(key: &str) -> String {
    if key == "open" { "none: the mesh is open to anyone who can reach it".to_owned() } else { key.to_owned() }
}

/// The state of a permanent source.
const fn camera(sends: bool) -> &'static str {
    if sends { "is sending" } else { "is offline" }
}

/// The state of a recorder. What has gone wrong is among the problems.
fn recording(recorder: &Recorder) -> String {
    match &recorder.file {
        _ if recorder.trouble.is_some() => format!("{} has stalled", recorder.track),
        Some(file) => format!("{} goes into {file}", recorder.track),
        None => format!("{} is recorded when it is on", recorder.track),
    }
}

/// The number of live peers, and those of the suspected and the lost ones if there are any.
fn peer_counts(status: &Status) -> String {
    let live = status.peers;
    match (status.peers_suspect, status.peers_lost) {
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
    let rows = tracks.tracks.iter().map(row);
    table(style, &["TRACK", "STATE", "ORIGIN", "MEMBERS", "HERE", "MODE", "NEXT ID", "MISSING"], rows)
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

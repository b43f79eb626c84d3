//! Renders events as sentences.

use super::{Labels, bit_rate, clock::Clock, milliseconds, one_line, short};
use crate::views::{Event, EventView};

/// An event on one line, after its time of day. Peers are named by their `labels`.
pub(crate) fn event(view: &EventView, labels: &Labels, clock: &Clock) -> String {
    let time = clock.after_start(view.at_ms);
    one_line(&format!("{time} {}", sentence_with(&view.event, |peer| labels.name(peer).to_owned())))
}

/// An event as a sentence.
pub(crate) fn sentence(event: &Event) -> String {
    sentence_with(event, |peer| short(peer).to_owned())
}

/// An event as a sentence, with `name` giving each peer's display name.
pub(crate) fn sentence_with(event: &Event, name: impl Fn(&str) -> String) -> String {
    match event {
        Event::PeerJoined { peer_id, label } => {
            // The event has the label of a peer that the caller may not know yet.
            let known = Some(name(peer_id)).filter(|name| name != short(peer_id));
            format!("peer {} joined", known.as_deref().or(label.as_deref()).unwrap_or(short(peer_id)))
        }
        Event::PeerSuspected { peer_id } => format!("peer {} is not responding", name(peer_id)),
        Event::PeerRefuted { peer_id } => format!("peer {} is responding again", name(peer_id)),
        Event::PeerLost { peer_id } => format!("peer {} is gone", name(peer_id)),
        Event::PeerLeft { peer_id } => format!("peer {} left", name(peer_id)),
        Event::Misbehaved { peer_id, reason } => format!("peer {} violated the protocol: {reason}", name(peer_id)),
        Event::LinkUp { peer_id } => format!("link to {} is up", name(peer_id)),
        Event::LinkDown { peer_id, reason } => format!("link to {} is down: {reason}", name(peer_id)),
        Event::ParentChanged { track, from, to, depth, reason, tries, took_ms } => {
            let from = from.as_deref().map(|from| format!("from {} ", name(from))).unwrap_or_default();
            let took = milliseconds(*took_ms);
            let tries = if *tries == 1 { "1 try".to_owned() } else { format!("{tries} tries") };
            format!("{track}: parent changed {from}to {} at depth {depth} ({reason}, {tries}, {took})", name(to))
        }
        Event::ParentLost { track, peer_id, reason } => format!("{track}: lost parent {}: {reason}", name(peer_id)),
        Event::PeerLied { track, peer_id } => {
            format!("{track}: dropped parent {}, which forwarded objects that the origin did not sign", name(peer_id))
        }
        Event::Repaired { track, reason, gap_ms, attach_ms } => {
            let (gap, attach) = (milliseconds(*gap_ms), milliseconds(*attach_ms));
            format!("{track}: repaired, objects flow again after {gap} ({reason}, attached in {attach})")
        }
        Event::Stuck { track, reason } => format!("{track}: no parent: {reason}"),
        Event::ChildShed { track, peer_id, to, reason } => {
            let to: Vec<String> = to.iter().map(|peer| name(peer)).collect();
            let to = if to.is_empty() { "elsewhere".to_owned() } else { format!("to {}", to.join(" or ")) };
            format!("{track}: child {} was redirected {to}: {reason}", name(peer_id))
        }
        Event::UplinkFull { bytes_per_s, moved } => {
            format!(
                "the uplink is full at {}: {moved} children were redirected to other parents",
                bit_rate(*bytes_per_s)
            )
        }
        Event::SlowChild { track, peer_id } => {
            format!("{track}: the link of {} is too slow to relay to others", name(peer_id))
        }
        Event::TooMuch { track, bytes_per_s, fits_bytes_per_s } => {
            let (sent, fits) = (bit_rate(*bytes_per_s), bit_rate(*fits_bytes_per_s));
            format!("{track}: the mesh cannot deliver {sent} to every subscriber; it could deliver {fits}")
        }
        Event::ChildJoined { track, peer_id } => format!("{track}: child {} joined", name(peer_id)),
        Event::ChildLeft { track, peer_id, reason } => format!("{track}: child {} is gone: {reason}", name(peer_id)),
        Event::OriginChanged { track, origin, .. } => format!("{track}: published by {}", name(origin)),
        Event::Gap { track, from, to } => {
            format!("{track}: {} objects are missing, from id {from}", to.saturating_sub(*from))
        }
        Event::BootstrapFailed { address, reason } => format!("cannot reach {address}: {reason}; trying again"),
        Event::LibraryJob { id, kind, name, state, phase, .. } => format!("job {id}: {kind} {name}: {state}, {phase}"),
        Event::LibraryChanged { packages } => format!("the mesh offers {packages} packages"),
        Event::User { from, name: event, payload, .. } if payload.is_empty() => {
            format!("{event} (sent by {})", name(from))
        }
        Event::User { from, name: event, payload, .. } => format!("{event}: {payload} (sent by {})", name(from)),
        Event::Missed { events } => {
            format!("{events} events are missing here: they came too fast, or are no longer kept")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(event: Event) -> String {
        let labels = Labels([("12D3KooWlabelled".to_owned(), "attic".to_owned())].into());
        super::event(&EventView { seq: 3, at_ms: 12_345, event }, &labels, &Clock::sample())
    }

    #[test]
    fn events_are_one_line_each() {
        let repaired = Event::Repaired {
            track: "cam/1".to_owned(),
            reason: "parent_lost".to_owned(),
            gap_ms: 83.4,
            attach_ms: 7.25,
        };
        assert_eq!(
            line(repaired),
            "09:00:12 cam/1: repaired, objects flow again after 83 ms (parent_lost, attached in 7.2 ms)"
        );
        let down = Event::LinkDown { peer_id: "12D3KooWabcdefgh".to_owned(), reason: "a\nb\u{1b}[2J".to_owned() };
        assert_eq!(line(down), "09:00:12 link to abcdefgh is down: a b?[2J");
        assert_eq!(line(Event::PeerLost { peer_id: "12D3KooWlabelled".to_owned() }), "09:00:12 peer attic is gone");
        let gap = Event::Gap { track: "t".to_owned(), from: 5, to: 9 };
        assert_eq!(line(gap), "09:00:12 t: 4 objects are missing, from id 5");
    }

    #[test]
    fn events_show_labels_and_no_epoch() {
        let (known, new) = ("12D3KooWlabelled".to_owned(), "12D3KooWabcdefgh".to_owned());
        let published = Event::OriginChanged { track: "t".to_owned(), origin: known, epoch: 7 };
        assert_eq!(line(published), "09:00:12 t: published by attic");
        let joined = |label| line(Event::PeerJoined { peer_id: new.clone(), label });
        assert_eq!(joined(Some("porch".to_owned())), "09:00:12 peer porch joined");
        assert_eq!(joined(None), "09:00:12 peer abcdefgh joined");
    }
}

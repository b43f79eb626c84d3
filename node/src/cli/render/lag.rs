//! The lag of a track's members (the nodes that subscribe to it or relay it) as text.

use banyan_gossip::sort;
use banyan_system::text::is_unprintable;

use super::{
    milliseconds, peer_name,
    style::{Paint, Style},
    table::{pairs, table},
};
use crate::views::lag::{Lag, LagState, MemberLag};

/// Maximum number of other members that an explanation lists.
const LISTED_MAX: usize = 8;
/// The text for a publisher that was lost before its publication ended.
const GONE: &str = "was lost before the end of its publication; no new objects will arrive";

/// The words after a member's name in a drawn tree. `None` if its lag is unknown, and for an origin without subscribers.
pub(crate) fn note(member: &MemberLag, is_origin: bool) -> Option<String> {
    if is_origin && member.subscribers == Some(0) {
        return None;
    }
    let summary = member.summary()?.replace(is_unprintable, "?");
    Some(if member.holds_up { format!("holds up the track: {summary}") } else { summary })
}

/// A table of all members, those furthest behind first.
pub(crate) fn members(style: Style, lag: &Lag) -> String {
    let row = |member: &&MemberLag| {
        let state = match &member.reason {
            Some(reason) if member.holds_up => format!("holds up the track: {reason}"),
            Some(reason) => reason.clone(),
            None if member.state == LagState::Current => "keeps up".to_owned(),
            None => "unknown".to_owned(),
        };
        vec![
            peer_name(&member.label, &member.peer_id).to_owned(),
            member.subscribers.map_or("-".to_owned(), |count| count.to_string()),
            member.behind_objects.map_or("-".to_owned(), |objects| objects.to_string()),
            member.behind_ms.map_or("-".to_owned(), |ms| milliseconds(ms as f64)),
            state,
        ]
    };
    table(style, &["MEMBER", "SUBSCRIBERS", "OBJECTS BEHIND", "TIME BEHIND", "STATE"], worst_first(lag).iter().map(row))
        + &followers(style, lag)
}

/// A table of the durable subscribers that have a name, if there are any.
fn followers(style: Style, lag: &Lag) -> String {
    let mut rows = Vec::new();
    for follower in &lag.followers {
        let state = match follower.away_s {
            Some(seconds) => format!("offline or stalled for {seconds} s"),
            None => "follows".to_owned(),
        };
        rows.push(vec![follower.name.clone(), follower.behind_objects.to_string(), state]);
    }
    if rows.is_empty() {
        String::new()
    } else {
        format!("\n{}", table(style, &["FOLLOWER", "OBJECTS BEHIND", "STATE"], rows))
    }
}

fn worst_first(lag: &Lag) -> Vec<&MemberLag> {
    let mut members: Vec<&MemberLag> = lag.members.iter().collect();
    sort::by_key(&mut members, |member| std::cmp::Reverse((member.holds_up, member.behind_objects)));
    members
}

/// A line for each member that holds up the track, or for a publisher that is gone.
pub(crate) fn holdups(style: Style, lag: &Lag) -> String {
    if lag.publisher_is_gone {
        return style.whole_line(Paint::Yellow, format!("the publisher {GONE}"));
    }
    let line =
        |holder: &MemberLag| style.whole_line(Paint::Yellow, holder.sentence(&lag.track).replace(is_unprintable, "?"));
    lag.holders().take(LISTED_MAX).map(line).collect()
}

/// For `banyan why TRACK`: the lag of node `me`, whom the publisher waits for, and the other members with trouble.
pub(crate) fn of_track(style: Style, lag: &Lag, me: &str) -> String {
    let mut lines = Vec::new();
    lines.extend(lag.of(me).and_then(MemberLag::summary).map(|summary| ("progress", summary)));
    if lag.publisher_is_gone {
        lines.push(("publisher", GONE.to_owned()));
    } else if lag.publisher_waits && lag.holders().next().is_none() {
        lines.push(("publisher", "sends as fast as the network allows; no member is slowing it down".to_owned()));
    }
    let others = worst_first(lag).into_iter().filter(|it| it.holds_up || it.reason.is_some() && it.peer_id != me);
    lines.extend(others.take(LISTED_MAX).map(|member| ("member", member.sentence(&lag.track))));
    section(style, &lines)
}

/// For `banyan why PEER`: the peer's lag in each of its tracks.
pub(crate) fn of_peer(style: Style, lags: &[Lag], peer_id: &str) -> String {
    let known = lags.iter().filter_map(|lag| Some((lag, lag.of(peer_id)?)));
    section(style, &known.map(|(lag, member)| ("progress", member.sentence(&lag.track))).collect::<Vec<_>>())
}

fn section(style: Style, lines: &[(&str, String)]) -> String {
    if lines.is_empty() { String::new() } else { format!("\n{}", pairs(style, lines)) }
}

//! Rendering the explanations of `banyan why`: a peer's state, or how this node chose its parent in a track's relay tree.

use std::collections::BTreeMap;

use banyan_system::text::is_unprintable;

use super::{
    Labels, bit_rate,
    clock::Clock,
    events::sentence_with,
    milliseconds,
    repairs::display_name,
    seconds,
    sites::nearness,
    slots,
    style::{Paint, Style},
    table::{pairs, table},
};
use crate::views::{
    Event, LinkSpeed,
    checkup::Ping,
    peers::PeerName,
    sites::Sites,
    why::{Candidate, LinkDetail, NoLink, PeerDetail, PeerTrack, Search, Why, WhyTrack},
};

/// What the node knows besides the explanation.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) labels: Labels,
    /// The slots of each peer, formatted, by its id.
    pub(crate) slots: BTreeMap<String, String>,
    pub(crate) clock: Clock,
    pub(crate) link: LinkSpeed,
}

impl Context {
    fn name(&self, peer: &PeerName) -> String {
        self.labels.name_or(&peer.peer_id, peer.label.as_deref()).to_owned()
    }

    fn list(&self, peers: &[PeerName], between: &str) -> String {
        if peers.is_empty() {
            return "-".to_owned();
        }
        peers.iter().map(|peer| self.name(peer)).collect::<Vec<_>>().join(between)
    }

    fn sentence(&self, event: &Event) -> String {
        sentence_with(event, |peer| self.labels.name(peer).to_owned())
    }
}

pub(crate) fn why(style: Style, why: &Why, context: &Context, sites: &Sites) -> String {
    match why {
        Why::Track(why) => track(style, why, context, sites),
        Why::Peer(why) => peer_in(style, why, context, sites),
    }
}

fn track(style: Style, why: &WhyTrack, context: &Context, sites: &Sites) -> String {
    let mut lines = vec![("track", why.track.clone()), ("here", local_role(why))];
    if let Some(origin) = &why.origin {
        lines.push(("origin", context.name(origin)));
    }
    if let Some(parent) = &why.parent {
        let near = nearness(sites, &parent.peer_id).map(|near| format!("; {near}")).unwrap_or_default();
        lines.push(("parent", format!("{}{}{near}", context.name(parent), parent_choice_reason(why))));
    }
    if !why.root_path.is_empty() {
        lines.push(("path", context.list(&why.root_path, " → ") + " → here"));
    }
    if why.role.is_some() {
        lines.push(("backups", context.list(&why.backups, ", ")));
        lines.push(("children", context.list(&why.children, ", ")));
    }
    if let Some(uplink) = uplink(why, context) {
        lines.push(("uplink", uplink));
    }
    if let Some(search) = &why.search {
        lines.push(("search", self::search(search, context)));
    }
    let mut text = pairs(style, &lines);
    if !why.candidates.is_empty() {
        let rows = why.candidates.iter().map(|it| candidate(it, context, sites));
        text += &format!("\n{}", table(style, &["CANDIDATE", "VERDICT", "DEPTH", "SLOTS", "RTT", "WHY"], rows));
        let rest = why.candidates_total - why.candidates.len().min(why.candidates_total);
        if rest > 0 {
            text += &style.whole_line(Paint::Dim, format!("and {rest} more"));
        }
    }
    if !why.moves.is_empty() {
        let rows = why.moves.iter().map(|past| vec![context.clock.ago(past.ago_ms), context.sentence(&past.event)]);
        text += &format!("\n{}", table(style, &["TIME", "WHAT HAPPENED"], rows));
    }
    text
}

/// The uplink's capacity, the track's rate, and the number of children that fit.
fn uplink(why: &WhyTrack, context: &Context) -> Option<String> {
    // That an uplink is not measured is worth a line only where it limits the children.
    let is_relevant = why.uplink_bytes_per_s.is_some() || why.children_max.is_some();
    let carries = is_relevant.then(|| super::link::uplink(why.uplink_bytes_per_s, &context.link));
    let needs = Some(why.needs_bytes_per_s).filter(|needs| *needs > 0);
    let needs = needs.map(|needs| format!("a child takes {}", bit_rate(needs)));
    let fit = why.children_max.map(|most| if most == 1 { "1 fits".to_owned() } else { format!("{most} fit") });
    let said: Vec<String> = [carries, needs, fit].into_iter().flatten().collect();
    (!said.is_empty()).then(|| said.join(", "))
}

fn local_role(why: &WhyTrack) -> String {
    let depth = why.depth.map(|depth| format!(" at depth {depth}")).unwrap_or_default();
    match &why.role {
        None => "not a member: this node does not publish, subscribe to or relay the track".to_owned(),
        Some(role) if *role == why.state => role.clone(),
        Some(role) => format!("{role}, {}{depth}", why.state),
    }
}

/// The reason why the current parent was chosen.
fn parent_choice_reason(why: &WhyTrack) -> String {
    let parent = why.parent.as_ref().map(|parent| &parent.peer_id);
    let last = why.moves.iter().rev().find_map(|past| match &past.event {
        Event::ParentChanged { to, reason, tries, took_ms, .. } if Some(to) == parent => {
            let tries = if *tries == 1 { "1 try".to_owned() } else { format!("{tries} tries") };
            Some(format!(" for {} ({reason}, {tries}, {})", ago(past.ago_ms), milliseconds(*took_ms)))
        }
        _ => None,
    });
    last.unwrap_or_default()
}

fn search(search: &Search, context: &Context) -> String {
    let who = search.peer.as_ref().map(|peer| context.name(peer)).unwrap_or_default();
    let waits = match search.waits_for.as_str() {
        "candidates" => "no candidate is available; retrying".to_owned(),
        "link" => format!("waiting for a link to {who}, due"),
        "answer" => format!("waiting for a reply from {who}, due"),
        "stream" => format!("waiting for the stream from {who}, due"),
        _ => format!("receiving from {who} for now; checking whether the old parent responds"),
    };
    let last =
        search.last_failure.as_ref().map(|reason| format!("; the last attempt failed: {reason}")).unwrap_or_default();
    let volunteer = search
        .volunteer
        .as_ref()
        .map(|peer| format!("; asked {} to volunteer", context.name(peer)))
        .unwrap_or_default();
    let (since, left) = (ago(search.since_ms), milliseconds(search.left_ms));
    format!("{} for {since}, {} asked: {waits} within {left}{last}{volunteer}", search.reason, search.tries)
}

fn candidate(candidate: &Candidate, context: &Context, sites: &Sites) -> Vec<String> {
    let near = nearness(sites, &candidate.peer.peer_id).map(|near| format!("{near}; ")).unwrap_or_default();
    let left = candidate.left_ms.map(|left| format!(", retry in {}", milliseconds(left))).unwrap_or_default();
    let backup = if candidate.backup { "; a backup" } else { "" };
    vec![
        context.name(&candidate.peer),
        candidate.verdict.clone(),
        candidate.depth.map_or_else(|| "-".to_owned(), |depth| depth.to_string()),
        context.slots.get(&candidate.peer.peer_id).map_or("-", String::as_str).to_owned(),
        candidate.rtt_ms.map_or_else(|| if candidate.linked { "?" } else { "-" }.to_owned(), milliseconds),
        format!("{near}{}{left}{backup}", candidate.reason),
    ]
}

/// All that is known of a peer.
pub(crate) fn peer(style: Style, peer: &PeerDetail, context: &Context) -> String {
    peer_in(style, peer, context, &Sites::default())
}

fn peer_in(style: Style, peer: &PeerDetail, context: &Context, sites: &Sites) -> String {
    let mut lines = vec![
        ("peer", peer.peer_id.clone()),
        ("label", peer.label.clone().unwrap_or_else(|| "-".to_owned())),
        ("state", state(peer, context)),
        ("addresses", if peer.addresses.is_empty() { "-".to_owned() } else { peer.addresses.join(" ") }),
        ("slots", format!("{} used, relays {}", slots(peer.slots_free, peer.capacity), peer.relay)),
    ];
    lines.extend(nearness(sites, &peer.peer_id).map(|near| ("site", near)));
    if let Some(carries) = peer.uplink_bytes_per_s {
        lines.push(("uplink", bit_rate(carries)));
    }
    if !peer.tags.is_empty() {
        let tags: Vec<String> = peer.tags.iter().map(|(name, value)| format!("{name}={value}")).collect();
        lines.push(("tags", tags.join(" ")));
    }
    match (&peer.link, &peer.no_link) {
        (Some(link), _) => lines.push(("link", self::link(link))),
        (None, Some(reason)) => lines.push(("link", no_link(reason))),
        (None, None) => {}
    }
    let mut text = pairs(style, &lines);
    if !peer.tracks.is_empty() {
        let rows = peer.tracks.iter().map(|part| track_row(part, context));
        text += &format!("\n{}", table(style, &["TRACK", "ROLE", "DEPTH", "PARENT", "CHILDREN", "TO THIS NODE"], rows));
    }
    if !peer.events.is_empty() {
        let rows = peer.events.iter().map(|it| vec![context.clock.after_start(it.at_ms), context.sentence(&it.event)]);
        text += &format!("\n{}", table(style, &["TIME", "WHAT HAPPENED"], rows));
    }
    text
}

fn state(peer: &PeerDetail, context: &Context) -> String {
    let me = if peer.me { ", this node" } else { "" };
    let suspicion = peer.suspicion.as_ref().map(|suspicion| {
        let left = milliseconds(suspicion.left_ms);
        format!(
            ", suspected by {} for {}; {left} to refute",
            context.list(&suspicion.by, ", "),
            ago(suspicion.since_ms)
        )
    });
    format!("{}{me}{}", peer.state, suspicion.unwrap_or_default())
}

fn link(link: &LinkDetail) -> String {
    let who = if link.dialled { "this node" } else { "the peer" };
    let rtt = link.rtt_ms.map_or_else(|| "not measured yet".to_owned(), milliseconds);
    let (through, uses): (Vec<&str>, Vec<&str>) =
        link.uses.iter().map(String::as_str).partition(|entry| entry.starts_with("through "));
    let through = through.first().map(|through| format!(" {through}, since no direct connection succeeds"));
    let through = through.unwrap_or_default();
    let uses = if uses.is_empty() { "to keep the mesh together".to_owned() } else { uses.join(", ") };
    let (up, heard) = (ago(link.since_ms), ago(link.silent_ms));
    format!("up for {up}, dialled by {who}{through}, round trip {rtt}, heard {heard} ago; for: {uses}")
}

fn no_link(reason: &NoLink) -> String {
    let retry = reason.retry_ms.map(|left| format!(", again in {}", milliseconds(left))).unwrap_or_default();
    match reason.reason.as_str() {
        "self" => "none: it is this node".to_owned(),
        "dialling" => "none yet: it is being dialled".to_owned(),
        "gone" => format!("none: it is gone{retry}"),
        "failed" => {
            let times = if reason.failures == 1 { "once".to_owned() } else { format!("{} times", reason.failures) };
            let cause = reason.cause.as_ref().map(|cause| format!("; last: {cause}")).unwrap_or_default();
            format!("none: the connection failed or was lost {times} in a row{cause}{retry}")
        }
        "no_address" => "none: the peer has no known address".to_owned(),
        _ => "none: no link is needed, because its updates arrive through other peers".to_owned(),
    }
}

fn track_row(part: &PeerTrack, context: &Context) -> Vec<String> {
    let dash = || "-".to_owned();
    vec![
        part.track.clone(),
        part.role.clone(),
        part.depth.map_or_else(dash, |depth| depth.to_string()),
        part.parent.as_ref().map_or_else(dash, |parent| context.name(parent)),
        part.children.to_string(),
        part.to_me.clone().unwrap_or_else(dash),
    ]
}

fn ago(ms: f64) -> String {
    if ms < 10_000.0 { milliseconds(ms) } else { seconds((ms / 1000.0) as u64) }
}

/// The result of one ping.
pub(crate) fn ping(style: Style, ping: &Ping) -> String {
    let connected = ping.connect_ms.map(|ms| format!(", linked in {}", milliseconds(ms))).unwrap_or_default();
    let way = if ping.clock_ahead_ms < 0.0 { "behind" } else { "ahead" };
    let (rtt, clock) = (milliseconds(ping.rtt_ms), milliseconds(ping.clock_ahead_ms.abs()));
    let line =
        format!("{}: {rtt}{connected}; its clock is {clock} {way}; banyan {}", display_name(&ping.peer), ping.version);
    style.whole_line(Paint::Plain, line.replace(is_unprintable, "?"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::views::why::Past;

    fn name(label: &str) -> PeerName {
        PeerName { peer_id: format!("12D3KooW{label:-<8}"), label: Some(label.to_owned()) }
    }

    fn context() -> Context {
        let labels = Labels([(name("a").peer_id, "a".to_owned())].into());
        let link = LinkSpeed { uplink_source: Some(crate::views::UplinkSource::Measured), ..LinkSpeed::default() };
        Context { labels, slots: [(name("b").peer_id, slots(2, 8))].into(), clock: Clock::sample(), link }
    }

    fn sample() -> WhyTrack {
        let open = Candidate {
            peer: name("b"),
            verdict: "refused".to_owned(),
            reason: "it refused: full".to_owned(),
            left_ms: Some(1_500.0),
            depth: Some(1),
            free: 2,
            linked: true,
            rtt_ms: Some(0.5),
            weight: 0.5,
            backup: true,
        };
        let event = Event::ParentChanged {
            track: "t".to_owned(),
            from: None,
            to: name("a").peer_id,
            depth: 1,
            reason: "joined".to_owned(),
            tries: 1,
            took_ms: 3.0,
        };
        WhyTrack {
            track: "t".to_owned(),
            role: Some("leaf".to_owned()),
            state: "attached".to_owned(),
            origin: Some(name("a")),
            parent: Some(name("a")),
            depth: Some(1),
            root_path: vec![name("a")],
            lenders: vec![],
            backups: vec![name("b")],
            children: vec![],
            uplink_bytes_per_s: Some(12_500_000),
            needs_bytes_per_s: 2_500_000,
            children_max: Some(3),
            search: None,
            candidates: vec![open],
            candidates_total: 3,
            moves: vec![Past { ago_ms: 61_000.0, event }],
        }
    }

    #[test]
    fn a_place_in_a_track_is_explained() {
        let expected = "\
track     t
here      leaf, attached at depth 1
origin    a
parent    a for 1 min 1 s (joined, 1 try, 3.0 ms)
path      a → here
backups   b
children  -
uplink    100 Mbit/s (measured while idle), a child takes 20 Mbit/s, 3 fit

CANDIDATE  VERDICT  DEPTH  SLOTS  RTT     WHY
b          refused  1      6/8    0.5 ms  it refused: full, retry in 1500 ms; a backup
and 2 more

TIME      WHAT HAPPENED
09:58:59  t: parent changed to a at depth 1 (joined, 1 try, 3.0 ms)
";
        assert_eq!(track(Style::PLAIN, &sample(), &context(), &Sites::default()), expected);
    }

    #[test]
    fn a_search_says_what_it_waits_for() {
        let looking = Search {
            reason: "parent_lost".to_owned(),
            since_ms: 120.0,
            tries: 2,
            waits_for: "answer".to_owned(),
            peer: Some(name("c")),
            left_ms: 40.0,
            last_failure: Some("every slot is taken".to_owned()),
            volunteer: None,
        };
        let expected = "parent_lost for 120 ms, 2 asked: waiting for a reply from c, due within 40 ms; \
                        the last attempt failed: every slot is taken";
        assert_eq!(search(&looking, &context()), expected);
    }
}

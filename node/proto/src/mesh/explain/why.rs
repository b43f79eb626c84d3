//! Diagnostics: explains this node's position in a track's tree, and its view of another peer. Read-only, like
//! [`inspect`](mod@super::inspect).

use std::time::Instant;

use banyan_gossip::{PeerId, Row, TrackName};
use banyan_tree::{Context, Step, Verdict};

use super::{
    inspect,
    select::{self, NoUniqueMatch},
};
use crate::{
    mesh::{Mesh, census::Query},
    views::{
        Event, ms,
        peers::PeerName,
        why::{Candidate, LinkDetail, NoLink, Past, PeerDetail, PeerTrack, Search, Suspicion, Why, WhyTrack},
    },
};

/// Explains the track or peer that `what` names. The prefix `track:` or `peer:` selects the kind.
///
/// # Errors
/// [`NoUniqueMatch`] if it names neither, or both.
pub fn why(mesh: &Mesh, now: Instant, what: &str) -> Result<Why, NoUniqueMatch> {
    if let Some(text) = what.strip_prefix("track:") {
        return track_named(mesh, now, text).map(Why::Track).ok_or(NoUniqueMatch::Unknown);
    }
    if let Some(text) = what.strip_prefix("peer:") {
        return select::peer(mesh, text).and_then(|peer| detail(mesh, now, &peer)).map(Why::Peer);
    }
    match (track_named(mesh, now, what), select::peer(mesh, what)) {
        (Some(track), Err(NoUniqueMatch::Unknown)) => Ok(Why::Track(track)),
        (Some(_), Ok(peer)) => Err(NoUniqueMatch::Ambiguous(vec![inspect::name(mesh, &peer)])),
        (_, Err(error)) => Err(error),
        (None, Ok(peer)) => detail(mesh, now, &peer).map(Why::Peer),
    }
}

/// Explains the track whose name is `text`, if there is one.
fn track_named(mesh: &Mesh, now: Instant, text: &str) -> Option<WhyTrack> {
    track(mesh, now, &text.parse().ok()?)
}

/// Explains this node's tree position and choice of parent in a track; `None` if the track is unknown.
#[must_use]
pub fn track(mesh: &Mesh, now: Instant, name: &TrackName) -> Option<WhyTrack> {
    let Some(tree) = mesh.tree(name) else {
        let known = inspect::tree(mesh, name)?;
        let origin = known.origin.map(|peer_id| PeerName {
            label: known.nodes.into_iter().find(|node| node.peer_id == peer_id).and_then(|node| node.label),
            peer_id,
        });
        return Some(WhyTrack {
            track: name.to_string(),
            state: "idle".to_owned(),
            origin,
            uplink_bytes_per_s: mesh.uplink(),
            ..WhyTrack::default()
        });
    };
    let table = mesh.table_with_census(&Query::Track(name.clone()));
    let explained =
        tree.explain(now, &Context { peers: &table, slots: &mut mesh.slots().clone(), links: mesh.links() });
    Some(WhyTrack {
        track: name.to_string(),
        role: tree.entry().as_ref().map(inspect::role).map(str::to_owned),
        state: tree.state().to_string(),
        origin: tree.source().map(|source| inspect::name(mesh, &source.origin)),
        parent: tree.parent().as_ref().map(|peer| inspect::name(mesh, peer)),
        depth: tree.depth(),
        root_path: tree.root_path().iter().map(|peer| inspect::name(mesh, peer)).collect(),
        lenders: Vec::new(),
        backups: tree.backups().iter().map(|peer| inspect::name(mesh, peer)).collect(),
        children: tree.children().map(|(child, _)| inspect::name(mesh, &child)).collect(),
        uplink_bytes_per_s: mesh.uplink(),
        needs_bytes_per_s: tree.load().rate,
        children_max: inspect::children_max(tree),
        search: explained.search.as_ref().map(|search| self::search(mesh, search)),
        candidates: explained.candidates.iter().map(|candidate| self::candidate(mesh, candidate)).collect(),
        candidates_total: explained.candidates_total,
        moves: explained
            .recent
            .into_iter()
            .map(|(ago, event)| Past { ago_ms: ms(ago), event: event_view(name, event) })
            .collect(),
    })
}

fn search(mesh: &Mesh, search: &banyan_tree::Search) -> Search {
    let (waits_for, peer) = match &search.step {
        Step::Candidates => ("candidates", None),
        Step::Link(peer) => ("link", Some(peer)),
        Step::Answer(peer) => ("answer", Some(peer)),
        Step::Stream(peer) => ("stream", Some(peer)),
        Step::Trial(peer) => ("trial", Some(peer)),
    };
    Search {
        reason: search.reason.to_string(),
        since_ms: ms(search.since),
        tries: search.tries,
        waits_for: waits_for.to_owned(),
        peer: peer.map(|peer| inspect::name(mesh, peer)),
        left_ms: ms(search.left),
        last_failure: search.last_failure.map(|reason| reason.to_string()),
        volunteer: search.volunteer.map(|peer| inspect::name(mesh, &peer)),
    }
}

fn candidate(mesh: &Mesh, candidate: &banyan_tree::Candidate) -> Candidate {
    let link = mesh.links().link(&candidate.peer);
    Candidate {
        peer: inspect::name(mesh, &candidate.peer),
        verdict: candidate.verdict.as_str().to_owned(),
        reason: candidate.verdict.to_string(),
        left_ms: match candidate.verdict {
            Verdict::Excluded(_, left) => Some(ms(left)),
            _ => None,
        },
        depth: candidate.depth,
        free: candidate.free,
        linked: link.is_some(),
        rtt_ms: link.and_then(|link| link.rtt()).map(ms),
        weight: candidate.weight,
        backup: candidate.backup,
    }
}

/// This node's view of `peer`. The driver fills in the events.
///
/// # Errors
/// [`NoUniqueMatch::Unknown`] if its row (gossiped peer-table entry) is not known.
pub fn detail(mesh: &Mesh, now: Instant, peer: &PeerId) -> Result<PeerDetail, NoUniqueMatch> {
    let query = Query::Peer(*peer);
    let table = mesh.table_with_census(&query);
    let (row, status) = table.row(peer).zip(table.status(peer)).ok_or(NoUniqueMatch::Unknown)?;
    let suspicion = mesh.gossip.suspicion(peer).map(|suspicion| Suspicion {
        by: suspicion.accusers.iter().map(|peer| inspect::name(mesh, peer)).collect(),
        since_ms: ms(now.saturating_duration_since(suspicion.since)),
        left_ms: ms(suspicion.deadline.saturating_duration_since(now)),
    });
    let link = link(mesh, now, peer);
    Ok(PeerDetail {
        peer_id: peer.to_string(),
        label: row.label.as_ref().map(ToString::to_string),
        me: *peer == mesh.me(),
        state: inspect::state(mesh.membership(peer, status)).to_owned(),
        incarnation: row.incarnation,
        version: row.version,
        addresses: row.addresses.clone(),
        tags: row.tags.clone(),
        capacity: row.capacity,
        slots_free: mesh.free_slots_of(&query, row),
        relay: row.relay.as_str().to_owned(),
        uplink_bytes_per_s: row.uplink,
        suspicion,
        no_link: if link.is_none() { Some(no_link(mesh, now, peer)) } else { None },
        link,
        tracks: tracks(mesh, row),
        events: Vec::new(),
    })
}

fn link(mesh: &Mesh, now: Instant, peer: &PeerId) -> Option<LinkDetail> {
    let link = mesh.links().link(peer)?;
    let used = mesh.trees().filter_map(|(track, _)| Some(format!("{} {track}", to_me(mesh, track, peer)?)));
    let mut uses: Vec<String> = used.collect();
    if mesh.held.contains(peer) {
        uses.push("streams".to_owned());
    }
    Some(LinkDetail {
        dialled: link.dialer,
        since_ms: ms(now.saturating_duration_since(link.since)),
        silent_ms: ms(now.saturating_duration_since(link.heard())),
        rtt_ms: link.rtt().map(ms),
        uses,
    })
}

fn no_link(mesh: &Mesh, now: Instant, peer: &PeerId) -> NoLink {
    let (failures, retry) = mesh.connector.failures(now, peer);
    let addresses = mesh.table().row(peer).is_some_and(|row| !row.addresses.is_empty());
    let reason = match retry {
        _ if *peer == mesh.me() => "self",
        _ if mesh.connector.is_dialling(peer) => "dialling",
        _ if mesh.table().live(peer).is_none() => "gone",
        Some(_) => "failed",
        None if !addresses => "no_address",
        None => "not_needed",
    };
    NoLink { reason: reason.to_owned(), failures, retry_ms: retry.map(ms), cause: None }
}

fn tracks(mesh: &Mesh, row: &Row) -> Vec<PeerTrack> {
    let mut tracks = Vec::new();
    for (track, entry) in &row.tracks {
        tracks.push(PeerTrack {
            track: track.to_string(),
            role: inspect::role(entry).to_owned(),
            depth: entry.depth,
            parent: entry.parent.as_ref().map(|peer| inspect::name(mesh, peer)),
            children: entry.children,
            free: entry.free.min(row.free),
            to_me: to_me(mesh, track, &row.peer).map(str::to_owned),
        });
    }
    tracks
}

/// A peer's relation to this node in a track.
fn to_me(mesh: &Mesh, track: &TrackName, peer: &PeerId) -> Option<&'static str> {
    let tree = mesh.tree(track)?;
    if tree.parent() == Some(*peer) {
        Some("parent")
    } else if tree.has_child(peer) {
        Some("child")
    } else if tree.backups().contains(peer) {
        Some("backup")
    } else {
        None
    }
}

/// Converts a tree event to its user-facing form.
#[must_use]
pub fn event_view(track: &TrackName, event: banyan_tree::Event) -> Event {
    use banyan_tree::Event as Tree;
    let track = track.to_string();
    match event {
        Tree::Attached { parent, from, depth, reason, tries, took } => Event::ParentChanged {
            track,
            from: from.map(|peer| peer.to_string()),
            to: parent.to_string(),
            depth,
            reason: reason.to_string(),
            tries,
            took_ms: ms(took),
        },
        Tree::Detached { parent, reason } => {
            Event::ParentLost { track, peer_id: parent.to_string(), reason: reason.to_string() }
        }
        Tree::ChildJoined { child } => Event::ChildJoined { track, peer_id: child.to_string() },
        Tree::ChildLeft { child, reason } => {
            Event::ChildLeft { track, peer_id: child.to_string(), reason: reason.to_string() }
        }
        Tree::ChildShed { child, to, reason } => Event::ChildShed {
            track,
            peer_id: child.to_string(),
            to: to.iter().map(ToString::to_string).collect(),
            reason: reason.to_string(),
        },
        Tree::Stuck { reason } => Event::Stuck { track, reason: reason.to_string() },
        Tree::OriginChanged { origin, epoch } => Event::OriginChanged { track, origin: origin.to_string(), epoch },
    }
}

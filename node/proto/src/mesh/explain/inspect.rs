//! Read-only views of a node's mesh.

use std::collections::BTreeMap;

use banyan_gossip::{
    PeerId, Role, Row, TrackEntry, TrackName, sort,
    table::{PeerTable, Status as PeerStatus},
};
use banyan_tree::{Right, State, Tree};

use super::offload::{Offload, Volume};
use crate::{
    mesh::{
        Mesh,
        census::{Query, is_partial},
    },
    views::{
        OffloadChild, OffloadPeer, OffloadView, Peer, Peers, Status, Track, TrackHere, Tracks, TreeNode, TreeView,
        peers::PeerName,
        sites::{Site, SiteLink, Sites},
    },
};

/// The node's status. The driver fills in what the mesh does not know, such as `uptime_s` and the problems.
#[must_use]
pub fn status(mesh: &Mesh) -> Status {
    let own = mesh.table().row(&mesh.me());
    Status {
        peer_id: mesh.me().to_string(),
        label: mesh.config().label.as_ref().map(ToString::to_string),
        tags: mesh.config().tags.clone(),
        mesh: mesh.config().mesh.to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        addresses: own.map(|row| row.addresses.clone()).unwrap_or_default(),
        incarnation: mesh.incarnation(),
        capacity: mesh.slots().capacity(),
        slots_free: mesh.slots().free(),
        relay: mesh.config().relay.as_str().to_owned(),
        links: mesh.links().len(),
        peers: mesh.table().iter_live().filter(|row| row.peer != mesh.me()).count(),
        tracks: mesh.trees().map(|(track, _)| track.to_string()).collect(),
        uplink_bytes_per_s: mesh.uplink(),
        link: mesh.link_speed(),
        ..Status::default()
    }
}

/// The tree's limit on children, in addition to the slot limit; `None` if there is none.
pub(in crate::mesh) fn children_max(tree: &Tree) -> Option<u16> {
    match tree.children_max() {
        u16::MAX => None,
        most => Some(most),
    }
}

/// A peer's id and label.
#[must_use]
pub fn name(mesh: &Mesh, peer: &PeerId) -> PeerName {
    let own = if *peer == mesh.me() { mesh.config().label.as_ref() } else { None };
    let label = own.or_else(|| mesh.table().row(peer)?.label.as_ref());
    PeerName { peer_id: peer.to_string(), label: label.map(ToString::to_string) }
}

/// All known peers except this node. The driver fills in `since_s` and `version`.
#[must_use]
pub fn peers(mesh: &Mesh) -> Peers {
    let others = mesh.table().iter().filter(|(_, row)| row.peer != mesh.me());
    let peers = others.map(|(state, row)| {
        let rtt = banyan_tree::Links::rtt(mesh.links(), &row.peer);
        Peer {
            peer_id: row.peer.to_string(),
            label: row.label.as_ref().map(ToString::to_string),
            tags: row.tags.clone(),
            state: self::state(mesh.membership(&row.peer, state)).to_owned(),
            addresses: row.addresses.clone(),
            capacity: row.capacity,
            slots_free: mesh.free_slots_of(&Query::Slots, row),
            linked: mesh.links().link(&row.peer).is_some(),
            rtt_ms: rtt.map(|rtt| (rtt.as_secs_f64() * 1e6).round() / 1e3),
            ..Peer::default()
        }
    });
    Peers { peers: peers.collect(), unreachable: Vec::new() }
}

pub(in crate::mesh) const fn state(status: PeerStatus) -> &'static str {
    match status {
        PeerStatus::Alive => "alive",
        PeerStatus::Suspect => "suspect",
        PeerStatus::Dead => "dead",
        PeerStatus::Left => "left",
    }
}

/// Every track that a live peer publishes or follows; `here` describes this node's own role in it.
#[must_use]
pub fn tracks(mesh: &Mesh) -> Tracks {
    let own: Vec<(&TrackName, TrackEntry)> =
        mesh.trees().filter_map(|(track, tree)| Some((track, tree.entry()?))).collect();
    let mut entries: BTreeMap<&TrackName, Vec<(PeerId, &TrackEntry)>> =
        own.iter().map(|(track, entry)| (*track, vec![(mesh.me(), entry)])).collect();
    let table = mesh.table_with_census(&Query::Tracks);
    let counted = mesh.census_member_counts();
    for row in table.iter_live().filter(|row| row.peer != mesh.me()) {
        let is_counted = counted.is_some() && is_partial(row);
        for (track, entry) in row.tracks.iter().filter(|(_, entry)| !is_counted || entry.role != Role::Member) {
            entries.entry(track).or_default().push((row.peer, entry));
        }
    }
    for track in counted.into_iter().flat_map(BTreeMap::keys) {
        entries.entry(track).or_default();
    }
    let mut tracks = Vec::new();
    for (name, entries) in entries {
        let others = counted.and_then(|counted| counted.get(name)).map_or(0, |members| *members as usize);
        tracks.push(track(mesh, name, &entries, others));
    }
    Tracks { tracks }
}

/// Builds the view of one track. `counted` is the number of members that a census found in addition to `entries`.
fn track(mesh: &Mesh, track: &TrackName, entries: &[(PeerId, &TrackEntry)], counted: usize) -> Track {
    let origin = origin_of(mesh, track, entries.iter().copied());
    Track {
        track: track.to_string(),
        origin: origin.map(|(peer, _)| peer.to_string()),
        epoch: origin.map_or(0, |(_, entry)| entry.epoch),
        state: match origin.map(|(_, entry)| entry.role) {
            Some(Role::Origin) => "live",
            Some(Role::Ended) => "ended",
            _ => "waiting",
        }
        .to_owned(),
        members: counted + entries.iter().filter(|(_, entry)| entry.role == Role::Member && !entry.volunteer).count(),
        here: mesh.tree(track).and_then(here),
    }
}

/// Whether a live peer with the right to publish `track` is publishing it, or still serves an ended publication.
#[must_use]
pub fn has_origin(mesh: &Mesh, track: &TrackName) -> bool {
    if mesh.tree(track).is_some_and(|tree| tree.state() == State::Origin) {
        return true;
    }
    mesh.latest_epoch(track).is_some()
}

/// The origin that trees follow: the greatest (epoch, id) among the peers that may publish.
fn origin<'a>(mesh: &Mesh, table: &'a PeerTable, track: &TrackName) -> Option<(PeerId, &'a TrackEntry)> {
    origin_of(mesh, track, table.iter_live().filter_map(|row| Some((row.peer, row.tracks.get(track)?))))
}

fn origin_of<'a>(
    mesh: &Mesh,
    track: &TrackName,
    entries: impl Iterator<Item = (PeerId, &'a TrackEntry)>,
) -> Option<(PeerId, &'a TrackEntry)> {
    entries
        .filter(|(peer, entry)| is_publisher(mesh, track, peer, entry))
        .max_by_key(|(peer, entry)| (entry.epoch, *peer))
}

/// Whether `entry` is that of a present or past publisher whom the rules allow.
fn is_publisher(mesh: &Mesh, track: &TrackName, peer: &PeerId, entry: &TrackEntry) -> bool {
    entry.role != Role::Member && mesh.allows(Right::Publish, track, peer)
}

fn here(tree: &Tree) -> Option<TrackHere> {
    let entry = tree.entry()?;
    Some(TrackHere {
        role: role(&entry).to_owned(),
        state: tree.state().to_string(),
        parent: tree.parent().map(|peer| peer.to_string()),
        depth: entry.depth,
        children: tree.children().map(|(peer, _)| peer.to_string()).collect(),
        needs_bytes_per_s: tree.load().rate,
        children_max: children_max(tree),
        ..TrackHere::default()
    })
}

pub(in crate::mesh) const fn role(entry: &TrackEntry) -> &'static str {
    match entry.role {
        Role::Origin | Role::Ended => "origin",
        Role::Member if entry.volunteer => "volunteer",
        Role::Member if entry.children > 0 => "relay",
        Role::Member => "leaf",
    }
}

/// The tree of a track, from this node's table and its last census; `None` if no node takes part in the track.
#[must_use]
pub fn tree(mesh: &Mesh, track: &TrackName) -> Option<TreeView> {
    let table = mesh.table_with_census(&Query::Track(track.clone()));
    let rows = table.iter_live().filter_map(|row| Some((row, row.tracks.get(track)?)));
    let mut nodes: Vec<TreeNode> = rows.map(|(row, entry)| node(row, entry)).collect();
    if nodes.is_empty() {
        return None;
    }
    let origin = origin(mesh, &table, track);
    sort::by(&mut nodes, |a, b| {
        (a.depth.unwrap_or(u8::MAX), &a.peer_id).cmp(&(b.depth.unwrap_or(u8::MAX), &b.peer_id))
    });
    Some(TreeView {
        track: track.to_string(),
        origin: origin.map(|(peer, _)| peer.to_string()),
        epoch: origin.map_or(0, |(_, entry)| entry.epoch),
        nodes,
    })
}

fn node(row: &Row, entry: &TrackEntry) -> TreeNode {
    TreeNode {
        peer_id: row.peer.to_string(),
        label: row.label.as_ref().map(ToString::to_string),
        role: role(entry).to_owned(),
        parent: entry.parent.map(|peer| peer.to_string()),
        depth: entry.depth,
        children: entry.children,
        capacity: row.capacity,
        attached: entry.depth.is_some(),
        uplink_bytes_per_s: row.uplink,
    }
}

/// The sites and the links between them: of the whole mesh, or of the nodes in the tree of `only`.
#[must_use]
pub fn sites(mesh: &Mesh, only: Option<&TrackName>) -> Sites {
    let counted = only.map(|track| mesh.table_with_census(&Query::Track(track.clone())));
    let table = mesh.table();
    let places = counted.as_deref().unwrap_or(mesh.table());
    let sites = table.sites().map(|(site, members)| Site {
        name: site.to_owned(),
        source: match site {
            _ if site.contains('~') => "learned",
            _ if site.contains('/') => "subnet",
            _ => "name",
        }
        .to_owned(),
        members: members.iter().filter(|peer| takes_part(places, peer, only)).map(|peer| name(mesh, peer)).collect(),
    });
    let mut copies: BTreeMap<(&TrackName, &str, &str), u32> = BTreeMap::new();
    for row in places.iter_live() {
        for (track, entry) in row.tracks.iter().filter(|(track, _)| only.is_none_or(|only| only == *track)) {
            let ends = entry.parent.and_then(|parent| table.site(&parent)).zip(table.site(&row.peer));
            if let Some((from, to)) = ends
                && from != to
            {
                *copies.entry((track, from, to)).or_default() += 1;
            }
        }
    }
    let links = copies.into_iter().map(|((track, from, to), copies)| {
        let rate = mesh.tree(track).map(|tree| tree.load().rate).filter(|rate| *rate > 0);
        let bytes_per_s = rate.map(|rate| rate.saturating_mul(copies.into()));
        SiteLink { track: track.to_string(), from: from.to_owned(), to: to.to_owned(), copies, bytes_per_s }
    });
    Sites {
        here: mesh.site().map(str::to_owned),
        sites: sites.filter(|site| !site.members.is_empty()).collect(),
        links: links.collect(),
        narrow: Vec::new(),
    }
}

/// Whether `peer` takes part in the track `only`. Without a track, every peer counts.
fn takes_part(table: &PeerTable, peer: &PeerId, only: Option<&TrackName>) -> bool {
    let Some(track) = only else { return true };
    table.live(peer).is_some_and(|row| row.tracks.contains_key(track))
}

/// The share of a track's traffic that relays forward: as expected from the tree's shape, and as reported to this node.
#[must_use]
pub fn offload(mesh: &Mesh, track: &TrackName) -> Option<OffloadView> {
    let tree = tree(mesh, track)?;
    let known = mesh.offload(track);
    let mut reported: BTreeMap<String, _> = known
        .into_iter()
        .flat_map(Offload::relays)
        .map(|(relay, total, children)| (relay.to_string(), (total, children)))
        .collect();
    let mut peers = Vec::new();
    for node in &tree.nodes {
        let (total, children) = reported.remove(&node.peer_id).unwrap_or_default();
        let to = children.iter().map(|(child, volume)| OffloadChild {
            peer_id: child.to_string(),
            objects: volume.objects,
            bytes: volume.bytes,
        });
        peers.push(OffloadPeer {
            peer_id: node.peer_id.clone(),
            label: node.label.clone(),
            role: node.role.clone(),
            children: node.children,
            objects: total.objects,
            bytes: total.bytes,
            to: to.collect(),
        });
    }
    // The total includes peers that have died or left.
    let all = known.into_iter().flat_map(Offload::relays).fold(Volume::default(), |sum, (_, total, _)| sum.plus(total));
    let whole = tree.origin == Some(mesh.me().to_string());
    let origin = peers.iter().find(|peer| Some(&peer.peer_id) == tree.origin.as_ref());
    let fed: u64 = peers.iter().map(|peer| u64::from(peer.children)).sum();
    let measured_percent = match origin {
        Some(origin) if whole => offloaded_percent(origin.bytes, all.bytes),
        _ => None,
    };
    Some(OffloadView {
        intended_percent: origin.and_then(|origin| offloaded_percent(origin.children.into(), fed)),
        measured_percent,
        objects: all.objects,
        bytes: all.bytes,
        track: tree.track,
        origin: tree.origin,
        whole,
        peers,
    })
}

/// The percentage of the bytes `of_all` that were sent by nodes other than the origin.
fn offloaded_percent(of_origin: u64, of_all: u64) -> Option<f64> {
    if of_all == 0 {
        return None;
    }
    Some(100.0 - 100.0 * of_origin as f64 / of_all as f64)
}

//! The text about the uplink (the upload bandwidth of the node) in `status`, `tree` and `publish`.

use std::{cmp::Reverse, collections::BTreeSet, convert::Infallible, time::Duration};

use banyan_gossip::{TrackName, sort};
use tokio::time::{sleep, timeout};

use super::{
    reconnect::Absence,
    render::{bit_rate, events::sentence, one_line, sites::narrow, style::Style, table::table},
    show::{labels, sites},
};
use crate::{
    Since,
    client::{Client, Outcome, events::Events, percent_encode},
    views::{Event, TrackHere, Tracks, TreeNode, TreeView},
};

/// Tracks below this rate, in bytes per second, are not listed.
const LISTED_RATE_MIN: u64 = 12_500;
/// Maximum number of tracks listed, heaviest first, and of children named for each track.
const TRACKS_MAX: usize = 10;
const NAMES_MAX: usize = 6;
/// How long a child stays listed after it was redirected to another parent.
const SHED_LISTED_FOR: Duration = Duration::from_secs(600);
/// How often `banyan publish` polls for overload events. An open event stream would take a second connection per
/// publisher, and a node may have hundreds of publishers.
const POLL_INTERVAL: Duration = Duration::from_secs(4);
/// A node that leaves a poll unanswered for this long counts as frozen.
const FROZEN_AFTER: Duration = Duration::from_secs(10);

/// A table of each track's load on the uplink, and of the children redirected because of that load. Empty if no track has a
/// significant load. `only` restricts the table to one track.
pub(super) async fn loads(client: &Client, only: Option<&TrackName>) -> Outcome<String> {
    let Tracks { tracks, .. } = client.known_tracks().await?;
    let wanted = tracks.iter().filter(|track| only.is_none_or(|only| only.as_str() == track.track));
    let parts = wanted.filter_map(|track| Some((&track.track, track.here.as_ref()?)));
    let mut heavy: Vec<_> =
        parts.filter(|(_, here)| is_unpaced(here) || here.needs_bytes_per_s >= LISTED_RATE_MIN).collect();
    if heavy.is_empty() {
        return Ok(String::new());
    }
    sort::by_key(&mut heavy, |(_, here)| Reverse((is_unpaced(here), here.needs_bytes_per_s)));
    let (shed_children, labels) = (shed_children(client).await?, labels(client).await?);
    let row = |(track, here): (&String, &TrackHere)| {
        let moved = shed_children.iter().filter(|(of, child)| of == track && !here.children.contains(child));
        vec![
            track.clone(),
            if is_unpaced(here) { "unlimited".to_owned() } else { bit_rate(here.needs_bytes_per_s) },
            here.children.len().to_string(),
            here.children_max.map_or("-".to_owned(), |most| most.to_string()),
            names(moved.map(|(_, child)| labels.name(child)).collect()),
        ]
    };
    let head = ["TRACK", "RATE PER CHILD", "CHILDREN", "MAX CHILDREN", "REDIRECTED"];
    Ok(format!("\n{}", table(Style::of_stdout(), &head, heavy.into_iter().take(TRACKS_MAX).map(row))))
}

/// Whether the track is published at full speed: it reports no rate, yet its number of children is limited.
const fn is_unpaced(here: &TrackHere) -> bool {
    here.needs_bytes_per_s == 0 && here.children_max.is_some()
}

/// The children that were recently redirected to other parents because the uplink was full, each as `(track, peer id)`.
async fn shed_children(client: &Client) -> Outcome<BTreeSet<(String, String)>> {
    let (mut events, mut found) =
        (Events::open_since(client, Since::Ago(SHED_LISTED_FOR), false).await?, BTreeSet::new());
    while let Some(view) = events.next().await? {
        if let Event::ChildShed { track, peer_id, reason, .. } = view.event
            && reason == "uplink_full"
        {
            found.insert((track, peer_id));
        }
    }
    Ok(found)
}

fn names(mut all: Vec<&str>) -> String {
    sort::ascending(&mut all);
    if all.is_empty() { "-".to_owned() } else { one_line(&banyan_system::text::some_of(&all, NAMES_MAX, " ")) }
}

/// Warns on standard error of what the publication of `published` cannot notice itself: a node that has stopped responding, and a
/// track that needs more bandwidth than the mesh or a link between sites has. The publication reports connection errors.
pub(super) async fn warn_publisher(client: &Client, published: &TrackName) -> Infallible {
    let mut since = Since::Ago(POLL_INTERVAL);
    let mut absence = Absence::default();
    loop {
        sleep(POLL_INTERVAL).await;
        let Ok(opened) = timeout(FROZEN_AFTER, Events::open_since(client, since, false)).await else {
            absence.begin(&client.frozen(FROZEN_AFTER));
            continue;
        };
        let Ok(mut events) = opened else { continue };
        absence.end();
        let mut newest = None;
        while let Ok(Some(view)) = events.next().await {
            since = Since::After(view.seq);
            if matches!(&view.event, Event::TooMuch { track, .. } if track == published.as_str()) {
                newest = Some(view.event);
            }
        }
        let Some(event) = newest else { continue };
        eprintln!("warning: {}", sentence(&event));
        let path = format!("/v1/tracks/{}/tree", percent_encode(published.as_str()));
        if let Ok(tree) = client.view::<TreeView>(&path).await
            && let Some(text) = unplaced_leaves(&tree.nodes)
        {
            eprintln!("warning: {text}");
        }
        let links = sites(client, None).await.unwrap_or_default().narrow;
        for link in links.iter().filter(|link| link.track == published.as_str()) {
            eprintln!("warning: {}", narrow(link));
        }
    }
}

/// Names the nodes that have no parent and may have no children. A chain has room for only one of them, at its end.
fn unplaced_leaves(nodes: &[TreeNode]) -> Option<String> {
    let leaves = nodes.iter().filter(|node| !node.attached && node.capacity == 0);
    let leaves: Vec<&str> = leaves.map(|node| node.label.as_deref().unwrap_or(&node.peer_id)).collect();
    if leaves.is_empty() {
        return None;
    }
    let names = names(leaves);
    Some(format!("no place for {names}: at this rate every node must relay the track, but their capacity is 0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_members_without_a_parent_and_without_slots_are_named() {
        let nodes = [("a", true, 0), ("b", false, 0), ("c", false, 8)].map(|(label, attached, capacity)| TreeNode {
            peer_id: String::new(),
            label: Some(label.to_owned()),
            role: "leaf".to_owned(),
            parent: None,
            depth: None,
            children: 0,
            capacity,
            attached,
            uplink_bytes_per_s: None,
        });
        assert!(unplaced_leaves(&nodes).is_some_and(|text| text.starts_with("no place for b: ")));
        assert_eq!(unplaced_leaves(&nodes[..1]), None);
    }

    #[test]
    fn of_many_children_the_first_are_named() {
        assert_eq!(names(vec![]), "-");
        assert_eq!(names(vec!["b", "a"]), "a b");
        assert_eq!(names("h g f e d c b a".split(' ').collect()), "a b c d e f and 2 more");
    }
}

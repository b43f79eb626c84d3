//! The tree of a track as rows that the user can navigate and collapse.

use std::collections::{BTreeMap, BTreeSet};

use banyan_gossip::sort;

use crate::{
    cli::render::{peer_name, sites::entered_site},
    views::{TreeNode, TreeView, sites::Sites},
};

/// One peer on one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) peer: String,
    /// The peer id of the parent row, if any.
    pub(super) parent: Option<String>,
    /// The tree lines drawn to the left of the peer's name.
    pub(super) branch: String,
    /// The number of descendants hidden by folding.
    pub(super) hidden: usize,
    /// The number of direct children, including hidden ones.
    pub(super) children: usize,
}

/// A peer's display name: its label, or else its short id.
pub(super) fn name(node: &TreeNode) -> &str {
    peer_name(&node.label, &node.peer_id)
}

/// One row per peer, from the origin down. Detached subtrees, and peers whose parents seem to form a loop, come last.
pub(super) fn rows(view: &TreeView, sites: &Sites, folded: &BTreeSet<String>) -> Vec<Row> {
    let nodes: BTreeMap<&str, &TreeNode> = view.nodes.iter().map(|node| (&*node.peer_id, node)).collect();
    let mut children: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in &view.nodes {
        if let Some(parent) = node.parent.as_deref().filter(|parent| nodes.contains_key(parent)) {
            children.entry(parent).or_default().push(&node.peer_id);
        }
    }
    let feeding: BTreeSet<&str> = children.keys().copied().collect();
    for (parent, list) in &mut children {
        // Sort by site. Within a site, put relays first, since their subtrees interest users most.
        sort::by_cached_key(list, |peer| {
            (entered_site(sites, peer, Some(parent)), !feeding.contains(peer), name(nodes[peer]), *peer)
        });
    }
    let mut walk = Walk { children: &children, folded, seen: BTreeSet::new(), rows: Vec::new() };
    let origin = view.origin.as_deref().filter(|origin| nodes.contains_key(origin));
    let tops =
        view.nodes.iter().filter(|node| !node.parent.as_deref().is_some_and(|parent| nodes.contains_key(parent)));
    let rest = tops.chain(&view.nodes).map(|node| &*node.peer_id);
    for top in origin.into_iter().chain(rest) {
        if !walk.seen.contains(top) {
            walk.visit(top, None, "", "", "");
        }
    }
    walk.rows
}

struct Walk<'a> {
    children: &'a BTreeMap<&'a str, Vec<&'a str>>,
    folded: &'a BTreeSet<String>,
    seen: BTreeSet<&'a str>,
    rows: Vec<Row>,
}

impl<'a> Walk<'a> {
    fn visit(&mut self, peer: &'a str, parent: Option<&str>, before: &str, branch: &str, below: &str) {
        self.seen.insert(peer);
        let children: Vec<&str> = self.children.get(peer).into_iter().flatten().copied().collect();
        let row = self.rows.len();
        self.rows.push(Row {
            peer: peer.to_owned(),
            parent: parent.map(str::to_owned),
            branch: format!("{before}{branch}"),
            hidden: 0,
            children: children.len(),
        });
        if self.folded.contains(peer) {
            let seen = self.seen.len();
            children.iter().for_each(|child| self.hide(child));
            self.rows[row].hidden = self.seen.len() - seen;
            return;
        }
        let children: Vec<&str> = children.into_iter().filter(|child| !self.seen.contains(child)).collect();
        let before = format!("{before}{below}");
        for (index, child) in children.iter().enumerate() {
            if !self.seen.contains(child) {
                let (branch, below) =
                    if index + 1 == children.len() { ("└─ ", "   ") } else { ("├─ ", "│  ") };
                self.visit(child, Some(peer), &before, branch, below);
            }
        }
    }

    fn hide(&mut self, peer: &'a str) {
        if self.seen.insert(peer) {
            let children: Vec<&str> = self.children.get(peer).into_iter().flatten().copied().collect();
            children.iter().for_each(|child| self.hide(child));
        }
    }
}

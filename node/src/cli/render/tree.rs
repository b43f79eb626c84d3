//! Draws the relay tree of a track, from its origin (the publisher's node) down.

use std::collections::{BTreeMap, BTreeSet};

use banyan_gossip::sort;
use banyan_system::text::is_unprintable;

use super::{
    Labels, bit_rate,
    lag::note,
    sites::entered_site,
    style::{Line, Paint, Style},
};
use crate::views::{TreeNode, TreeView, lag::Lag, sites::Sites};

/// The minimum terminal width for the normal indentation, in columns. Narrower terminals get one column per level.
const NARROW: usize = 60;

/// Renders the tree as lines of text. Subtrees that are not attached to the origin follow in a separate section.
///
/// The view comes from one node's peer table, which may be stale: a parent may be missing, and parents may even seem to form a
/// loop. Every peer is still drawn exactly once.
pub(crate) fn tree(style: Style, view: &TreeView, sites: &Sites, lag: &Lag) -> String {
    let mut drawing = Drawing::new(style, view, sites, lag);
    let attached = view.nodes.iter().filter(|node| node.attached).count();
    let depth = view.nodes.iter().filter_map(|node| node.depth).max().unwrap_or_default();
    let heading =
        format!(" · {attached} of {} attached · depth {depth} · slots used by this track/total", view.nodes.len());
    drawing.line(&[(Paint::Bold, view.track.clone()), (Paint::Dim, heading)]);
    if let Some(origin) = view.nodes.iter().find(|node| view.origin.as_ref() == Some(&node.peer_id)) {
        drawing.node(origin, &mut Vec::new());
    } else {
        drawing.line(&[(Paint::Yellow, "no origin is known".to_owned())]);
    }
    drawing.draw_detached();
    drawing.text
}

struct Drawing<'a> {
    style: Style,
    nodes: &'a [TreeNode],
    sites: &'a Sites,
    lag: &'a Lag,
    names: Labels,
    /// The children of each parent. Children in the parent's site come first; the order is then by site and by name.
    children: BTreeMap<&'a str, Vec<&'a TreeNode>>,
    drawn: BTreeSet<&'a str>,
    text: String,
}

impl<'a> Drawing<'a> {
    fn new(style: Style, view: &'a TreeView, sites: &'a Sites, lag: &'a Lag) -> Self {
        let names = Labels::of(view.nodes.iter().map(|node| (&node.peer_id, &node.label)));
        let mut children: BTreeMap<&str, Vec<&TreeNode>> = BTreeMap::new();
        for node in &view.nodes {
            if let Some(parent) = &node.parent {
                children.entry(parent).or_default().push(node);
            }
        }
        for siblings in children.values_mut() {
            sort::by_cached_key(siblings, |node| {
                (
                    entered_site(sites, &node.peer_id, node.parent.as_deref()),
                    names.name(&node.peer_id).to_owned(),
                    &node.peer_id,
                )
            });
        }
        Self { style, nodes: &view.nodes, sites, lag, names, children, drawn: BTreeSet::new(), text: String::new() }
    }

    fn line(&mut self, pieces: &[(Paint, String)]) {
        self.text.push_str(&self.style.line(pieces));
        self.text.push('\n');
    }

    /// Draws `node` and its subtree. `branches` has one entry per level down to `node`: whether the node on that level is
    /// the last of its siblings.
    fn node(&mut self, node: &'a TreeNode, branches: &mut Vec<bool>) {
        self.drawn.insert(&node.peer_id);
        let branch = self.branches(branches);
        let mut line: Line = vec![(Paint::Dim, branch)];
        line.extend(self.describe(node));
        if let Some(member) = self.lag.of(&node.peer_id) {
            let paint = if member.reason.is_some() { Paint::Yellow } else { Paint::Dim };
            line.extend(note(member, node.role == "origin").map(|note| (paint, format!(" · {note}"))));
        }
        self.line(&line);
        let children = self.children.get(&*node.peer_id).cloned().unwrap_or_default();
        let children: Vec<&TreeNode> =
            children.into_iter().filter(|child| !self.drawn.contains(&*child.peer_id)).collect();
        for (index, child) in children.iter().enumerate() {
            if self.drawn.contains(&*child.peer_id) {
                continue;
            }
            branches.push(index + 1 == children.len());
            self.node(child, branches);
            branches.pop();
        }
    }

    fn branches(&self, branches: &[bool]) -> String {
        let narrow = self.style.width.is_some_and(|width| width < NARROW);
        let [through, blank, fork, corner] =
            if narrow { ["│", " ", "├", "└"] } else { ["│  ", "   ", "├─ ", "└─ "] };
        let Some((own, above)) = branches.split_last() else { return String::new() };
        let above = above.iter().map(|last| if *last { blank } else { through });
        above.chain([if *own { corner } else { fork }]).collect()
    }

    fn describe(&self, node: &TreeNode) -> Line {
        let name = self.names.name(&node.peer_id);
        let paint = match node.role.as_str() {
            _ if !node.attached => Paint::Yellow,
            "origin" => Paint::Green,
            "relay" | "volunteer" => Paint::Cyan,
            _ => Paint::Plain,
        };
        let role = match node.role.as_str() {
            "origin" => " origin",
            "volunteer" => " volunteer",
            _ => "",
        };
        let depth = node.depth.map(|depth| format!(" · depth {depth}")).unwrap_or_default();
        let uplink = node.uplink_bytes_per_s.map(|bytes| format!(" · uplink {}", bit_rate(bytes))).unwrap_or_default();
        let rest = format!("{role}{depth} · {}/{}{uplink}", node.children, node.capacity);
        let site = entered_site(self.sites, &node.peer_id, node.parent.as_deref());
        let site = site.map(|site| (Paint::Bold, format!(" [{}]", site.replace(is_unprintable, "?"))));
        [(paint, name.replace(is_unprintable, "?")), (Paint::Dim, rest)].into_iter().chain(site).collect()
    }

    /// Draws the subtrees that are not connected to the origin, each from its root.
    fn draw_detached(&mut self) {
        let is_known = |id: &String| self.nodes.iter().any(|node| node.peer_id == *id);
        let tops = self.nodes.iter().filter(|node| !node.parent.as_ref().is_some_and(is_known));
        // Draw the roots first. Any node that is left afterwards is part of a cycle of parents, or below such a cycle.
        let rest: Vec<&TreeNode> = tops.chain(self.nodes).collect();
        if rest.iter().all(|node| self.drawn.contains(&*node.peer_id)) {
            return;
        }
        self.line(&[(Paint::Yellow, "not attached to the origin:".to_owned())]);
        for node in rest {
            if !self.drawn.contains(&*node.peer_id) {
                self.node(node, &mut vec![true]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(style: Style, view: &TreeView) -> String {
        super::tree(style, view, &Sites::default(), &Lag::default())
    }

    fn node(name: &str, parent: Option<&str>, depth: Option<u8>, children: u16) -> TreeNode {
        let role = match (depth, children) {
            (Some(0), _) => "origin",
            (_, 0) => "leaf",
            _ => "relay",
        };
        TreeNode {
            peer_id: format!("12D3KooW{name:-<8}"),
            label: (name != "x").then(|| name.to_owned()),
            role: role.to_owned(),
            parent: parent.map(|parent| format!("12D3KooW{parent:-<8}")),
            depth,
            children,
            capacity: 2,
            attached: depth.is_some(),
            uplink_bytes_per_s: None,
        }
    }

    fn view(nodes: Vec<TreeNode>) -> TreeView {
        let origin = nodes.iter().find(|node| node.depth == Some(0)).map(|node| node.peer_id.clone());
        TreeView { track: "cam/1".to_owned(), origin, epoch: 3, nodes }
    }

    fn sample() -> TreeView {
        view(vec![
            node("o", None, Some(0), 2),
            node("b", Some("o"), Some(1), 0),
            node("a", Some("o"), Some(1), 2),
            node("x", Some("a"), Some(2), 0),
            node("c", Some("a"), Some(2), 1),
            node("d", Some("c"), Some(3), 0),
        ])
    }

    #[test]
    fn children_in_other_sites_come_last_and_name_their_site() {
        let id = |name| format!("12D3KooW{name:-<8}");
        let (near, far) = (["o", "b"].map(id), ["a", "c", "d", "x"].map(id));
        let sites =
            super::super::sites::tests::sample(&near.each_ref().map(|id| &**id), &far.each_ref().map(|id| &**id));
        let text = super::tree(Style::PLAIN, &sample(), &sites, &Lag::default());
        let expected = [
            "o origin · depth 0 · 2/2 [north]",
            "├─ b · depth 1 · 0/2",
            "└─ a · depth 1 · 2/2 [10.0.2.0/24]",
            "   ├─ c · depth 2 · 1/2",
        ];
        assert_eq!(text.lines().skip(1).take(4).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn tree_is_drawn_from_the_origin_down() {
        let expected = "\
cam/1 · 6 of 6 attached · depth 3 · slots used by this track/total
o origin · depth 0 · 2/2
├─ a · depth 1 · 2/2
│  ├─ c · depth 2 · 1/2
│  │  └─ d · depth 3 · 0/2
│  └─ x------- · depth 2 · 0/2
└─ b · depth 1 · 0/2
";
        assert_eq!(tree(Style::PLAIN, &sample()), expected);
    }

    #[test]
    fn narrow_terminals_get_narrow_branches_and_lines_that_fit() {
        let expected = "\
cam/1 · 6 of 6 …
o origin · dept…
├a · depth 1 · …
│├c · depth 2 ·…
││└d · depth 3 …
│└x------- · de…
└b · depth 1 · …
";
        assert_eq!(tree(Style { colours: false, width: Some(16) }, &sample()), expected);
    }

    #[test]
    fn fragments_and_loops_are_drawn_apart_and_once() {
        let view = view(vec![
            node("o", None, Some(0), 0),
            node("top", None, None, 1),
            node("low", Some("top"), None, 0),
            node("lost", Some("gone"), None, 0),
            node("l1", Some("l2"), Some(4), 1),
            node("l2", Some("l1"), Some(4), 1),
        ]);
        let expected = "\
cam/1 · 3 of 6 attached · depth 4 · slots used by this track/total
o origin · depth 0 · 0/2
not attached to the origin:
└─ top · 1/2
   └─ low · 0/2
└─ lost · 0/2
└─ l1 · depth 4 · 1/2
   └─ l2 · depth 4 · 1/2
";
        assert_eq!(tree(Style::PLAIN, &view), expected);
    }

    #[test]
    fn nodes_with_the_same_label_are_told_apart() {
        let twin = TreeNode { label: Some("o".to_owned()), ..node("b", Some("o"), Some(1), 0) };
        let text = tree(Style::PLAIN, &view(vec![node("o", None, Some(0), 1), twin]));
        assert!(text.contains("o (o-------) origin") && text.contains("└─ o (b-------) ·"), "{text}");
    }

    #[test]
    fn tree_without_an_origin_says_so() {
        let text = tree(Style::PLAIN, &view(vec![node("a", None, None, 0)]));
        assert_eq!(
            text,
            "cam/1 · 0 of 1 attached · depth 0 · slots used by this track/total\nno origin is known\nnot attached to the origin:\n└─ a · 0/2\n"
        );
    }

    #[test]
    fn peer_that_is_its_own_parent_is_drawn_once() {
        let text = tree(Style::PLAIN, &view(vec![node("a", Some("a"), Some(1), 1)]));
        assert_eq!(text.matches("a · depth 1").count(), 1, "{text}");
    }
}

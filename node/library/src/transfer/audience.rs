//! The *audience* of a transfer: the nodes that it targets, including those that are offline.

use std::collections::{BTreeMap, BTreeSet};

use banyan_gossip::PeerId;
use serde::{Deserialize, Serialize};

use crate::target::Target;

/// The names that select a node, apart from its id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Names {
    /// Its label.
    pub label: Option<String>,
    /// Its tags.
    pub tags: BTreeMap<String, String>,
    /// The name of its site.
    pub site: Option<String>,
    /// Whether another node has had the same label at the same time, as cloned machines do.
    pub has_twin: bool,
    /// Whether the node has recently received a transfer.
    #[serde(skip)]
    pub has_taken: bool,
    /// Whether it had no library when it was last heard of.
    #[serde(skip)]
    pub lacks_library: bool,
}

/// Whether a node can be sent something now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Availability {
    /// It is online, and has a library.
    Able,
    /// It is online, and has no library.
    NoLibrary,
    /// It is offline or unreachable.
    Gone,
}

/// The nodes that this one knows or remembers.
pub type Known = BTreeMap<PeerId, (Names, Availability)>;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Choice {
    Nodes(Target),
    Site(String),
}

/// A list of selectors (*choices*), such as `all`, a label or a tag. It includes the nodes that any of them selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Audience(Vec<Choice>);

impl Choice {
    fn matches(&self, peer: &PeerId, names: &Names) -> bool {
        match self {
            // `all` skips a node that is not meant to receive files. One that has received some and then lost its library counts.
            Self::Nodes(Target::All) => !names.lacks_library || names.has_taken,
            Self::Nodes(target) => target.matches(peer, names.label.as_deref(), &names.tags),
            // A site that was divided by its delays has `~` and an identifier after its name.
            Self::Site(site) => names.site.as_deref().and_then(|it| it.split('~').next()) == Some(site),
        }
    }

    /// A loose match: whether the choice is the label of `names` in another case, or one of the two has a domain that the
    /// other lacks. Every node loosely matches `all`, so that a mesh without any library is reported as such.
    fn resembles(&self, peer: &PeerId, names: &Names) -> bool {
        if *self == Self::Nodes(Target::All) {
            return true;
        }
        let (Self::Nodes(Target::Label(given)), Some(label)) = (self, &names.label) else { return false };
        let (given, label) = (given.trim_end_matches('.').to_lowercase(), label.to_lowercase());
        let is_like =
            |given: &str, label: &str| Target::Label(given.to_owned()).matches(peer, Some(label), &names.tags);
        let host = |name: &str| name.split('.').next().unwrap_or_default().to_owned();
        // Without its domain, a pattern such as `*.lab` would select everybody.
        let is_host = !given.contains(['*', '?']) && host(&given) == label;
        is_like(&given, &label) || is_like(&given, &host(&label)) || is_host
    }

    /// The `known` nodes that the choice selects. Loose matches count only if no label matches exactly.
    fn selects(&self, known: &Known) -> Vec<PeerId> {
        let those = |is: fn(&Self, &PeerId, &Names) -> bool| -> Vec<PeerId> {
            known.iter().filter(|(peer, (names, _))| is(self, peer, names)).map(|(peer, _)| *peer).collect()
        };
        let exact = those(Self::matches);
        if exact.is_empty() { those(Self::resembles) } else { exact }
    }

    /// Whether the choice names a single node, so that no others can turn up.
    fn is_one_node(&self) -> bool {
        match self {
            Self::Nodes(Target::Label(label)) => !label.contains(['*', '?']),
            choice => matches!(choice, Self::Nodes(Target::Peer(_))),
        }
    }
}

impl Audience {
    /// Parses choices: `all`, a label or a pattern, `label=GLOB`, `tag:KEY`, `tag:KEY=VALUE`, `site=NAME` or a peer id.
    pub fn new(choices: &[String]) -> Self {
        let choice = |text: &String| match (text.strip_prefix("site="), text.parse()) {
            (Some(site), _) => Choice::Site(site.to_owned()),
            (None, Ok(target)) => Choice::Nodes(target),
        };
        Self(choices.iter().map(choice).collect())
    }

    /// Whether `all` is among the choices.
    pub fn is_everybody(&self) -> bool {
        self.0.contains(&Choice::Nodes(Target::All))
    }

    /// Whether each choice names a single node.
    pub fn is_closed(&self) -> bool {
        self.0.iter().all(Choice::is_one_node)
    }

    /// Whether the node `peer` is targeted, as far as it can tell by its own `names`.
    pub fn includes(&self, peer: &PeerId, names: &Names) -> bool {
        let is_like = |choice: &Choice| *choice != Choice::Nodes(Target::All) && choice.resembles(peer, names);
        self.0.iter().any(|choice| choice.matches(peer, names) || is_like(choice))
    }

    /// Whether a choice other than `all` selects `peer` among the `known` nodes.
    pub fn names(&self, peer: &PeerId, known: &Known) -> bool {
        self.0.iter().any(|choice| *choice != Choice::Nodes(Target::All) && choice.selects(known).contains(peer))
    }

    /// The `known` nodes that are targeted. An offline node is not selected by its label if a live one has that label:
    /// the machine was reinstalled. That does not hold for twins, which were online at once.
    pub fn select<'a>(&'a self, known: &'a Known) -> impl Iterator<Item = (PeerId, &'a Names, Availability)> {
        let live = known.values().filter(|(_, availability)| *availability != Availability::Gone);
        let live: BTreeSet<&String> = live.filter_map(|(names, _)| names.label.as_ref()).collect();
        let chosen: BTreeSet<PeerId> = self.0.iter().flat_map(|choice| choice.selects(known)).collect();
        known.iter().map(|(peer, (names, availability))| (*peer, names, *availability)).filter(
            move |(peer, names, availability)| {
                let has_successor = *availability == Availability::Gone
                    && !names.has_twin
                    && names.label.as_ref().is_some_and(|it| live.contains(it));
                let is_by_id = self.0.contains(&Choice::Nodes(Target::Peer(*peer)));
                is_by_id || (!has_successor && chosen.contains(peer))
            },
        )
    }

    /// The choices that select none of the `known` nodes, as the user would write them.
    pub fn unmatched(&self, known: &Known) -> Vec<String> {
        let is_unmatched = |choice: &&Choice| choice.selects(known).is_empty();
        let text = |choice: &Choice| match choice {
            Choice::Nodes(Target::Label(label)) => label.clone(),
            Choice::Nodes(target) => target.to_string(),
            Choice::Site(site) => format!("site={site}"),
        };
        self.0.iter().filter(is_unmatched).map(text).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_meant_by_names_patterns_tags_and_sites_also_when_they_are_off() {
        let peer = |number| PeerId::from_key_bytes([number; 32]);
        let node = |number, label: &str, room: &str, site: &str, availability| {
            let tags = [("room".to_owned(), room.to_owned())].into();
            (
                peer(number),
                (
                    Names {
                        label: Some(label.to_owned()),
                        tags,
                        site: Some(site.to_owned()),
                        has_twin: number == 5,
                        has_taken: number == 5,
                        lacks_library: number >= 4,
                    },
                    availability,
                ),
            )
        };
        let known = Known::from([
            node(1, "pc1", "a", "north", Availability::Able),
            node(2, "pc2", "b", "north~7", Availability::Gone),
            node(3, "pc1", "a", "north", Availability::Gone),
            node(4, "desk", "b", "south", Availability::NoLibrary),
            node(5, "desk", "c", "south", Availability::Gone),
        ]);
        let audience = |to: &str| Audience::new(&to.split(',').map(str::to_owned).collect::<Vec<_>>());
        for (to, targeted) in [
            ("all", &[1, 2, 5][..]),
            ("all,desk", &[1, 2, 4, 5]),
            ("pc2,desk", &[2, 4, 5]),
            ("label=pc*", &[1, 2]),
            ("PC1,pc2.lab.example.,*.lab", &[1, 2]),
            ("tag:room=b", &[2, 4]),
            ("site=north", &[1, 2]),
            (&peer(3).to_string(), &[3]),
        ] {
            let selected: BTreeSet<PeerId> = audience(to).select(&known).map(|(peer, ..)| peer).collect();
            assert_eq!(selected, targeted.iter().copied().map(peer).collect(), "{to}");
        }
        assert_eq!(audience("pc1,pc9,site=east").unmatched(&known), ["pc9", "site=east"]);
        assert!(audience("pc1,pc9").is_closed() && !audience("pc1,pc?").is_closed());
    }
}

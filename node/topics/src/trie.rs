//! An index of filters. It finds the filters that match a topic, or that include another filter, without trying each one.

use std::collections::{BTreeMap, BTreeSet};

use crate::Filter;

/// Filters, each with the ids of its subscriptions.
#[derive(Debug, Default)]
pub(crate) struct Trie {
    exact: BTreeMap<Filter, BTreeSet<u64>>,
    root: Node,
}

#[derive(Debug, Default)]
struct Node {
    ids: BTreeSet<u64>,
    below: BTreeMap<Box<str>, Self>,
}

impl Trie {
    pub(crate) fn insert(&mut self, filter: &Filter, id: u64) {
        if !filter.has_wildcard() {
            self.exact.entry(filter.clone()).or_default().insert(id);
            return;
        }
        let levels = filter.as_str().split('/');
        levels.fold(&mut self.root, |node, level| node.below.entry(level.into()).or_default()).ids.insert(id);
    }

    pub(crate) fn remove(&mut self, filter: &Filter, id: u64) {
        if filter.has_wildcard() {
            self.root.remove(filter.as_str().split('/'), id);
        } else if self.exact.get_mut(filter).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
            self.exact.remove(filter);
        }
    }

    /// The sorted, distinct ids of the subscriptions whose filters match `name`.
    /// If `name` is itself a filter, they must match every topic that it matches.
    pub(crate) fn covering(&self, name: &str) -> Vec<u64> {
        let mut ids = Vec::new();
        self.any(name, &mut |id| {
            ids.push(id);
            false
        });
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// Whether `holds` is true for one of the ids that [`Trie::covering`] returns. It may be asked about an id twice.
    pub(crate) fn any(&self, name: &str, holds: &mut impl FnMut(u64) -> bool) -> bool {
        self.exact.get(name).is_some_and(|ids| ids.iter().any(|id| holds(*id)))
            || self.root.any(Some(name), !name.starts_with('$'), holds)
    }
}

impl Node {
    fn remove<'a>(&mut self, mut levels: impl Iterator<Item = &'a str>, id: u64) {
        let Some(level) = levels.next() else {
            self.ids.remove(&id);
            return;
        };
        let Some(node) = self.below.get_mut(level) else { return };
        node.remove(levels, id);
        if node.ids.is_empty() && node.below.is_empty() {
            self.below.remove(level);
        }
    }

    /// `rest` is the name below this node; `None` if it ends here.
    fn any(&self, rest: Option<&str>, wildcards: bool, holds: &mut impl FnMut(u64) -> bool) -> bool {
        let wildcard = |level: &str| self.below.get(level).filter(|_| wildcards);
        if wildcard("#").is_some_and(|node| node.ids.iter().any(|id| holds(*id))) {
            return true;
        }
        let Some(rest) = rest else { return self.ids.iter().any(|id| holds(*id)) };
        let slash = rest.bytes().position(|byte| byte == b'/');
        let (level, rest) = slash.map_or((rest, None), |at| (&rest[..at], Some(&rest[at + 1..])));
        level != "#"
            && (self.below.get(level).is_some_and(|node| level != "+" && node.any(rest, true, holds))
                || wildcard("+").is_some_and(|node| node.any(rest, true, holds)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Topic;

    fn name(rng: &mut fastrand::Rng, levels: &[&str]) -> String {
        (0..rng.usize(1..4)).map(|_| levels[rng.usize(..levels.len())]).collect::<Vec<_>>().join("/")
    }

    #[test]
    fn the_index_agrees_with_the_filters() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let names = (0..30).map(|_| name(&mut rng, &["a", "b", "", "$c", "+", "#"]));
            let filters: Vec<Filter> = names.filter_map(|name| name.parse().ok()).collect();
            let topics = (0..100).map(|_| name(&mut rng, &["a", "b", "", "$c", "d"]));
            let topics: Vec<Topic> = topics.filter_map(|name| name.parse().ok()).collect();
            let mut trie = Trie::default();
            filters.iter().zip(0..).for_each(|(filter, id)| trie.insert(filter, id));
            for topic in &topics {
                let matching = filters.iter().zip(0..).filter(|(filter, _)| filter.matches(topic)).map(|(_, id)| id);
                assert_eq!(trie.covering(topic.as_str()), matching.collect::<Vec<u64>>(), "seed {seed}: {topic}");
            }
            for (filter, id) in filters.iter().zip(0..) {
                let covering = trie.covering(filter.as_str());
                assert!(covering.contains(&id), "seed {seed}: {filter}");
                for wider in covering.iter().map(|id| &filters[*id as usize]) {
                    let is_covered = topics.iter().all(|topic| wider.matches(topic) || !filter.matches(topic));
                    assert!(is_covered, "seed {seed}: {wider} does not cover {filter}");
                }
            }
            filters.iter().zip(0..).for_each(|(filter, id)| trie.remove(filter, id));
            assert!(trie.exact.is_empty() && trie.root.below.is_empty());
        }
    }
}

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
        let mut ids: Vec<u64> = self.exact.get(name).into_iter().flatten().copied().collect();
        self.root.collect(name.split('/'), !name.starts_with('$'), &mut ids);
        ids.sort_unstable();
        ids.dedup();
        ids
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

    fn collect<'a>(&self, mut levels: impl Iterator<Item = &'a str> + Clone, wildcards: bool, ids: &mut Vec<u64>) {
        let wildcard = |level: &str| self.below.get(level).filter(|_| wildcards);
        ids.extend(wildcard("#").iter().flat_map(|node| &node.ids));
        match levels.next() {
            None => ids.extend(&self.ids),
            Some("#") => {}
            Some(level) => {
                let literal = self.below.get(level).filter(|_| level != "+");
                for node in literal.into_iter().chain(wildcard("+")) {
                    node.collect(levels.clone(), true, ids);
                }
            }
        }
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

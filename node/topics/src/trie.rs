//! An index of filters. It finds the filters that match a topic, or that include another filter, without trying each one.

use std::collections::BTreeMap;

use crate::Filter;

/// Filters, each with the ids of its subscriptions.
#[derive(Debug, Default)]
pub(crate) struct Trie {
    exact: BTreeMap<Filter, Ids>,
    root: Node,
}

#[derive(Debug, Default)]
struct Node {
    ids: Ids,
    /// The nodes of the levels `#` and `+`, and those of all other levels.
    wild: [Option<Box<Self>>; 2],
    below: BTreeMap<Box<str>, Self>,
}

/// A set of subscription ids. It is read for every message, and seldom changed.
#[derive(Debug, Default)]
struct Ids(Vec<u64>);

impl Ids {
    fn insert(&mut self, id: u64) {
        if let Err(at) = self.0.binary_search(&id) {
            self.0.insert(at, id);
        }
    }

    /// Returns whether the set is empty afterwards.
    fn remove(&mut self, id: u64) -> bool {
        if let Ok(at) = self.0.binary_search(&id) {
            self.0.remove(at);
        }
        self.0.is_empty()
    }

    fn any(&self, holds: &mut impl FnMut(u64) -> bool) -> bool {
        self.0.iter().any(|id| holds(*id))
    }
}

impl Trie {
    pub(crate) fn insert(&mut self, filter: &Filter, id: u64) {
        if !filter.has_wildcard() {
            self.exact.entry(filter.clone()).or_default().insert(id);
            return;
        }
        let levels = filter.as_str().split('/');
        levels.fold(&mut self.root, Node::child).ids.insert(id);
    }

    pub(crate) fn remove(&mut self, filter: &Filter, id: u64) {
        if filter.has_wildcard() {
            self.root.remove(filter.as_str().split('/'), id);
        } else if self.exact.get_mut(filter).is_some_and(|ids| ids.remove(id)) {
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
        self.exact.get(name).is_some_and(|ids| ids.any(holds))
            || self.root.any(Some(name), !name.starts_with('$'), holds)
    }
}

impl Node {
    fn remove<'a>(&mut self, mut levels: impl Iterator<Item = &'a str>, id: u64) {
        let Some(level) = levels.next() else {
            self.ids.remove(id);
            return;
        };
        let node = self.child(level);
        node.remove(levels, id);
        if node.is_empty() {
            match level {
                "#" | "+" => self.wild[usize::from(level == "+")] = None,
                _ => drop(self.below.remove(level)),
            }
        }
    }

    /// The node of `level`, which is created if need be.
    fn child(&mut self, level: &str) -> &mut Self {
        match level {
            "#" | "+" => self.wild[usize::from(level == "+")].get_or_insert_default(),
            _ => self.below.entry(level.into()).or_default(),
        }
    }

    fn is_empty(&self) -> bool {
        self.ids.0.is_empty() && self.below.is_empty() && self.wild.iter().all(Option::is_none)
    }

    /// `rest` is the name below this node; `None` if it ends here.
    fn any(&self, rest: Option<&str>, wildcards: bool, holds: &mut impl FnMut(u64) -> bool) -> bool {
        let [all, one] = self.wild.each_ref().map(|node| node.as_deref().filter(|_| wildcards));
        if all.is_some_and(|node| node.ids.any(holds)) {
            return true;
        }
        let Some(rest) = rest else { return self.ids.any(holds) };
        let slash = rest.bytes().position(|byte| byte == b'/');
        let (level, rest) = slash.map_or((rest, None), |at| (&rest[..at], Some(&rest[at + 1..])));
        level != "#"
            && (self.below.get(level).is_some_and(|node| node.any(rest, true, holds))
                || one.is_some_and(|node| node.any(rest, true, holds)))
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
        for seed in banyan_testkit::seeds(0..200) {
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
            assert!(trie.exact.is_empty() && trie.root.is_empty());
        }
    }
}

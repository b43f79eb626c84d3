//! A set of topics, as an access list describes it.

use crate::{Filter, Topic};

/// The topics that match a filter of `allowed`, and none of `denied`. The default has no topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scope {
    /// The filters that add topics.
    pub allowed: Vec<Filter>,
    /// The filters that take topics away.
    pub denied: Vec<Filter>,
}

impl Scope {
    /// Whether `topic` is in the set.
    #[must_use]
    pub fn contains(&self, topic: &Topic) -> bool {
        self.allowed.iter().any(|filter| filter.matches(topic))
            && !self.denied.iter().any(|filter| filter.matches(topic))
    }
}

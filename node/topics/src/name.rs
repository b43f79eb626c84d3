//! Topics and filters, by the rules of MQTT.

use std::{borrow::Borrow, fmt, str::FromStr, sync::Arc};

use crate::{RECORDS, TOPIC_BYTES_MAX, TopicError, WILDCARD_LEVELS_MAX};

/// The name of a topic or of a question: levels separated by `/`, without `+`, `#` and control characters, 1 to 1,024 bytes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Topic(Arc<str>);

/// A pattern of topics. The level `+` matches any one level. A final level `#` matches zero or more levels. A wildcard in
/// the first level does not match topics that begin with `$`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Filter(Arc<str>);

impl Topic {
    /// Checks a name.
    ///
    /// # Errors
    /// [`TopicError::InvalidName`].
    #[inline]
    pub fn new(name: &str) -> Result<Self, TopicError> {
        let is_common = |byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'+' | b'#');
        if (1..=TOPIC_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_common) {
            return Ok(Self::known(name));
        }
        let wildcard = || has_wildcard(name).then_some("+ and # are wildcards, which only filters may have");
        checked("topic", name, broken_rule(name).or_else(wildcard)).map(Self)
    }

    /// The topic of a name that has been checked before.
    pub(crate) fn known(name: &str) -> Self {
        Self(name.into())
    }

    /// The name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the topic is one that nodes use among themselves.
    #[must_use]
    pub fn is_record(&self) -> bool {
        self.0.starts_with(RECORDS)
    }
}

impl Filter {
    /// Checks a filter.
    ///
    /// # Errors
    /// [`TopicError::InvalidName`].
    pub fn new(filter: &str) -> Result<Self, TopicError> {
        let wildcard = || {
            let levels = filter.split('/').count();
            let misplaced = |(at, level): (usize, &str)| {
                level.contains(['+', '#']) && level != "+" && (level != "#" || at + 1 < levels)
            };
            if filter.split('/').enumerate().any(misplaced) {
                return Some(
                    "+ and # stand for whole levels, and # only at the end, as in sensors/+/temperature or sensors/#",
                );
            }
            (levels > WILDCARD_LEVELS_MAX && has_wildcard(filter))
                .then_some("a filter with wildcards has at most 32 levels")
        };
        checked("filter", filter, broken_rule(filter).or_else(wildcard)).map(Self)
    }

    /// The filter as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the filter matches a topic.
    #[must_use]
    pub fn matches(&self, topic: &Topic) -> bool {
        self.matches_name(&topic.0)
    }

    pub(crate) fn matches_name(&self, topic: &str) -> bool {
        if topic.starts_with('$') && self.0.starts_with(['+', '#']) {
            return false;
        }
        // One pass that ends at the first difference: each message is matched with every line of its readers' access lists.
        let filter = self.0.as_bytes();
        let mut rest = topic.as_bytes();
        for (at, wanted) in filter.iter().enumerate() {
            match (wanted, rest) {
                (b'#', _) => return true,
                (b'+', _) => rest = &rest[rest.iter().position(|byte| *byte == b'/').unwrap_or(rest.len())..],
                (_, [byte, after @ ..]) if byte == wanted => rest = after,
                // `a/#` also matches `a`.
                _ => return rest.is_empty() && &filter[at..] == b"/#",
            }
        }
        rest.is_empty()
    }

    pub(crate) fn has_wildcard(&self) -> bool {
        has_wildcard(&self.0)
    }

    /// The text with which every matching topic begins.
    pub(crate) fn prefix(&self) -> &str {
        match self.0.find(['+', '#']) {
            // `a/#` also matches `a`.
            Some(at) if self.0[at..].starts_with('#') => &self.0[..at.saturating_sub(1)],
            Some(at) => &self.0[..at],
            None => &self.0,
        }
    }
}

fn has_wildcard(name: &str) -> bool {
    name.contains(['+', '#'])
}

fn broken_rule(name: &str) -> Option<&'static str> {
    if name.is_empty() || name.len() > TOPIC_BYTES_MAX {
        return Some("it must have 1 to 1024 bytes");
    }
    (!is_plain_text(name)).then_some("it must not contain control characters")
}

/// Whether a text is free of control characters and Unicode non-characters. MQTT clients disconnect when they receive one.
#[must_use]
pub fn is_plain_text(text: &str) -> bool {
    text.bytes().all(|byte| (b' '..=b'~').contains(&byte))
        || !text.contains(|c: char| {
            c.is_control() || matches!(c, '\u{fdd0}'..='\u{fdef}') || u32::from(c) & 0xfffe == 0xfffe
        })
}

fn checked(kind: &'static str, name: &str, broken: Option<&'static str>) -> Result<Arc<str>, TopicError> {
    match broken {
        None => Ok(name.into()),
        Some(rule) => Err(TopicError::InvalidName { kind, name: name.chars().take(80).collect(), rule }),
    }
}

macro_rules! text {
    ($($name:ident),*) => {$(
        impl FromStr for $name {
            type Err = TopicError;

            fn from_str(text: &str) -> Result<Self, TopicError> {
                Self::new(text)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }
    )*};
}
text!(Topic, Filter);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keep_the_rules_of_mqtt_and_their_bounds() {
        for good in ["a", "/", "a//b", "ä ö/𝄞", "$SYS/x", &"x".repeat(TOPIC_BYTES_MAX), &"/".repeat(500)] {
            assert!(Topic::new(good).is_ok() && Filter::new(good).is_ok(), "{good}");
        }
        for bad in
            ["", "a\0", "a\n", "\u{9b}", "\u{ffff}", "a+", "a/#/b", "a/b#", "++", &"x".repeat(TOPIC_BYTES_MAX + 1)]
        {
            assert!(Topic::new(bad).is_err() && Filter::new(bad).is_err(), "{bad}");
        }
        let deep = |levels: usize| vec!["+"; levels].join("/");
        for filter in ["#", "+", "/#", "a/+/b/#", &deep(WILDCARD_LEVELS_MAX)] {
            assert!(Topic::new(filter).is_err() && Filter::new(filter).is_ok(), "{filter}");
        }
        assert!(Filter::new(&deep(WILDCARD_LEVELS_MAX + 1)).is_err());
    }

    #[test]
    fn all_short_filters_match_as_their_levels_say() {
        fn by_levels(filter: &[&str], topic: &[&str]) -> bool {
            match (filter, topic) {
                (["#"], _) | ([], []) => true,
                ([wanted, filter @ ..], [level, topic @ ..]) => {
                    (*wanted == "+" || wanted == level) && by_levels(filter, topic)
                }
                _ => false,
            }
        }
        const LEVELS: [&str; 5] = ["", "a", "ab", "+", "#"];
        let mut names: Vec<Vec<&str>> = LEVELS.iter().map(|level| vec![*level]).collect();
        for at in 0..30 {
            names.extend(LEVELS.map(|level| [&names[at][..], &[level]].concat()));
        }
        for wanted in &names {
            let Ok(filter) = Filter::new(&wanted.join("/")) else { continue };
            for levels in &names {
                let Ok(topic) = Topic::new(&levels.join("/")) else { continue };
                assert_eq!(filter.matches(&topic), by_levels(wanted, levels), "{filter} {topic}");
            }
        }
    }

    #[test]
    fn wildcards_match_levels() {
        let matches = |filter: &str, topic: &str| {
            let (filter, topic) = (Filter::new(filter).expect("valid"), Topic::new(topic).expect("valid"));
            filter.matches(&topic) && topic.as_str().starts_with(filter.prefix())
        };
        for (filter, topic) in [("a/#", "a"), ("a/#", "a/b/c"), ("+/+", "/a"), ("a/+", "a/"), ("$a/#", "$a/b")] {
            assert!(matches(filter, topic), "{filter} {topic}");
        }
        for (filter, topic) in [("a/#", "ab"), ("+", "/a"), ("a/+", "a"), ("#", "$a"), ("+/b", "$a/b"), ("a", "a/")] {
            assert!(!matches(filter, topic), "{filter} {topic}");
        }
    }
}

//! The history of a node's mesh keys, and the rule by which its settings change them.
//!
//! The keys are the node's state. Settings are edge-triggered: they replace the keys when they change, and are ignored
//! otherwise. So a read-only secret that still holds an old key cannot undo a rotation.

use banyan_proto::admission::{Fingerprint, InvalidKeys, Keyring};

/// Maximum number of removed keys that are remembered, at nine bytes each. The oldest is forgotten first.
const REMOVED_MAX: usize = 1024;

// The history is stored in comments after the keys. One rename then replaces both, and the file is still a key file.
const GENERATED: &str = "# generated";
const SETTING: &str = "# last in the settings:";
const REMOVED: &str = "# removed:";
const OPEN: &str = "open";

/// The history of a node's keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct History {
    /// Whether the key was generated on this machine, and has not been changed since.
    pub(super) is_generated: bool,
    /// The keys that the settings gave last. An empty list stands for the setting `open`.
    pub(super) setting: Option<Vec<Fingerprint>>,
    /// The keys that were removed on purpose. Neither a setting nor an invitation brings them back.
    pub(super) removed: Vec<Fingerprint>,
}

impl History {
    /// Parses the text of a node's key file.
    pub(super) fn parse(text: &str) -> Result<(Keyring, Self), InvalidKeys> {
        let fingerprints = |prefix: &str| {
            let words = text.lines().find_map(|line| line.strip_prefix(prefix))?.split_whitespace();
            Some(words.filter_map(|word| word.parse().ok()).collect())
        };
        let history = Self {
            is_generated: text.lines().any(|line| line == GENERATED),
            setting: fingerprints(SETTING),
            removed: fingerprints(REMOVED).unwrap_or_default(),
        };
        Ok((text.parse()?, history))
    }

    /// The text of a key file with `keys` and this history.
    pub(super) fn to_text(&self, keys: &Keyring) -> String {
        let words = |keys: &[Fingerprint]| keys.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        let mut text = keys.to_text();
        if self.is_generated {
            text += &format!("{GENERATED}\n");
        }
        match self.setting.as_deref() {
            Some([]) => text += &format!("{SETTING} {OPEN}\n"),
            Some(keys) => text += &format!("{SETTING} {}\n", words(keys)),
            None => {}
        }
        if !self.removed.is_empty() {
            text += &format!("{REMOVED} {}\n", words(&self.removed));
        }
        text
    }

    /// Records that the settings give the keys `given`. Returns the keys that replace the node's own, if any do.
    pub(super) fn handle_setting(&mut self, given: &Keyring) -> Option<Keyring> {
        let fingerprints = given.fingerprints();
        if self.setting.replace(fingerprints.clone()) == Some(fingerprints) {
            return None;
        }
        let allowed = given.keys().iter().filter(|key| !self.removed.contains(&key.fingerprint()));
        let allowed = Keyring::new(allowed.cloned()).expect("they were in a keyring");
        if allowed.keys().is_empty() {
            return None;
        }
        self.is_generated = false;
        Some(allowed)
    }

    /// Records that a command or an invitation has changed the keys from `before` to `after`.
    pub(super) fn handle_change(&mut self, before: &[Fingerprint], after: &[Fingerprint]) {
        self.is_generated = false;
        self.removed.retain(|key| !after.contains(key));
        self.removed.extend(removed(before, after));
        self.removed.drain(..self.removed.len().saturating_sub(REMOVED_MAX));
    }
}

/// Whether a node that changes its keys from `before` to `after` keeps none of them, and thus moves to another mesh.
pub(super) fn is_move(before: &[Fingerprint], after: &[Fingerprint]) -> bool {
    !before.is_empty() && !before.iter().any(|key| after.contains(key))
}

/// The keys that a change from `before` to `after` removes. A move removes none, because the node may move back.
pub(super) fn removed(before: &[Fingerprint], after: &[Fingerprint]) -> Vec<Fingerprint> {
    if is_move(before, after) {
        return Vec::new();
    }
    before.iter().filter(|key| !after.contains(key)).copied().collect()
}

//! The titles that the mesh has, with each sender's things apart from an author's package of the same name.

use std::collections::{BTreeMap, BTreeSet};

use banyan_library::{
    catalog::merged::{ListedTitle, ListedVersion},
    unstable::Sender,
};

use super::State;

impl State {
    /// All titles, sorted by name, each with its sender if it was sent. Of one name, the authors' package comes first.
    pub(super) fn titles(&self) -> Vec<(Option<Sender>, ListedTitle)> {
        let mut titles = Vec::new();
        for ListedTitle { name, versions, .. } in self.merged.titles(&self.own) {
            let mut by_sender: BTreeMap<Option<Sender>, Vec<ListedVersion>> = BTreeMap::new();
            for version in versions {
                let sender =
                    Sender::of_version(&version.version).or_else(|| self.senders.get(&version.package).cloned());
                by_sender.entry(sender).or_default().push(version);
            }
            titles.extend(by_sender.into_iter().map(|(sender, versions)| {
                let peers = versions.iter().flat_map(|version| &version.peers).collect::<BTreeSet<_>>().len();
                (sender, ListedTitle { name: name.clone(), peers, versions })
            }));
        }
        titles
    }
}

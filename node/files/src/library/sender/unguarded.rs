//! Protects *unguarded* receivers: nodes of version 0.2.0 or older, which remove whatever a source has lost.
//!
//! The sender decides in their place, and makes no offer if it refuses. It learns what such a node holds from the node's
//! catalog, or else from its own *ledger* of what it has sent there.

use std::{collections::BTreeSet, io, path::Path, sync::Arc};

use banyan_gossip::PeerId;
use banyan_library::{
    manifest::PackageId,
    unstable::{Doubt, Estimate, Question, REFUSAL_PREFIX, Refusal, Removal, Wishes},
};
use banyan_system::{lock, logging, state_file::StateFile};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{POLL_INTERVAL, Sender, Sending};

const FILE: &str = "sent-to-older";
/// Maximum number of entries in the ledger. Beyond it the oldest is forgotten.
const ENTRIES_MAX: usize = 4096;
/// Bound of the file; enough for a full ledger.
const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Whether a sending may be offered to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Clearance {
    /// The node guards its files itself.
    Guarded,
    /// The node is unguarded, and the sender has no objection. The text tells the user how far that was checked.
    Unguarded(&'static str),
    /// The node is unguarded, and is not offered the sending for this reason.
    Withheld(String),
}

/// The last sending of each name to each unguarded receiver, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// `None`: the node has no data directory.
    file: Option<StateFile>,
    entries: Vec<Entry>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Entry {
    peer: PeerId,
    name: String,
    package: PackageId,
    outline: Outline,
}

/// What the ledger knows of a sending without its manifest.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Outline {
    source: u64,
    /// The number of files and symbolic links.
    files: u32,
}

impl Ledger {
    /// Loads the ledger from `data_dir`. If that fails it begins empty, and [`Sender::clear`] asks its file for the loss.
    pub(crate) fn load(data_dir: Option<&Path>) -> Self {
        let Some(data_dir) = data_dir else { return Self::default() };
        let file = StateFile::new(data_dir.join(FILE), FILE_BYTES_MAX);
        let entries = file.read(|bytes| ciborium::from_reader(bytes)).unwrap_or_default().unwrap_or_default();
        Self { file: Some(file), entries }
    }

    fn entry(&self, peer: PeerId, name: &str) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.peer == peer && entry.name == name)
    }

    fn note(&mut self, entry: Entry) {
        self.entries.retain(|known| known.peer != entry.peer || known.name != entry.name);
        self.entries.push(entry);
        self.entries.drain(..self.entries.len().saturating_sub(ENTRIES_MAX));
    }

    /// Blocks.
    fn save(&self) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let mut bytes = Vec::new();
        ciborium::into_writer(&self.entries, &mut bytes).map_err(io::Error::other)?;
        file.write(&bytes)
    }
}

impl Sending {
    fn outline(&self) -> Outline {
        Outline { source: self.parcel.terms.source, files: self.parcel.listing().file_count() }
    }
}

impl Sender {
    /// Decides whether `sending` may be offered to `peer`. Waits for as long as the peer does not answer.
    pub(crate) async fn clear(self: Arc<Self>, peer: PeerId, sending: Arc<Sending>) -> Clearance {
        let is_exact = sending.parcel.wishes.exact;
        loop {
            match self.knows(peer, if is_exact { Question::KnowsExact } else { Question::KnowsMirrors }).await {
                Some(true) => return Clearance::Guarded,
                Some(false) => break,
                None => sleep(POLL_INTERVAL).await,
            }
        }
        let (parcel, removal) = (&sending.parcel, sending.parcel.terms.removal);
        let wishes = &parcel.wishes;
        let flags = [
            ("--exact", is_exact),
            ("--dry-run", parcel.heading.is_dry_run),
            ("--into", wishes.into.is_some()),
            ("--adopt", wishes.adopt),
        ];
        if let Some((flag, _)) = flags.into_iter().find(|(_, is_given)| *is_given) {
            return Clearance::Withheld(format!("its version does not support {flag}: upgrade it"));
        }
        if removal == Removal::Allowed && wishes.skipped.is_empty() && wishes.excludes.is_empty() {
            return Clearance::Unguarded("its version does not count what it changes and removes");
        }
        let noted = lock(&self.ledger).entry(peer, &parcel.heading.name).cloned();
        // An entry that was lost may have told of another source, or of far more files.
        let loss = if noted.is_none() { lock(&self.ledger).file.as_ref().and_then(StateFile::loss) } else { None };
        if let Some(loss) = &loss
            && removal == Removal::Guarded
        {
            return Clearance::Withheld(format!("{REFUSAL_PREFIX}what it has of that name unchecked, and {loss}"));
        }
        let mut estimate = None;
        for package in self.listed_at(peer, &sending).into_iter().chain(noted.as_ref().map(|entry| entry.package)) {
            // A node serves no manifest of a copy in which its user has changed a file.
            if let Some(earlier) = self.transfers.manifest_of_any(vec![peer], package, &mut BTreeSet::new()).await {
                let coming = Arc::clone(&parcel.manifest);
                estimate = self.cx.spawn_blocking(move || Estimate::new(&earlier, &coming)).await.ok();
                break;
            }
        }
        if may_remove_left_out(wishes, noted.is_some() || loss.is_some(), estimate.as_ref()) {
            return Clearance::Withheld("its version may remove the files that are left out: upgrade it".to_owned());
        }
        let is_file = parcel.attributes.is_single_file();
        decide(removal, (sending.outline(), is_file), noted.map(|entry| entry.outline), estimate.as_ref())
    }

    /// The package that the catalog of `peer` lists under the title of `sending`.
    fn listed_at(&self, peer: PeerId, sending: &Sending) -> Option<PackageId> {
        let title = sending.parcel.heading.title();
        let named = self.packages.titles().into_iter().filter(|(_, listed)| listed.name == title.name);
        let versions = named.flat_map(|(_, listed)| listed.versions).filter(|it| it.version == title.version);
        versions.map(|version| version.package).find(|package| self.packages.swarm(*package).seeders.contains(&peer))
    }

    /// Notes in the ledger that the unguarded `receivers` have `sending`.
    pub(super) async fn note_unguarded(self: &Arc<Self>, sending: &Sending, receivers: Vec<PeerId>) {
        if receivers.is_empty() {
            return;
        }
        let name = sending.parcel.heading.name.clone();
        let package = sending.parcel.manifest.id();
        let outline = sending.outline();
        let sender = Arc::clone(self);
        let save = move || {
            let mut ledger = lock(&sender.ledger);
            for peer in receivers {
                ledger.note(Entry { peer, name: name.clone(), package, outline });
            }
            if let Err(error) = ledger.save() {
                logging::warn!(%error, "cannot record what was sent to older nodes");
            }
        };
        // A panic shows in the log.
        let _ = self.cx.spawn_blocking(save).await;
    }
}

/// Whether an unguarded receiver may remove a path that the sending leaves out. Without an `estimate` it may hold anything:
/// the ledger lacks what version 0.2.0 has sent. But skipped paths alone must not keep a first sending from it.
fn may_remove_left_out(wishes: &Wishes, is_noted: bool, estimate: Option<&Estimate>) -> bool {
    let has_excluded = !wishes.excludes.is_empty();
    let has_skipped = !wishes.skipped.is_empty();
    match estimate {
        Some(estimate) => estimate.may_remove() && (has_excluded || has_skipped),
        None => has_excluded || (has_skipped && is_noted),
    }
}

/// Decides on the sending `now` for an unguarded receiver, by the ledger's entry and by an `estimate` if there are any.
fn decide(
    removal: Removal,
    (now, is_file): (Outline, bool),
    noted: Option<Outline>,
    estimate: Option<&Estimate>,
) -> Clearance {
    let is_other_source = noted.is_some_and(|noted| noted.source != now.source);
    if removal == Removal::Never && estimate.is_none_or(Estimate::may_remove) {
        return Clearance::Withheld("its version does not support --no-delete: upgrade it".to_owned());
    }
    if let Some(estimate) = estimate {
        return match estimate.refusal(is_other_source) {
            Some(refusal) => Clearance::Withheld(refusal.to_string()),
            None => Clearance::Unguarded("its version does not count its changes; the sender has checked the removals"),
        };
    }
    let unknown = |why| Clearance::Withheld(format!("{REFUSAL_PREFIX}what it has of that name unchecked, and {why}"));
    match noted {
        _ if now.files == 0 => unknown("the source is empty"),
        // One file takes the place of another.
        Some(noted) if is_file && noted.files == 1 => Clearance::Unguarded("its version does not count its changes"),
        Some(_) if is_other_source => unknown("that came from another source"),
        Some(Outline { files: sent, .. }) if sent.saturating_sub(now.files) > sent / 2 => {
            Clearance::Withheld(Refusal { files: sent - now.files, doubt: Doubt::MostLost { sent } }.to_string())
        }
        _ => Clearance::Unguarded("its version removes what the source lacks, unchecked and uncounted: upgrade it"),
    }
}

#[cfg(test)]
mod tests {
    use banyan_library::{
        manifest::{FileEntry, MODE_FILE, Manifest},
        piece::FileHasher,
    };

    use super::*;

    /// A manifest with a file for each letter of `names`.
    fn manifest(names: &str) -> Manifest {
        let file = |name: char| {
            let mut hasher = FileHasher::new();
            hasher.update(name.to_string().as_bytes());
            FileEntry::new(name.to_string().parse().expect("valid"), MODE_FILE, hasher.finish())
        };
        Manifest::new(names.chars().map(file).collect()).expect("valid")
    }

    #[test]
    fn sender_withholds_from_older_receivers_what_a_guard_would_refuse() {
        let noted = |source| Some(Outline { source, files: 3 });
        for (removal, names, noted, is_served, is_withheld) in [
            (Removal::Guarded, "ab", noted(1), true, false),
            (Removal::Guarded, "ab", noted(2), true, true),
            (Removal::Guarded, "abcd", noted(2), true, false),
            (Removal::Guarded, "x", None, true, true),
            (Removal::Guarded, "xyz", None, true, false),
            (Removal::Guarded, "", None, false, true),
            (Removal::Guarded, "a", None, false, false),
            (Removal::Guarded, "a", noted(1), false, true),
            (Removal::Guarded, "ab", noted(1), false, false),
            (Removal::Guarded, "ab", noted(2), false, true),
            (Removal::Never, "abcd", None, true, false),
            (Removal::Never, "ab", None, true, true),
            (Removal::Never, "abcd", noted(1), false, true),
        ] {
            let estimate = is_served.then(|| Estimate::new(&manifest("abc"), &manifest(names)));
            let now = Outline { source: 1, files: names.len() as u32 };
            let clearance = decide(removal, (now, false), noted, estimate.as_ref());
            let case = format!("{removal:?} {names} {noted:?} {is_served}: {clearance:?}");
            assert_eq!(matches!(clearance, Clearance::Withheld(_)), is_withheld, "{case}");
        }
    }

    #[test]
    fn excluded_paths_go_only_to_an_older_receiver_that_is_known_to_lose_nothing() {
        let excludes = vec!["c".to_owned()].try_into().expect("one rule");
        let wishes = Wishes { excludes, ..Wishes::default() };
        let estimate = |held| Estimate::new(&manifest(held), &manifest("ab"));
        assert!(may_remove_left_out(&wishes, false, None));
        assert!(may_remove_left_out(&wishes, false, Some(&estimate("abc"))));
        assert!(!may_remove_left_out(&wishes, true, Some(&estimate("a"))));
        assert!(!may_remove_left_out(&Wishes::default(), true, None));
    }

    #[test]
    fn ledger_outlives_a_restart_and_forgets_the_oldest() {
        let (dir, peer) = (tempfile::tempdir().expect("a folder"), PeerId::from_key_bytes([1; 32]));
        let mut ledger = Ledger::load(Some(dir.path()));
        for number in 0..=ENTRIES_MAX {
            let outline = Outline { source: u64::MAX, files: u32::MAX };
            ledger.note(Entry { peer, name: format!("{number:0>255}"), package: PackageId([9; 32]), outline });
        }
        ledger.save().expect("writes");
        let ledger = Ledger::load(Some(dir.path()));
        let knows = [0, 1, ENTRIES_MAX].map(|number| ledger.entry(peer, &format!("{number:0>255}")).is_some());
        assert_eq!(knows, [false, true, true]);
    }
}

//! Chooses the destination of a transfer at this node from its name and its options, or refuses it.
//!
//! A sender can name only places within a library, and outside of its packages.
//!
//! A *root* is one shared folder of the library. A *received folder* is a place in it to which something was sent, with the
//! record of that. Its *top* is its path within the root, and a *part* is a subfolder that was sent by itself.

use std::{path::Path, sync::Arc};

use banyan_gossip::PeerId;
use banyan_library::{
    FolderLocation, InnerFolders, ReceivedFolder, SUPERSEDED, Sender, Unfetched, fold,
    path::{OWN_PREFIX, PART_BYTES_MAX, PackagePath},
    store::{Kind, Store, parts, path_of},
    version_file::is_version_file_name,
};
use banyan_system::platform::files::canonical;

use super::{Incoming, answers::author_of};
use crate::library::{
    error::LibraryError,
    packages::{Root, folder_for},
};

/// Deepest nesting of the folder that a sender names. The store walks 256 levels, and a source has up to 240.
const INTO_DEPTH_MAX: usize = 12;

/// The place of a transfer, and the records of what was sent there before.
#[derive(Debug, Clone)]
pub(crate) struct Destination {
    pub(super) root: Arc<Root>,
    pub(super) location: FolderLocation,
    pub(super) earlier: Option<Arc<ReceivedFolder>>,
    pub(super) inner: InnerFolders,
    /// Whether anything but an empty folder is there.
    is_occupied: bool,
}

impl Destination {
    /// The location and the records, as the library's operations take them.
    pub(super) fn at(&self) -> (&FolderLocation, Option<&ReceivedFolder>, &InnerFolders) {
        (&self.location, self.earlier.as_deref(), &self.inner)
    }

    /// Whether there is nothing to compare the transfer with.
    pub(super) const fn is_new(&self) -> bool {
        self.earlier.is_none() && !self.is_occupied
    }

    /// Whether the last transfer to this place had the same content as `incoming`.
    pub(super) fn has_had(&self, incoming: &Incoming) -> bool {
        self.earlier.as_ref().is_some_and(|earlier| earlier.receipt.manifest == incoming.receipt.manifest)
    }

    /// The other sender, if any, who has last sent something that is here: the whole folder, or a part that `incoming` affects.
    pub(super) fn other_sender(&self, incoming: &Incoming) -> Option<PeerId> {
        let mut received_folders: Vec<&Arc<ReceivedFolder>> = self.earlier.iter().chain(self.parts(incoming)).collect();
        received_folders.retain(|received| sender_of(received).as_ref() != Some(&incoming.sender));
        author_of(&received_folders.into_iter().max_by_key(|received| received.begun_ms)?.receipt)
    }

    fn parts(&self, incoming: &Incoming) -> impl Iterator<Item = &Arc<ReceivedFolder>> {
        let whole = (&self.location, self.earlier.as_deref());
        let parts = self.inner.iter().filter(move |(top, inner)| inner.is_part_of(whole, top));
        parts.filter(|(top, part)| part.is_affected_by((&self.location, &incoming.receipt), top)).map(|(_, part)| part)
    }

    /// Chooses among `roots`, which are not empty. Fails if the place is not open to `incoming`. Blocks.
    pub(super) fn choose(roots: &[Arc<Root>], incoming: &Incoming) -> Result<Self, LibraryError> {
        let to = match &incoming.options().into {
            _ if !incoming.attributes().pushed => Self::of_fetched(roots, incoming)?,
            Some(into) => Self::within(roots, into, incoming)?,
            None => Self::by_name(roots, incoming)?,
        };
        match &to.earlier {
            Some(earlier) if incoming.is_older_than(earlier) => Err(superseded(&to.root, earlier)),
            _ => Ok(to),
        }
    }

    /// This place as it is now: another transfer or a user may have changed it. `None` if `incoming` now goes elsewhere. Blocks.
    pub(super) fn chosen_again(&self, roots: &[Arc<Root>], incoming: &Incoming) -> Result<Option<Self>, LibraryError> {
        let to = Self::choose(roots, incoming)?;
        Ok((to.location == self.location && Arc::ptr_eq(&to.root, &self.root)).then_some(to))
    }

    /// Fails if the place holds what was never sent, unless that is mostly the `unfetched` files of `incoming`.
    pub(super) fn check_users_folder(&self, incoming: &Incoming, unfetched: &Unfetched) -> Result<(), LibraryError> {
        let is_users = self.earlier.is_none() && self.is_occupied;
        if is_users && !incoming.options().adopt && !unfetched.is_most_of(&incoming.receipt.manifest) {
            return Err(self.unrelated_content(incoming));
        }
        Ok(())
    }

    /// Fails if one of the inner received folders at `tops` is unrelated content from another sender.
    pub(super) fn check_parts(&self, incoming: &Incoming, tops: &[String]) -> Result<(), LibraryError> {
        for top in tops {
            let part = &self.inner[top];
            if incoming.options().adopt
                || incoming.options().exact
                || part.is_part_of((&self.location, self.earlier.as_deref()), top)
            {
                continue;
            }
            let location = FolderLocation { top: part.location.top.clone(), inner: path_of(&self.location.inner, top) };
            if sender_of(part).as_ref() != Some(&incoming.sender)
                && !part.is_similar(&location, &incoming.receipt.manifest)
            {
                return Err(Self { location, ..self.clone() }.unrelated_content(incoming));
            }
        }
        Ok(())
    }

    /// The place of a transfer that this node's user has asked for: the received folder that holds it, or an older
    /// transfer of it, or else its name. A peer that passes it on can name a new folder only within a received folder.
    fn of_fetched(roots: &[Arc<Root>], incoming: &Incoming) -> Result<Self, LibraryError> {
        let into = incoming.options().into.as_deref();
        let in_place = held_for(roots, incoming.name(), into);
        // The same content may lie in another place too.
        if !incoming.options().name.is_empty() {
            match (&in_place, into) {
                (Some((root, held)), _) if held.receipt.manifest != incoming.receipt.manifest => {
                    return Self::at_path(root, held.location.top.clone(), incoming);
                }
                (None, Some(into)) if received_around(roots, into).is_some() => {
                    return Self::within(roots, into, incoming);
                }
                _ => {}
            }
        }
        for root in roots {
            if let Some(held) =
                root.all_received().into_iter().find(|it| it.receipt.manifest == incoming.receipt.manifest)
            {
                return Ok(Self {
                    location: held.location.clone(),
                    ..Self::at_path(root, held.location.top.clone(), incoming)?
                });
            }
        }
        match (in_place, into) {
            (Some((root, held)), _) => Self::at_path(&root, held.location.top.clone(), incoming),
            (None, Some(into)) if received_around(roots, into).is_some() => Self::within(roots, into, incoming),
            (None, _) => Self::by_name(roots, incoming),
        }
    }

    /// The place of a transfer into the folder `into`.
    fn within(roots: &[Arc<Root>], into: &str, incoming: &Incoming) -> Result<Self, LibraryError> {
        let (roots, above) = resolve(roots, into)?;
        let top = path_of(&above, incoming.name());
        if !is_name(incoming.name()) || !is_open_to_senders(&top) {
            return Err(LibraryError::NotOwned(format!(
                "it reserves the name {top}, or its disk cannot store that name"
            )));
        }
        let root = roots.iter().find(|root| root.path.join(&top).symlink_metadata().is_ok()).or(roots.first());
        let root = root.ok_or(LibraryError::Unavailable)?;
        let first = top.split('/').next().unwrap_or_default();
        if first != top && root.received(first).is_none() && root.is_package(first) {
            return Err(LibraryError::NotOwned(format!(
                "{} would be inside a package",
                root.path.join(&top).display()
            )));
        }
        Self::at_path(root, top, incoming)
    }

    /// The place of a transfer that names no folder.
    fn by_name(roots: &[Arc<Root>], incoming: &Incoming) -> Result<Self, LibraryError> {
        let name = incoming.name();
        let name = if is_name(name) && is_open_to_senders(name) { name.to_owned() } else { folder_for(name) };
        let mut root = roots.iter().find(|root| root.sent_to(&name).is_some());
        if root.is_none() && incoming.options().adopt {
            root = roots.iter().find(|root| root.path.join(&name).symlink_metadata().is_ok());
        }
        let chosen = Self::at_path(root.or(roots.first()).ok_or(LibraryError::Unavailable)?, name.clone(), incoming);
        if root.is_some() && chosen.is_ok() {
            return chosen;
        }
        // An earlier transfer may lie under another name: see `legacy`.
        for root in roots {
            let mut tops: Vec<String> =
                root.all_received().iter().map(|received| received.location.top.clone()).collect();
            tops.push(root.folder_for_title(&incoming.title().name, Some(&incoming.sender)));
            tops.retain(|top| !top.contains('/') && *top != name);
            if let Some(top) = tops.into_iter().find(|top| root.sent_to(top).is_some_and(|it| is_own(&it, incoming))) {
                return Self::at_path(root, top, incoming);
            }
        }
        chosen
    }

    /// The place `top` in `root`. Fails if a package is there, or unrelated content of that name from another sender.
    fn at_path(root: &Arc<Root>, top: String, incoming: &Incoming) -> Result<Self, LibraryError> {
        let store = root.library.store();
        let earlier = root.sent_to(&top);
        let is_occupied = match store.metadata(&top)? {
            Some(found) => found.kind != Kind::Dir || !store.is_empty(&top).unwrap_or(false),
            None => false,
        };
        if earlier.is_none() && (root.is_package(&top) || root.is_reserved_for_package(&top)) {
            let way_out = if incoming.attributes().pushed { "; use --as to choose another name" } else { "" };
            return Err(LibraryError::NotOwned(format!("{} is a package{way_out}", root.path.join(top).display())));
        }
        let mut inner = incoming.attributes().source_in_package(incoming.name());
        // A single file has a folder of its own unless its sender names one. A nested folder stays so: see `legacy`.
        let is_put_into = incoming.options().into.is_some()
            && (incoming.attributes().pushed
                || top.contains('/')
                || earlier.as_ref().is_some_and(|it| !it.location.inner.is_empty()));
        let has_own_folder = incoming.attributes().single_file && !is_put_into;
        if has_own_folder || earlier.as_ref().is_some_and(|earlier| earlier.is_nested_at(&inner)) {
            inner.clear();
        }
        let to = Self {
            root: Arc::clone(root),
            inner: root.received_within(&top),
            location: FolderLocation { top, inner },
            earlier,
            is_occupied,
        };
        if let Some(earlier) = &to.earlier
            && to.is_occupied
            && !incoming.options().adopt
            && sender_of(earlier).as_ref() != Some(&incoming.sender)
            && !earlier.is_similar(&to.location, &incoming.receipt.manifest)
        {
            return Err(to.unrelated_content(incoming));
        }
        Ok(to)
    }

    /// The error for a place that holds content unrelated to `incoming`.
    fn unrelated_content(&self, incoming: &Incoming) -> LibraryError {
        let mut text =
            format!("{} has little in common with what is sent", self.root.path.join(&self.location.top).display());
        if incoming.attributes().pushed {
            text += "; use --as to choose another name, or --adopt to update this folder";
        }
        LibraryError::NotOwned(text)
    }
}

/// The error for a transfer that began before that of `newer`.
pub(super) fn superseded(root: &Root, newer: &ReceivedFolder) -> LibraryError {
    let path = root.path.join(&newer.location.top);
    let whose = sender_of(newer).map(|sender| format!(", {}", sender.version())).unwrap_or_default();
    LibraryError::Changed(format!("{} {SUPERSEDED}{whose}", path.display()))
}

/// The innermost received folder that is the folder `into`, or holds it. Blocks.
pub(super) fn received_around(roots: &[Arc<Root>], into: &str) -> Option<Arc<ReceivedFolder>> {
    let (roots, folder) = resolve(roots, into).ok()?;
    let inside = format!("{folder}/");
    inside.rmatch_indices('/').find_map(|(at, _)| roots.iter().find_map(|root| root.received(&inside[..at])))
}

/// The received folder for transfers called `name` into the folder `into`: at that path, or where this node has fetched one.
/// Blocks.
pub(super) fn held_for(
    roots: &[Arc<Root>],
    name: &str,
    into: Option<&str>,
) -> Option<(Arc<Root>, Arc<ReceivedFolder>)> {
    let meant = match into {
        Some(into) => resolve(roots, into).ok().map(|(_, above)| path_of(&above, name)),
        None => Some(name.to_owned()),
    };
    roots.iter().find_map(|root| {
        let fetched = root.received(name).filter(|received| received.options.into.as_deref() == into);
        Some((Arc::clone(root), meant.as_ref().and_then(|top| root.sent_to(top)).or(fetched)?))
    })
}

/// Whether anything called `name` is in the folder `into`. Blocks.
pub(super) fn occupies(roots: &[Arc<Root>], into: Option<&str>, name: &str) -> bool {
    let Ok((roots, above)) = resolve(roots, into.unwrap_or_default()) else { return false };
    is_name(name)
        && roots.iter().any(|root| matches!(root.library.store().metadata(&path_of(&above, name)), Ok(Some(_))))
}

/// The node that has sent what `received` holds.
pub(super) fn sender_of(received: &ReceivedFolder) -> Option<Sender> {
    Sender::of_package(received.receipt.title.as_ref()?, &received.receipt.manifest, &received.receipt.authors)
}

/// Whether `received` holds an earlier transfer of the same name from the same sender as `incoming`.
fn is_own(received: &ReceivedFolder, incoming: &Incoming) -> bool {
    received.receipt.title.as_ref().is_some_and(|title| title.name == incoming.title().name)
        && sender_of(received).as_ref() == Some(&incoming.sender)
}

/// The roots that the folder `into` may lie in, and its path within them.
pub(super) fn resolve(roots: &[Arc<Root>], into: &str) -> Result<(Vec<Arc<Root>>, String), LibraryError> {
    let outside = || {
        let open: Vec<String> = roots.iter().map(|root| root.path.display().to_string()).collect();
        LibraryError::NotOwned(format!("{into} is outside its shared folders: {}", open.join(", ")))
    };
    let mut meant = roots.to_vec();
    let mut rest = Path::new(into);
    if rest.has_root() {
        let is_root = |above: &Path| canonical(above).ok().and_then(|path| roots.iter().find(|it| it.path == path));
        let (above, root) = rest.ancestors().find_map(|above| Some((above, is_root(above)?))).ok_or_else(outside)?;
        meant = vec![Arc::clone(root)];
        rest = rest.strip_prefix(above).map_err(|_| outside())?;
    }
    let names: Vec<&str> = rest.iter().filter_map(|name| name.to_str()).filter(|name| *name != ".").collect();
    if !names.iter().all(|name| is_name(name)) {
        return Err(outside());
    }
    if names.len() > INTO_DEPTH_MAX {
        return Err(LibraryError::NotOwned(format!("{into} has more than {INTO_DEPTH_MAX} levels")));
    }
    Ok((meant, names.join("/")))
}

/// Whether `name` is one name that this system can hold.
fn is_name(name: &str) -> bool {
    let suits_windows = PackagePath::new(name).is_ok_and(|path| !path.is_foreign_to_windows());
    parts(name).is_ok_and(|parts| parts.len() == 1) && name.len() <= PART_BYTES_MAX && (cfg!(unix) || suits_windows)
}

/// Whether something at `top` can be mistaken neither for the library's own files nor for the version file of a package.
fn is_open_to_senders(top: &str) -> bool {
    let names: Vec<&str> = top.split('/').collect();
    // Disks of Windows know the library's folder by a short name too.
    let is_own = |name: &&str| {
        fold(name).starts_with(OWN_PREFIX)
            || (name.contains('~') && PackagePath::new(name).is_ok_and(|path| path.is_foreign_to_windows()))
    };
    !names.iter().any(is_own) && !matches!(names[..], [_, name] if is_version_file_name(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_path_leads_out_of_the_library_or_into_its_own_files() {
        let dir = tempfile::tempdir().expect("a folder");
        let roots = [Root::open(dir.path()).expect("opens").0];
        let inside = |into: &str| resolve(&roots, into).ok().map(|(_, path)| path);
        let library = roots[0].path.display();
        assert_eq!(inside("./a//b/").as_deref(), Some("a/b"));
        assert_eq!(inside(&format!("{library}/a")).as_deref(), Some("a"));
        for into in ["..", "a/../..", "/", &format!("{library}/.."), &format!("{library}x/a"), &"a/".repeat(13)] {
            assert_eq!(inside(into), None, "{into}");
        }
        assert!([".banyan/x", ".BANYAN", "BANYAN~1/x", "a/version.ini"].iter().all(|top| !is_open_to_senders(top)));
        assert!([".config", "local", "a/b/version.ini"].iter().all(|top| is_open_to_senders(top)));
    }
}

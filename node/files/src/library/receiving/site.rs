//! Chooses the place of a sending at this node. A sender can name only places within a library, and outside of its packages.

use std::{path::Path, sync::Arc};

use banyan_library::{
    path::{OWN_PREFIX, PART_BYTES_MAX, PackagePath},
    sentinel::{SENTINEL, is_called},
    store::{Kind, Store, parts, path_of},
    unstable::{Mirror, Sender, Site, fold},
};
use banyan_system::platform::files::canonical;

use super::Coming;
use crate::library::{LibraryError, Root, root::folder_for};

/// Deepest nesting of the folder that a sender names. The store walks 256 levels, and a source has up to 240.
const INTO_DEPTH_MAX: usize = 12;

/// The place of a sending, and the record of what was sent there before.
#[derive(Debug, Clone)]
pub(super) struct Destination {
    pub(super) root: Arc<Root>,
    pub(super) site: Site,
    pub(super) earlier: Option<Arc<Mirror>>,
    /// Set if the sending gets a number because something else has its name: that name.
    pub(super) avoided: Option<String>,
}

/// What lies at a path that a sending may go to.
enum Occupant {
    /// Nothing, or an empty folder.
    Nobody,
    Own(Arc<Mirror>),
    /// The user's files, or the mirror of another sender.
    Other(Option<Arc<Mirror>>),
    Package,
}

impl Destination {
    /// The site and the record, as the library's operations take them.
    pub(super) fn at(&self) -> (&Site, Option<&Mirror>) {
        (&self.site, self.earlier.as_deref())
    }

    /// Whether the last sending to this place had the same content as `coming`.
    pub(super) fn has_had(&self, coming: &Coming) -> bool {
        self.earlier.as_ref().is_some_and(|earlier| earlier.receipt.manifest == coming.receipt.manifest)
    }

    /// Chooses among `roots`, which are not empty. Blocks.
    pub(super) fn choose(roots: &[Arc<Root>], coming: &Coming) -> Result<Self, LibraryError> {
        if let Some(repaired) = Self::of_repair(roots, coming) {
            return Ok(repaired);
        }
        let Some(into) = &coming.wishes().into else { return Self::by_name(roots, coming) };
        let (roots, above) = resolve(roots, into)?;
        let top = path_of(&above, coming.name());
        if !is_name(coming.name()) || !is_open_to_senders(&top) {
            return Err(LibraryError::NotOwned(format!("it keeps the name {top} for itself, or cannot hold it")));
        }
        let root = roots.iter().find(|root| root.path.join(&top).symlink_metadata().is_ok()).or(roots.first());
        let root = root.ok_or(LibraryError::Unavailable)?;
        let shown = root.path.join(&top).display().to_string();
        let first = top.split('/').next().unwrap_or_default();
        if first != top && root.mirror(first).is_none() && root.is_package(first) {
            return Err(LibraryError::NotOwned(format!("{shown} would lie in a package")));
        }
        let occupant = occupant(root, &top, coming)?;
        if !coming.wishes().adopt
            && root.mirror(&top).is_none()
            && let Some(outer) = root.mirror_around(&top)
        {
            let outer = &outer.site.top;
            return Err(LibraryError::NotOwned(format!(
                "{shown} was sent as a part of {outer}: send that again, or take the part out of it with --adopt"
            )));
        }
        match occupant {
            Occupant::Nobody => Ok(Self::new(root, top, None, coming)),
            Occupant::Own(earlier) => Ok(Self::new(root, top, Some(earlier), coming)),
            Occupant::Other(earlier) if coming.wishes().adopt => Ok(Self::new(root, top, earlier, coming)),
            Occupant::Other(_) => {
                Err(LibraryError::NotOwned(format!("{shown} was not sent by this node; --adopt updates it")))
            }
            Occupant::Package => Err(LibraryError::NotOwned(format!("{shown} is a package"))),
        }
    }

    /// The mirror that holds the sending, if this node's user has asked for it again.
    fn of_repair(roots: &[Arc<Root>], coming: &Coming) -> Option<Self> {
        if coming.attributes().was_pushed() {
            return None;
        }
        roots.iter().find_map(|root| {
            let earlier = root.all_mirrors().into_iter().find(|it| it.receipt.manifest == coming.receipt.manifest)?;
            Some(Self { root: Arc::clone(root), site: earlier.site.clone(), earlier: Some(earlier), avoided: None })
        })
    }

    /// The place of a sending that names none: its earlier one, or else the first free one with its name.
    fn by_name(roots: &[Arc<Root>], coming: &Coming) -> Result<Self, LibraryError> {
        let name = coming.name();
        let name = if is_name(name) && is_open_to_senders(name) { name.to_owned() } else { folder_for(name) };
        for root in roots.iter().filter(|_| coming.wishes().adopt) {
            match occupant(root, &name, coming)? {
                Occupant::Own(earlier) => return Ok(Self::new(root, name, Some(earlier), coming)),
                Occupant::Other(earlier) => return Ok(Self::new(root, name, earlier, coming)),
                Occupant::Package => {
                    return Err(LibraryError::NotOwned(format!("{} is a package", root.path.join(name).display())));
                }
                Occupant::Nobody => {}
            }
        }
        for root in roots {
            let mut tops: Vec<String> = root.all_mirrors().iter().map(|mirror| mirror.site.top.clone()).collect();
            tops.retain(|top| !top.contains('/') && root.mirror(top).is_some_and(|it| is_own(&it, coming)));
            tops.sort_by_key(|top| *top != name);
            // Version 0.2.0 has changed some names.
            tops.push(root.folder_for_title(&coming.title().name, Some(&coming.sender)));
            for top in tops {
                if let Occupant::Own(earlier) = occupant(root, &top, coming)? {
                    return Ok(Self::new(root, top, Some(earlier), coming));
                }
            }
        }
        let root = roots.first().ok_or(LibraryError::Unavailable)?;
        let mut top = name.clone();
        for number in 2.. {
            if matches!(occupant(root, &top, coming)?, Occupant::Nobody) {
                break;
            }
            let ending = format!(" ({number})");
            top.clone_from(&name);
            while top.len() + ending.len() > PART_BYTES_MAX && top.pop().is_some() {}
            top += &ending;
        }
        let avoided = (top != name).then_some(name);
        Ok(Self { avoided, ..Self::new(root, top, None, coming) })
    }

    fn new(root: &Arc<Root>, top: String, earlier: Option<Arc<Mirror>>, coming: &Coming) -> Self {
        let mut inner = coming.attributes().source_in_package(coming.name());
        // A single file has a folder of its own unless its sender names one. A folder stays where version 0.2.0 has put it.
        let has_own_folder = coming.attributes().is_single_file() && coming.wishes().into.is_none();
        if has_own_folder || earlier.as_ref().is_some_and(|earlier| earlier.is_nested_at(&inner)) {
            inner.clear();
        }
        Self { root: Arc::clone(root), site: Site { top, inner }, earlier, avoided: None }
    }
}

fn is_own(mirror: &Mirror, coming: &Coming) -> bool {
    let receipt = &mirror.receipt;
    receipt.title.as_ref().is_some_and(|title| {
        title.name == coming.title().name
            && Sender::of_package(title, &receipt.manifest, &receipt.authors).as_ref() == Some(&coming.sender)
    })
}

fn occupant(root: &Root, top: &str, coming: &Coming) -> Result<Occupant, LibraryError> {
    let store = root.library.store();
    let Some(found) = store.metadata(top)? else {
        return Ok(if root.is_reserved_for_package(top) { Occupant::Package } else { Occupant::Nobody });
    };
    Ok(match root.mirror(top).or_else(|| root.former_mirror(top)) {
        Some(mirror) if is_own(&mirror, coming) => Occupant::Own(mirror),
        Some(mirror) => Occupant::Other(Some(mirror)),
        None if root.is_package(top) => Occupant::Package,
        None if found.kind == Kind::Dir && store.list(top).is_ok_and(|names| names.is_empty()) => Occupant::Nobody,
        None => Occupant::Other(None),
    })
}

/// The roots that the folder `into` may lie in, and its path within them.
fn resolve(roots: &[Arc<Root>], into: &str) -> Result<(Vec<Arc<Root>>, String), LibraryError> {
    let outside = || {
        let open: Vec<String> = roots.iter().map(|root| root.path.display().to_string()).collect();
        LibraryError::NotOwned(format!("{into} is not within what it has opened: {}", open.join(", ")))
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

/// Whether something at `top` can be taken neither for the library's own files nor for the sentinel of a package.
fn is_open_to_senders(top: &str) -> bool {
    let names: Vec<&str> = top.split('/').collect();
    // Disks of Windows know the library's folder by a short name too.
    let is_own = |name: &&str| {
        fold(name).starts_with(OWN_PREFIX)
            || (name.contains('~') && PackagePath::new(name).is_ok_and(|path| path.is_foreign_to_windows()))
    };
    !names.iter().any(is_own) && !matches!(names[..], [_, name] if is_called(name, SENTINEL))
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

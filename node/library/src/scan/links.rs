//! Symbolic links in packages. Links that stay inside the package are resolved here, name by name, so that the store
//! never follows one.

use super::ScanError;
use crate::{
    path::PackagePath,
    store::{Kind, Metadata, Store, StoreError, parent, path_of},
};

/// Maximum length of a chain of symbolic links.
const LINKS_MAX: usize = 40;

/// The path and the metadata of a link's target.
pub(super) fn follow_link<S: Store>(store: &S, top: &str, link: &str) -> Result<(String, Metadata), ScanError> {
    let to = match store.read_link(link) {
        Err(StoreError::WrongKind(..)) => return Err(ScanError::Kind(link.to_owned())),
        to => to?.ok_or_else(|| ScanError::Link(link.to_owned(), "leads out of the package"))?,
    };
    follow(store, top, parent(link), &to).map_err(|error| match error {
        ScanError::Link(_, why) => ScanError::Link(link.to_owned(), why),
        error => error,
    })
}

/// The path and the metadata of the target of `path`, resolved from the folder `from`.
pub(super) fn follow<S: Store>(store: &S, top: &str, from: &str, path: &str) -> Result<(String, Metadata), ScanError> {
    let refused = |why| ScanError::Link(path_of(from, path), why);
    let begin = |from: &str, path: &str| if path.starts_with('/') { String::new() } else { from.to_owned() };
    let parts = |path: &str| path.split('/').rev().map(str::to_owned).collect::<Vec<_>>();
    let (mut at, mut rest, mut links) = (begin(from, path), parts(path), 0);
    while let Some(part) = rest.pop() {
        match &*part {
            "" | "." => continue,
            ".." if at.is_empty() => return Err(refused("leads out of the package")),
            ".." => {
                at = parent(&at).to_owned();
                continue;
            }
            _ => {}
        }
        let next = path_of(&at, &part);
        let metadata = match store.metadata(&next) {
            Err(StoreError::WrongKind(..) | StoreError::BadPath(_)) => None,
            metadata => metadata?,
        };
        let metadata = metadata.ok_or_else(|| refused("leads nowhere"))?;
        if metadata.kind != Kind::Other {
            at = next;
            continue;
        }
        links += 1;
        if links > LINKS_MAX {
            return Err(refused("leads to itself"));
        }
        let to = match store.read_link(&next) {
            Err(StoreError::WrongKind(..)) => return Err(ScanError::Kind(next)),
            to => to?.ok_or_else(|| refused("leads out of the package"))?,
        };
        at = begin(&at, &to);
        rest.extend(parts(&to));
    }
    let inside = if at == top { Some("") } else { at.strip_prefix(top).and_then(|rest| rest.strip_prefix('/')) };
    let inside = inside.ok_or_else(|| refused("leads out of the package"))?;
    if PackagePath::new(inside).is_ok_and(|path| path.is_reserved()) {
        return Err(refused("leads to what the node keeps beside the package"));
    }
    let metadata = store.metadata(&at)?.ok_or_else(|| refused("leads nowhere"))?;
    Ok((at, metadata))
}

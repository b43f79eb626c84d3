//! Searching the folders around a log for a file that has left it.

use std::io;

use super::Scan;
use crate::logfile::{
    File, Folder,
    journal::{FileEntry, Role},
    names, rotated,
};

/// Maximum number of folders in which a file is sought that has left the log's folder.
const FOLDERS_MAX: usize = 512;

impl<D: Folder> Scan<'_, D> {
    /// Looks for a file that has left the known folders, as with logrotate's `olddir`. Returns the place where it is.
    pub(super) fn search_elsewhere(&self) -> io::Result<Option<String>> {
        let is_sought = |index: &usize| {
            let known = &self.journal.files[*index];
            let had_name = self.sightings.get(&known.key).is_none_or(|it| it.named.is_some());
            known.role == Role::Part && had_name && !self.is_found(*index)
        };
        let sought: Vec<FileEntry> =
            (0..self.journal.files.len()).filter(is_sought).map(|at| self.journal.files[at]).collect();
        let former = self.before.current.filter(|id| self.candidates.iter().all(|it| !it.about.id.is(*id)));
        if sought.is_empty() && former.is_none_or(|_| !self.candidates.last().is_some_and(|it| it.is_current())) {
            return Ok(None);
        }
        for place in self.nearby_places()? {
            // Rotated files beside another log of this name are that log's.
            let is_other_log = matches!(self.folder.about(&place), Ok(Some(_)));
            for file in rotated::list_once(self.folder, &place).unwrap_or_default() {
                // Without its time of creation, an inode may have been reused.
                let is_former = former.is_some_and(|id| id.born_ns != 0 && file.about.id.is(id));
                let has_content = sought.iter().any(|known| {
                    // A finished file is usually deleted, and a copy in another folder does not make that folder the log's.
                    let may_be = !is_other_log && !known.is_done || file.about.id.is(known.id);
                    may_be
                        && rotated::open(self.folder, &file.name, file.about.id)
                            .ok()
                            .flatten()
                            .is_some_and(|mut open| self.is_like(known, &mut open))
                });
                if is_former || has_content {
                    return Ok(Some(place));
                }
            }
        }
        Ok(None)
    }

    /// Whether `file` has the content of `known`, or may be a [short copy](Scan::is_short_copy) of it.
    fn is_like(&self, known: &FileEntry, file: &mut D::File) -> bool {
        let mut is_short = || file.read_at(known.length().saturating_sub(1), 1).is_ok_and(|rest| rest.is_empty());
        let may_be_short = self.is_watched && is_short();
        may_be_short && known.head.is_in(file) || known.is_in(file)
    }

    /// The paths that the log would have in the folders around it, the nearest first: below its own folder, then beside it.
    fn nearby_places(&self) -> io::Result<Vec<String>> {
        let log = self.folder.link_target(self.name)?.unwrap_or_else(|| self.name.to_owned());
        let (home, name) = names::split(&log);
        let below = |parent: &String| {
            let folders = self.folder.folders(parent).unwrap_or_default();
            folders.into_iter().map(|folder| format!("{parent}{folder}/")).collect::<Vec<_>>()
        };
        let mut folders = Vec::new();
        for top in [home.to_owned(), format!("{home}../")] {
            let children = below(&top);
            let room = FOLDERS_MAX.saturating_sub(folders.len() + children.len());
            let grandchildren: Vec<String> = children.iter().take(room).flat_map(below).take(room).collect();
            folders.extend((top != home).then_some(top).into_iter().chain(children).chain(grandchildren));
        }
        folders.truncate(FOLDERS_MAX);
        let places = folders.into_iter().map(|folder| format!("{folder}{name}"));
        let is_home = |place: &String| {
            let there = self.folder.about(place).ok().flatten();
            there.is_some_and(|there| self.candidates.last().is_some_and(|it| it.about.id == there.id))
        };
        Ok(places.filter(|place| !self.journal.places.contains(place) && !is_home(place)).collect())
    }
}

//! Lists the source of a transfer again, so that `--keep-offering` sends its current content to nodes that come later.

use banyan_library::Excludes;

use super::listing::{Listing, Unread};
use crate::library::error::LibraryError;

impl Listing {
    /// Lists the source again, with the same `excludes`. Fails if it has become empty. Blocks.
    pub(crate) fn again(&self, excludes: &Excludes) -> Result<Self, LibraryError> {
        let Some(links) = self.treatment else { return Ok(self.clone()) };
        let source = self.source.display();
        let again = Self::of(self.source.clone(), self.name.clone(), (links, excludes))
            .map_err(|problems| LibraryError::BadSource(format!("{source} can no longer be sent: {problems}")))?;
        if again.file_count() == 0 && self.file_count() > 0 {
            return Err(LibraryError::BadSource(format!("{source} has no file any more")));
        }
        Ok(Self { companions: self.companions.clone(), ..again })
    }

    /// A listing of this name without any content.
    pub(super) fn emptied(&self) -> Self {
        Self { source: self.source.clone(), name: self.name.clone(), treatment: self.treatment, ..Self::default() }
    }

    /// Whether the node sees the files that the command has just listed. As a service it may see none, or others. Blocks.
    pub(crate) fn is_visible(&self) -> bool {
        let mut sees_any = false;
        for file in 0..self.files.len() {
            match self.open(file) {
                Ok(_) => sees_any = true,
                Err(Unread::Changed) => {}
                Err(Unread::Failed(_)) => return false,
            }
        }
        sees_any
    }
}

//! The report to the user of which files an operation kept, renamed or removed.

use std::fmt;

use crate::store::raw_names::shown;

/// Maximum paths named in a listing. Further ones are only counted.
const NAMED_MAX: usize = 20;
/// The limit for paths that the user has to fix, and would otherwise find only by repeated tries.
const FAULTS_NAMED_MAX: usize = 100;

/// Paths for a message: the first few, and how many there are.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listing {
    first: Vec<String>,
    count: usize,
}

impl Listing {
    /// Adds a path.
    pub fn push(&mut self, path: String) {
        self.add(&path, NAMED_MAX);
    }

    /// Adds a path that keeps an operation from succeeding.
    pub(super) fn push_fault(&mut self, path: &str) {
        self.add(path, FAULTS_NAMED_MAX);
    }

    /// Adds the paths of `other` that this does not name yet.
    pub(super) fn append(&mut self, other: Self) {
        self.count += other.count - other.first.len();
        for path in other.first {
            if !self.first.contains(&path) {
                self.add(&path, FAULTS_NAMED_MAX);
            }
        }
    }

    fn add(&mut self, path: &str, named_max: usize) {
        if self.first.len() < named_max {
            self.first.push(shown(path));
        }
        self.count += 1;
    }

    /// The text `what`, followed by the paths. `None` if there are no paths.
    #[must_use]
    pub fn after(&self, what: &str) -> Option<String> {
        (self.count > 0).then(|| format!("{what} {self}"))
    }
}

impl Extend<String> for Listing {
    fn extend<I: IntoIterator<Item = String>>(&mut self, paths: I) {
        paths.into_iter().for_each(|path| self.push(path));
    }
}

impl fmt::Display for Listing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.first.join(", "))?;
        match self.count - self.first.len() {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

/// The outcome for each file of a replaced folder. Paths are relative to the package's folder.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// Users' files and folders that kept their paths.
    pub kept: Listing,
    /// The new names of users' files that were renamed because the package needs their paths.
    pub renamed: Listing,
    /// Files of the old version that the new one does not have.
    pub removed: Listing,
    /// Notes on the archives that were copied instead of unpacked, with the reasons.
    pub remarks: Vec<String>,
}

impl Report {
    /// A clause for each listing that is not empty.
    pub fn clauses(&self) -> impl Iterator<Item = String> {
        let clauses = [
            self.kept.after("kept your"),
            self.renamed.after("moved what you had in their place to"),
            self.removed.after("removed the old version's"),
        ];
        clauses.into_iter().flatten().chain(self.remarks.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_listing_names_the_first_paths_and_counts_the_rest() {
        let mut listing = Listing::default();
        assert_eq!(listing.after("kept"), None);
        listing.extend((0..NAMED_MAX + 3).map(|number| number.to_string()));
        let text = listing.after("kept").expect("has paths");
        assert!(text.starts_with("kept 0, 1, ") && text.ends_with(", 19 and 3 more"), "{text}");
    }
}

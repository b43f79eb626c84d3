//! Sets of the files of a manifest.

/// A set of files, by their indices in a manifest. Takes one bit for each file up to its last.
#[derive(Debug, Clone, Default)]
pub struct FileSet(Vec<u64>);

impl FileSet {
    /// Whether `file` is in the set.
    #[must_use]
    pub fn contains(&self, file: usize) -> bool {
        self.0.get(file / 64).is_some_and(|word| word >> (file % 64) & 1 == 1)
    }

    /// Adds `file`.
    pub fn insert(&mut self, file: usize) {
        self.0.resize(self.0.len().max(file / 64 + 1), 0);
        self.0[file / 64] |= 1 << (file % 64);
    }

    /// Removes `file`. Returns whether it was in the set.
    pub fn remove(&mut self, file: usize) -> bool {
        let was_there = self.contains(file);
        if was_there {
            self.0[file / 64] &= !(1 << (file % 64));
        }
        was_there
    }

    /// The files, in order.
    pub fn iter(&self) -> impl Iterator<Item = usize> {
        let filled = self.0.iter().enumerate().filter(|(_, word)| **word != 0);
        filled.flat_map(|(at, _)| at * 64..(at + 1) * 64).filter(|file| self.contains(*file))
    }
}

impl FromIterator<usize> for FileSet {
    fn from_iter<I: IntoIterator<Item = usize>>(files: I) -> Self {
        let mut set = Self::default();
        for file in files {
            set.insert(file);
        }
        set
    }
}

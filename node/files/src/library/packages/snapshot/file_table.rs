//! The files of a [listing](super::listing), stored so that millions of them take little memory.

use std::{borrow::Cow, fmt, sync::Arc};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error as _, SeqAccess, Visitor},
};

use super::listing::Stamp;

/// A file of a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ListedFile<'a> {
    /// The path from the source, with escapes where it is not UTF-8; empty for the source itself.
    pub(super) path: &'a str,
    /// The path in the manifest.
    pub(super) in_package: &'a str,
    pub(super) stamp: Stamp,
    /// The permission bits; 0 on systems without them.
    pub(super) mode: u32,
}

/// A list of files. Each takes 48 bytes and its path. Clones share the memory.
#[derive(Debug, Clone, Default)]
pub(super) struct FileTable(Arc<Columns>);

#[derive(Debug, Clone, Default)]
struct Columns {
    /// For each file its path in the manifest, and then its path from the source, unless the former ends with that.
    paths: String,
    rows: Vec<Row>,
}

#[derive(Debug, Clone)]
struct Row {
    /// Where the file's part of [`Columns::paths`] ends.
    end: usize,
    path_bytes: u16,
    in_package_bytes: u16,
    stamp: Stamp,
    mode: u32,
}

/// A file as it is encoded.
#[derive(Serialize, Deserialize)]
struct EncodedFile<'a> {
    path: Cow<'a, str>,
    /// `None` if it is the same as `path`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    in_package: Option<Cow<'a, str>>,
    stamp: Stamp,
    mode: u32,
}

impl FileTable {
    pub(super) fn len(&self) -> usize {
        self.0.rows.len()
    }

    /// The file with this index, which has to be below [`Self::len`].
    pub(super) fn at(&self, index: usize) -> ListedFile<'_> {
        let Columns { paths, rows } = &*self.0;
        let Row { end, path_bytes, in_package_bytes, stamp, mode } = rows[index];
        let start = if index == 0 { 0 } else { rows[index - 1].end };
        let in_package = &paths[start..start + usize::from(in_package_bytes)];
        ListedFile { path: &paths[end - usize::from(path_bytes)..end], in_package, stamp, mode }
    }

    pub(super) fn get(&self, index: usize) -> Option<ListedFile<'_>> {
        (index < self.len()).then(|| self.at(index))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = ListedFile<'_>> + Clone {
        (0..self.len()).map(|index| self.at(index))
    }

    /// Appends a file. `None` if it has a path of 64 KiB or more.
    pub(super) fn push(&mut self, ListedFile { path, in_package, stamp, mode }: ListedFile<'_>) -> Option<()> {
        let (path_bytes, in_package_bytes) = (path.len().try_into().ok()?, in_package.len().try_into().ok()?);
        let Columns { paths, rows } = Arc::make_mut(&mut self.0);
        paths.push_str(in_package);
        if !in_package.ends_with(path) {
            paths.push_str(path);
        }
        rows.push(Row { end: paths.len(), path_bytes, in_package_bytes, stamp, mode });
        Some(())
    }
}

impl Serialize for FileTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter().map(|ListedFile { path, in_package, stamp, mode }| EncodedFile {
            path: path.into(),
            in_package: (in_package != path).then_some(in_package.into()),
            stamp,
            mode,
        }))
    }
}

impl<'de> Deserialize<'de> for FileTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Self::default())
    }
}

/// Appends the files of a sequence.
impl<'de> Visitor<'de> for FileTable {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of files")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut files: A) -> Result<Self, A::Error> {
        while let Some(EncodedFile { path, in_package, stamp, mode }) = files.next_element()? {
            let file = ListedFile { path: &path, in_package: in_package.as_ref().unwrap_or(&path), stamp, mode };
            self.push(file).ok_or_else(|| A::Error::custom("a path is too long"))?;
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use banyan_library::cbor;

    use super::*;

    #[test]
    fn files_keep_both_paths_however_they_are_encoded() {
        let paths = [("a/b", "a/b"), ("é", "work/é"), ("", "single"), ("aux.c", ".sent-by-banyan/01"), ("xa", "a")];
        let files =
            paths.map(|(path, in_package)| ListedFile { path, in_package, stamp: (1, 2, 3, 4).into(), mode: 5 });
        // Up to 0.5.0, a saved order has both paths of every file.
        let in_full = files.map(|ListedFile { path, in_package, stamp, mode }| EncodedFile {
            path: path.into(),
            in_package: Some(in_package.into()),
            stamp,
            mode,
        });
        let mut bytes = cbor::encode(&in_full[..]);
        for _ in 0..2 {
            let table: FileTable = ciborium::from_reader(&bytes[..]).expect("decodes");
            assert!(table.iter().eq(files) && table.get(files.len()).is_none(), "{table:?}");
            bytes = cbor::encode(&table);
        }
        assert_eq!(FileTable::default().push(ListedFile { path: &"x".repeat(1 << 16), ..files[0] }), None);
    }
}

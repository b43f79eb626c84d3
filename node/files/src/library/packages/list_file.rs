//! The state files in a library's folder `.banyan`, in CBOR. Damage is handled as in [`state_file`], but they are read
//! and written through the library's [`Store`]: other users may be able to put links into a shared folder.

use std::{path::Path, sync::Mutex};

use banyan_library::{
    cbor,
    store::{Store, StoreError, read_all, replace_file},
};
use banyan_system::{lock, state_file};
use serde::{Serialize, de::DeserializeOwned};

use super::root::DiskLibrary;
use crate::library::error::LibraryError;

/// Held while a damaged file is set aside, so that a second reader does not set its replacement aside.
static SETTING_ASIDE: Mutex<()> = Mutex::new(());

/// One kind of list.
#[derive(Debug)]
pub(crate) struct ListFile {
    /// Relative to the library's folder.
    pub(crate) path: &'static str,
    pub(crate) bytes_max: u64,
}

impl ListFile {
    /// The list of `library`, whose folder is `root`. It is empty if the file is missing, or damaged and now set aside. Blocks.
    ///
    /// # Errors
    /// The file cannot be read or set aside. It must not be replaced then.
    pub(crate) fn load<T: DeserializeOwned + Default>(
        &self,
        library: &DiskLibrary,
        root: &Path,
    ) -> Result<T, LibraryError> {
        if let Ok(list) = self.decode(library)? {
            return Ok(list);
        }
        let _alone = lock(&SETTING_ASIDE);
        let reason = match self.decode(library)? {
            Ok(list) => return Ok(list),
            Err(reason) => reason,
        };
        if library.read_only().is_some() {
            return Err(LibraryError::Io(format!("{} is damaged: {reason}", self.path)));
        }
        let (folder, _) = self.path.rsplit_once('/').expect("every list is in the library's own folder");
        let copy = state_file::copy_path(&root.join(self.path));
        let name = copy.file_name().unwrap_or_default().to_string_lossy();
        library.store().rename(self.path, &format!("{folder}/{name}"))?;
        state_file::log_damage(copy, &reason);
        Ok(T::default())
    }

    /// The inner error says how the file is damaged.
    fn decode<T: DeserializeOwned + Default>(&self, library: &DiskLibrary) -> Result<Result<T, String>, StoreError> {
        match read_all(library.store(), self.path, self.bytes_max) {
            Ok(Some(bytes)) => Ok(ciborium::from_reader(&bytes[..]).map_err(|error| error.to_string())),
            Ok(None) => Ok(Ok(T::default())),
            Err(error @ StoreError::TooMuch(..)) => Ok(Err(error.to_string())),
            Err(error) => Err(error),
        }
    }

    /// Replaces the list. Blocks.
    pub(crate) fn save(&self, library: &DiskLibrary, list: &impl Serialize) -> Result<(), LibraryError> {
        self.replace(library, &cbor::encode(list))
    }

    /// Replaces the list with one that is encoded already. Blocks.
    pub(crate) fn replace(&self, library: &DiskLibrary, bytes: &[u8]) -> Result<(), LibraryError> {
        if bytes.len() as u64 > self.bytes_max {
            return Err(StoreError::TooMuch(self.path.to_owned(), self.bytes_max, "bytes").into());
        }
        Ok(replace_file(library.store(), self.path, bytes)?)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{
        super::{Root, root::new_id},
        *,
    };

    const NUMBERS: ListFile = ListFile { path: ".banyan/numbers", bytes_max: 8 };

    #[test]
    fn a_damaged_list_is_set_aside_and_a_long_one_is_not_written() {
        let folder = tempfile::tempdir().expect("a folder");
        let (root, _) = Root::open_as(folder.path(), new_id()).expect("it opens");
        let load = || NUMBERS.load::<Vec<u32>>(&root.library, &root.path);
        NUMBERS.save(&root.library, &vec![1, 2]).expect("it is written");
        assert!(NUMBERS.save(&root.library, &vec![1; 8]).is_err());
        assert_eq!(load(), Ok(vec![1, 2]));
        for (damaged, copy) in [(&b""[..], "numbers.damaged"), (&[0x80; 9], "numbers.2.damaged")] {
            fs::write(root.path.join(NUMBERS.path), damaged).expect("it is written");
            assert_eq!(load(), Ok(Vec::new()));
            assert_eq!(fs::read(root.path.join(".banyan").join(copy)).expect("it is kept"), damaged);
        }
    }
}

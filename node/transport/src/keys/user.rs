//! The key that a user's nodes on one machine share. A node that has no key of its own starts with it.

use std::{
    path::{Path, PathBuf},
    sync::OnceLock,
};

use banyan_gossip::MeshName;
use banyan_proto::admission::{Fingerprint, Keyring, MeshKey};
use banyan_system::{
    logging,
    platform::{
        files::{make_private_dir, private},
        folders,
    },
    random,
};

use super::{KeyFileError, file_error, history::History, key_file, read_state, write};

/// The files in which a user's nodes of one mesh find their first key.
#[derive(Debug, Clone)]
pub struct UserKey {
    /// The user's state folder for Banyan, if the user has a home.
    folder: Option<PathBuf>,
    mesh: MeshName,
}

impl UserKey {
    /// The key of the user who runs this process.
    #[must_use]
    pub fn of_this_user(mesh: MeshName) -> Self {
        Self { folder: folders::state().map(|state| state.join("banyan")), mesh }
    }

    #[cfg(test)]
    pub(super) const fn in_folder(folder: PathBuf, mesh: MeshName) -> Self {
        Self { folder: Some(folder), mesh }
    }

    /// The user's keys, if there are any. Those of the node in the default data directory come first, because that node
    /// may have joined a mesh.
    pub(super) fn find(&self) -> Option<(Keyring, History)> {
        let folder = self.folder.as_deref()?;
        let files = [key_file(&folder.join(self.mesh.as_str())), self.file(folder)];
        let (keys, history) = files.iter().find_map(|file| read_state(file).ok().flatten())?;
        Some((keys, History { setting: None, ..history }))
    }

    /// Generates the user's key. A user without a writable home gets a key that only the nodes of this process share.
    pub(super) fn generate(&self) -> Result<(Keyring, History), KeyFileError> {
        static OF_THIS_PROCESS: OnceLock<MeshKey> = OnceLock::new();
        let key = MeshKey::from_bytes(random().map_err(|error| file_error("/dev/urandom".as_ref(), &error))?);
        let history = History { is_generated: true, ..History::default() };
        if let Some(folder) = &self.folder {
            match self.create(folder, Keyring::from(key.clone()), history.clone()) {
                Ok(created) => return Ok(created),
                Err(error) => logging::info!("other nodes of this user will not share this node's key: {error}"),
            }
        }
        Ok((Keyring::from(OF_THIS_PROCESS.get_or_init(|| key).clone()), history))
    }

    /// Stores `keys` as the user's, unless another node has been faster. Returns what is stored.
    fn create(&self, folder: &Path, keys: Keyring, history: History) -> Result<(Keyring, History), KeyFileError> {
        let failed = |error| file_error(folder, &error);
        make_private_dir(folder).map_err(failed)?;
        let lock = private().create(true).truncate(false).open(folder.join("keys.lock")).map_err(failed)?;
        lock.lock().map_err(failed)?;
        let file = self.file(folder);
        let stored = read_state(&file).and_then(|found| match found {
            Some(found) => Ok(found),
            None => write(&file, &history.to_text(&keys)).map(|()| (keys, history)),
        });
        // A child process that another thread is starting shares the lock until it runs its program.
        let _ = lock.unlock();
        stored
    }

    /// Replaces the user's key by `keys` if it is among those that a node has just `removed`, so that no new node starts with it.
    pub(super) fn replace_removed(
        &self,
        removed: &[Fingerprint],
        keys: &Keyring,
        history: &History,
    ) -> Result<(), KeyFileError> {
        let Some(folder) = &self.folder else { return Ok(()) };
        let file = self.file(folder);
        let Ok(Some((shared, _))) = read_state(&file) else { return Ok(()) };
        if shared.fingerprints().iter().any(|key| removed.contains(key)) {
            write(&file, &history.to_text(keys))?;
        }
        Ok(())
    }

    fn file(&self, folder: &Path) -> PathBuf {
        folder.join(format!("{}.key", self.mesh))
    }
}

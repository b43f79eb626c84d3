//! Loading and saving a node's keys and invitations.

use std::{
    fs,
    path::{Path, PathBuf},
};

use banyan_proto::admission::{Fingerprint, Keyring};
use banyan_system::{
    logging,
    platform::files::{can_replace, canonical},
};

use super::{
    KeyFileError, UserKey, file_error,
    history::{self, History},
    invites, key_file, load_keys, read_state, save_keys, write,
};

/// What a node's settings say about its keys.
#[derive(Debug, Clone, Default)]
pub enum KeySetting {
    /// Nothing.
    #[default]
    Unset,
    /// The mesh is open.
    Open,
    /// These keys.
    Keys(Keyring),
    /// The keys in this file.
    File(PathBuf),
}

/// Why a node's keys cannot be loaded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// A file cannot be read.
    #[error(transparent)]
    File(#[from] KeyFileError),
    /// The node was newly set to be open, but belongs to a private mesh.
    #[error("this node belongs to a private mesh, whose key is in {}", .0.display())]
    Private(PathBuf),
}

/// The place where a node keeps its keys and invitations. The default keeps them in memory only.
#[derive(Debug, Clone, Default)]
pub struct KeyStore {
    data_dir: Option<PathBuf>,
    setting: KeySetting,
    user_key: Option<UserKey>,
    history: History,
}

impl KeyStore {
    /// Creates the store of a node. Nothing is read yet.
    #[must_use]
    pub fn new(data_dir: Option<PathBuf>, setting: KeySetting, user_key: UserKey) -> Self {
        Self { data_dir, setting, user_key: Some(user_key), history: History::default() }
    }

    /// Loads the keys and invitations, and applies the setting. The keyring is empty if the node has no key yet, or is open.
    /// `has_had_peers` says whether the node has ever been in a mesh, of any name.
    pub fn load(&mut self, has_had_peers: bool) -> Result<Keyring, LoadError> {
        let mut keyring = self.read_own()?.unwrap_or_default();
        if matches!(self.setting, KeySetting::Open) {
            self.apply_open(&mut keyring, has_had_peers)?;
        }
        let before = keyring.clone();
        self.apply_keys(&mut keyring)?;
        self.update_user_key(&before, &keyring);
        if let Some(data_dir) = &self.data_dir {
            invites::load(data_dir, &mut keyring)?;
        }
        Ok(keyring)
    }

    /// Reads the key files again. Returns the keyring that replaces `current`, if the keys have changed. A missing file
    /// changes nothing.
    pub(crate) fn reload(&mut self, current: &Keyring) -> Result<Option<Keyring>, KeyFileError> {
        let mut keyring = self.read_own()?.unwrap_or_else(|| current.clone());
        if !matches!(&self.setting, KeySetting::File(path) if !path.exists()) {
            self.apply_keys(&mut keyring)?;
        }
        if keyring.keys() == current.keys() {
            return Ok(None);
        }
        for (id, invite) in current.invites() {
            keyring.invite(*id, *invite, 0).expect("they were in a keyring");
        }
        keyring.end_invites_of(current);
        self.update_user_key(current, &keyring);
        // A full disk must not keep a removed key valid.
        if let Some(data_dir) = &self.data_dir
            && !current.invites().is_empty()
        {
            invites::save_or_warn(data_dir, &keyring);
        }
        Ok(Some(keyring))
    }

    /// Gives a node without a key that of its user. `None` if the user has none, and `may_generate` is false.
    pub(crate) fn adopt_user_key(&mut self, may_generate: bool) -> Result<Option<Keyring>, KeyFileError> {
        let Some(user_key) = &self.user_key else { return Ok(None) };
        let (keyring, history) = match user_key.find() {
            Some(found) => found,
            None if may_generate => user_key.generate()?,
            None => return Ok(None),
        };
        self.history = history;
        self.write_own(&keyring)?;
        Ok(Some(keyring))
    }

    /// Saves a change of the keys or invitations durably.
    pub(crate) fn save(&mut self, before: &Keyring, after: &Keyring) -> Result<(), KeyFileError> {
        if before.keys() == after.keys() {
            return self.data_dir.as_deref().map_or(Ok(()), |data_dir| invites::save(data_dir, after));
        }
        let mut changed = self.clone();
        changed.history.handle_change(&before.fingerprints(), &after.fingerprints());
        changed.keep_replaced(before, after)?;
        changed.write_own(after)?;
        match changed.update_setting(before, after) {
            Ok(()) => {}
            Err(error) if self.data_dir.is_none() => return Err(error),
            Err(error) => logging::warn!("the node has saved its keys, but this file is outdated: {error}"),
        }
        changed.update_user_key(before, after);
        if let Some(data_dir) = &self.data_dir {
            invites::save_or_warn(data_dir, after);
        }
        *self = changed;
        Ok(())
    }

    /// The file that keeps the keys across restarts, if any.
    pub(crate) fn kept_in(&self) -> Option<PathBuf> {
        self.own_file().or_else(|| self.writable_setting().map(Path::to_owned))
    }

    /// Whether the node's key was generated on this machine.
    pub(crate) const fn is_generated(&self) -> bool {
        self.history.is_generated
    }

    /// Whether `key` was removed on purpose.
    pub(crate) fn has_removed(&self, key: Fingerprint) -> bool {
        self.history.removed.contains(&key)
    }

    /// Applies the setting `open`. It takes away only a key that no other node has seen: the node's data belongs to its mesh.
    fn apply_open(&mut self, keyring: &mut Keyring, has_had_peers: bool) -> Result<(), LoadError> {
        let was_set = self.history.setting.as_ref().is_some_and(Vec::is_empty);
        if let Some(file) = self.own_file()
            && !keyring.keys().is_empty()
        {
            if was_set {
                logging::info!("the setting open is ignored, because the node has got a key since it was set");
                return Ok(());
            }
            if has_had_peers || !self.history.is_generated {
                return Err(LoadError::Private(file));
            }
            fs::remove_file(&file).map_err(|error| file_error(&file, &error))?;
            *keyring = Keyring::default();
        }
        self.history = History { setting: Some(Vec::new()), ..History::default() };
        Ok(())
    }

    /// Replaces the keys by those of the settings, if these have changed.
    fn apply_keys(&mut self, keyring: &mut Keyring) -> Result<(), KeyFileError> {
        let given = match &self.setting {
            KeySetting::Unset | KeySetting::Open => return Ok(()),
            KeySetting::Keys(keys) => keys.clone(),
            KeySetting::File(path) => load_keys(path)?,
        };
        let (before, history) = (keyring.clone(), self.history.clone());
        if let Some(keys) = self.history.handle_setting(&given) {
            *keyring = keys;
        }
        if keyring.keys() != given.keys() {
            logging::info!("the keys in the settings are outdated, and the node keeps its own: see `banyan key list`");
        }
        // A node must start on a full disk. Its next start sees the same change again.
        if self.history != history
            && let Err(error) = self.keep_replaced(&before, keyring).and_then(|()| self.write_own(keyring))
        {
            logging::warn!("the keys cannot be saved: {error}");
        }
        Ok(())
    }

    /// Brings the key file of the settings, from which users set up other machines, up to date.
    fn update_setting(&mut self, before: &Keyring, after: &Keyring) -> Result<(), KeyFileError> {
        // Other nodes may read the same file, and must not follow this one into another mesh.
        let moves_alone = self.data_dir.is_some() && history::is_move(&before.fingerprints(), &after.fingerprints());
        let Some(file) = self.writable_setting().filter(|_| !moves_alone) else { return Ok(()) };
        save_keys(file, after)?;
        self.history.setting = Some(after.fingerprints());
        self.write_own(after)
    }

    /// Replaces the user's key if the change from `before` to `after` removes it.
    fn update_user_key(&self, before: &Keyring, after: &Keyring) {
        let removed = history::removed(&before.fingerprints(), &after.fingerprints());
        if let Some(user_key) = self.user_key.as_ref().filter(|_| !removed.is_empty())
            && let Err(error) = user_key.replace_removed(&removed, after, &self.history)
        {
            logging::warn!("new nodes of this user will start with a removed key: {error}");
        }
    }

    /// The key file of the settings, unless it is read-only or the node's own file.
    fn writable_setting(&self) -> Option<&Path> {
        let KeySetting::File(path) = &self.setting else { return None };
        let is_own = self.own_file().is_some_and(|own| canonical(&own).ok() == canonical(path).ok());
        (can_replace(path) && !is_own).then_some(path)
    }

    /// Keeps a copy of keys that are replaced as a whole, so that a wrong invitation or setting can be undone.
    fn keep_replaced(&self, before: &Keyring, after: &Keyring) -> Result<(), KeyFileError> {
        let is_replaced = history::is_move(&before.fingerprints(), &after.fingerprints());
        match &self.data_dir {
            Some(data_dir) if is_replaced => save_keys(&data_dir.join("mesh.key.replaced"), before),
            _ => Ok(()),
        }
    }

    fn own_file(&self) -> Option<PathBuf> {
        self.data_dir.as_deref().map(key_file)
    }

    fn read_own(&mut self) -> Result<Option<Keyring>, KeyFileError> {
        let Some(file) = self.own_file() else { return Ok(None) };
        let Some((keyring, history)) = read_state(&file)? else { return Ok(None) };
        self.history = history;
        Ok(Some(keyring))
    }

    fn write_own(&self, keyring: &Keyring) -> Result<(), KeyFileError> {
        self.own_file().map_or(Ok(()), |file| write(&file, &self.history.to_text(keyring)))
    }
}

//! The *review* of a sending: [compares](crate::changes) it with the folder on the disk that it is to replace.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    Area, Library, Receipt, TransactionError, Work,
    inventory::{self, Written},
    layout,
    leftovers::{self, Leftovers},
    links,
    receipt::RECEIPT,
};
use crate::{
    attributes::Attributes,
    changes::{Changes, Earlier, Found, Item, Plan, Refusal, Removal, Tree, tree, tree_of},
    link_list::{LINK_LIST, LINK_LIST_BYTES_MAX, LinkList},
    manifest::{MANIFEST_BYTES_MAX, Manifest},
    scan::KEPT_MANIFEST,
    store::{Kind, Store, StoreError, glance, path_of, read_all, replace_file},
};

/// The permission for a sending to replace a folder, with what that will change.
#[derive(Debug)]
pub struct Approval {
    pub(super) changes: Changes,
    pub(super) leftovers: Leftovers,
}

impl Approval {
    /// What the sending will change.
    #[must_use]
    pub const fn changes(&self) -> Changes {
        self.changes
    }
}

impl<S: Store> Library<S> {
    /// The refusal that the sending with `manifest` will meet in the folder `name`, if that is known before the
    /// download. It is not if the sending has a link list, which arrives as one of its files.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    #[doc(hidden)]
    pub fn early_refusal(
        &self,
        name: &str,
        manifest: &Manifest,
        attributes: &Attributes,
    ) -> Result<Option<Refusal>, TransactionError> {
        let has_links = manifest.files().iter().any(|file| file.path.as_str() == LINK_LIST);
        if has_links || attributes.removal() != Removal::Guarded || self.owned(name)?.is_none() {
            return Ok(None);
        }
        Ok(self.review_with(name, manifest, &LinkList::default(), attributes)?.err())
    }

    /// Reviews the complete download of the sending with `manifest` for the folder `name`. Only a sending that was pushed
    /// is refused: the user has asked for any other.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    #[doc(hidden)]
    pub fn review(&self, name: &str, manifest: &Manifest) -> Result<Result<Approval, Refusal>, TransactionError> {
        let attributes = self.paused_attributes(name, manifest)?.unwrap_or_default();
        let staged = path_of(&Work::new(Area::Get, name).fresh(), LINK_LIST);
        let bytes = read_all(&self.store, &staged, LINK_LIST_BYTES_MAX as u64)?;
        // The commit refuses a list that is not valid.
        let links = bytes.and_then(|bytes| LinkList::decode(&bytes)).unwrap_or_default();
        self.review_with(name, manifest, &links, &attributes)
    }

    fn review_with(
        &self,
        name: &str,
        manifest: &Manifest,
        links: &LinkList,
        attributes: &Attributes,
    ) -> Result<Result<Approval, Refusal>, TransactionError> {
        let coming = tree_of(manifest, links, attributes.exact_modes().map(|mode| Some(mode? | 0o400)));
        let removal = attributes.removal();
        let earlier = if self.owned(name)?.is_some() { self.earlier(name, &coming, removal)? } else { BTreeMap::new() };
        let plan = Plan::new(&earlier, &coming, removal);
        if attributes.was_pushed() && removal == Removal::Guarded && plan.removes() {
            let before = self.receipt(name)?.and_then(|receipt| receipt.attributes?.terms());
            // Older senders name no source.
            let is_other_source = before.zip(attributes.terms()).is_some_and(|(old, new)| old.source != new.source);
            if let Some(refusal) = plan.refusal(is_other_source) {
                return Ok(Err(refusal));
            }
        }
        Ok(Ok(Approval { changes: plan.changes, leftovers: plan.leftovers }))
    }

    /// What earlier sendings have put into the folder `name`, and its state. Files are read only if their dates leave that open.
    fn earlier(&self, name: &str, coming: &Tree, removal: Removal) -> Result<BTreeMap<String, Earlier>, StoreError> {
        let store = &self.store;
        let written = inventory::read(store, name)?.unwrap_or_default();
        let files = written.iter().map(|it| (&it.file.path, Item::File(it.file.size, it.file.hash), None));
        let sent = tree(files, &links::read(store, name)?.unwrap_or_default());
        // The further names of a file are not in the inventory, so its entry is found by its content.
        let by_content: BTreeMap<_, &Written> = written.iter().map(|it| (&it.file.hash, it)).collect();
        let by_path: BTreeMap<_, &Written> = written.iter().map(|it| (it.file.path.as_str(), it)).collect();
        let has_modes = store.metadata(&path_of(name, KEPT_MANIFEST))?.is_none();
        let mut earlier = BTreeMap::new();
        for (path, item) in leftovers::read(store, name)? {
            let place = path_of(name, &path);
            let found = if removal == Removal::Allowed || coming.contains_key(&path) {
                leftovers::examine(store, &place, &item)?
            } else if inventory::look(store, &place)?.is_some() {
                // It stays whatever it holds.
                Found::Intact(None)
            } else {
                Found::Missing
            };
            earlier.insert(path, Earlier { item, found, is_leftover: true });
        }
        let seen: Vec<_> = glance(store, name, sent.keys().map(String::as_str)).take(sent.len()).collect();
        for ((path, (item, _)), seen) in sent.into_iter().zip(seen) {
            let place = path_of(name, &path);
            let (metadata, mode) = match seen {
                Some((metadata, mode)) => (Some(metadata), has_modes.then_some(mode)),
                None => (inventory::look(store, &place)?, None),
            };
            let is_intact = match (&item, &metadata) {
                (Item::File(_, hash), Some(metadata)) => {
                    by_path.get(&*path).or(by_content.get(hash)).and_then(|written| written.matches(metadata))
                }
                (Item::Folder, Some(metadata)) => Some(metadata.kind == Kind::Dir),
                _ => None,
            };
            let found = match is_intact {
                Some(true) => Found::Intact(mode),
                Some(false) => Found::Altered,
                None => leftovers::examine(store, &place, &item)?,
            };
            earlier.insert(path, Earlier { item, found, is_leftover: false });
        }
        Ok(earlier)
    }

    /// The saved attributes of the unfinished download of `manifest` for the folder `name`.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    #[doc(hidden)]
    pub fn paused_attributes(&self, name: &str, manifest: &Manifest) -> Result<Option<Attributes>, TransactionError> {
        layout::check_name(name)?;
        let bytes = read_all(&self.store, &Work::new(Area::Get, name).attributes(), MANIFEST_BYTES_MAX as u64)?;
        Ok(bytes.and_then(|bytes| Attributes::decode(&bytes, manifest)))
    }

    /// Applies the `attributes` of a repeat of the intact sending in the folder `name`, which has `receipt`. Returns the
    /// changes, or `None` if the repeat has leftovers to remove and so must replace the folder.
    ///
    /// # Errors
    /// The name is not valid, the package is busy, or the disk fails.
    #[doc(hidden)]
    pub fn repeat(
        self: &Arc<Self>,
        name: &str,
        receipt: &Receipt,
        attributes: &Attributes,
    ) -> Result<Option<Changes>, TransactionError> {
        layout::check_name(name)?;
        let mut kept = 0;
        for (path, item) in leftovers::read(&self.store, name)? {
            let found = inventory::look(&self.store, &path_of(name, &path))?;
            if found.is_some_and(|found| (found.kind == Kind::Dir) == (item == Item::Folder)) {
                if attributes.removal() == Removal::Allowed {
                    return Ok(None);
                }
                kept += u32::from(item != Item::Folder);
            }
        }
        let before = receipt.attributes.as_ref();
        let (old, new) = (before.and_then(Attributes::terms), attributes.terms());
        if new.is_some_and(|new| old.is_none_or(|old| old.source != new.source)) && self.read_only.is_none() {
            // The same files come from another path now, which is their source from here on.
            let _claim = self.claim(name, "a check")?;
            let receipt = Receipt { attributes: Some(attributes.clone()), ..receipt.clone() };
            replace_file(&self.store, &path_of(name, RECEIPT), &receipt.encode())?;
        }
        let modes = self.apply_exact(name, &receipt.manifest, attributes)?;
        // The sender may not have heard the outcome, as after a restart.
        if old == new
            && let Some(changes) = before.and_then(|before| before.changes)
        {
            return Ok(Some(changes));
        }
        let has_modes = self.store.metadata(&path_of(name, KEPT_MANIFEST))?.is_none();
        Ok(Some(Changes { kept, ..if has_modes { modes } else { Changes::default() } }))
    }
}

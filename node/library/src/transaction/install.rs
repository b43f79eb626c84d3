//! Install, uninstall and removal of packages that are in place.
//!
//! The *intent* is an operation's commit record. `new/` and `old/` hold the incoming and the outgoing version in its work folder.

use std::sync::Arc;

use super::{
    Area, Cancel, Claim, Depth, Intent, Library, Listing, PACKAGE_MARKER, Recovery, Report, TransactionError, Work,
    carry, home, intent::Target, inventory, layout,
};
use crate::{
    manifest::PackageId,
    store::{Store, create_dirs, path_of, sync_tree, write_new},
    unpack::{self, Limits, StoreSource, Unpacker},
};

impl<S: Store> Library<S> {
    /// Unpacks a package into its `local/`. An earlier installation by this library is replaced once the new one is
    /// durable. Users' files stay. Reports which existing files were kept, renamed or removed.
    ///
    /// # Errors
    /// The package is missing or busy, `local/` is not this library's, unpacking fails or is cancelled, or the disk is
    /// full or fails. Nothing has changed then, unless the disk failed after the commit, in which case recovery
    /// finishes the install.
    pub fn install(
        self: &Arc<Self>,
        name: &str,
        package: PackageId,
        unpacker: (&dyn Unpacker, Limits),
        cancel: &Cancel,
    ) -> Result<Report, TransactionError> {
        let claim = self.claim(name, "an install")?;
        if !self.is_complete(name)? {
            return Err(TransactionError::NoPackage(name.to_owned()));
        }
        let old = self.installed_or_foreign(name)?;
        let mut remarks = Vec::new();
        let report = claim.run(&Intent { target: Target::Installed, old, new: Some(package) }, |work| {
            remarks = self.unpack_into(&self.source(name)?, &work.fresh(), (name, package), unpacker, cancel)?;
            self.check_installed(name, unpacker, cancel)?;
            Ok(self.link_installed(work, &layout::local(name), &work.fresh())?)
        })?;
        Ok(Report { remarks, ..report })
    }

    /// A dry run of installing the package `name`; writes nothing. Returns notes on the archives that would stay packed.
    ///
    /// # Errors
    /// The errors of [`Library::install`] that are caused by the package.
    pub fn try_install(
        &self,
        name: &str,
        (unpacker, limits): (&dyn Unpacker, Limits),
        cancel: &Cancel,
    ) -> Result<Vec<String>, TransactionError> {
        Ok(unpack::list(&self.source(name)?, unpacker, limits, cancel)?.remarks)
    }

    /// Hashes the installed files before they are replaced, to find edits that left the modification time unchanged.
    pub(super) fn check_installed(
        &self,
        name: &str,
        unpacker: (&dyn Unpacker, Limits),
        cancel: &Cancel,
    ) -> Result<(), TransactionError> {
        self.take_inventory(name, unpacker, cancel)?;
        self.audit_installed(name, Depth::Content, i128::MIN, &mut |_| !cancel.is_cancelled()).map(drop)
    }

    /// The files that users have added or changed in `local/`. With `in_package`,
    /// also those in the rest of the package's folder.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    pub fn users_files(&self, name: &str, in_package: bool) -> Result<Listing, TransactionError> {
        let mut listing = Listing::default();
        if in_package && self.owned(name)?.is_some() {
            carry::list_users_files(&self.store, name, "", &mut listing)?;
        }
        if self.installed(name)?.is_some() || self.is_kept(&layout::local(name))? {
            carry::list_users_files(&self.store, &layout::local(name), layout::INSTALLED_DIR, &mut listing)?;
        }
        Ok(listing)
    }

    /// The files to install from a package. For a fetched package, files that users added are left out.
    pub(super) fn source(&self, name: &str) -> Result<StoreSource<'_, S>, TransactionError> {
        Ok(match self.receipt(name)? {
            Some(receipt) => StoreSource::of_manifest(&self.store, name, &receipt.manifest),
            None => StoreSource::new(&self.store, name)?,
        })
    }

    /// Removes a package's installation. The files that users have added or changed stay.
    ///
    /// # Errors
    /// Nothing is installed, or the installation is not this library's; the package is busy; or the disk fails. After a
    /// disk failure past the commit, recovery finishes the uninstall.
    pub fn uninstall(self: &Arc<Self>, name: &str) -> Result<(), TransactionError> {
        self.remove_installed(name, |work| Ok(create_dirs(&self.store, &work.fresh())?))
    }

    /// As [`Library::uninstall`], but also deletes the users' files.
    ///
    /// # Errors
    /// As [`Library::uninstall`].
    pub fn purge_installed(self: &Arc<Self>, name: &str) -> Result<(), TransactionError> {
        self.remove_installed(name, |_| Ok(()))
    }

    fn remove_installed(
        self: &Arc<Self>,
        name: &str,
        prepare: impl FnOnce(&Work) -> Result<(), TransactionError>,
    ) -> Result<(), TransactionError> {
        let claim = self.claim(name, "an uninstall")?;
        let old = self.installed_or_foreign(name)?;
        let old = Some(old.ok_or_else(|| TransactionError::NotInstalled(name.to_owned()))?);
        claim.run(&Intent { target: Target::Installed, old, new: None }, prepare).map(drop)
    }

    /// Removes a package that this library has fetched, and its installation. The files that users have added or changed stay.
    ///
    /// # Errors
    /// The package is missing or busy, it or its installation is not this library's, or the disk fails. After a disk
    /// failure past the commit, recovery finishes the removal.
    pub fn remove(self: &Arc<Self>, name: &str) -> Result<(), TransactionError> {
        self.remove_package(name, |work| Ok(create_dirs(&self.store, &work.fresh())?))
    }

    /// As [`Library::remove`], but also deletes the users' files.
    ///
    /// # Errors
    /// As [`Library::remove`].
    pub fn purge(self: &Arc<Self>, name: &str) -> Result<(), TransactionError> {
        self.remove_package(name, |_| Ok(()))
    }

    fn remove_package(
        self: &Arc<Self>,
        name: &str,
        prepare: impl FnOnce(&Work) -> Result<(), TransactionError>,
    ) -> Result<(), TransactionError> {
        let claim = self.claim(name, "a removal")?;
        let old = self.package_or_foreign(name)?;
        let old = Some(old.ok_or_else(|| TransactionError::NoPackage(name.to_owned()))?);
        claim.run(&Intent { target: Target::Package, old, new: None }, prepare).map(drop)
    }

    /// The package that this library has installed in `name`. `None` if nothing is installed.
    pub(super) fn installed_or_foreign(&self, name: &str) -> Result<Option<PackageId>, TransactionError> {
        self.owned_or_foreign(&layout::local(name), layout::INSTALLED_MARKER)
    }

    /// The package that this library has put in `name`; `None` if the folder is missing. Fails if the folder or its
    /// installation is not this library's.
    pub(super) fn package_or_foreign(&self, name: &str) -> Result<Option<PackageId>, TransactionError> {
        let owned = self.owned_or_foreign(name, PACKAGE_MARKER)?;
        if owned.is_some() {
            self.installed_or_foreign(name)?;
        }
        Ok(owned)
    }

    fn owned_or_foreign(&self, dir: &str, marker: &str) -> Result<Option<PackageId>, TransactionError> {
        if self.store.metadata(dir)?.is_none() || self.is_kept(dir)? {
            return Ok(None);
        }
        let owned = self.marker(dir, marker)?;
        owned.map(Some).ok_or_else(|| TransactionError::NotOwned(dir.to_owned()))
    }

    /// Unpacks the package of the folder `name` into a new folder, and syncs all of that except its own name. Returns
    /// the unpacker's remarks.
    pub(super) fn unpack_into(
        &self,
        from: &StoreSource<'_, S>,
        into: &str,
        (name, package): (&str, PackageId),
        (unpacker, limits): (&dyn Unpacker, Limits),
        cancel: &Cancel,
    ) -> Result<Vec<String>, TransactionError> {
        create_dirs(&self.store, into)?;
        let unpack::Outcome { files, remarks } =
            unpack::unpack_from(&self.store, from, into, unpacker, limits, cancel)?;
        inventory::create(&self.store, into, files)?;
        let marker = layout::marker(self.id, package);
        write_new(&self.store, &path_of(into, layout::INSTALLED_MARKER), marker.as_bytes())?;
        home::write(&self.store, into, name)?;
        sync_tree(&self.store, into)?;
        Ok(remarks)
    }
}

impl<S: Store> Claim<S> {
    /// Runs a transaction: prepare, commit, finish. A failure before the commit is rolled back.
    fn run(
        &self,
        intent: &Intent,
        prepare: impl FnOnce(&Work) -> Result<(), TransactionError>,
    ) -> Result<Report, TransactionError> {
        let (library, work) = (&self.library, Work::new(Area::Do, &self.name));
        let attempt = || {
            work.create(&library.store)?;
            prepare(&work)?;
            library.store.sync_dir(&work.dir)?;
            library.decide(&work, *intent)
        };
        attempt().or_else(|error| match library.recover_work(&work) {
            Ok(Some(Recovery::Finished(_))) => Ok(Report::default()),
            _ => Err(error),
        })
    }
}

//! Jobs on a package that is already on this node: verifying it, and repairing the files that differ.
//!
//! An *audit* compares the files with the saved manifest. The installed files of a package are in its subfolder `local/`.

use std::sync::Arc;

use banyan_library::{
    ReceivedFolder,
    manifest::Manifest,
    transaction::{Audit, Depth, Report},
};

use crate::library::{
    error::LibraryError,
    jobs::{Job, Phase},
    packages::{Content, Local, Root, differences, list_paths, now_ns, unpacker},
    receiver::Receiver,
};

/// The result of checking the local copy of a package that a job is to fetch.
enum Finding {
    /// Nothing needs to be done. Holds a note about files that the user has edited, if any.
    Fine(Option<String>),
    /// The package must be installed. Holds the differences that make a reinstall necessary, if any.
    Install(Option<String>),
    Damaged(Local),
}

impl Receiver {
    /// Fetches the job's package, or repairs the local copy. Installs the package if `install` is set; an existing
    /// installation is repaired in any case.
    pub(in crate::library::receiver) async fn fetch_or_repair(
        self: &Arc<Self>,
        job: &Arc<Job>,
        install: bool,
    ) -> Result<(), LibraryError> {
        self.packages.check_folders(true).await;
        // The folder may have been deleted a moment ago.
        let here = self.packages.find_local(job.package).ok().filter(|(root, folder, _)| !root.forget_if_gone(folder));
        // A transfer can be installed only while it lies here as a package: see `legacy`.
        let is_package = here.as_ref().is_some_and(|(_, _, local)| matches!(local.content, Content::Fetched(..)));
        // Fetching the whole folder again would undo later transfers of its parts, which only a sender may do.
        let is_users_request = job.pushed.is_none() && job.options.get().is_none();
        if is_users_request
            && !install
            && let Some((root, folder, Local { content: Content::Received(_, audit), .. })) = &here
            && !audit.is_damaged()
            && root.has_received_within(folder)
        {
            job.note([format!("{} is here already, with parts that were sent later", job.name)]);
            return Ok(());
        }
        if job.is_transfer() && !(install && is_package) {
            return self.receive(job, install).await;
        }
        let Some((root, folder, local)) = here else { return self.fetch(job, install, None).await };
        job.set_running(Phase::Checking);
        let bytes = local.entry().bytes;
        job.set_bytes(bytes, bytes);
        // If the push has `hold` set, the pushing peer decides when to install.
        let install_now = install && job.pushed.as_ref().is_none_or(|pushed| !pushed.hold);
        let checked = (Arc::clone(&root), folder.clone(), Arc::clone(job));
        let finding = self.cx.blocking(move || check(&checked.0, &checked.1, local, &checked.2, install_now)).await;
        self.packages.refresh();
        let title = format!("{} {}", job.name, job.version);
        match finding? {
            Finding::Fine(edited) => {
                let state = if install_now { "installed" } else { "here" };
                job.note([format!("{title} is {state} already")].into_iter().chain(edited));
                if job.pushed.is_some() {
                    let folder_lock = self.lock_folder_for(job, (&root, &folder)).await?;
                    self.run_program_for(job, (&root, &folder), folder_lock).await?;
                }
                Ok(())
            }
            Finding::Damaged(_) if job.is_transfer() => self.receive(job, install).await,
            Finding::Damaged(local) => self.fetch(job, install, Some(local)).await,
            Finding::Install(damage) => {
                job.set_running(Phase::Unpacking);
                let running = Arc::clone(job);
                let install = move |root: &Root| {
                    let done = root.library.install(&folder, running.package, unpacker(), &running.cancel);
                    root.refresh_record(&folder);
                    done
                };
                let report = root.operate(&self.cx, install).await;
                self.packages.refresh();
                let lead = damage.map(|damage| format!("mended {title}: {damage}"));
                job.note_outcome(lead, &report?);
                Ok(())
            }
        }
    }
}

impl Job {
    /// Sets the job's note from `report`, if there is anything to report. `lead` replaces the default first clause.
    pub(crate) fn note_outcome(&self, lead: Option<String>, report: &Report) {
        if lead.is_some() || *report != Report::default() {
            let lead = lead.unwrap_or_else(|| format!("{} {} {}", self.kind.past_tense(), self.name, self.version));
            self.note([lead].into_iter().chain(report.clauses()));
        }
    }
}

/// Checks the local copy and its installation for damage. Blocks.
fn check(root: &Root, folder: &str, local: Local, job: &Job, install: bool) -> Result<Finding, LibraryError> {
    let mut keep_going = |_| !job.cancel.is_cancelled();
    let is_copy = !matches!(local.content, Content::Authored(..));
    let local = if is_copy { root.audit(folder, job.package, Depth::Times, &mut keep_going)? } else { local };
    if local.intact_manifest().is_none() {
        return Ok(Finding::Damaged(local));
    }
    let damage = match root.library.installed(folder)? {
        Some(installed) if installed == job.package => {
            match audit_installed(root, folder, job, Depth::Times, &mut keep_going)? {
                Some(audit) if audit.is_damaged() => differences(&audit.missing, &audit.changed, "local/"),
                audit => return Ok(Finding::Fine(audit.as_ref().and_then(edited_note))),
            }
        }
        _ if install => None,
        _ => return Ok(Finding::Fine(None)),
    };
    // Silent corruption must not spread to `local/`.
    let local = if is_copy { root.audit(folder, job.package, Depth::Content, &mut keep_going)? } else { local };
    Ok(if local.intact_manifest().is_some() { Finding::Install(damage) } else { Finding::Damaged(local) })
}

/// Compares `local/` with the record of the installed files; `None` if there is no such record. Blocks.
fn audit_installed(
    root: &Root,
    folder: &str,
    job: &Job,
    depth: Depth,
    progress: &mut dyn FnMut(u64) -> bool,
) -> Result<Option<Audit>, LibraryError> {
    let is_whole = root.packages().get(folder).is_some_and(|local| local.intact_manifest().is_some());
    if is_whole && root.library.installed(folder)? == Some(job.package) {
        root.add_missing_inventory(folder, &job.cancel)?;
    }
    Ok(root.library.audit_installed(folder, depth, now_ns(), progress)?)
}

/// A note that lists the installed settings files that the user has edited, if any.
fn edited_note(installed: &Audit) -> Option<String> {
    list_paths("you have changed the settings", &installed.edited, "local/")
}

/// Rereads a package and its installed files. The error lists the files that differ. Blocks.
pub(crate) fn verify(root: &Root, folder: &str, local: &Local, job: &Job) -> Result<(), LibraryError> {
    let (total, mut bytes) = (job.view().bytes_total, 0);
    let mut progress = |more| {
        if more > 0 {
            bytes += more;
            job.set_bytes(bytes.min(total), total);
        }
        !job.cancel.is_cancelled()
    };
    let in_package = match &local.content {
        Content::Authored(manifest, ..) => {
            root.hash_again(folder, &mut progress).map(|found| compare(manifest, &found))
        }
        Content::Received(received, _) => verify_with_parts(root, received, &mut progress),
        _ => root.audit(folder, job.package, Depth::Content, &mut progress).map(|local| local.damage()),
    };
    if job.cancel.is_cancelled() {
        return Err(LibraryError::Cancelled);
    }
    let in_package = in_package?;
    let installed =
        if local.installed { audit_installed(root, folder, job, Depth::Content, &mut progress)? } else { None };
    let in_local = installed.as_ref().and_then(|audit| differences(&audit.missing, &audit.changed, "local/"));
    let edited = installed.as_ref().and_then(edited_note);
    if in_package.is_none() && in_local.is_none() {
        let unknown =
            (local.installed && installed.is_none()).then(|| "local/ has no record to compare it with".to_owned());
        if let Some(remark) = edited.or(unknown) {
            job.note([format!("verified {} {}", job.name, job.version), remark]);
        }
        return Ok(());
    }
    let is_authors = in_package.is_some() && matches!(local.content, Content::Authored(..));
    let clauses: Vec<String> = [in_package, in_local, edited].into_iter().flatten().collect();
    let text = format!("{} is changed or damaged: {}", root.path.join(folder).display(), clauses.join("; "));
    Err(if is_authors { LibraryError::BadPackage(text) } else { LibraryError::Damaged(text) })
}

/// Rereads the files of `whole` and of its parts, and describes those that differ. Blocks.
fn verify_with_parts(
    root: &Root,
    whole: &ReceivedFolder,
    progress: &mut dyn FnMut(u64) -> bool,
) -> Result<Option<String>, LibraryError> {
    let mut clauses: Vec<String> = verify_received(root, whole, progress)?.into_iter().collect();
    for (top, part) in root.received_within(&whole.location.top) {
        if part.is_part_of((&whole.location, Some(whole)), &top)
            && let Some(damage) = verify_received(root, &part, progress)?
        {
            clauses.push(format!("in its part {top}: {damage}"));
        }
    }
    Ok((!clauses.is_empty()).then(|| clauses.join("; ")))
}

/// Rereads the files of `received`, and describes those that differ. Blocks.
fn verify_received(
    root: &Root,
    received: &ReceivedFolder,
    progress: &mut dyn FnMut(u64) -> bool,
) -> Result<Option<String>, LibraryError> {
    let verified = Arc::new(root.library.verify_received(received, progress)?);
    let unread = || LibraryError::Io(format!("{} cannot be read", received.location.top));
    Ok(root.set_received(verified, false).ok_or_else(unread)?.damage())
}

/// Lists the files in which `found` differs from `known`; `None` if none differs.
fn compare(known: &Manifest, found: &Manifest) -> Option<String> {
    let only_in = |one: &Manifest, other: &Manifest| -> Vec<String> {
        one.files().iter().filter(|file| other.file(&file.path).is_none()).map(|file| file.path.to_string()).collect()
    };
    let changed = known.files().iter().filter(|file| found.file(&file.path).is_some_and(|now| now != *file));
    let changed: Vec<String> = changed.map(|file| file.path.to_string()).collect();
    let clauses = [differences(&only_in(known, found), &changed, ""), list_paths("new", &only_in(found, known), "")];
    let clauses: Vec<String> = clauses.into_iter().flatten().collect();
    (!clauses.is_empty()).then(|| clauses.join("; "))
}

//! Saving the address book and the measured uplink: rarely, and without blocking the core task.

use std::time::{Duration, Instant};

use banyan_proto::mesh::AddressBook;
use banyan_system::{BlockingHandle, logging, spawn_blocking, state_file::StateFile};

use super::Core;

/// `(minimum, maximum)` of the interval between saves. Within these bounds, the interval equals the node's uptime. So the
/// addresses of a new mesh survive a power cut, and a long-running node writes rarely.
const SAVE_INTERVAL: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));

/// The address book, its file, and the state of saving it.
#[derive(Debug)]
pub(crate) struct AddressBookSaver {
    book: AddressBook,
    file: StateFile,
    next_save: Instant,
    writing: Option<BlockingHandle<()>>,
}

impl AddressBookSaver {
    pub(crate) fn new(book: AddressBook, file: StateFile, now: Instant) -> Self {
        Self { book, file, next_save: now + SAVE_INTERVAL.0, writing: None }
    }

    pub(super) const fn book(&self) -> &AddressBook {
        &self.book
    }

    pub(super) const fn next_save(&self) -> Instant {
        self.next_save
    }
}

impl Core {
    /// Writes the book and the measured uplink, if they have changed.
    pub(super) fn save_book(&mut self, now: Instant) {
        let Some(saver) = &mut self.book_saver else { return };
        saver.next_save = now + now.saturating_duration_since(self.started).clamp(SAVE_INTERVAL.0, SAVE_INTERVAL.1);
        if saver.writing.as_ref().is_some_and(|writing| !writing.is_finished()) {
            return; // a slow disk
        }
        let links = &self.links;
        let reached = |peer: &_| links.get(peer)?.dialled.as_ref().map(ToString::to_string);
        let mut files = Vec::new();
        if self.mesh.refresh_book(&mut saver.book, reached) {
            files.push(("the addresses of peers", saver.file.clone(), saver.book.to_text(&self.mesh.config().mesh)));
        }
        if let Some((file, text)) = self.mesh.lasting_uplink().and_then(|rate| self.uplinks.note(rate)) {
            files.push(("the measured uplink", file, text));
        }
        if files.is_empty() {
            return;
        }
        saver.writing = Some(spawn_blocking(move || {
            for (what, file, text) in files {
                if let Err(error) = file.write(text.as_bytes()) {
                    logging::warn!(%error, path = %file.path().display(), "cannot store {what}; is the disk full?");
                }
            }
        }));
    }

    /// Saves the book at shutdown, for the next start.
    pub(super) async fn save_book_at_shutdown(&mut self) {
        for _ in 0..2 {
            // A write that is in progress may hold outdated addresses, so wait for it and save again.
            if let Some(writing) = self.book_saver.as_mut().and_then(|saver| saver.writing.take()) {
                let _ = writing.await;
            }
            self.save_book(Instant::now());
        }
    }
}

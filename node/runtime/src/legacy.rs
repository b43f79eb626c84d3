//! Readers for the file formats that earlier releases stored.
//!
//! Up to version 0.4, a subscriber's position file has no digest. The field is optional, and needs no reader here.

use banyan_proto::mesh::AddressBook;
use serde::{Deserialize, Serialize};

use crate::{
    logfile::{
        FileId, Fingerprint,
        journal::{Journal, Publication, Role, Stretch},
    },
    state::members::SavedMembers,
};

/// Whether a node without the file `members` had joined a mesh. Version 0.4 has not stored that, but its address book shows
/// that it had peers.
pub(crate) fn had_joined(saved: &SavedMembers, book: &AddressBook) -> bool {
    saved.saved_ms == 0 && book.contacts().next().is_some()
}

/// The whole position file of a log's publisher in version 0.4. That version had no entries for files, and treated the rotated
/// files up to a date as read.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Position {
    publication: Option<Publication>,
    repeats: Option<(u64, u64)>,
    next: u64,
    inode: u64,
    modified_ns: u64,
    stretches: Vec<StoredStretch>,
}

#[derive(Debug, Serialize, Deserialize)]
struct StoredStretch {
    lines: u64,
    inode: u64,
    head: Fingerprint,
    start: u64,
    end: Fingerprint,
    joins: bool,
}

impl From<Position> for Journal {
    fn from(Position { publication, repeats, next, inode, modified_ns, stretches }: Position) -> Self {
        let current = Some(FileId { inode, born_ns: 0 });
        let mut journal =
            Self { publication, repeats, next, current, earlier_until_ns: Some(modified_ns), ..Self::default() };
        for StoredStretch { lines, inode, head, start, end, joins } in stretches {
            match journal.files.last_mut() {
                Some(last) if last.head == head && last.end.end() == start => last.end = end,
                last => {
                    if let Some(last) = last {
                        last.is_done = true;
                        // That version has warned of an incomplete line when it left the file.
                        last.is_torn = true;
                    }
                    let entry = journal.new_entry(Role::Part, FileId { inode, born_ns: 0 }, [head, head, end]);
                    journal.files.push(entry);
                }
            }
            journal.stretches.push(Stretch { file: journal.entered, lines, start, end, joins });
        }
        journal
    }
}

//! The library: packages that every node can fetch from every other node, in pieces that are verified one by one.
//!
//! A package is a folder. Its [`manifest`] lists every file with size, mode and hashes. The hash of the manifest is the
//! package's id, so the id determines every byte. Files travel in [`piece`]s of up to 1 MiB, with
//! [`compression`]. What arrives is verified against the manifest before it is written.
//! [`path`] says which names a file may have.
//!
//! Each node lists the packages that it offers in its [`catalog`], and merges the catalogs of all others. A
//! [`download`] requests missing pieces from many sources at once. [`serve`] shares the uplink among the requesting
//! peers. [`push`] gives different pieces to different peers, so that the source uploads a package about once for any
//! number of targets.
//!
//! Nothing here does IO or looks at a clock. Programs depend on `banyan-node`.

pub mod answer;
pub mod attributes;
pub mod author;
mod batches;
pub mod bitfield;
pub mod cancel;
pub mod catalog;
pub mod cbor;
mod changes;
pub mod compression;
pub mod download;
mod excludes;
mod file_set;
pub mod journal;
mod link_list;
mod link_paths;
pub mod manifest;
mod options;
pub mod path;
pub mod piece;
pub mod push;
mod records;
pub mod reorder;
mod repositories;
mod rolling_checksum;
pub mod scan;
pub mod serve;
mod shared;
pub mod store;
mod target;
pub mod transaction;
mod transfer;
pub mod unpack;
pub mod version_file;
pub mod wire;
pub mod write_mode;
pub use batches::SpaceNeed;
pub use changes::{Change, Changes, Removal, Terms};
pub use download::ring::FOLLOWED;
pub use download::seeders::{CongestedSeeders, Swarm};
pub use download::topology::{Position, Topology};
pub use excludes::{Excludes, NameRules, TooManyRules};
pub use file_set::FileSet;
pub use link_list::{LINK_LIST, LINK_LIST_BYTES_MAX, LINKS_DIR, Link, LinkList, is_taken, nested_path, substitute};
pub use link_paths::{PathEntry, resolves};
pub use options::{INLINE_LINK_LIST_BYTES_MAX, TransferOptions};
pub use path::fold;
pub use piece::{hash_piece, hashes_of_pieces};
pub use records::{
    Body, KnownReceiver, Location, MissedTransfer, Record, SignedRecord, Signer, StandingTransfer, Withdrawal,
    description::{Description, DescriptionId, Permits},
    duties::{Duty, DutyState, Report, Task},
    table::{Buckets, REMEMBERED_S, TABLE_BYTES_MAX, Table},
};
pub use rolling_checksum::{ANCHOR_BYTES, Versions, anchor, search};
pub use store::{
    Status, checked_path,
    conformance::check as check_store,
    ops::{data_ranges, is_zero},
    raw_names,
};
pub use target::Target;
pub use transaction::download::writing::{PieceWrite, SyncStep, Synced, Verified, Written};
pub use transaction::received::{
    Applied, Effects, FolderLocation, FoundFiles, FreedSpace, GeneratedFiles, HashCache, InnerFolders, ReceivedFolder,
    Unfetched, Update, old_name,
};
pub use transfer::{
    Sender, Subject, TransferName,
    audience::{Audience, Availability, Known, Names},
    limit::{Resource, Usage},
    receiver_state::{AfterAttempt, BeforePlan, DiskSpace, PausedDownload, ReceiverState, SpaceDemand, Work},
    recipient::{NO_LIBRARY, Outcome, Recipient, SUPERSEDED},
    rounds::{Condition, Ending, Rounds, Step},
    summary::{SUMMARIES_MAX, Summary},
    target_table::{Signal, TARGETS_MAX, TargetTable},
};
pub use wire::{Place, Platform, PushReport, Query};

//! Methods of released types for the other crates of this workspace only. They may change in any release.
//!
//! They are in traits, so that programs do not see them. Each calls the private method of the same name.

use std::path::{Path, PathBuf};

use banyan_gossip::PeerId;
use banyan_library::{catalog::AllowList, push::Accept};
use banyan_proto::views::{library::JobView, sending::JobReport};
use futures::future::BoxFuture;
use tokio::sync::mpsc;

use crate::library::{
    Errand, FolderState, Library, LibraryError, Order, RemoveRecording,
    port::{LibraryHandle, Port},
};

/// More methods of [`Library`].
pub trait LibraryExt {
    /// Opens the folders, starts the tasks, and resumes interrupted downloads. The error names the folder at fault.
    fn start<'a>(
        me: PeerId,
        port: Port,
        places: (&'a [PathBuf], Option<&'a Path>),
        allow: AllowList,
        arrivals: (Accept, Option<PathBuf>, Option<PathBuf>),
    ) -> BoxFuture<'a, Result<(Library, LibraryHandle), (PathBuf, LibraryError)>>;

    /// The digest for this node's first row; `None` if it shares no folder. The catalog is still empty then, but peers must not
    /// take the node for one without a library.
    fn first_digest(&self) -> Option<banyan_gossip::LibraryDigest>;

    /// Each shared folder with its state. Touches no disk.
    fn folder_states(&self) -> Vec<(PathBuf, FolderState)>;

    /// Whether any folder has been shared since the node started.
    fn is_used(&self) -> bool;

    /// Lets `remove` delete this node's recordings.
    fn set_recorder(&self, remove: RemoveRecording);

    /// One job, with what it has changed at each receiver if it is a sending.
    fn report(&self, id: u64) -> Result<JobReport, LibraryError>;

    /// Hashes what `order` lists, and begins to push it. The job outlives the caller. Files that this node cannot open
    /// are asked for on `command`. Dropping the future stops the hashing.
    ///
    /// # Errors
    /// The source cannot be read or has changed, no node is meant, or the same name is kept on offer for other nodes.
    fn send(
        &self,
        order: Order,
        command: mpsc::Sender<Errand>,
    ) -> impl Future<Output = Result<JobView, LibraryError>> + Send;

    /// Stops counting the nodes that `choices` select, and that are off, among those that are meant. Returns their names.
    ///
    /// # Errors
    /// A choice selects no node that is off, or the data directory cannot be written.
    fn retire(&self, choices: &[String]) -> impl Future<Output = Result<Vec<String>, LibraryError>> + Send;
}

impl LibraryExt for Library {
    // A future is compiled in the crate that awaits it, with all that it spawns. The box keeps the library's tasks in this one.
    #[inline(never)]
    fn start<'a>(
        me: PeerId,
        port: Port,
        places: (&'a [PathBuf], Option<&'a Path>),
        allow: AllowList,
        arrivals: (Accept, Option<PathBuf>, Option<PathBuf>),
    ) -> BoxFuture<'a, Result<(Library, LibraryHandle), (PathBuf, LibraryError)>> {
        Box::pin(Self::start(me, port, places, allow, arrivals))
    }

    fn first_digest(&self) -> Option<banyan_gossip::LibraryDigest> {
        Self::first_digest(self)
    }

    fn folder_states(&self) -> Vec<(PathBuf, FolderState)> {
        Self::folder_states(self)
    }

    fn is_used(&self) -> bool {
        Self::is_used(self)
    }

    fn set_recorder(&self, remove: RemoveRecording) {
        Self::set_recorder(self, remove);
    }

    fn report(&self, id: u64) -> Result<JobReport, LibraryError> {
        Self::report(self, id)
    }

    fn send(
        &self,
        order: Order,
        command: mpsc::Sender<Errand>,
    ) -> impl Future<Output = Result<JobView, LibraryError>> + Send {
        Self::send(self, order, command)
    }

    fn retire(&self, choices: &[String]) -> impl Future<Output = Result<Vec<String>, LibraryError>> + Send {
        Self::retire(self, choices)
    }
}

//! The context that all parts of the library share: the node's id, the channel to the core task, and the spawning of tasks.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Instant,
};

use banyan_gossip::PeerId;
use banyan_system::{BlockingHandle, pace::SharedPace};
use futures::future::BoxFuture;
use tokio::{
    runtime::Handle,
    sync::{SetOnce, mpsc},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    error::LibraryError,
    meters::Meters,
    port::{IncomingStream, LibraryHandle, Port},
};

/// The library's access to its node. It holds no state of the library.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) me: PeerId,
    pub(crate) port: Port,
    pub(crate) data_dir: Option<PathBuf>,
    /// Cancelled when the node stops.
    pub(crate) stop: CancellationToken,
    pub(crate) pace: SharedPace,
    pub(crate) meters: Arc<Meters>,
    /// In tests: tampers with the responses to peers.
    #[cfg(feature = "fault-injection")]
    pub(crate) hooks: super::fault_injection::Hooks,
    tasks: TaskTracker,
    runtime: Handle,
    /// Set once a folder has been shared, or anything sent. Until then the library runs no background task.
    used: SetOnce<()>,
}

impl Context {
    /// A context on the current runtime.
    pub(crate) fn new(me: PeerId, port: Port, data_dir: Option<&Path>) -> Self {
        Self {
            me,
            port,
            data_dir: data_dir.map(Path::to_owned),
            stop: CancellationToken::new(),
            pace: SharedPace::new(Instant::now()),
            meters: Arc::default(),
            #[cfg(feature = "fault-injection")]
            hooks: super::fault_injection::Hooks::default(),
            tasks: TaskTracker::new(),
            runtime: Handle::current(),
            used: SetOnce::new(),
        }
    }

    /// The core task's handle, which passes the streams of peers to `incoming`.
    pub(crate) fn handle(&self, incoming: mpsc::Sender<IncomingStream>) -> LibraryHandle {
        LibraryHandle { incoming, stop: self.stop.clone(), tasks: self.tasks.clone(), pace: self.pace.clone() }
    }

    /// Starts a task on the node's runtime. The library waits for it when it stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn_on(Box::pin(task) as BoxFuture<'static, ()>, &self.runtime);
    }

    /// Runs `task` from the library's first use until the node stops.
    pub(crate) fn spawn_background(self: &Arc<Self>, task: BoxFuture<'static, ()>) {
        let cx = Arc::clone(self);
        self.spawn(async move {
            let run = async {
                cx.used.wait().await;
                task.await;
            };
            cx.stop.run_until_cancelled(run).await;
        });
    }

    /// Lets the background tasks run, unless they do already.
    pub(crate) fn activate(&self) {
        let _ = self.used.set(());
    }

    pub(crate) fn is_used(&self) -> bool {
        self.used.initialized()
    }

    pub(crate) fn spawn_blocking<T: Send + 'static>(
        &self,
        act: impl FnOnce() -> T + Send + 'static,
    ) -> BlockingHandle<T> {
        BlockingHandle::new(act, |work| self.tasks.spawn_blocking_on(work, &self.runtime))
    }

    /// Runs `act` on a blocking thread, and returns its result.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        act: impl FnOnce() -> Result<T, LibraryError> + Send + 'static,
    ) -> Result<T, LibraryError> {
        let done = self.spawn_blocking(act).await;
        done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }
}

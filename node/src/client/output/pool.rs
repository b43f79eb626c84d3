//! A fixed number of threads for the outputs of many tracks.
//!
//! Calls that wait for the disk have threads of their own. So a write never queues behind the syncs of other tracks, and the file
//! system can commit several syncs together.

use std::{
    io,
    sync::{Arc, Mutex, mpsc},
    thread,
};

use banyan_system::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// The numbers of threads for writes, and for calls that wait for the disk.
const WRITE_THREADS: usize = 4;
pub(super) const SYNC_THREADS: usize = 12;

type Job = Box<dyn FnOnce() + Send>;

/// The kind of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    /// The call returns as soon as the system has the bytes.
    Write,
    /// The call waits for the disk.
    Sync,
}

/// The threads. Clones share them, and they end with the last clone.
#[derive(Debug, Clone)]
pub(crate) struct Pool {
    writes: Workers,
    syncs: Workers,
}

#[derive(Debug, Clone)]
struct Workers {
    jobs: mpsc::Sender<Job>,
    /// Has a permit for each idle thread.
    idle: Arc<Semaphore>,
}

/// An idle thread, reserved for one call.
#[derive(Debug)]
pub(crate) struct Reservation {
    jobs: mpsc::Sender<Job>,
    permit: OwnedSemaphorePermit,
}

impl Pool {
    pub(crate) fn start() -> io::Result<Self> {
        Ok(Self { writes: Workers::start(WRITE_THREADS)?, syncs: Workers::start(SYNC_THREADS)? })
    }

    /// Waits for a thread. Threads are granted in the order of the calls.
    pub(crate) async fn reserve(&self, work: Work) -> Reservation {
        let workers = if work == Work::Write { &self.writes } else { &self.syncs };
        let permit = Arc::clone(&workers.idle).acquire_owned().await.expect("nobody closes the semaphore");
        Reservation { jobs: workers.jobs.clone(), permit }
    }
}

impl Workers {
    fn start(threads: usize) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel::<Job>();
        let queue = Arc::new(Mutex::new(queue));
        for _ in 0..threads {
            let queue = Arc::clone(&queue);
            thread::Builder::new().spawn(move || {
                loop {
                    let Ok(job) = lock(&queue).recv() else { return };
                    job();
                }
            })?;
        }
        Ok(Self { jobs, idle: Arc::new(Semaphore::new(threads)) })
    }
}

impl Reservation {
    /// Makes the call. It runs to its end even if the result is no longer awaited.
    pub(crate) async fn run<T: Send + 'static>(self, call: impl FnOnce() -> T + Send + 'static) -> T {
        let (reply, result) = oneshot::channel();
        let Self { jobs, permit } = self;
        let job = move || {
            let _ = reply.send(call());
            drop(permit);
        };
        jobs.send(Box::new(job)).expect("the threads outlive the senders");
        result.await.expect("the call does not panic")
    }
}

//! The writer task of one output: executes its commands on its target, one at a time.

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_system::lock;
use futures::future::{BoxFuture, OptionFuture};
use tokio::{sync::mpsc, time::sleep};

use super::{
    Batch, Command, Reports, Target, WriteGate,
    pool::{Pool, Reservation, Work},
};
use crate::client::Outcome;

/// How long what is written may wait until it is [committed](Target::commit), and the pause before a failed write is repeated.
pub(super) const COMMIT_DELAY: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Writer {
    target: Arc<Mutex<dyn Target>>,
    reports: Reports,
    gate: WriteGate,
    /// `None` if the writer has a thread of its own, on which it may block.
    pool: Option<Pool>,
    /// Ends when the target is to be committed. Writes go on while it waits for a thread.
    next_commit: Option<BoxFuture<'static, Option<Reservation>>>,
}

enum Written {
    All,
    /// The write is to be repeated later.
    Nothing,
    GateClosed,
}

impl Writer {
    pub(super) fn new(target: impl Target, reports: Reports, gate: WriteGate, pool: Option<Pool>) -> Self {
        Self { target: Arc::new(Mutex::new(target)), reports, gate, pool, next_commit: None }
    }

    /// Returns what [`Target::finish`] does.
    pub(super) async fn run(mut self, commands: mpsc::Receiver<Command>) -> Outcome<bool> {
        lock(&self.target).begin(&self.reports);
        let result = self.execute(commands).await;
        self.reports.ended.cancel();
        let work = if lock(&self.target).has_uncommitted() { Work::Sync } else { Work::Write };
        self.call(work, |target| target.finish(result)).await
    }

    async fn execute(&mut self, mut commands: mpsc::Receiver<Command>) -> io::Result<()> {
        loop {
            self.schedule_commit();
            let command = tokio::select! {
                biased;
                Some(reserved) = OptionFuture::from(self.next_commit.as_mut()) => {
                    self.next_commit = None;
                    self.call_in(reserved, |target| target.commit()).await?;
                    continue;
                }
                command = commands.recv() => command,
            };
            match command {
                Some(Command::Write(batch)) => {
                    if !self.write(batch).await? {
                        return Ok(());
                    }
                }
                Some(Command::Commit(waiter)) => {
                    self.call(Work::Sync, |target| target.commit()).await?;
                    // A signal may have ended the wait.
                    let _ = waiter.send(());
                }
                Some(Command::Overlap(count, reply)) => {
                    let _ = reply.send(self.call(Work::Sync, move |target| target.overlap(count)).await);
                }
                Some(Command::Reopen) => self.call(Work::Sync, |target| target.reopen()).await?,
                None => return Ok(()),
            }
        }
    }

    fn schedule_commit(&mut self) {
        if !lock(&self.target).has_uncommitted() {
            self.next_commit = None;
        } else if self.next_commit.is_none() {
            let pool = self.pool.clone();
            self.next_commit = Some(Box::pin(async move {
                sleep(COMMIT_DELAY).await;
                Some(pool?.reserve(Work::Sync).await)
            }));
        }
    }

    /// Returns `false` if the gate is closed.
    async fn write(&mut self, batch: Batch) -> io::Result<bool> {
        let batch = Arc::new(batch);
        loop {
            let work = if lock(&self.target).commits_after(&batch) { Work::Sync } else { Work::Write };
            let (batch, reports, gate) = (Arc::clone(&batch), self.reports.clone(), self.gate.clone());
            match self.call(work, move |target| write(target, &batch, &reports, &gate)).await? {
                Written::All => return Ok(true),
                Written::GateClosed => return Ok(false),
                Written::Nothing => {
                    // A permit that is granted to the pending sync would stay unused for as long as the disk is full.
                    self.next_commit = None;
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    async fn call<T: Send + 'static>(
        &mut self,
        work: Work,
        call: impl FnOnce(&mut dyn Target) -> T + Send + 'static,
    ) -> T {
        let mut reserved = None;
        if let Some(pool) = &self.pool {
            // Writers that each hold one thread and wait for another could stop all syncs.
            if work == Work::Sync {
                self.next_commit = None;
            }
            reserved = Some(pool.reserve(work).await);
        }
        self.call_in(reserved, call).await
    }

    async fn call_in<T: Send + 'static>(
        &mut self,
        reserved: Option<Reservation>,
        call: impl FnOnce(&mut dyn Target) -> T + Send + 'static,
    ) -> T {
        let target = Arc::clone(&self.target);
        let call = move || call(&mut *lock(&target));
        match reserved {
            Some(reserved) => reserved.run(call).await,
            None => call(),
        }
    }
}

fn write(target: &mut dyn Target, batch: &Batch, reports: &Reports, gate: &WriteGate) -> io::Result<Written> {
    if !batch.bytes.is_empty() {
        target.wait_for_room();
    }
    // Whoever else has the lock is closing the gate.
    let Some(_is_open) = gate.0.try_lock().ok().filter(|is_open| **is_open) else { return Ok(Written::GateClosed) };
    Ok(if target.write(batch, reports)? { Written::All } else { Written::Nothing })
}

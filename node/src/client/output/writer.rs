//! The writer task of one output: executes its commands (orders) on its target, one at a time.

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_system::lock;
use futures::future::{BoxFuture, OptionFuture};
use tokio::{sync::mpsc, time::sleep};

use super::{
    Batch, Order, Reports, Target, WriteGate,
    pool::{Pool, Turn, Work},
};
use crate::client::Outcome;

/// How long what is written may wait until it is [settled](Target::settle), and the pause before a failed write is repeated.
pub(super) const SETTLE_DELAY: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Writer {
    target: Arc<Mutex<dyn Target>>,
    reports: Reports,
    valve: WriteGate,
    /// `None` if the writer has a thread of its own, on which it may block.
    pool: Option<Pool>,
    /// Ends when the target is to be settled. Writes go on while it waits for its turn.
    settling: Option<BoxFuture<'static, Option<Turn>>>,
}

enum Written {
    All,
    /// The write is to be repeated later.
    Nothing,
    ValveClosed,
}

impl Writer {
    pub(super) fn new(target: impl Target, reports: Reports, valve: WriteGate, pool: Option<Pool>) -> Self {
        Self { target: Arc::new(Mutex::new(target)), reports, valve, pool, settling: None }
    }

    /// Returns what [`Target::finish`] does.
    pub(super) async fn run(mut self, orders: mpsc::Receiver<Order>) -> Outcome<bool> {
        lock(&self.target).begin(&self.reports);
        let result = self.obey(orders).await;
        self.reports.ended.cancel();
        let work = if lock(&self.target).is_unsettled() { Work::Sync } else { Work::Write };
        self.call(work, |target| target.finish(result)).await
    }

    async fn obey(&mut self, mut orders: mpsc::Receiver<Order>) -> io::Result<()> {
        loop {
            self.schedule_settling();
            let order = tokio::select! {
                biased;
                Some(turn) = OptionFuture::from(self.settling.as_mut()) => {
                    self.settling = None;
                    self.call_in(turn, |target| target.settle()).await?;
                    continue;
                }
                order = orders.recv() => order,
            };
            match order {
                Some(Order::Write(batch)) => {
                    if !self.write(batch).await? {
                        return Ok(());
                    }
                }
                Some(Order::Settle(waiter)) => {
                    self.call(Work::Sync, |target| target.settle()).await?;
                    // A signal may have ended the wait.
                    let _ = waiter.send(());
                }
                Some(Order::Overlap(count, reply)) => {
                    let _ = reply.send(self.call(Work::Sync, move |target| target.overlap(count)).await);
                }
                Some(Order::Reopen) => self.call(Work::Sync, |target| target.reopen()).await?,
                None => return Ok(()),
            }
        }
    }

    fn schedule_settling(&mut self) {
        if !lock(&self.target).is_unsettled() {
            self.settling = None;
        } else if self.settling.is_none() {
            let pool = self.pool.clone();
            self.settling = Some(Box::pin(async move {
                sleep(SETTLE_DELAY).await;
                Some(pool?.turn(Work::Sync).await)
            }));
        }
    }

    /// Returns `false` if the valve is closed.
    async fn write(&mut self, batch: Batch) -> io::Result<bool> {
        let batch = Arc::new(batch);
        loop {
            let work = if lock(&self.target).settles_after(&batch) { Work::Sync } else { Work::Write };
            let (batch, reports, valve) = (Arc::clone(&batch), self.reports.clone(), self.valve.clone());
            match self.call(work, move |target| write(target, &batch, &reports, &valve)).await? {
                Written::All => return Ok(true),
                Written::ValveClosed => return Ok(false),
                Written::Nothing => {
                    // A permit that is granted to the pending sync would stay unused for as long as the disk is full.
                    self.settling = None;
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
        let mut turn = None;
        if let Some(pool) = &self.pool {
            // Writers that each hold one turn and wait for another could stop all syncs.
            if work == Work::Sync {
                self.settling = None;
            }
            turn = Some(pool.turn(work).await);
        }
        self.call_in(turn, call).await
    }

    async fn call_in<T: Send + 'static>(
        &mut self,
        turn: Option<Turn>,
        call: impl FnOnce(&mut dyn Target) -> T + Send + 'static,
    ) -> T {
        let target = Arc::clone(&self.target);
        let call = move || call(&mut *lock(&target));
        match turn {
            Some(turn) => turn.run(call).await,
            None => call(),
        }
    }
}

fn write(target: &mut dyn Target, batch: &Batch, reports: &Reports, valve: &WriteGate) -> io::Result<Written> {
    if !batch.bytes.is_empty() {
        target.wait_for_room();
    }
    // Whoever else has the lock is closing the valve.
    let Some(_is_open) = valve.0.try_lock().ok().filter(|is_open| **is_open) else { return Ok(Written::ValveClosed) };
    Ok(if target.write(batch, reports)? { Written::All } else { Written::Nothing })
}

//! The MQTT server's state machine behind its lock, and the handling of its outputs after each call: wake-ups and log lines.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use banyan_mqtt::{ConnectionId, Disk, Server};
use banyan_runtime::topics::{Hub, StallDetector};
use banyan_system::{lock, logging};
use banyan_topics::{Now, Topics};
use tokio::sync::{Notify, Semaphore};

use super::Settings;

/// Maximum number of connections in a graceful close. Each waits for its client to read the last packets and disconnect.
const CLOSING_MAX: usize = 256;
/// Lines of one level that may be logged at once, and the interval of those that follow. Others are logged at debug level.
const LOG_BURST: u32 = 200;
const LOG_INTERVAL: Duration = Duration::from_millis(500);
/// The server is called at least this often. If twice that has passed beyond it, the server counts as stalled.
const HEARTBEAT: Duration = Duration::from_millis(250);

/// The state shared by the connections of one server. Lock order: `state` first, then the topics in `hub`.
#[derive(Debug)]
pub struct Port {
    pub(super) hub: Arc<Hub>,
    state: Mutex<State>,
    /// Notified when the server has work of its own, or another timeout.
    pub(super) woken: Arc<Notify>,
    /// Closed when the server stops. No connection is added then, so all may close gracefully.
    pub(super) close_permits: Semaphore,
}

#[derive(Debug)]
struct State {
    server: Server,
    wakers: BTreeMap<ConnectionId, Arc<Notify>>,
    /// For other lines and for warnings.
    budgets: [LogBudget; 2],
    stalls: StallDetector,
}

/// A token bucket for lines in the log.
#[derive(Debug, Clone, Copy)]
struct LogBudget {
    /// When the bucket is full again.
    full_at: Instant,
    left_out: u64,
}

impl Port {
    /// Creates a server. Also returns whether it is the first of its node.
    pub(super) fn open(hub: &Arc<Hub>, settings: &Settings) -> (Arc<Self>, bool) {
        let called = hub.with(|_, now| now);
        let server = Server::new(settings.access.clone(), settings.limits, called);
        let budgets = [LogBudget { full_at: Instant::now(), left_out: 0 }; 2];
        let state = Mutex::new(State { server, wakers: BTreeMap::new(), budgets, stalls: StallDetector::new(called) });
        let close_permits = Semaphore::new(CLOSING_MAX);
        let port = Arc::new(Self { hub: Arc::clone(hub), state, woken: Arc::default(), close_permits });
        port.read_disk();
        let mut servers = lock(&hub.servers);
        servers.retain(|other| other.strong_count() > 0);
        let is_first = servers.is_empty();
        servers.push(Arc::<Self>::downgrade(&port));
        (port, is_first)
    }

    /// The running servers of a node.
    pub fn all(hub: &Hub) -> Vec<Arc<Self>> {
        lock(&hub.servers).iter().filter_map(|server| server.upgrade()?.downcast().ok()).collect()
    }

    /// The number of connected clients.
    pub fn clients(&self) -> usize {
        lock(&self.state).server.clients()
    }

    /// Runs `call` on the server, then wakes the affected connections, logs notices and updates the timer.
    pub fn with<T>(&self, call: impl FnOnce(&mut Server, &mut Topics, Now) -> T) -> T {
        let state = &mut *lock(&self.state);
        let due = state.server.poll_timeout();
        let result = self.hub.with(|topics, now| {
            if let Some(began) = state.stalls.stall_start(now, 3 * HEARTBEAT) {
                state.server.handle_stall(topics, now, began);
            }
            call(&mut state.server, topics, now)
        });
        while let Some(id) = state.server.poll_woken() {
            state.wakers.get(&id).into_iter().for_each(|waker| waker.notify_one());
        }
        while let Some((handle, is_watched)) = state.server.poll_watched() {
            self.hub.set_waker(handle, is_watched.then_some(&self.woken));
            self.woken.notify_one();
        }
        while let Some(event) = state.server.poll_info() {
            state.log(&event, false);
        }
        while let Some(notice) = state.server.poll_warning() {
            state.log(&notice, true);
        }
        if state.server.poll_timeout() != due {
            self.woken.notify_one();
        }
        self.hub.request_sync(state.server.awaited_mark());
        result
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        lock(&self.state).server.poll_timeout()
    }

    /// Registers `waker` to be notified when the connection `id` must be polled; `None` unregisters it.
    pub(super) fn set_waker(&self, id: ConnectionId, waker: Option<&Arc<Notify>>) {
        let wakers = &mut lock(&self.state).wakers;
        match waker {
            Some(waker) => drop(wakers.insert(id, Arc::clone(waker))),
            None => drop(wakers.remove(&id)),
        }
    }

    /// Logs a warning about a client, within the same budget as those of the server.
    pub(super) fn warn(&self, text: &str) {
        lock(&self.state).log(text, true);
    }

    /// Calls the server regularly, so that a stall differs from a quiet time.
    pub(super) async fn heartbeat(&self) -> Infallible {
        loop {
            tokio::time::sleep(HEARTBEAT).await;
            self.with(|_, _, _| ());
        }
    }

    /// Tells the server of each save of retained values.
    pub(super) async fn watch_disk(&self) -> Infallible {
        if let Some(mut saves) = self.hub.saves() {
            loop {
                self.read_disk();
                if saves.changed().await.is_err() {
                    break;
                }
            }
        }
        std::future::pending().await
    }

    fn read_disk(&self) {
        let Some(saved) = self.hub.saves().map(|saves| saves.borrow().clone()) else { return };
        self.with(|server, _, _| server.handle_saved(Disk { saved: saved.mark, is_failing: saved.error.is_some() }));
    }
}

impl State {
    fn log(&mut self, text: &str, is_warning: bool) {
        let (budget, now) = (&mut self.budgets[usize::from(is_warning)], Instant::now());
        if budget.full_at > now + LOG_INTERVAL * LOG_BURST {
            budget.left_out += 1;
            return logging::debug!("MQTT: {text}");
        }
        budget.full_at = budget.full_at.max(now) + LOG_INTERVAL;
        let left_out = Some(std::mem::take(&mut budget.left_out)).filter(|lines| *lines > 0);
        if is_warning { logging::warn!(left_out, "MQTT: {text}") } else { logging::info!(left_out, "MQTT: {text}") }
    }
}

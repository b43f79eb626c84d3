//! Observing the running nodes: their events, and samples of the tree.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_system::lock;
use tokio::{sync::mpsc, time::interval};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    client::{Client, Outcome, events::Events},
    views::{EventView, TreeView},
};

/// Time between two samples of the tree.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// The capacity of the event queue.
const EVENT_QUEUE_CAPACITY: usize = 1024;

/// The events of all nodes, each with its node's index. Dropping this value closes the event streams.
#[derive(Debug)]
pub(super) struct Watch {
    queue: mpsc::Receiver<(usize, EventView)>,
    _tasks: Vec<AbortOnDropHandle<()>>,
}

impl Watch {
    /// Opens the event stream of each of `clients`.
    pub(super) async fn start(clients: impl Iterator<Item = &Client>) -> Outcome<Self> {
        let (found, queue) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let mut tasks = Vec::new();
        for (index, client) in clients.enumerate() {
            let mut events = Events::open(client).await?;
            let found = found.clone();
            tasks.push(AbortOnDropHandle::new(banyan_system::spawn(async move {
                while let Ok(Some(event)) = events.next().await {
                    if found.send((index, event)).await.is_err() {
                        break;
                    }
                }
            })));
        }
        Ok(Self { queue, _tasks: tasks })
    }

    /// Discards the events so far.
    pub(super) fn discard_events(&mut self) {
        while self.queue.try_recv().is_ok() {}
    }

    /// The next event. Cancel-safe.
    pub(super) async fn next(&mut self) -> (usize, EventView) {
        match self.queue.recv().await {
            Some(event) => event,
            None => std::future::pending().await,
        }
    }
}

/// The greatest depth and child count in any sample of the tree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Extremes {
    pub(super) depth_max: u8,
    pub(super) children_max: u16,
}

impl Extremes {
    fn record(&mut self, tree: &TreeView) {
        let depth = tree.nodes.iter().filter_map(|node| node.depth).max().unwrap_or_default();
        let children = tree.nodes.iter().map(|node| node.children).max().unwrap_or_default();
        self.depth_max = self.depth_max.max(depth);
        self.children_max = self.children_max.max(children);
    }
}

/// A task that samples the tree, and stops when this value is dropped.
#[derive(Debug)]
pub(super) struct Sampler {
    extremes: Arc<Mutex<Extremes>>,
    _task: AbortOnDropHandle<()>,
}

impl Sampler {
    /// Starts polling the tree of `track`. Asks all `clients` in turn, since each node knows its own position best.
    pub(super) fn start(clients: Vec<Client>, track: &str) -> Self {
        let extremes = Arc::<Mutex<Extremes>>::default();
        let (shared, path) = (Arc::clone(&extremes), format!("/v1/tracks/{track}/tree"));
        let task = banyan_system::spawn(async move {
            let mut turns = interval(SAMPLE_INTERVAL / u32::try_from(clients.len().max(1)).unwrap_or(u32::MAX));
            for client in clients.iter().cycle() {
                turns.tick().await;
                // Killed nodes do not answer.
                if let Ok(tree) = client.view::<TreeView>(&path).await {
                    lock(&shared).record(&tree);
                }
            }
        });
        Self { extremes, _task: AbortOnDropHandle::new(task) }
    }

    pub(super) fn extremes(&self) -> Extremes {
        *lock(&self.extremes)
    }
}

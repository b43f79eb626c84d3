//! Opens the parallel connections that a peer asks for, unless they could only do harm.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use banyan_gossip::PeerId;
use banyan_library::{serve::connections::CONNECTIONS_MAX, wire::Request};
use banyan_system::logging;
use banyan_transport::host::Multiaddr;
use futures::AsyncWriteExt;
use tokio::{sync::mpsc, task::JoinSet, time::sleep};

use super::{StreamError, connection::Incoming, responses::Connect};
use crate::library::exchange::Exchange;

/// Below this rate, in bytes a second, a trial on a full link would last long and cause losses. Above it a trial is harmless,
/// and a queue may be that of one member of a bonded link.
const SLOW_RATE: f64 = 25e6;
/// A path has a queue if most of so many probes, at this interval, are late by this much.
const QUEUE_PROBES: (usize, Duration, Duration) = (3, Duration::from_millis(20), Duration::from_millis(3));

impl Exchange {
    /// Opens and reads the connections that `peer` has `asked` for. Returns when one fails.
    pub(super) async fn read_in_parallel(
        self: &Arc<Self>,
        (peer, addresses): (PeerId, Vec<Multiaddr>),
        incoming: &Arc<Incoming>,
        mut asked: mpsc::Receiver<Connect>,
    ) -> StreamError {
        let mut connections = JoinSet::new();
        loop {
            let Connect { session, count, rate } = tokio::select! {
                biased;
                Some(ended) = connections.join_next() => match ended {
                    Ok(Ok(())) => continue,
                    Ok(Err(error)) => return error,
                    Err(panic) => return io::Error::from(panic).into(),
                },
                Some(connect) = asked.recv() => connect,
                else => return StreamError::Idle,
            };
            // The peer goes on without connections that do not come.
            if rate < SLOW_RATE && self.is_link_full(peer).await {
                logging::debug!(%peer, "no parallel connections: the link is full");
                continue;
            }
            for _ in 0..usize::from(count).min(CONNECTIONS_MAX - 1 - connections.len()) {
                connections.spawn(Arc::clone(self).join((peer, addresses.clone()), session, Arc::clone(incoming)));
            }
            // A relay needs as many to pass the pieces on.
            self.sessions.usual_connections.fetch_max(connections.len() + 1, Relaxed);
        }
    }

    /// Whether other connections to `peer` meet a queue too. A limit on each flow would not delay them.
    async fn is_link_full(&self, peer: PeerId) -> bool {
        #[cfg(feature = "fault-injection")]
        if self.cx.hooks.connections.get().is_some() {
            return false;
        }
        let ((probes, interval, delay_max), mut late) = (QUEUE_PROBES, 0);
        for _ in 0..probes {
            late += usize::from(self.cx.port.queue_delay(peer).await.is_none_or(|delay| delay > delay_max));
            sleep(interval).await;
        }
        2 * late > probes
    }

    async fn join(
        self: Arc<Self>,
        (peer, addresses): (PeerId, Vec<Multiaddr>),
        session: u64,
        incoming: Arc<Incoming>,
    ) -> Result<(), StreamError> {
        let Some((mut stream, _open)) = self.cx.port.open_parallel(peer, addresses).await else { return Ok(()) };
        let mut join = Vec::new();
        Request::Join { session }.put(&mut join);
        stream.write_all(&join).await?;
        stream.flush().await?;
        stream.drive();
        incoming.read(stream).await
    }
}

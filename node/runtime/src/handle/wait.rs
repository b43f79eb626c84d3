//! Waits for a condition of the node, such as a number of peers or a track.
//!
//! An *inquiry* is a scatter-gather query to all nodes.

use std::{sync::Arc, time::Duration};

use banyan_gossip::TrackName;
use banyan_proto::mesh::Tally;
use tokio::time::sleep;

use super::node::Node;
use crate::{
    core::readiness::TrackFault,
    delivery::collection::{Round, Watch},
    types::NodeError,
};

/// The interval between checks of the condition.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A condition that [`Node::wait`] waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// The node listens, and is not leaving.
    Ready,
    /// At least this many other peers are alive. A peer that is suspected of being gone does not count.
    Peers(usize),
    /// A live peer publishes the track, and has not ended it. If this node follows the track, it also has a parent.
    Track(TrackName),
    /// At least this many nodes have a subscriber that waits for the track.
    Receivers(TrackName, usize),
}

impl Node {
    /// Returns as soon as the condition is true. Cancel-safe: put a timeout around it.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`].
    pub async fn wait(&self, condition: &Condition) -> Result<(), NodeError> {
        if let Condition::Receivers(track, wanted) = condition {
            return self.wait_for_receivers(track, *wanted).await.map(drop);
        }
        while self.missing(condition).await?.is_some() {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until at least `wanted` receivers wait for `track`, and returns them. Returns `None` at once if `wanted` is 0.
    pub async fn wait_for_receivers(&self, track: &TrackName, wanted: usize) -> Result<Option<Tally>, NodeError> {
        if wanted == 0 {
            return Ok(None);
        }
        loop {
            let (count, tally, pause) = self.receivers(track).await?;
            if count >= wanted {
                return Ok(Some(tally));
            }
            sleep(pause).await;
        }
    }

    /// Runs one inquiry about `track`. Returns the number of waiting receivers, their list, and the pause before the next
    /// inquiry.
    async fn receivers(&self, track: &TrackName) -> Result<(usize, Tally, Duration), NodeError> {
        let watch = Watch::new(track.clone(), None, None, true);
        let watches = vec![Arc::clone(&watch)];
        let pause =
            self.core.ask(|core, reply| core.collection(Round { watches, skip_if_large: false, reply })).await?;
        let mut tally = watch.tally().clone();
        Ok((tally.keep_waiting(), tally, pause.unwrap_or(POLL_INTERVAL)))
    }

    /// Waits until this node listens, and returns the addresses at which others reach it.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`].
    pub async fn addresses(&self) -> Result<Vec<String>, NodeError> {
        loop {
            let addresses = self.status().await?.addresses;
            if !addresses.is_empty() {
                return Ok(addresses);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// A description of the unmet part of `condition`; `None` if the condition is met.
    pub async fn missing(&self, condition: &Condition) -> Result<Option<String>, NodeError> {
        Ok(match condition {
            Condition::Ready => self.readiness().await?.unready().map(str::to_owned),
            Condition::Peers(wanted) => {
                let readiness = self.readiness().await?;
                let alive = readiness.alive();
                let doubtful = readiness.status.peers - alive + readiness.lost.len();
                match doubtful {
                    _ if alive >= *wanted => None,
                    0 => Some(format!("{alive} of {wanted} peers are known")),
                    _ => {
                        Some(format!("{alive} of {wanted} peers are alive; {doubtful} more are lost or not responding"))
                    }
                }
            }
            Condition::Receivers(track, wanted) => {
                let (count, ..) = self.receivers(track).await?;
                (count < *wanted).then(|| format!("{count} of {wanted} receivers wait for {track}"))
            }
            Condition::Track(name) => {
                let track = name.clone();
                self.core.post(|core| core.look_for(track)).await;
                let tracks = self.core.call(|core| core.track_readiness()).await?;
                match tracks.into_iter().find(|track| track.track == name.as_str()).map(|track| track.fault) {
                    None => Some(format!("{name} has no publisher or subscriber")),
                    Some(Some(TrackFault::Unpublished)) => Some(format!("nobody publishes {name}")),
                    Some(Some(fault)) => Some(format!("{name}: {fault}")),
                    Some(None) => None,
                }
            }
        })
    }
}

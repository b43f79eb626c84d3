//! Waits for a condition of the node, such as a number of peers or a track.

use std::time::Duration;

use banyan_gossip::TrackName;
use tokio::time::sleep;

use super::{node::Node, types::NodeError};

/// How often the node is looked at.
const LOOK: Duration = Duration::from_millis(50);

/// What [`Node::wait`] waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// The node listens.
    Ready,
    /// So many other live peers are known.
    Peers(usize),
    /// A live peer publishes the track and this node, if it follows it, is fed.
    Track(TrackName),
}

impl Node {
    /// Returns as soon as the condition is true. Cancel-safe: put a timeout around it.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`].
    pub async fn wait(&self, condition: &Condition) -> Result<(), NodeError> {
        while self.missing(condition).await?.is_some() {
            sleep(LOOK).await;
        }
        Ok(())
    }

    /// Where others reach this node, as soon as it listens.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`].
    pub async fn addresses(&self) -> Result<Vec<String>, NodeError> {
        self.wait(&Condition::Ready).await?;
        Ok(self.status().await?.addresses)
    }

    /// What the condition lacks, for people.
    pub(crate) async fn missing(&self, condition: &Condition) -> Result<Option<String>, NodeError> {
        Ok(match condition {
            Condition::Ready => {
                let listens = !self.status().await?.addresses.is_empty();
                (!listens).then(|| "the node does not listen anywhere yet".to_owned())
            }
            Condition::Peers(wanted) => {
                let known = self.status().await?.peers;
                (known < *wanted).then(|| format!("{known} of {wanted} peers are known"))
            }
            Condition::Track(name) => {
                self.look_for(name).await?;
                let tracks = self.known_tracks().await?.tracks;
                let track = tracks.into_iter().find(|track| track.track == name.as_str());
                match track {
                    None => Some(format!("nobody publishes or follows {name}")),
                    Some(track) if track.state == "waiting" => Some(format!("nobody publishes {name}")),
                    Some(track) => track
                        .here
                        .filter(|here| here.state != "attached" && here.state != "origin")
                        .map(|here| format!("this node is not fed: {}", here.state)),
                }
            }
        })
    }
}

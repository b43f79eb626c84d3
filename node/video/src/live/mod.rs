//! Serves live tracks to players and web pages over HTTP. The routes are in `banyan-api`.

mod addresses;
pub mod audience;
pub mod balancer;
pub mod hls;
pub mod invitation;
pub mod progressive;
pub mod viewer_count;

use banyan_gossip::TrackName;
use banyan_media::Unplayable;
use banyan_runtime::NodeError;

pub use audience::Audience;

/// Why a player gets no track.
#[derive(Debug)]
pub enum PlayError {
    /// The node refuses the subscription.
    Node(NodeError),
    /// The track cannot be served in the requested format.
    Unplayable(TrackName, Unplayable),
    /// No playable data has arrived.
    NothingToPlay(TrackName),
    /// The limit of HLS playlists is reached.
    TooManyPlaylists,
    /// The segment has expired.
    SegmentGone(TrackName),
}

impl From<NodeError> for PlayError {
    fn from(error: NodeError) -> Self {
        Self::Node(error)
    }
}

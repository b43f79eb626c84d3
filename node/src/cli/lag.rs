//! The lag of a track's members in `tree`, `why` and `top`, and the warning of `publish` about members that hold it up.
//!
//! A member is a node that subscribes to the track or relays it.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use banyan_gossip::TrackName;
use banyan_proto::{lag::Reminders, relay::Mode};
use futures::future::try_join_all;
use tokio::time::sleep;

use super::render::{self, one_line, style::Style};
use crate::{
    client::{Client, Outcome},
    views::{Status, lag::Lag, why::Why},
};

/// How often `banyan publish` asks its node for the members that hold it up.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of a peer's tracks whose lag `banyan why` asks the mesh for.
const PEER_TRACKS_MAX: usize = 8;

/// The route of a track's lag.
pub(super) fn path(track: &str) -> String {
    format!("/v1/tracks/{track}/lag")
}

/// Fetches the lag of the members of `track`. The result is empty if the track is gone.
pub(super) async fn lag(client: &Client, track: &str) -> Outcome<Lag> {
    client.view_or_default(&path(track)).await
}

/// The section about lag for the explanation at `why_path`: of this node in a track, or of a peer in its tracks.
pub(super) async fn explanation(client: &Client, why_path: &str) -> Outcome<String> {
    let style = Style::of_stdout();
    match client.view(why_path).await? {
        Why::Track(why) => {
            let own: Status = client.view("/v1/status").await?;
            Ok(render::lag::of_track(style, &lag(client, &why.track).await?, &own.peer_id))
        }
        Why::Peer(peer) => {
            let lags = peer.tracks.iter().take(PEER_TRACKS_MAX).map(|place| lag(client, &place.track));
            Ok(render::lag::of_peer(style, &try_join_all(lags).await?, &peer.peer_id))
        }
    }
}

/// Warns on standard error of members that hold up the track `published`. Connection errors are ignored, since the
/// publication reports them.
pub(super) async fn warn_of_holdups(client: &Client, published: &TrackName, mode: Mode) -> Infallible {
    if mode == Mode::Live {
        std::future::pending::<()>().await;
    }
    let mut reminders = Reminders::default();
    loop {
        sleep(POLL_INTERVAL).await;
        let Ok(lag) = client.known::<Lag>(&path(published.as_str())).await else { continue };
        for holder in lag.holders() {
            if reminders.is_due(Instant::now(), holder) {
                eprintln!("warning: {}", one_line(&holder.sentence(&lag.track)));
            }
        }
    }
}

//! Routes by which a feed's client reports what only it knows: `POST /v1/tracks/{track}/problem` and `…/pause`.
//!
//! A *feed* is a long-running publication, such as the lines of a log file. Its client reads the files, so the node cannot see
//! their errors.

use std::time::Duration;

use axum::{
    body::Body,
    http::Uri,
    response::{IntoResponse, Response},
};
use banyan_gossip::TrackName;
use banyan_runtime::Node;
use banyan_system::problems::{Kind, RESTART};
use futures::{StreamExt, stream};
use tokio_util::sync::CancellationToken;

use super::{error::ApiError, json_view, query, streaming};

/// A file of the feed cannot be read or written. A rotation may cause that for a moment.
pub const FEED_STUCK: Kind = Kind::error("feed_stuck").after(Duration::from_secs(5));
/// The log has never been there.
pub const LOG_MISSING: Kind = Kind::warning("log_missing").after(RESTART);
/// Lines may be missing, or may have come twice.
pub const FEED_MISHAP: Kind = Kind::warning("feed_mishap").past();
/// The remedy of [`FEED_MISHAP`].
pub const MISHAP_REMEDY: &str = "compare the collected lines with the log";
/// Lines of a log were lost before they were read.
pub const LINES_MISSING: Kind = Kind::loss("lines_missing");
/// The remedy of [`LINES_MISSING`].
pub const LINES_REMEDY: &str = "keep more rotated files, and compress them with gzip or not at all";

/// The interval at which a space is sent to the client that holds a problem open. Only a write reliably detects a disconnect.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// Lists a problem of `track` while the client reads the response. A possible or certain loss of lines stays listed afterwards.
pub(super) fn raise(
    node: &Node,
    track: &TrackName,
    uri: &Uri,
    stopping: CancellationToken,
) -> Result<Response, ApiError> {
    let [kind, text, remedy] = query::all_of(uri, ["kind", "text", "remedy"])?;
    let kinds = [FEED_STUCK, LOG_MISSING, FEED_MISHAP, LINES_MISSING];
    let Some(kind) = kinds.into_iter().find(|known| known.name() == kind) else {
        return Err(ApiError::bad_argument(
            "a program cannot raise that kind",
            "write feed_stuck, log_missing, feed_mishap or lines_missing",
        ));
    };
    let alarm = node.problems().alarm(kind, track);
    alarm.raise(&text, &remedy);
    if [FEED_MISHAP, LINES_MISSING].contains(&kind) {
        return Ok(Body::empty().into_response());
    }
    let beats = stream::unfold((alarm, text, remedy), async |(alarm, text, remedy)| {
        tokio::time::sleep(HEARTBEAT).await;
        // Another client may have ended its problem of the same kind and track.
        alarm.raise(&text, &remedy);
        Some((" ", (alarm, text, remedy)))
    });
    let body = streaming::body(beats.take_until(stopping.cancelled_owned()));
    Ok(streaming::response("application/octet-stream", None, body))
}

/// Pauses a stored publication. The request body cannot signal that, since the node does not read it while it waits for a durable
/// subscriber.
pub(super) async fn pause(node: &Node, track: &TrackName, uri: &Uri) -> Result<Response, ApiError> {
    let [epoch, objects] = query::all_of(uri, ["epoch", "objects"])?;
    let (Ok(epoch), Ok(objects)) = (epoch.parse(), objects.parse()) else {
        return Err(ApiError::bad_argument("epoch and objects are numbers", "write epoch=EPOCH&objects=COUNT"));
    };
    Ok(json_view(node.pause_stored(track, epoch, objects).await?))
}

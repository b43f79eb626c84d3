//! `GET /v1/wait/{condition}?timeout=S`: responds as soon as the condition holds or the timeout expires.

use std::time::Duration;

use axum::{
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
};
use banyan_files::library::{Library, LibraryError};
use banyan_gossip::TrackName;
use banyan_proto::views::checkup::Waited;
use banyan_runtime::{Condition, NodeError};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Shared,
    error::ApiError,
    json_view,
    query::{self, name_after},
    streaming,
};

/// The default timeout.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The time for finding out what is missing, after the timeout. An inquiry of the mesh takes at most 1.5 s.
pub const LAST_LOOK_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval between checks whether a standing transfer has arrived.
const TRANSFER_INTERVAL: Duration = Duration::from_millis(200);

/// The name in a condition of the form `transfer=NAME`.
pub fn transfer_in(text: &str) -> Option<&str> {
    text.strip_prefix("transfer=").filter(|name| !name.is_empty())
}

/// Parses any other condition: `ready`, `peers=N`, `track=T` or `receivers=N@T`.
pub fn parse_condition(text: &str) -> Result<Condition, String> {
    match text.split_once('=') {
        None if text == "ready" => Ok(Condition::Ready),
        Some(("peers", count)) => count.parse().map(Condition::Peers).map_err(|_| "peers=N takes a number".to_owned()),
        Some(("track", track)) => TrackName::new(track).map(Condition::Track).map_err(|error| error.to_string()),
        Some(("receivers", wanted)) => {
            let (count, track) = wanted.split_once('@').ok_or("receivers=N@T takes a number and a track")?;
            let track = TrackName::new(track).map_err(|error| error.to_string())?;
            Ok(Condition::Receivers(track, query::parse_receivers(count)?))
        }
        _ => Err(format!(
            "{} is not a valid condition: expected ready, peers=N, track=T, receivers=N@T or transfer=NAME",
            query::quoted(text)
        )),
    }
}

pub(super) async fn wait(State(shared): State<Shared>, uri: Uri, headers: HeaderMap) -> Response {
    streaming::with_heartbeats(&headers, answer(shared, uri)).await
}

async fn answer(shared: Shared, uri: Uri) -> Result<Response, ApiError> {
    let text = name_after(&uri, "/v1/wait/")?;
    let limit = query::timeout(&uri)?.unwrap_or(TIMEOUT);
    if let Some(name) = transfer_in(&text) {
        let missing = shared.stopping.run_until_cancelled(wait_for_transfer(&shared.node.sender(), name, limit)).await;
        let missing = missing.ok_or(NodeError::Shutdown)??;
        return Ok(json_view(Waited { condition: text, met: missing.is_none(), missing }));
    }
    let condition = parse_condition(&text).map_err(|error| ApiError::bad_argument(error, "write /v1/wait/peers=3"))?;
    let waited = tokio::select! {
        waited = timeout(limit, shared.node.wait(&condition)) => waited,
        () = shared.stopping.cancelled() => return Err(NodeError::Shutdown.into()),
    };
    let missing = match waited {
        Ok(met) => {
            met?;
            None
        }
        Err(_) => match timeout(LAST_LOOK_TIMEOUT, shared.node.missing(&condition)).await {
            Ok(missing) => missing?,
            Err(_) => Some("the node could not determine this in time".to_owned()),
        },
    };
    Ok(json_view(Waited { condition: text, met: missing.is_none(), missing }))
}

/// Waits up to `limit` until this node has the standing transfer `name`. Returns why it does not.
async fn wait_for_transfer(library: &Library, name: &str, limit: Duration) -> Result<Option<String>, LibraryError> {
    let (started, mut missing) = (Instant::now(), "the node could not determine this in time".to_owned());
    loop {
        let left = limit.saturating_sub(started.elapsed());
        match timeout(left.saturating_add(LAST_LOOK_TIMEOUT), library.lacks_transfer(name)).await {
            Ok(Ok(Some(reason))) => missing = reason,
            Ok(met) => return met,
            Err(_) => {}
        }
        if started.elapsed() >= limit {
            return Ok(Some(missing));
        }
        sleep(TRANSFER_INTERVAL.min(left)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_are_understood_or_refused() {
        assert_eq!(parse_condition("ready"), Ok(Condition::Ready));
        assert_eq!(parse_condition("peers=3"), Ok(Condition::Peers(3)));
        assert_eq!(parse_condition("track=cam/1"), Ok(Condition::Track("cam/1".parse().expect("a name"))));
        for text in [
            "",
            "read",
            "peers",
            "peers=",
            "peers=-1",
            "track=",
            "track=a..b",
            "ready=1",
            "receivers=2",
            "receivers=0@a",
        ] {
            assert!(parse_condition(text).is_err(), "{text}");
        }
    }
}

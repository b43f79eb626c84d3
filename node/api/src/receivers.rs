//! The receivers of a publication: waiting for them before publishing, and reporting their delivery state afterwards.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, StatusCode};
use banyan_gossip::TrackName;
use banyan_proto::{
    relay::Mode,
    views::delivery::{Delivery, Receiver, ReceiverState},
};
use banyan_runtime::{Condition, DELIVERY_PATIENCE, Node, Publisher, resumable::Publishing};
use banyan_system::text::some_of;
use tokio::time::timeout;

use super::{error::ApiError, query};

/// The `Prefer` header (RFC 7240). A client uses it to request the list of receivers, so that it can check delivery itself.
pub const PREFER: HeaderName = HeaderName::from_static("prefer");
/// The value of [`PREFER`] that requests the list of receivers.
pub const PREFER_RECEIVERS: &str = "receivers";

/// The default timeout for receivers to subscribe. The server may not notice if the client disconnects during this wait.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for a receiver that makes no progress. Applies if the track is retained, so that it can catch up later.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of receivers named in a message.
const NAMES_MAX: usize = 10;

/// The kind of delivery report that the client has requested.
#[derive(Debug, Clone, Copy)]
pub(super) enum Report {
    None,
    /// The response lists the receivers. The duration is the timeout for a receiver that makes no progress.
    List(Duration),
    /// The response lists the receivers. It is an error if any receiver has not acknowledged every object.
    RequireComplete,
}

impl Report {
    pub(super) fn new(arguments: &query::Publish, headers: &HeaderMap) -> Self {
        // The answer says that the publication is safe from the node's restart, so it waits for the receivers in either mode.
        if arguments.reconnect {
            return Self::List(STALL_TIMEOUT);
        }
        match (arguments.receivers, super::header_contains(headers, PREFER, PREFER_RECEIVERS)) {
            (Some(_), false) => Self::RequireComplete,
            (Some(_), true) => Self::List(DELIVERY_PATIENCE),
            (None, true) if arguments.mode == Mode::Reliable => {
                Self::List(if arguments.keep.is_some() { STALL_TIMEOUT } else { DELIVERY_PATIENCE })
            }
            (None, _) => Self::None,
        }
    }

    pub(super) async fn begin(
        self,
        node: &Node,
        track: &TrackName,
        arguments: &query::Publish,
        publishing: Publishing,
    ) -> Result<Publisher, ApiError> {
        let wanted = arguments.receivers.unwrap_or(0);
        let Ok(waiting) =
            timeout(arguments.timeout.unwrap_or(SUBSCRIBE_TIMEOUT), node.wait_for_receivers(track, wanted)).await
        else {
            let missing = node.missing(&Condition::Receivers(track.clone(), wanted)).await?;
            let message = missing.unwrap_or_else(|| "the receivers came too late".to_owned());
            return Err(ApiError::new(
                StatusCode::GATEWAY_TIMEOUT,
                "timeout",
                message,
                "nothing was published; wait longer",
            ));
        };
        let waiting = waiting?;
        let publisher = node.publish_as(track.clone(), publishing).await?;
        Ok(if matches!(self, Self::None) { publisher } else { publisher.observe(waiting) })
    }

    /// Ends the publication, and returns the delivery report if one was requested. Set `pauses` if the source may restart.
    pub(super) async fn end(self, publisher: Publisher, pauses: bool) -> Result<Option<Delivery>, ApiError> {
        let time_limit = match self {
            Self::None if pauses => return Ok(publisher.pause().await.map(|()| None)?),
            Self::None => return Ok(publisher.finish_unrivalled().await.map(|()| None)?),
            Self::List(time_limit) => time_limit,
            Self::RequireComplete => DELIVERY_PATIENCE,
        };
        let delivery = publisher.deliver_within(time_limit, pauses).await?;
        match shortfall(&delivery.receivers).filter(|_| matches!(self, Self::RequireComplete)) {
            Some(message) => {
                let hint = "publish it again; with the header `Prefer: receivers` the answer lists all receivers";
                Err(ApiError::new(StatusCode::BAD_GATEWAY, "partial", message, hint))
            }
            None => Ok(Some(delivery)),
        }
    }
}

/// A one-line summary of the receivers that have not acknowledged every object. `None` if there are none.
pub fn shortfall(receivers: &[Receiver]) -> Option<String> {
    let short = receivers.iter().filter(|receiver| receiver.state != ReceiverState::Complete);
    let short: Vec<String> = short.map(|receiver| format!("{} {}", receiver.name(), receiver.state)).collect();
    let (all, complete) = (receivers.len(), receivers.len() - short.len());
    (!short.is_empty())
        .then(|| format!("{complete} of {all} receivers have confirmed all: {}", some_of(&short, NAMES_MAX, "; ")))
}

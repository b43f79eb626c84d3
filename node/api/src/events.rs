//! `GET /v1/events`: the node's events, as server-sent events.

use axum::response::Response;
use banyan_proto::views::View;
use banyan_runtime::Node;
use futures::{StreamExt, stream};
use tokio_util::sync::CancellationToken;

use super::{
    query::Events,
    sse,
    streaming::{self, Heartbeat},
};

/// Streams past events and, if `wanted.follow` is set, new events until the server stops.
pub(super) fn events(node: &Node, wanted: Events, stopping: CancellationToken) -> Response {
    let messages = stream::unfold(node.events_since(wanted.since), move |mut events| async move {
        let view = if wanted.follow { events.next().await? } else { events.next_past()? };
        let mut message = Vec::new();
        sse::write(&mut message, view.event.kind(), Some(&view.seq.to_string()), &view.enveloped());
        Some((message, events))
    });
    let body = streaming::body(messages.take_until(stopping.cancelled_owned()));
    streaming::response(sse::MEDIA_TYPE, Some(Heartbeat::COMMENT), body)
}

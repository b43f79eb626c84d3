//! `GET /v1/events`: the node's events, as server-sent events.

use std::{convert::Infallible, time::Duration};

use axum::response::{
    IntoResponse, Response, Sse,
    sse::{Event, KeepAlive},
};
use banyan_proto::views::{EventView, View};
use banyan_runtime::{EventStream, Node};
use futures::{Stream, StreamExt, stream};
use tokio_util::sync::CancellationToken;

use super::query::Events;

/// The interval between keep-alive comments on an idle stream.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Streams past events and, if `wanted.follow` is set, new events until the server stops.
pub(super) fn events(node: &Node, wanted: Events, stopping: CancellationToken) -> Response {
    let keep_alive = KeepAlive::new().interval(KEEP_ALIVE).text("still here");
    let messages = messages(node.events_since(wanted.since), wanted.follow).take_until(stopping.cancelled_owned());
    Sse::new(messages).keep_alive(keep_alive).into_response()
}

fn messages(events: EventStream, follow: bool) -> impl Stream<Item = Result<Event, Infallible>> {
    stream::unfold(events, move |mut events| async move {
        let view = if follow { events.next().await? } else { events.next_past()? };
        Some((Ok(message(view)), events))
    })
}

fn message(view: EventView) -> Event {
    let (id, kind) = (view.seq.to_string(), view.event.kind());
    let data = serde_json::to_string(&view.enveloped()).expect("views have text keys and finite numbers");
    Event::default().event(kind).id(id).data(data)
}

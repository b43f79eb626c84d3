//! `GET /v1/tracks/{track}/follow`: a track becomes an endless body of [records](super::records), through all publications.
//!
//! The body ends only when the node shuts down. The client then asks the next node, with the position that it has reached.

use std::convert::Infallible;

use axum::{
    body::Body,
    http::{Uri, header},
    response::{IntoResponse, Response},
};
use banyan_gossip::TrackName;
use bytes::{BufMut, Bytes, BytesMut};
use futures::{StreamExt, stream};

use super::{
    error::ApiError,
    framing, query,
    records::{MEDIA_TYPE, Notice, NoticeKind},
    subscribe::BATCH_BYTES,
};
use crate::{Followed, Follower, Node};

/// Follows a track.
pub(super) async fn follow(node: &Node, track: TrackName, uri: &Uri) -> Result<Response, ApiError> {
    let follower = node.follow(track, query::follow(uri)?).await?;
    let mut start = BytesMut::new();
    write_notice(&mut start, NoticeKind::Start, &follower);
    let batches = stream::unfold(follower, async |mut follower| Some((next_batch(&mut follower).await?, follower)));
    let body = stream::iter([start.freeze()]).chain(batches).map(Ok::<_, Infallible>);
    let headers = [(header::CONTENT_TYPE, MEDIA_TYPE), (header::CACHE_CONTROL, "no-store")];
    Ok((headers, Body::from_stream(body)).into_response())
}

/// The records that are available, at least one; `None` if the node shuts down.
async fn next_batch(follower: &mut Follower) -> Option<Bytes> {
    let mut batch = BytesMut::new();
    let mut followed = follower.next().await.ok()?;
    loop {
        write(&mut batch, followed, follower);
        if batch.len() >= BATCH_BYTES {
            return Some(batch.freeze());
        }
        match follower.next_ready() {
            Ok(Some(next)) => followed = next,
            Ok(None) | Err(_) => return Some(batch.freeze()),
        }
    }
}

fn write(batch: &mut BytesMut, followed: Followed, follower: &Follower) {
    let kind = match followed {
        Followed::Object { id, payload } => {
            batch.put_slice(&framing::head(id, payload.len()));
            return batch.put_slice(&payload);
        }
        Followed::Publication { .. } => NoticeKind::Publication,
        Followed::Gap { from, to } => NoticeKind::Gap { from, to },
        Followed::Complete => NoticeKind::Complete,
        Followed::BrokenOff => NoticeKind::BrokenOff,
        Followed::Forgotten => NoticeKind::Forgotten,
        Followed::PassedOver => NoticeKind::PassedOver,
        Followed::Placed => NoticeKind::Start,
        Followed::OriginLost(true) => NoticeKind::OriginLost,
        Followed::OriginLost(false) => NoticeKind::OriginBack,
    };
    write_notice(batch, kind, follower);
}

fn write_notice(batch: &mut BytesMut, kind: NoticeKind, follower: &Follower) {
    Notice { kind, position: Some(follower.position().to_string()) }.encode(batch);
}

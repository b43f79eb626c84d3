//! The running shares. Each is a task that publishes the bodies of a page's requests in their order.
//!
//! A page repeats a request whose answer it has not got, so requests are numbered, and a repeated one is only confirmed.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::http::StatusCode;
use banyan_gossip::TrackName;
use bytes::{Buf, Bytes};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use super::super::error::ApiError;
use crate::{Node, media::remux::Kind, net::system::lock, rtmp::publication::Publication};

/// Maximum number of concurrent shares on a port. Each holds at most about 40 MiB.
const SESSIONS_MAX: usize = 16;
/// A session ends after this long without a request, which frees its track.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of an FLV tag's header, and of the length that follows the tag.
const TAG_HEAD_BYTES: usize = 11;
const TAG_TAIL_BYTES: usize = 4;

/// A request's number, its body, and where its result goes.
type Delivery = (u64, Bytes, oneshot::Sender<Result<(), ApiError>>);

/// The sessions of a port, by track and id.
#[derive(Debug, Clone, Default)]
pub(super) struct Sessions(Arc<Mutex<Inboxes>>);

type Inboxes = BTreeMap<(TrackName, u64), mpsc::Sender<Delivery>>;

impl Sessions {
    /// Publishes `tags` as request `number` of `session`.
    pub(super) async fn take(
        &self,
        node: &Node,
        track: TrackName,
        (session, number): (u64, u64),
        tags: Bytes,
    ) -> Result<(), ApiError> {
        let inbox = {
            let (mut sessions, key) = (lock(&self.0), (track, session));
            sessions.retain(|_, inbox| !inbox.is_closed());
            if number == 0 && !sessions.contains_key(&key) {
                if sessions.len() >= SESSIONS_MAX {
                    let (message, hint) =
                        ("this node takes as many shares as it may", "end one, or share at another node");
                    return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "too_many_connections", message, hint));
                }
                let (inbox, deliveries) = mpsc::channel(1);
                tokio::spawn(publish(node.clone(), key.0.clone(), deliveries));
                sessions.insert(key.clone(), inbox);
            }
            sessions.get(&key).cloned().ok_or_else(over)?
        };
        let (reply, result) = oneshot::channel();
        inbox.send((number, tags, reply)).await.map_err(|_| over())?;
        result.await.map_err(|_| over())?
    }

    pub(super) fn end(&self, track: &TrackName, session: u64) {
        lock(&self.0).remove(&(track.clone(), session));
    }
}

async fn publish(node: Node, track: TrackName, mut deliveries: mpsc::Receiver<Delivery>) {
    let mut begun = Publication::begin(&node, track.clone()).await.map_err(ApiError::from);
    let mut next = 0;
    while let Ok(Some((number, tags, reply))) = timeout(SILENCE_TIMEOUT, deliveries.recv()).await {
        let result = match &mut begun {
            Err(error) => Err(error.clone()),
            Ok(_) if number < next => Ok(()),
            Ok(_) if number > next => Err(over()),
            Ok(publication) => forward(publication, tags).await,
        };
        let has_failed = result.is_err();
        if next == 0 && !has_failed {
            tracing::info!(%track, "a browser shares");
        }
        next = next.max(number.saturating_add(1));
        let _ = reply.send(result);
        if has_failed {
            break;
        }
    }
    drop(deliveries);
    if let Ok(publication) = begun {
        publication.end().await;
    }
}

async fn forward(publication: &mut Publication, mut tags: Bytes) -> Result<(), ApiError> {
    let refused = |why: String| ApiError::bad_argument(why, "send whole tags of FLV with H.264 and Opus");
    while !tags.is_empty() {
        let head = tags.first_chunk::<TAG_HEAD_BYTES>().copied().unwrap_or_default();
        let end = TAG_HEAD_BYTES + u32::from_be_bytes([0, head[1], head[2], head[3]]) as usize;
        let kind = match head[0] {
            8 if tags.len() >= end + TAG_TAIL_BYTES => Kind::Sound,
            9 if tags.len() >= end + TAG_TAIL_BYTES => Kind::Video,
            _ => return Err(refused("a tag is cut short, or neither video nor sound".to_owned())),
        };
        let time_ms = u32::from_be_bytes([head[7], head[4], head[5], head[6]]);
        publication
            .take(kind, time_ms, &tags.slice(TAG_HEAD_BYTES..end))
            .map_err(|error| refused(error.to_string()))?;
        tags.advance(end + TAG_TAIL_BYTES);
    }
    Ok(publication.forward().await?)
}

fn over() -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, "not_found", "this session is over", "begin another with number=0")
}

//! The running screen shares. Each is a task that publishes the bodies of a page's requests in their order.
//!
//! A page repeats a request whose answer it has not got, so requests are numbered, and a repeated one is only confirmed. However
//! a session ends, viewers' screens are cleared: the node cannot tell a closed tab from one that is cut off. A *lesson* lasts
//! from the presenter's click on Share to that on Stop. After an interruption the page continues it in a new session.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_gossip::TrackName;
use banyan_media::remux::Kind;
use banyan_runtime::{Node, NodeError};
use banyan_system::{lock, logging};
use bytes::{Buf, Bytes};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::{
    ingest::{flv::Publication, live_track::PauseReason},
    live::invitation::{self, Code},
};

/// Maximum number of concurrent shares on a port. Each holds at most about 40 MiB.
const SESSIONS_MAX: usize = 16;
/// A session ends after this long without a request, which frees its track.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of an FLV tag's header, and of the length that follows the tag.
const TAG_HEAD_BYTES: usize = 11;
const TAG_TAIL_BYTES: usize = 4;

/// A request's number, its body, and where its result goes.
type Delivery = (u64, Bytes, oneshot::Sender<Result<(), ShareError>>);

/// A decoder configuration and a key frame.
pub type KeyFrame = (Bytes, Bytes);

/// Why a page's request is refused.
#[derive(Debug, Clone)]
pub enum ShareError {
    /// The node cannot publish the track.
    Node(NodeError),
    /// The limit of shares is reached.
    TooManySessions,
    /// The session has ended, or has never begun.
    Over,
    /// The body is not made of whole tags with H.264 and Opus. The text says why.
    Tags(String),
}

/// What the sessions of one lesson have in common.
#[derive(Debug, Clone)]
pub struct Lesson {
    /// The title for its recordings; may be empty.
    pub title: String,
    /// Its invitation.
    pub code: Code,
}

/// The sessions of a port, by track and id.
#[derive(Debug, Clone, Default)]
pub struct Sessions(Arc<Mutex<BTreeMap<(TrackName, u64), Session>>>);

/// The handle of a session's task.
#[derive(Debug, Clone)]
struct Session {
    inbox: mpsc::Sender<Delivery>,
    key_frame: watch::Receiver<Option<KeyFrame>>,
    code: Code,
    stop: watch::Sender<PauseReason>,
    /// Cancelled when the task has ended, and its track is free.
    ended: CancellationToken,
}

impl Sessions {
    /// Begins a session of `lesson`, unless it runs already.
    pub fn begin(&self, node: &Node, track: TrackName, session: u64, lesson: Lesson) -> Result<(), ShareError> {
        let mut sessions = lock(&self.0);
        let key = (track, session);
        sessions.retain(|_, session| !session.ended.is_cancelled());
        if sessions.contains_key(&key) {
            return Ok(());
        }
        if sessions.len() >= SESSIONS_MAX {
            return Err(ShareError::TooManySessions);
        }
        let (inbox, deliveries) = mpsc::channel(1);
        let (published, key_frame) = watch::channel(None);
        let (stop, stopped) = watch::channel(PauseReason::Lost);
        let session = Session { inbox, key_frame, code: lesson.code, stop, ended: CancellationToken::new() };
        let task = publish(node.clone(), key.0.clone(), lesson, deliveries, published, stopped);
        let ended = session.ended.clone().drop_guard();
        banyan_system::spawn(async move {
            task.await;
            drop(ended);
        });
        sessions.insert(key, session);
        Ok(())
    }

    /// Publishes `tags` as request `number` of `session`.
    pub async fn take(&self, track: &TrackName, session: u64, number: u64, tags: Bytes) -> Result<(), ShareError> {
        let inbox = self.running(track, session)?.inbox;
        let (reply, result) = oneshot::channel();
        inbox.send((number, tags, reply)).await.map_err(|_| ShareError::Over)?;
        result.await.map_err(|_| ShareError::Over)?
    }

    fn running(&self, track: &TrackName, session: u64) -> Result<Session, ShareError> {
        match lock(&self.0).get(&(track.clone(), session)) {
            Some(session) if !session.inbox.is_closed() => Ok(session.clone()),
            _ => Err(ShareError::Over),
        }
    }

    /// The invitation of a running session.
    pub fn code(&self, track: &TrackName, session: u64) -> Result<Code, ShareError> {
        Ok(self.running(track, session)?.code)
    }

    /// The newest key frame that a running session has published, if any.
    pub fn key_frame(&self, track: &TrackName, session: u64) -> Result<Option<KeyFrame>, ShareError> {
        Ok(self.running(track, session)?.key_frame.borrow().clone())
    }

    /// Ends a session, and waits until its track is free. So if the page's next session is refused, somebody else has the track.
    pub async fn end(&self, track: &TrackName, session: u64, reason: PauseReason) {
        let Some(session) = lock(&self.0).get(&(track.clone(), session)).cloned() else { return };
        session.stop.send_replace(reason);
        session.ended.cancelled().await;
    }
}

async fn publish(
    node: Node,
    track: TrackName,
    lesson: Lesson,
    mut deliveries: mpsc::Receiver<Delivery>,
    published: watch::Sender<Option<KeyFrame>>,
    mut stopped: watch::Receiver<PauseReason>,
) {
    let show = node.video().add_show();
    let mut begun = match Publication::begin(&node, track.clone()).await {
        Ok(publication) => Ok(publication.into_share(&lesson.title)),
        Err(error) => Err(ShareError::Node(error)),
    };
    let vouching = begun.as_ref().ok().map(|publication| {
        let vouch = invitation::vouch(node.clone(), track.clone(), publication.epoch(), lesson.code);
        AbortOnDropHandle::new(banyan_system::spawn(vouch))
    });
    let mut next = 0;
    loop {
        let delivery = tokio::select! {
            // Requests that wait behind the stop are not published any more.
            biased;
            _ = stopped.changed() => break,
            // This counts as a lost source, because the lesson may go on without the node.
            () = show.stopping.cancelled() => break,
            delivery = timeout(SILENCE_TIMEOUT, deliveries.recv()) => delivery,
        };
        let Ok(Some((number, tags, reply))) = delivery else { break };
        let result = match &mut begun {
            Err(error) => Err(error.clone()),
            Ok(_) if number < next => Ok(()),
            Ok(_) if number > next => Err(ShareError::Over),
            Ok(publication) => forward(publication, tags).await,
        };
        let has_failed = result.is_err();
        if let (Ok(publication), false) = (&begun, has_failed) {
            published.send_replace(publication.key_frame());
        }
        if next == 0 && !has_failed {
            logging::info!(%track, "a browser shares");
        }
        next = next.max(number.saturating_add(1));
        let _ = reply.send(result);
        if has_failed {
            break;
        }
    }
    drop((deliveries, vouching));
    let reason = *stopped.borrow();
    if let Ok(publication) = begun
        && let Err(error) = publication.end_and_clear(&node, reason).await
    {
        logging::info!(%track, %error, "a share has ended, and its viewers' screens are not cleared");
    }
}

async fn forward(publication: &mut Publication, mut tags: Bytes) -> Result<(), ShareError> {
    while !tags.is_empty() {
        let head = tags.first_chunk::<TAG_HEAD_BYTES>().copied().unwrap_or_default();
        let end = TAG_HEAD_BYTES + u32::from_be_bytes([0, head[1], head[2], head[3]]) as usize;
        let kind = match head[0] {
            8 if tags.len() >= end + TAG_TAIL_BYTES => Kind::Sound,
            9 if tags.len() >= end + TAG_TAIL_BYTES => Kind::Video,
            _ => return Err(ShareError::Tags("a tag is cut short, or neither video nor sound".to_owned())),
        };
        let time_ms = u32::from_be_bytes([head[7], head[4], head[5], head[6]]);
        publication
            .take(kind, time_ms, &tags.slice(TAG_HEAD_BYTES..end))
            .map_err(|error| ShareError::Tags(error.to_string()))?;
        tags.advance(end + TAG_TAIL_BYTES);
    }
    publication.forward().await.map_err(ShareError::Node)
}

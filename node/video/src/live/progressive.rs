//! A track as a progressive stream: one response body for as long as the track is published.

use std::time::Duration;

use banyan_gossip::TrackName;
use banyan_media::{Container, Converter, Unplayable};
use banyan_runtime::{Node, Start};
use bytes::Bytes;
use tokio::time::timeout;

use super::{PlayError, audience::ViewerGuard};
use crate::source::{FIRST_PICTURE_TIMEOUT, Source, SourceEvent};

/// A page gets the newest picture after the source has been silent for this long.
const STILL_TIMEOUT: Duration = Duration::from_millis(700);
/// Tells a page to clear its screen, also if its viewer has paused: two empty boxes of MP4 that players skip.
const CLEAR_MARK: &[u8] = b"\0\0\0\x08skip\0\0\0\x08skip";
/// Tells a page that a screen share follows. The page then clears its screen by itself if this node falls silent.
const SHARE_MARK: &[u8] = b"\0\0\0\x08free\0\0\0\x08free";

/// The container that a player asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// Fragmented MP4.
    Mp4,
    /// MP4 without the audio.
    MuteMp4,
    /// MPEG-TS.
    Ts,
    /// WebM, or its superset Matroska.
    WebM,
}

impl Form {
    /// The content type that a response in this form is expected to have.
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::Mp4 | Self::MuteMp4 => Container::Mp4.content_type(),
            Self::Ts => Container::MpegTs.content_type(),
            Self::WebM => Container::WebM.content_type(),
        }
    }
}

/// A subscription that fills a response body.
#[derive(Debug)]
pub struct Progressive {
    source: Source,
    writer: Writer,
    ready: Vec<u8>,
    has_ended: bool,
    /// Whether the viewer is a page of Banyan. It wants a still picture at once, and accepts the second header that this may
    /// need.
    is_page: bool,
    /// Whether objects have come since the newest picture was last released.
    may_hold_picture: bool,
    /// Whether the page has been told that the current publication is a share.
    has_share_mark: bool,
    viewer_guard: ViewerGuard,
}

#[derive(Debug)]
enum Writer {
    Converted(Form, Box<Converter>),
    /// Passes the track through unchanged. Holds the container (WebM or Matroska) once it has been detected.
    WebM(Option<Container>),
}

impl Progressive {
    /// Subscribes, and waits until there is something to play. A guest gets only the publication with the number `only_epoch`.
    pub async fn begin(
        node: &Node,
        track: TrackName,
        form: Form,
        viewer_guard: ViewerGuard,
        is_page: bool,
        only_epoch: Option<u64>,
    ) -> Result<Self, PlayError> {
        let mut progressive = Self {
            source: Source::open_for_viewer(node, track.clone(), Start::Newest).await?.only(only_epoch),
            writer: match form {
                Form::Mp4 => Writer::Converted(form, Box::new(Converter::to_mp4())),
                Form::MuteMp4 => Writer::Converted(form, Box::new(Converter::to_mute_mp4())),
                Form::Ts => Writer::Converted(form, Box::new(Converter::to_ts())),
                Form::WebM => Writer::WebM(None),
            },
            ready: Vec::new(),
            has_ended: false,
            is_page,
            may_hold_picture: false,
            has_share_mark: false,
            viewer_guard,
        };
        match timeout(FIRST_PICTURE_TIMEOUT, progressive.wait_for_output()).await {
            Ok(Ok(true)) => Ok(progressive),
            Ok(Err(error)) => Err(PlayError::Unplayable(track, error)),
            Ok(Ok(false)) | Err(_) => Err(PlayError::NothingToPlay(track)),
        }
    }

    /// The names of the track's streams that the response omits, as far as they are known yet.
    pub fn left_out(&self) -> Vec<String> {
        match &self.writer {
            Writer::Converted(_, converter) => converter.left_out(),
            Writer::WebM(_) => Vec::new(),
        }
    }

    /// The content type of the response.
    pub const fn content_type(&self) -> &'static str {
        match &self.writer {
            Writer::Converted(form, _) => form.content_type(),
            Writer::WebM(Some(container)) => container.content_type(),
            Writer::WebM(None) => Form::WebM.content_type(),
        }
    }

    /// The next part of the response; `None` at its end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Unplayable> {
        // The server asks for the next part only when the connection has taken the earlier ones.
        self.viewer_guard.watching.set_waiting(false);
        let has_more = self.wait_for_output().await?;
        self.viewer_guard.watching.set_waiting(true);
        Ok(has_more.then(|| std::mem::take(&mut self.ready).into()))
    }

    /// The reason why the stream has ended, as in the `banyan-end` trailer.
    pub const fn end(&self) -> &'static str {
        self.source.end
    }

    /// Waits until output is ready. Returns `false` at the end of the stream.
    async fn wait_for_output(&mut self) -> Result<bool, Unplayable> {
        while self.ready.is_empty() && !self.has_ended {
            let out = &mut self.ready;
            let event = match &mut self.writer {
                Writer::Converted(_, converter) if self.is_page && self.may_hold_picture => {
                    let Ok(event) = timeout(STILL_TIMEOUT, self.source.next()).await else {
                        converter.release(out);
                        self.may_hold_picture = false;
                        continue;
                    };
                    event
                }
                _ => self.source.next().await,
            };
            self.may_hold_picture |= matches!(event, SourceEvent::Object(_));
            self.has_ended = matches!(event, SourceEvent::End);
            match (&mut self.writer, event) {
                (Writer::Converted(form, converter), SourceEvent::Object(payload)) => {
                    converter.push(out, &payload)?;
                    let is_share = self.source.is_share();
                    if is_share && !self.has_share_mark && self.is_page && *form != Form::Ts && !out.is_empty() {
                        out.extend_from_slice(SHARE_MARK);
                        self.has_share_mark = true;
                    }
                }
                (Writer::Converted(_, converter), SourceEvent::Gap) => converter.handle_loss(),
                (Writer::Converted(_, converter), SourceEvent::Restart) => converter.restart(out),
                (Writer::Converted(form, converter), SourceEvent::Clear) => {
                    converter.black_out(out);
                    self.has_share_mark = false;
                    if self.is_page && *form != Form::Ts {
                        out.extend_from_slice(CLEAR_MARK);
                    }
                }
                (Writer::Converted(_, converter), SourceEvent::Pause | SourceEvent::End) => converter.flush(out)?,
                (Writer::WebM(known), SourceEvent::Object(payload)) => {
                    if known.is_none() {
                        *known = Some(Container::webm(&payload)?);
                    }
                    out.extend_from_slice(&payload);
                }
                // Players accept only one WebM header per response, so a new publication ends the response.
                (Writer::WebM(Some(_)), SourceEvent::Restart) => self.has_ended = true,
                (Writer::WebM(_), _) => {}
            }
        }
        Ok(!self.ready.is_empty())
    }
}

//! Requests for the row (gossiped peer-table entry) of a wanted track's origin, when the table is full and does not hold that
//! row.
//!
//! A pushed op (signed gossip update) is never resent, and full tables only update the rows that they hold. So a node that missed
//! the origin's row would not get it until that row changes. Instead the node asks a few linked peers. They respond with the
//! origin's row and the rows of some possible parents.

use std::time::{Duration, Instant};

use super::Gossip;
use crate::{
    Role, Row, TrackName,
    backoff::backoff,
    message::{Message, WANTED_MAX},
    op::SignedOp,
    sync::ops_messages,
    table::Entry,
};

/// Backoff of the requests: (first wait, longest wait). The first wait gives a push of the origin's row time to arrive.
const REQUEST_BACKOFF: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(8));
/// Number of links that each request is sent to.
const REQUEST_FANOUT: usize = 3;
/// Maximum number of rows of possible parents that are sent with the origin's row.
const PARENT_ROWS_MAX: usize = 8;

/// The timer of the next request.
#[derive(Debug, Default)]
pub(super) struct Wanted {
    pub(super) at: Option<Instant>,
    requests_sent: u32,
}

impl Gossip {
    /// Starts or stops the requests after a change of the table or of the own row.
    pub(super) fn update_want_timer(&mut self, now: Instant) {
        if !self.is_full() || self.tracks_without_origin().next().is_none() {
            self.wanted = Wanted::default();
        } else if self.wanted.at.is_none() {
            self.schedule_want(now);
        }
    }

    pub(super) fn send_want_if_due(&mut self, now: Instant) {
        if self.wanted.at.is_none_or(|at| at > now) {
            return;
        }
        self.update_want_timer(now);
        if self.wanted.at.is_none() {
            return;
        }
        let tracks: Vec<TrackName> = self.tracks_without_origin().take(WANTED_MAX).cloned().collect();
        for peer in self.rng.choose_multiple(self.push.links().collect::<Vec<_>>(), REQUEST_FANOUT) {
            self.send(peer, Message::Want(tracks.clone()));
        }
        self.wanted.requests_sent += 1;
        self.schedule_want(now);
    }

    fn schedule_want(&mut self, now: Instant) {
        let wait = backoff(REQUEST_BACKOFF, self.wanted.requests_sent);
        self.wanted.at = Some(now + wait.mul_f64(1.0 + self.rng.f64() / 4.0));
    }

    /// Tracks that this node wants to follow and of which it knows no origin.
    fn tracks_without_origin(&self) -> impl Iterator<Item = &TrackName> {
        let requested =
            self.own.body.tracks.iter().filter(|(_, entry)| entry.role == Role::Member && entry.depth.is_none());
        requested
            .map(|(track, _)| track)
            .filter(|track| !self.table.publications(track).any(|(.., publication)| publication.is_published()))
    }

    /// Whether `row` belongs to the origin of a track that this node is requesting. Such a row is accepted even if it was
    /// seen before. It may exceed the table's limit if no peer can be evicted. Each track of this node has at most one
    /// such row.
    pub(super) fn is_requested_origin(&self, row: &Row) -> bool {
        self.wanted.at.is_some()
            && self
                .tracks_without_origin()
                .any(|track| row.tracks.get(track).is_some_and(|entry| entry.role == Role::Origin))
    }

    /// The response to a `Want`: the known rows of the origins of `tracks`, and of some possible parents.
    pub(super) fn answer_want(&self, tracks: &[TrackName]) -> Vec<Message> {
        let mut rows: Vec<SignedOp> = Vec::new();
        for track in tracks {
            let mut published = self.table.publications(track).filter(|(.., publication)| publication.is_published());
            let Some((_, origin, publication)) = published.next_back() else { continue };
            let feeders = publication.open_down_to(u8::MAX).copied().filter(|peer| *peer != origin);
            for peer in std::iter::once(origin).chain(feeders.take(PARENT_ROWS_MAX)) {
                rows.extend(self.table.entry(&peer).and_then(Entry::signed_row).cloned());
            }
        }
        ops_messages(rows)
    }
}

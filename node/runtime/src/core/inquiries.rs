//! Inquiries (mesh-wide scatter-gather queries): starts this node's inquiries, and answers those of other nodes.
//!
//! An inquiry travels as a *census*, a flood over existing links whose replies return to the asker. An *epoch* is the number of
//! a publication (one run of a track's publisher).

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, TrackName};
use banyan_proto::{
    age_ms,
    mesh::{Answers, Inquiry, Query, Statement, Subject},
};
use banyan_system::logging;

use super::Core;
use crate::delivery::collection::Round;

/// Sets the longest pause between two rounds of collecting receipts: this duration times the number of live peers. The
/// result is clamped to [`PAUSE`], which is `(minimum, maximum)`.
const PAUSE_PER_PEER: Duration = Duration::from_millis(10);
const PAUSE: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(2));
/// Maximum number of a publication's unresponsive receivers to dial after an inquiry. An inquiry uses only existing
/// links, and does not pass a stalled node.
const DIALS_MAX: usize = 4;

/// Maximum number of publications in [`Yielded`]. A short list is enough: competing origins ask within seconds.
const YIELDED_MAX: usize = 256;

/// This node's ended publications whose track another origin took over, as `(track, end time)`, newest first.
#[derive(Debug, Default)]
pub(super) struct Yielded(VecDeque<(TrackName, Instant)>);

impl Yielded {
    pub(super) fn add(&mut self, track: &TrackName, ended: Instant) {
        self.0.push_front((track.clone(), ended));
        self.0.truncate(YIELDED_MAX);
    }

    fn end_of(&self, track: &TrackName) -> Option<Instant> {
        self.0.iter().find(|(of, _)| of == track).map(|(_, ended)| *ended)
    }
}

/// The purpose of an inquiry that this node started.
#[derive(Debug)]
pub(super) enum Purpose {
    /// To collect the receipts for some publications. Holds the request, and the subject of each publication.
    Collection(Round, Vec<Subject>),
    /// To find the nodes that hold the newest object of each of these tracks.
    Newest(Vec<TrackName>),
    /// To find the lag of the members of a track, in an epoch.
    Lag(TrackName, u64),
}

impl Core {
    /// Takes part in a peer's census, and answers it if it is a new inquiry.
    pub(super) fn on_census(&mut self, from: PeerId, id: u64, query: Query) {
        let now = Instant::now();
        let own = match &query {
            Query::Inquiry(inquiry) if self.mesh.admits_census(id, &query) => self.answer(now, inquiry),
            _ => Statement::default(),
        };
        self.mesh.handle_census(now, from, id, query, own);
    }

    /// This node's own response to `inquiry`.
    fn answer(&mut self, now: Instant, inquiry: &Inquiry) -> Statement {
        let mut statement = Statement::default();
        match inquiry {
            Inquiry::Receipts(subjects) => {
                for (index, subject) in (0..).zip(subjects) {
                    statement.receipts.extend(self.ledger.receipt(now, subject).map(|receipt| (index, receipt)));
                    let Some(epoch) = subject.epoch else { continue };
                    let own = self.published(&subject.track);
                    let age = |at: Instant| (index, age_ms(now, at));
                    statement.rival_of.extend(own.filter(|buffer| buffer.epoch >= epoch).map(|_| index));
                    let ended = own.and_then(|buffer| buffer.ended.get().copied());
                    statement.rival_ended_ms.extend(ended.or_else(|| self.yielded.end_of(&subject.track)).map(age));
                    statement.diverted_ms.extend(self.ledger.last_diverted(now, subject).map(age));
                }
            }
            Inquiry::Newest(tracks) => {
                let ages =
                    (0..).zip(tracks).filter_map(|(index, track)| Some((index, self.newest_age_ms(now, track)?)));
                statement.newest_ages_ms = ages.collect();
            }
            Inquiry::Lag { track, epoch } => statement.gauge = self.gauge(now, track, *epoch).map(Box::new),
            Inquiry::Serve(holders) => {
                let me = self.mesh.me();
                holders.iter().filter(|(_, peer)| *peer == me).for_each(|(track, _)| self.serve_retained(now, track));
            }
        }
        statement
    }

    /// Starts an inquiry. Without a `purpose`, its result is dropped.
    pub(super) fn inquire(&mut self, now: Instant, inquiry: Inquiry, purpose: Option<Purpose>) {
        let own = self.answer(now, &inquiry);
        let id = self.mesh.inquire(now, inquiry, own);
        self.inquiries.extend(purpose.map(|purpose| (id, purpose)));
    }

    /// Starts one round of collecting receipts. In a large mesh, a round with `skip_if_large` uses only the peer table.
    pub(crate) fn collection(&mut self, round: Round) {
        let now = Instant::now();
        // The publisher may exit as soon as it has the answer, so its end must not wait for the next tick.
        for watch in &round.watches {
            self.note_end(now, &watch.track);
        }
        let subjects: Vec<Subject> = round.watches.iter().map(|watch| watch.subject(now)).collect();
        if round.skip_if_large && self.mesh.is_large() {
            self.tally(now, &round, &subjects, &Answers::default());
            let _ = round.reply.send(None);
        } else {
            self.inquire(now, Inquiry::Receipts(subjects.clone()), Some(Purpose::Collection(round, subjects)));
        }
    }

    /// Updates each publication's list of receivers with `answers`.
    fn tally(&self, now: Instant, round: &Round, subjects: &[Subject], answers: &Answers) {
        for (watch, subject) in round.watches.iter().zip((0..).zip(subjects)) {
            watch.tally().update(now, &self.mesh, subject, answers);
        }
    }

    /// Handles the answers to one of this node's finished inquiries. Returns `false` if none has finished.
    pub(super) fn handle_finished_inquiry(&mut self) -> bool {
        let Some((id, answers)) = self.mesh.poll_statements() else { return false };
        let now = Instant::now();
        let statements = &answers.statements;
        if statements.len() >= banyan_proto::mesh::RECEIVERS_MAX {
            logging::warn!(
                answers = statements.len(),
                "a query to the mesh reached its limit: replies from further nodes are ignored"
            );
        }
        match self.inquiries.remove(&id) {
            // Ignore a round whose caller has gone: its answers may be older than those already recorded.
            Some(Purpose::Collection(round, subjects)) if !round.reply.is_closed() => {
                self.tally(now, &round, &subjects, &answers);
                for watch in &round.watches {
                    let tally = watch.tally();
                    let unlinked = tally.silent().filter(|peer| !self.links.contains_key(peer));
                    unlinked.take(DIALS_MAX).for_each(|peer| self.mesh.reach_for(now, peer));
                }
                let peers = u32::try_from(self.mesh.table().live_len()).unwrap_or(u32::MAX);
                let _ = round.reply.send(Some(PAUSE_PER_PEER.saturating_mul(peers).clamp(PAUSE.0, PAUSE.1)));
            }
            Some(Purpose::Newest(tracks)) => self.on_newest_found(now, tracks, statements),
            Some(Purpose::Lag(track, epoch)) => self.on_lag_found(now, track, epoch, &answers),
            Some(Purpose::Collection(..)) | None => {}
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_yielded_publications_are_remembered() {
        let (mut yielded, start) = (Yielded::default(), Instant::now());
        let track = |n: usize| TrackName::new(&format!("t{n}")).expect("valid");
        (0..YIELDED_MAX).for_each(|n| yielded.add(&track(n), start));
        let later = start + Duration::from_secs(1);
        yielded.add(&track(2), later);
        assert_eq!([0, 1, 2].map(|n| yielded.end_of(&track(n))), [None, Some(start), Some(later)]);
    }
}

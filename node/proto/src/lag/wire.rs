//! The inquiry for lag, and a gauge as a statement.
//!
//! A node of version 0.2.0 closes the link on an unknown question, and drops unknown fields from the questions and statements
//! that it forwards. So both use only what such a node forwards whole: the question is one for receipts, and a gauge is a map
//! of numbers in the field that answers [`Inquiry::Newest`]. Those nodes also add their own receipts.

use std::{collections::BTreeMap, time::Duration};

use banyan_gossip::{PeerId, TrackName};

use super::{Gauge, Pace, Timeline, timeline::STEPS};
use crate::mesh::{Inquiry, SUBJECTS_MAX, Statement, Subject};

/// The number of objects that marks a subject as a request for gauges. A publication that has not begun has none.
const MARK: u64 = u64::MAX;

const RECEIVED: u8 = 0;
const SILENCE_MS: u8 = 1;
const CONSUMED: u8 = 2;
const BACKLOG_AGE_MS: u8 = 3;
const STABLE: u8 = 4;
const PUBLISHER_WAITS: u8 = 5;
const SUBSCRIBERS: u8 = 6;
const PACE: u8 = 7;
const AT_PACE: u8 = 8;
const CLAIMED: u8 = 9;
const OLDEST: u8 = 10;
const OLDEST_AGE_MS: u8 = 11;
const EARLIER: u8 = 12;
const CATCHES_UP: u8 = 13;
const MISSED: u8 = 14;
const FIGURES: usize = 15;
/// The first key of the timeline's steps.
const TIMELINE: u8 = 16;
/// The first key of the claims, which take two keys each.
const CLAIMS: u8 = 32;

/// Maximum number of children's claims in a gauge: as many as the bound on a statement leaves room for.
pub(super) const CLAIMS_MAX: usize = (SUBJECTS_MAX - FIGURES - STEPS) / 2;

/// The paces, in the order of their codes.
const PACES: [Pace; 5] = [Pace::KeepsUp, Pace::CutOff, Pace::Busy, Pace::Slow, Pace::Stalled];

/// A peer's id, shortened to one number.
pub(super) fn tag(peer: &PeerId) -> u64 {
    u64::from_be_bytes(*peer.key_bytes().first_chunk().expect("a key has 32 bytes"))
}

impl Inquiry {
    /// The inquiry for the gauges of a publication. `objects` is the number of objects that the asker knows of.
    #[must_use]
    pub fn for_lag(track: &TrackName, epoch: u64, objects: u64) -> Self {
        let publication =
            Subject { track: track.clone(), epoch: Some(epoch), objects, ended_ms: None, follows_up: false };
        let mark = Subject { epoch: None, objects: MARK, ..publication.clone() };
        Self::Receipts(vec![publication, mark])
    }

    /// The track and the epoch, if this inquiry asks for gauges.
    #[must_use]
    pub fn lag_subject(&self) -> Option<(&TrackName, u64)> {
        let Self::Receipts(subjects) = self else { return None };
        match subjects.as_slice() {
            [Subject { track, epoch: Some(epoch), .. }, Subject { epoch: None, objects: MARK, .. }] => {
                Some((track, *epoch))
            }
            _ => None,
        }
    }
}

impl Gauge {
    /// The answer to an [inquiry for lag](Inquiry::for_lag).
    #[must_use]
    pub fn to_statement(&self) -> Statement {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let mut figures = BTreeMap::from([
            (RECEIVED, self.received),
            (SILENCE_MS, millis(self.silence)),
            (CONSUMED, self.consumed),
            (BACKLOG_AGE_MS, millis(self.backlog_age)),
            (EARLIER, self.earlier),
            (MISSED, self.missed),
            (PUBLISHER_WAITS, self.publisher_waits.into()),
            (SUBSCRIBERS, self.subscribers),
            (CATCHES_UP, self.catches_up.into()),
            (PACE, self.pace as u64),
            (AT_PACE, self.at_pace),
            (CLAIMED, self.claimed),
            (OLDEST, self.timeline.oldest),
            (OLDEST_AGE_MS, millis(self.timeline.oldest_age)),
        ]);
        figures.extend(self.stable.map(|stable| (STABLE, stable)));
        figures.extend((TIMELINE..).zip(self.timeline.steps.iter().copied()));
        figures.extend((CLAIMS..).zip(self.claims.iter().flat_map(|(child, id)| [*child, *id])));
        Statement { newest_ages_ms: figures, ..Statement::default() }
    }

    /// The gauge in an answer. `None` if the node is of an older version, or does not have the publication.
    pub(super) fn from_statement(statement: &Statement) -> Option<Self> {
        let figure = |key: u8| statement.newest_ages_ms.get(&key).copied();
        let pace = usize::try_from(figure(PACE)?).ok().and_then(|code| PACES.get(code));
        let claims = (CLAIMS..).step_by(2).take(CLAIMS_MAX).map_while(|key| figure(key).zip(figure(key + 1)));
        Some(Self {
            received: figure(RECEIVED)?,
            silence: Duration::from_millis(figure(SILENCE_MS)?),
            consumed: figure(CONSUMED)?,
            backlog_age: Duration::from_millis(figure(BACKLOG_AGE_MS)?),
            earlier: figure(EARLIER)?,
            missed: figure(MISSED).unwrap_or(0),
            stable: figure(STABLE),
            publisher_waits: figure(PUBLISHER_WAITS)? > 0,
            subscribers: figure(SUBSCRIBERS)?,
            catches_up: figure(CATCHES_UP)? > 0,
            pace: pace.copied().unwrap_or_default(),
            at_pace: figure(AT_PACE)?,
            claimed: figure(CLAIMED)?,
            timeline: Timeline {
                steps: (TIMELINE..).take(STEPS).map_while(figure).collect(),
                oldest: figure(OLDEST)?,
                oldest_age: Duration::from_millis(figure(OLDEST_AGE_MS)?),
            },
            claims: claims.collect(),
        })
    }
}

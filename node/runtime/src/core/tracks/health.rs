//! Health checks for the node's tracks.
//!
//! A subscriber may wait for ever: for a first publication, after an end or a pause, or while the publisher's node is stopped.
//! The errors are a publication that is interrupted or does not arrive, missing objects, and a stalled reader.
//!
//! A track's *members* are the nodes that subscribe to it or relay it.

use std::time::{Duration, Instant};

use banyan_gossip::{PeerId, TrackName};
use banyan_proto::{
    relay::Mode,
    views::lag::{LagState, MemberLag},
};
use banyan_system::{
    problems::{Kind, RESTART, Report},
    text::bit_rate,
};
use banyan_tree::State;

use super::LocalTrack;
use crate::core::{Core, readiness::TrackFault};

/// A supervisor restarts a publisher within this delay. It is shorter than the time allowed for a restart, because detecting the
/// death of the publisher's node has already taken some seconds.
pub(crate) const PUBLISHER_LOST: Kind = Kind::error("publisher_lost").after(Duration::from_secs(10)).remote();
pub(crate) const NOT_FED: Kind = Kind::error("not_fed").after(RESTART).remote();
pub(crate) const FOLLOWER_WAITS: Kind = Kind::warning("follower_waits").after(RESTART).remote();
pub(crate) const OBJECTS_MISSING: Kind = Kind::loss("objects_missing");
pub(crate) const SKIPPING: Kind = Kind::error("skipping");
pub(crate) const TOO_MUCH: Kind = Kind::error("too_much");
/// Detecting a blocked publisher takes 3 s. With these two delays, that leaves 20 s to act before a reader is disconnected.
pub(crate) const HELD_UP: Kind = Kind::error("held_up").after(Duration::from_secs(5)).remote();
pub(crate) const READER_STALLED: Kind = Kind::error("reader_stalled").after(Duration::from_secs(8));
pub(crate) const SLOWED_DOWN: Kind = Kind::warning("held_up").after(RESTART);

/// A live track counts as skipping for this long after its last gap: longer than the usual interval between scrapes.
const SKIPPING_FOR: Duration = Duration::from_secs(20);
/// The mesh repeats its report of an overload every 30 s, for as long as that lasts.
const OVERLOAD_FOR: Duration = Duration::from_secs(35);

/// The state that is kept between the health checks of a track.
#[derive(Debug, Default)]
pub(super) struct Health {
    /// The origin of the last publication that this node received.
    origin: Option<PeerId>,
    /// The time of the last gap, and the objects that were missed since the last quiet spell.
    missed: Option<(Instant, u64)>,
    /// Whether those objects belong to a live track without retention, where only the newest objects matter and a gap is
    /// temporary.
    is_skipping: bool,
    overload: Option<(Instant, Report)>,
    /// `(consumed, earlier)` of the slowest reader at the last review, if objects waited for it.
    waiting_at: Option<(u64, u64)>,
}

impl Health {
    /// The number of objects that were missed recently.
    pub(super) fn missed(&self, now: Instant) -> u64 {
        match self.missed {
            Some((at, objects)) if now < at + SKIPPING_FOR => objects,
            _ => 0,
        }
    }
}

impl LocalTrack {
    /// Whether every object matters: the publisher has asked for that, or nothing is known of the publication.
    fn wants_every_object(&self) -> bool {
        let Some(buffer) = self.shared.buffer() else { return true };
        let track = buffer.lock();
        track.mode() == Mode::Reliable || track.keep().is_some()
    }

    /// The end of an interrupted publication. Its last id marks the interruption, and is not an object.
    fn marked_end(&self) -> Option<u64> {
        let buffer = self.shared.buffer()?;
        let track = buffer.lock();
        if track.is_interrupted() { track.end() } else { None }
    }

    /// Whether objects have waited for a local reader since the last review, and it has taken none.
    fn is_reader_still(&mut self, now: Instant) -> bool {
        let mut waiting_at = None;
        let awaits_holder = self.shared.lock().epochs.awaits_holder();
        if !awaits_holder
            && self.wants_every_object()
            && let Some(figures) = self.lag_figures(now)
            && figures.gauge.unconsumed() > 0
        {
            waiting_at = Some((figures.gauge.consumed, figures.gauge.earlier));
        }
        let before = std::mem::replace(&mut self.health.waiting_at, waiting_at);
        waiting_at.is_some() && waiting_at == before
    }
}

impl Core {
    pub(in crate::core) fn note_origin(&mut self, track: &TrackName, origin: PeerId) {
        if let Some(local) = self.tracks.get_mut(track) {
            local.health.origin = Some(origin);
        }
    }

    /// Notes that `track` needs more bytes a second than fit, because of `cause`.
    pub(in crate::core) fn note_overload(&mut self, track: &TrackName, cause: &str, needs: u64, fits: u64) {
        let text = format!("{track} needs {}, and {cause}", bit_rate(needs));
        let remedy = format!("publish at most {}, or add nodes with faster uplinks", bit_rate(fits));
        if let Some(local) = self.tracks.get_mut(track) {
            local.health.overload = Some((Instant::now(), Report::new(track, text, remedy)));
        }
    }

    /// Raises the problem for new `gaps`, and `further` objects. The track may be closed before the next review.
    pub(super) fn note_missing(&mut self, now: Instant, track: &TrackName, gaps: &[(u64, u64)], further: u64) {
        let Some(local) = self.tracks.get_mut(track) else { return };
        let marked_end = local.marked_end();
        let real = gaps.iter().map(|(from, to)| (to - from).saturating_sub((Some(*to) == marked_end).into()));
        let objects = real.fold(further, u64::saturating_add);
        if objects == 0 {
            return;
        }
        let is_skipping = !local.wants_every_object();
        // After sleep, a live track is expected to skip to the newest objects, just as after a restart.
        if is_skipping && self.subsystems.has_woken_within(RESTART) {
            return;
        }
        let lately = local.health.missed(now).saturating_add(objects);
        local.health.missed = Some((now, lately));
        local.health.is_skipping = is_skipping;
        if local.health.is_skipping {
            return self.problems.raise(SKIPPING, skipping(track, lately));
        }
        let text = format!("{track}: objects are missing, {} so far", local.shared.losses().total());
        let remedy = "`banyan events --since all` lists their ids; a longer --keep, or more rotated files of a log, cover longer outages";
        self.problems.raise(OBJECTS_MISSING, Report::new(track, text, remedy));
    }

    /// Raises and clears the problems of all tracks.
    pub(in crate::core) fn review_tracks(&mut self, now: Instant) {
        let mut found = self.supply_problems();
        self.judge_named_subscribers(now, false);
        for track in self.followers.without_publisher() {
            let text = format!("{track}: its publisher on this node was killed, or has failed");
            found.push((PUBLISHER_LOST, Report::new(track, text, publisher_remedy(PUBLISHER_LOST, track, None))));
        }
        for (track, local) in &mut self.tracks {
            if let lately @ 1.. = local.health.missed(now)
                && local.health.is_skipping
            {
                found.push((SKIPPING, skipping(track, lately)));
            }
            if let Some((at, report)) = &local.health.overload
                && now < *at + OVERLOAD_FOR
                && local.ended.is_none()
            {
                found.push((TOO_MUCH, report.clone()));
            }
            if local.is_reader_still(now) {
                let text = format!("{track}: a subscriber at this node has stopped reading");
                found.push((READER_STALLED, Report::new(track, text, "fix or stop the program that reads the track")));
            }
            found.extend(holdup(track, local.lag.holders()));
        }
        let kinds = [PUBLISHER_LOST, NOT_FED, FOLLOWER_WAITS, SKIPPING, TOO_MUCH, HELD_UP, READER_STALLED, SLOWED_DOWN];
        self.problems.replace_all(&kinds, found);
    }

    /// The problems of the tracks that have a local subscriber but are not being received.
    fn supply_problems(&mut self) -> Vec<(Kind, Report)> {
        let mut found = Vec::new();
        // Return early if possible: the check below scans all rows.
        if self.tracks.iter().all(|(track, local)| self.is_plainly_supplied(track, local)) {
            return found;
        }
        for readiness in self.track_readiness() {
            let (true, Some(fault), Ok(track)) =
                (readiness.is_followed, readiness.fault, TrackName::new(&readiness.track))
            else {
                continue;
            };
            let Some(local) = self.tracks.get(&track) else { continue };
            let kind = match fault {
                TrackFault::Unpublished | TrackFault::Ended => continue,
                TrackFault::OriginGone if local.health.origin.is_some_and(|origin| self.has_left(&origin)) => continue,
                // That publication is known only from a saved position, which does not say how it ended.
                TrackFault::OriginGone if local.shared.buffer().is_none() => FOLLOWER_WAITS,
                TrackFault::OriginGone => PUBLISHER_LOST,
                TrackFault::AwaitsHolder => FOLLOWER_WAITS,
                TrackFault::Seeking | TrackFault::NotFed(_) => NOT_FED,
            };
            let remedy = match fault {
                TrackFault::OriginGone => match local.health.origin {
                    Some(origin) if self.mesh.table().live(&origin).is_none() => {
                        format!("check {0}. If it is gone permanently, run: banyan forget {0}", self.name_of(&origin))
                    }
                    origin => publisher_remedy(kind, &track, origin.map(|origin| self.name_of(&origin)).as_deref()),
                },
                _ => format!("see `banyan why {track}`"),
            };
            found.push((kind, Report::new(&track, format!("{track}: {fault}"), remedy)));
        }
        found
    }

    fn is_plainly_supplied(&self, track: &TrackName, local: &LocalTrack) -> bool {
        if local.shared.lock().epochs.subscribers() == 0 {
            return true;
        }
        let is_fed = self.mesh.tree(track).is_some_and(|tree| matches!(tree.state(), State::Attached | State::Origin));
        is_fed
            && !self.awaits_holder(track)
            && !local.shared.buffer().is_some_and(|buffer| buffer.lock().is_interrupted())
    }
}

fn publisher_remedy(kind: Kind, track: &TrackName, machine: Option<&str>) -> String {
    let (kind, machine) = (kind.name(), machine.unwrap_or("its machine"));
    format!("restart the publisher, or check {machine}. If it is gone permanently, run: banyan dismiss {kind} {track}")
}

fn skipping(track: &TrackName, objects: u64) -> Report {
    let text = format!("{track} is skipping on this node: objects are missing, {objects} recently");
    Report::new(
        track,
        text,
        format!("a link was down, or a link or a reader is too slow: see `banyan tree {track} --lag`"),
    )
}

/// The problem of a publisher that is blocked by `holders`. Waiting for a slow reader is normal on a reliable track.
fn holdup(track: &TrackName, holders: &[MemberLag]) -> Option<(Kind, Report)> {
    let worst = holders.iter().find(|holder| holder.state != LagState::Slow).or(holders.first())?;
    let kind = if worst.state == LagState::Slow { SLOWED_DOWN } else { HELD_UP };
    let others = if holders.len() > 1 { format!("; so do {} more", holders.len() - 1) } else { String::new() };
    Some((kind, Report::new(track, worst.sentence(track.as_str()) + &others, remedy_for(track.as_str(), worst))))
}

/// What to do about a member that does not keep up with `track`.
pub(crate) fn remedy_for(track: &str, member: &MemberLag) -> String {
    match member.state {
        LagState::Starved | LagState::Losing => format!("check that node's link: run `banyan why {track}` on it"),
        LagState::Silent => "check that machine: it may be frozen or disconnected".to_owned(),
        _ => format!("fix or stop the program that reads {track} on that node"),
    }
}

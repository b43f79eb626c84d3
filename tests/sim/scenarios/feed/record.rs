//! What was published and which hosts have had it. The record judges losses by that alone, and never looks into a ring.

use std::{collections::BTreeMap, time::Duration};

use banyan_gossip::TrackName;
use banyan_proto::relay::history::Keep;

use super::plan::Plan;
use crate::{
    measure::Report,
    queue::{Nanos, SECOND},
    world::World,
};

/// After a cut or a stall, a mesh may take this long to be one again. Until then its members are not counted on.
const REUNION: Nanos = 15 * SECOND;
/// An object counts as held by a member only after this time: an answer to a search may be that old.
const HELD_MIN: Nanos = 6 * SECOND;
/// An object this close to the end of its kept time may expire during a search.
const EXPIRY_MARGIN: Duration = Duration::from_millis(200);
/// A ring counts the headers of gaps and of further chunks as payload. They are less than one part in this many.
const SIZE_MARGIN: u64 = 8;

/// An object: the number of its publication, counted in the order of their beginnings, and its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Spot {
    pub(super) publication: usize,
    pub(super) id: u64,
}

/// What has become of a publishing program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    /// The program has a copy of every object, and resumes on any new node.
    Running,
    Complete,
    Interrupted,
    /// The program was killed with its node.
    Lost,
}

#[derive(Debug)]
struct Publication {
    epoch: u64,
    /// The origin's host, and its process at the beginning.
    host: u32,
    life: u32,
    objects: Vec<Object>,
    fate: Fate,
    /// Whether a node was told that the source has ended.
    is_finished: bool,
}

#[derive(Debug)]
struct Object {
    at: Nanos,
    length: usize,
    /// The payload bytes of all objects of the track up to this one.
    total_bytes: u64,
}

#[derive(Debug, Default, Clone)]
struct Member {
    life: u32,
    is_member: bool,
    /// The objects that the host has published or delivered since it became a member, each with the first time.
    held: BTreeMap<Spot, Nanos>,
    /// The last time at which the host was stalled, or cut off from any other.
    disturbed: Option<Nanos>,
}

/// The truth about a feed.
#[derive(Debug)]
pub(super) struct Record {
    keep: Option<Keep>,
    is_orderly: bool,
    publications: Vec<Publication>,
    members: Vec<Member>,
    total_bytes: u64,
    /// The time of the last look at the hosts.
    now: Nanos,
    delivered: u64,
    missed: u64,
    /// The publications that a follower passed unawares, because every node in reach had forgotten them.
    forgotten: u64,
    pub(super) broken_off: u64,
}

/// The payload of an object. Neighbouring objects and chunks differ.
pub(super) fn payload(publication: usize, id: u64, length: usize) -> Vec<u8> {
    let mut pattern = [0; 251];
    fastrand::Rng::with_seed((publication as u64) << 32 | id).fill(&mut pattern);
    let mut bytes = pattern.repeat(length.div_ceil(pattern.len()));
    bytes.truncate(length);
    bytes
}

impl Record {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            keep: plan.keep,
            is_orderly: plan.is_orderly,
            publications: Vec::new(),
            members: vec![Member::default(); plan.hosts as usize],
            total_bytes: 0,
            now: 0,
            delivered: 0,
            missed: 0,
            forgotten: 0,
            broken_off: 0,
        }
    }

    /// Notes which hosts are no members any more, and which are out of reach.
    pub(super) fn observe(&mut self, world: &mut World, track: &TrackName) {
        self.now = world.now();
        for (host, member) in (0..).zip(&mut self.members) {
            let life = world.hosts[host as usize].life;
            member.is_member = world.is_member(host, track) && !world.is_leaving(host);
            if std::mem::replace(&mut member.life, life) != life || !member.is_member {
                member.held.clear();
            }
            if !world.net.is_whole() || world.mesh(host).is_some() && !world.is_awake(host) {
                member.disturbed = Some(self.now);
            }
        }
    }

    pub(super) fn report(&self, report: &mut Report) {
        report.set("publications", self.publications.len() as f64);
        report.set("delivered", self.delivered as f64);
        report.set("missed", self.missed as f64);
        report.set("broken_off", self.broken_off as f64);
        report.set("forgotten_publications", self.forgotten as f64);
    }

    // --- The publisher -------------------------------------------------------------------------

    pub(super) fn begin(&mut self, world: &World, host: u32, epoch: u64) {
        if self.find(epoch).is_some() {
            world.violated(&format!("the epoch {epoch} is used twice"));
        }
        let life = world.hosts[host as usize].life;
        self.publications.push(Publication {
            epoch,
            host,
            life,
            objects: Vec::new(),
            fate: Fate::Running,
            is_finished: false,
        });
    }

    fn current(&mut self) -> &mut Publication {
        self.publications.last_mut().expect("a publication has begun")
    }

    pub(super) fn add_object(&mut self, at: Nanos, length: usize) {
        self.total_bytes += length as u64;
        let object = Object { at, length, total_bytes: self.total_bytes };
        self.current().objects.push(object);
    }

    /// Notes that `host` has been given every object of the newest publication.
    pub(super) fn note_origin(&mut self, world: &World, host: u32) {
        let publication = self.newest();
        for id in (0..self.objects(publication)).rev() {
            let held = &mut self.members[host as usize].held;
            if held.contains_key(&Spot { publication, id }) {
                return;
            }
            held.insert(Spot { publication, id }, world.now());
        }
    }

    pub(super) fn finish(&mut self) {
        self.current().is_finished = true;
    }

    pub(super) fn close(&mut self, fate: Fate) {
        self.current().fate = fate;
    }

    // --- Looking -------------------------------------------------------------------------------

    /// The number of publications so far.
    pub(super) const fn begun(&self) -> usize {
        self.publications.len()
    }

    pub(super) const fn newest(&self) -> usize {
        self.begun().saturating_sub(1)
    }

    pub(super) fn find(&self, epoch: u64) -> Option<usize> {
        self.publications.iter().position(|publication| publication.epoch == epoch)
    }

    pub(super) fn objects(&self, publication: usize) -> u64 {
        self.publications[publication].objects.len() as u64
    }

    pub(super) fn fate(&self, publication: usize) -> Fate {
        self.publications[publication].fate
    }

    pub(super) fn is_finished(&self, publication: usize) -> bool {
        self.publications[publication].is_finished
    }

    /// Whether members must still keep the object.
    fn is_kept(&self, spot: Spot) -> bool {
        let Some(keep) = self.keep else { return false };
        let object = &self.publications[spot.publication].objects[spot.id as usize];
        let age = Duration::from_nanos(self.now.saturating_sub(object.at));
        keep.time().is_none_or(|time| age + EXPIRY_MARGIN < time)
            && keep.bytes().is_none_or(|bytes| self.total_bytes - object.total_bytes < bytes - bytes / SIZE_MARGIN)
    }

    /// Whether neither host was stalled or cut off since `since`, nor shortly before.
    fn is_in_reach(&self, hosts: [u32; 2], since: Nanos) -> bool {
        hosts.iter().all(|host| self.members[*host as usize].disturbed.is_none_or(|at| at + REUNION < since))
    }

    /// The objects of `publication` from `from` on that members in reach of `host` have held for a while, with the holder.
    fn held_in_reach(&self, host: u32, from: Spot) -> impl Iterator<Item = (u32, Spot)> {
        let members = (0..).zip(&self.members).filter(move |(holder, _)| self.is_in_reach([host, *holder], self.now));
        members.flat_map(move |(holder, member)| {
            let held = member.held.range(from..=Spot { id: u64::MAX, ..from });
            held.filter(|(_, since)| **since + HELD_MIN <= self.now).map(move |(spot, _)| (holder, *spot))
        })
    }

    /// Whether no node can tell what comes after `publication`: no member has had any of its objects, and the later epochs do
    /// not ascend.
    fn is_order_lost(&self, publication: usize) -> bool {
        let objects = Spot { publication, id: 0 }..=Spot { publication, id: u64::MAX };
        self.members.iter().all(|member| member.held.range(objects.clone()).next().is_none())
            && !self.publications[publication..].is_sorted_by_key(|publication| publication.epoch)
    }

    /// Whether a follower at `next` has passed the running publication, and every kept object that a member holds.
    pub(super) fn is_all_passed(&self, next: Spot, is_closed: bool) -> bool {
        let newest = self.newest();
        if self.fate(newest) == Fate::Running {
            return next == Spot { publication: newest, id: self.objects(newest) };
        }
        if self.is_order_lost(next.publication) {
            return true;
        }
        let first = if is_closed { Spot { publication: next.publication + 1, id: 0 } } else { next };
        !self.members.iter().flat_map(|member| member.held.range(first..)).any(|(spot, _)| self.is_kept(*spot))
    }

    // --- Judging a follower on `host` ----------------------------------------------------------

    pub(super) fn deliver(&mut self, world: &World, host: u32, spot: Spot, bytes: &[u8]) -> Result<(), String> {
        let object = self.publications[spot.publication].objects.get(spot.id as usize);
        if object.is_none_or(|object| payload(spot.publication, spot.id, object.length) != bytes) {
            return Err(format!("got {spot:?}, which nobody published so"));
        }
        self.delivered += 1;
        self.members[host as usize].held.entry(spot).or_insert(world.now());
        Ok(())
    }

    /// Judges the loss of the objects from `from` to the id `to`.
    pub(super) fn lose(&mut self, host: u32, from: Spot, to: u64) -> Result<(), String> {
        self.missed += to - from.id;
        if from.id < to && self.is_kept(Spot { id: to - 1, ..from }) {
            if self.fate(from.publication) == Fate::Running {
                return Err(format!("lost the objects up to {to}, although the publisher keeps some"));
            }
            if self.is_orderly {
                return Err(format!("lost kept objects up to {to}, although every node has stopped in order"));
            }
        }
        match self.held_in_reach(host, from).find(|(_, spot)| spot.id < to && self.is_kept(*spot)) {
            Some((holder, spot)) => Err(format!("lost the objects up to {to}, although host {holder} keeps {spot:?}")),
            None => Ok(()),
        }
    }

    /// Judges that a whole publication was passed without a word, by a follower that goes from `left` to `entered`.
    pub(super) fn skip(
        &mut self,
        host: u32,
        (left, entered): (usize, usize),
        publication: usize,
    ) -> Result<(), String> {
        self.forgotten += 1;
        if self.is_orderly {
            self.lose(host, Spot { publication, id: 0 }, self.objects(publication))?;
        }
        if self.is_order_lost(left) {
            return Ok(());
        }
        let Publication { host: origin, life, .. } = self.publications[entered];
        let member = &self.members[origin as usize];
        let may_be_asked = member.is_member && member.life == life && self.is_in_reach([host, origin], self.now);
        if may_be_asked && self.publications[publication].host == origin {
            return Err(format!(
                "was not told of publication {publication}, which is in the register of host {origin}"
            ));
        }
        match self.held_in_reach(host, Spot { publication, id: 0 }).next() {
            Some((holder, _)) => Err(format!("was not told of publication {publication}, which host {holder} knows")),
            None => Ok(()),
        }
    }

    /// Whether a gap must not be followed by another one: the track is kept, and all hosts have been in reach of each other.
    /// `at` is the time of the first gap.
    pub(super) fn demands_one_gap(&self, host: u32, at: Nanos) -> bool {
        let mut others = 0..self.members.len() as u32;
        self.keep.is_some() && self.now < at + SECOND / 2 && others.all(|other| self.is_in_reach([host, other], at))
    }
}

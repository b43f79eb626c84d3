//! What subscribers get is what was published: a contiguous run, except gaps that they were told
//! of, and nothing twice.

use std::collections::{BTreeMap, BTreeSet};

use banyan_gossip::TrackName;
use banyan_proto::relay::{Mark, Mode};

use crate::{queue::Nanos, world::World};

/// What was published, and who got what.
#[derive(Debug, Default)]
pub struct Ledger {
    published: BTreeMap<(TrackName, u64), Publication>,
    /// By subscriber and epoch, the object that comes next: an epoch that is followed anew is no new one.
    readers: BTreeMap<(u32, TrackName, u64), u64>,
    /// By subscriber and epoch, the count of objects delivered.
    got: BTreeMap<(u32, TrackName, u64), u64>,
    /// When subscribers began.
    subscribed: BTreeMap<(u32, TrackName), Nanos>,
    /// The first object of each after the header, and when it came.
    first: BTreeMap<(u32, TrackName, u64), (Nanos, u64)>,
    /// Objects delivered to subscribers.
    pub delivered: u64,
    /// Objects that subscribers were told they missed.
    pub missed: u64,
    /// The same by host.
    pub(super) missed_by: BTreeMap<u32, u64>,
}

#[derive(Debug)]
struct Publication {
    mode: Mode,
    /// When each object was published.
    at: Vec<Nanos>,
    /// Where the header ends, and the objects that a reader can begin with.
    header: u64,
    starts: BTreeSet<u64>,
}

/// The payload of an object: it says which one it is.
#[must_use]
pub fn payload(epoch: u64, id: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![id as u8; length.max(16)];
    bytes[..8].copy_from_slice(&epoch.to_be_bytes());
    bytes[8..16].copy_from_slice(&id.to_be_bytes());
    bytes
}

fn is_payload(epoch: u64, id: u64, bytes: &[u8]) -> bool {
    let (head, rest) = bytes.split_at(bytes.len().min(16));
    // Each byte is as the one before it: faster than to make the payload again.
    let alike = rest.first().is_none_or(|first| *first == id as u8)
        && rest[..rest.len().max(1) - 1] == rest[rest.len().min(1)..];
    alike && head == payload(epoch, id, 16)
}

impl Ledger {
    pub(super) fn died(&mut self, host: u32) {
        self.readers.retain(|(at, ..), _| *at != host);
        self.got.retain(|(at, ..), _| *at != host);
        self.first.retain(|(at, ..), _| *at != host);
        self.subscribed.retain(|(at, _), _| *at != host);
    }

    pub(crate) fn stopped(&mut self, host: u32, track: &TrackName) {
        self.readers.retain(|(at, of, _), _| (*at, of) != (host, track));
        self.got.retain(|(at, of, _), _| (*at, of) != (host, track));
        self.first.retain(|(at, of, _), _| (*at, of) != (host, track));
        self.subscribed.remove(&(host, track.clone()));
    }

    pub(crate) fn subscribed(&mut self, now: Nanos, host: u32, track: &TrackName) {
        self.subscribed.insert((host, track.clone()), now);
    }

    pub(crate) fn published(&mut self, now: Nanos, track: &TrackName, epoch: u64, mode: Mode, (id, mark): (u64, Mark)) {
        let new = || Publication { mode, at: Vec::new(), header: 0, starts: BTreeSet::new() };
        let publication = self.published.entry((track.clone(), epoch)).or_insert_with(new);
        publication.at.resize(id as usize + 1, now);
        match mark {
            Mark::Plain => {}
            Mark::Start => drop(publication.starts.insert(id)),
            Mark::Header => publication.header = id + 1,
        }
    }

    /// How long a subscriber waited for its first object after the header, and which one it was.
    #[must_use]
    pub fn first_of(&self, host: u32, track: &TrackName, epoch: u64) -> Option<(Nanos, u64)> {
        let (came, id) = self.first.get(&(host, track.clone(), epoch))?;
        Some((came - self.subscribed.get(&(host, track.clone()))?, *id))
    }

    /// How long ago the object was published that a subscriber gets next; zero if it has everything.
    #[must_use]
    pub fn behind(&self, now: Nanos, host: u32, track: &TrackName, epoch: u64) -> Nanos {
        let Some(publication) = self.published.get(&(track.clone(), epoch)) else {
            return 0;
        };
        let next = self.next_of(host, track, epoch).map_or_else(
            || {
                let since = self.subscribed.get(&(host, track.clone())).copied().unwrap_or(now);
                publication.at.partition_point(|at| *at < since)
            },
            |next| next as usize,
        );
        publication.at.get(next).map_or(0, |at| now - at)
    }

    /// The object that a subscriber gets next, if it has got any of this epoch.
    #[must_use]
    pub fn next_of(&self, host: u32, track: &TrackName, epoch: u64) -> Option<u64> {
        self.readers.get(&(host, track.clone(), epoch)).copied()
    }

    /// Objects of an epoch that a subscriber has not got: before its first one, in gaps, and after its last one.
    #[must_use]
    pub fn lacking(&self, host: u32, track: &TrackName, epoch: u64) -> u64 {
        self.objects(track, epoch) - self.got.get(&(host, track.clone(), epoch)).copied().unwrap_or(0)
    }

    /// Objects published under an epoch.
    #[must_use]
    pub fn objects(&self, track: &TrackName, epoch: u64) -> u64 {
        self.published.get(&(track.clone(), epoch)).map_or(0, |publication| publication.at.len() as u64)
    }

    fn take(&mut self, host: u32, track: &TrackName, epoch: u64, from: u64, to: u64) -> Result<(), String> {
        let publication = self.published.get(&(track.clone(), epoch));
        // Who comes late gets the header, and goes on at a start point.
        let begins = |next: u64| publication.is_some_and(|of| next <= of.header && of.starts.contains(&from));
        match self.readers.insert((host, track.clone(), epoch), to) {
            Some(next) if from > next && begins(next) => Ok(()),
            Some(next) if from < next => Err(format!("host {host} got object {from} again, it had all below {next}")),
            Some(next) if from > next => {
                Err(format!("host {host} got object {from} and was not told of {next}..{from}"))
            }
            _ => Ok(()),
        }
    }
}

impl World {
    pub(crate) fn on_object(&mut self, host: u32, track: &TrackName, epoch: u64, id: u64, bytes: &[u8]) {
        self.measure.on_object(self.now, host, track, id);
        let ledger = &mut self.checks.ledger;
        ledger.delivered += 1;
        *ledger.got.entry((host, track.clone(), epoch)).or_default() += 1;
        let known = id < ledger.objects(track, epoch) && is_payload(epoch, id, bytes);
        let publication = ledger.published.get(&(track.clone(), epoch));
        if let Some(published) = publication.and_then(|publication| publication.at.get(id as usize)) {
            self.measure.on_latency(self.now - published);
        }
        if publication.is_some_and(|publication| id >= publication.header) {
            ledger.first.entry((host, track.clone(), epoch)).or_insert((self.now, id));
        }
        let taken = if known {
            ledger.take(host, track, epoch, id, id + 1)
        } else {
            Err(format!("host {host} got object {id} of epoch {epoch}, which nobody published so"))
        };
        if let Err(what) = taken {
            self.violated(&what);
        }
    }

    pub(crate) fn on_gap(&mut self, host: u32, track: &TrackName, epoch: u64, from: u64, to: u64) {
        let ledger = &mut self.checks.ledger;
        ledger.missed += to - from;
        *ledger.missed_by.entry(host).or_default() += to - from;
        if let Err(what) = ledger.take(host, track, epoch, from, to) {
            self.violated(&format!("{what} (a gap)"));
        }
    }

    /// Demands that a subscriber has got everything that was published in this epoch.
    pub fn demand_complete(&self, host: u32, track: &TrackName, epoch: u64) {
        let (objects, next) = (self.ledger().objects(track, epoch), self.ledger().next_of(host, track, epoch));
        if next.unwrap_or(0) != objects {
            self.violated(&format!("host {host} is at object {next:?} of {objects}"));
        }
    }

    /// Whether the publication was to lose nothing.
    #[must_use]
    pub fn is_reliable(&self, track: &TrackName, epoch: u64) -> bool {
        let publication = self.checks.ledger.published.get(&(track.clone(), epoch));
        publication.is_some_and(|publication| publication.mode == Mode::Reliable)
    }
}

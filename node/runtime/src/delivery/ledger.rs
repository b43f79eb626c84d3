//! The receiver's side of delivery receipts. The *ledger* records how much of each publication each local subscriber has
//! consumed. The records outlive the subscribers.
//!
//! An *epoch* is the number of a publication (one run of a track's publisher). An *inquiry* is a scatter-gather query to all
//! nodes.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use banyan_gossip::TrackName;
use banyan_proto::{
    mesh::{Receipt, Subject},
    relay::epochs::SubscriberId,
};
use banyan_system::lock;

use crate::data::buffer::{SharedTrack, TrackBuffer};

/// Maximum number of records of finished subscriptions, about 100 bytes each. Beyond it, the oldest is evicted.
const RECORDS_MAX: usize = 4_096;
/// How long a stopping node waits for an origin to ask for its receipt, and then for the answer to be sent.
const INQUIRY_WAIT: Duration = Duration::from_secs(3);
const ANSWER_WAIT: Duration = Duration::from_millis(400);

/// The progress of all subscribers of a node. Each subscriber has one entry, its *account*.
#[derive(Debug, Default)]
pub(crate) struct Ledger(Mutex<LedgerState>);

#[derive(Debug, Default)]
struct LedgerState {
    next_id: u64,
    open: BTreeMap<u64, Reading>,
    records: VecDeque<Record>,
}

/// A subscriber that reads a publication, or waits for one.
#[derive(Debug)]
struct Reading {
    shared: Arc<SharedTrack>,
    place: SubscriberId,
    joined: Instant,
    counts: Arc<Counts>,
    epoch: Option<u64>,
    /// Whether the subscriber came after the publication `epoch` had begun.
    is_late: bool,
    /// Whether the subscription has ended, and only its confirmation is pending.
    is_ending: bool,
    /// Whether an origin will ask for the final receipt.
    is_watched: bool,
    /// Whether the subscriber is a durable subscriber, which goes on to read every publication.
    follows: bool,
}

#[derive(Debug, Default)]
struct Counts {
    /// The number of consecutive objects delivered to the subscriber, counted from the first object.
    consumed: AtomicU64,
    /// The id that follows the last object or gap that the subscriber was given.
    next: AtomicU64,
    /// The objects of all publications that the subscriber was given, and how many of them it has written.
    given: AtomicU64,
    written: AtomicU64,
}

/// Tells an [`Account`] how many of its objects have reached their destination. Those count as delivered even without a
/// confirmation.
#[derive(Debug)]
pub struct Written(Arc<Counts>);

impl Written {
    /// Records that the first `objects` of the subscription are written.
    pub fn set(&self, objects: u64) {
        self.0.written.store(objects, Relaxed);
    }
}

/// The record of a subscriber that has finished reading a publication.
#[derive(Debug)]
struct Record {
    account: u64,
    track: TrackName,
    epoch: u64,
    joined: Instant,
    closed: Instant,
    is_late: bool,
    consumed: u64,
    /// How many of the consumed objects are known to have reached their destination; `None` if nothing is known.
    confirmed: Option<u64>,
    /// Whether the subscriber was a durable subscriber, which may come back with its position.
    follows: bool,
    /// The time until which the node should stay up, so that the origin can collect this record.
    wanted_until: Instant,
}

impl Ledger {
    /// Opens the account of a new subscriber.
    pub(crate) fn open(self: &Arc<Self>, shared: Arc<SharedTrack>, place: SubscriberId) -> Account {
        let (mut ledger, counts) = (lock(&self.0), Arc::<Counts>::default());
        ledger.next_id += 1;
        let (id, joined) = (ledger.next_id, Instant::now());
        let reading = Reading {
            shared,
            place,
            joined,
            counts: Arc::clone(&counts),
            epoch: None,
            is_late: false,
            is_ending: false,
            is_watched: false,
            follows: false,
        };
        ledger.open.insert(id, reading);
        Account { ledger: Arc::clone(self), id, counts, skipped: 0, needs_confirmation: false }
    }

    /// This node's receipt for the publication `subject`; `None` if no local subscriber reads or has read it.
    pub(crate) fn receipt(&self, now: Instant, subject: &Subject) -> Option<Receipt> {
        let ledger = &mut *lock(&self.0);
        let (mut found, mut accounts, mut first_closed) = (Vec::new(), Vec::new(), None);
        for record in
            ledger.records.iter_mut().filter(|it| Some(it.epoch) == subject.epoch && it.track == subject.track)
        {
            if subject.ended_ms.is_some() {
                record.wanted_until = record.wanted_until.min(now + ANSWER_WAIT);
            }
            first_closed.get_or_insert(record.closed);
            accounts.push(record.account);
            found.push((
                record.joined,
                Receipt { open: false, consumed: record.confirmed, held: true, progress: 0, late: record.is_late },
            ));
        }
        let open = ledger.open.iter_mut().filter(|(id, it)| it.shared.name == subject.track && !accounts.contains(id));
        for (_, reading) in open {
            reading.is_watched |= subject.follows_up;
            found.extend(reading.receipt(subject).map(|receipt| (reading.joined, receipt)));
        }
        // A subscriber that joined after the publication ended wants the next publication, so it counts only if it has
        // consumed objects. An example is the next iteration of a script's loop.
        let ended = subject.ended_ms.and_then(|ms| now.checked_sub(Duration::from_millis(ms)));
        let is_in_time = |joined: Instant| ended.into_iter().chain(first_closed).all(|at| joined <= at);
        let counted = found.into_iter().filter(|(joined, receipt)| is_in_time(*joined) || receipt.consumed > Some(0));
        let is_short = |receipt: &Receipt| receipt.consumed < Some(subject.objects);
        let counted = counted.map(|(_, receipt)| Receipt { late: receipt.late && is_short(&receipt), ..receipt });
        counted.reduce(|a, b| Receipt {
            late: (a.late || b.late) && a.late == is_short(&a) && b.late == is_short(&b),
            open: a.open || b.open,
            consumed: a.consumed.min(b.consumed),
            held: a.held && b.held,
            progress: a.progress.wrapping_add(b.progress),
        })
    }

    /// The last time that a local subscriber read another publication of the track instead of `subject`. That is when the
    /// subscriber finished reading, or `now` if it is still reading.
    pub(crate) fn last_diverted(&self, now: Instant, subject: &Subject) -> Option<Instant> {
        let ledger = lock(&self.0);
        let records = || ledger.records.iter().filter(|it| it.track == subject.track);
        let readers: Vec<u64> = records().filter(|it| Some(it.epoch) == subject.epoch).map(|it| it.account).collect();
        let finished = records().filter(|it| !ledger.open.contains_key(&it.account));
        let finishing =
            ledger.open.iter().filter(|(_, it)| it.shared.name == subject.track && it.receipt(subject).is_none());
        let ended = subject.ended_ms.and_then(|ms| now.checked_sub(Duration::from_millis(ms)));
        finished
            .map(|it| (it.account, it.joined, it.closed))
            .chain(finishing.map(|(account, it)| (*account, it.joined, now)))
            .filter(|(account, joined, _)| !readers.contains(account) && ended.is_none_or(|at| *joined <= at))
            .map(|(_, _, closed)| closed)
            .max()
    }

    /// Whether an origin is about to ask for a receipt.
    pub(crate) fn is_wanted(&self, now: Instant) -> bool {
        lock(&self.0).records.iter().any(|record| now < record.wanted_until)
    }
}

impl Reading {
    fn receipt(&self, subject: &Subject) -> Option<Receipt> {
        let (current, newest) = {
            let state = self.shared.lock();
            (state.epochs.current(self.place).map(|(buffer, _)| Arc::clone(buffer)), state.epochs.buffer().cloned())
        };
        let is_it = |buffer: &&Arc<TrackBuffer>| Some(buffer.epoch) == subject.epoch;
        let buffer = current.iter().chain(&newest).find(is_it);
        let is_read = self.epoch.is_some() && self.epoch == subject.epoch;
        let ends_subscription = |buffer: &Arc<TrackBuffer>| {
            let track = buffer.lock();
            track.end().is_some() && !track.is_interrupted() && !track.is_paused()
        };
        let may_miss = !is_read && !self.follows;
        if may_miss && (self.is_ending || buffer.is_none() && current.as_ref().is_some_and(ends_subscription)) {
            return None;
        }
        if may_miss && buffer.is_some() && current.is_none() {
            // The publication had ended when this node found it, and the subscriber waits for the next one.
            return Some(Receipt { open: false, consumed: None, held: true, progress: 0, late: true });
        }
        let (held, bytes) = buffer.map_or((self.is_ending, 0), |buffer| {
            let track = buffer.lock();
            let has_end = subject.ended_ms.is_none() || track.end().is_some();
            (has_end && track.ring().verified().id >= subject.objects, track.counters().bytes)
        });
        let count = |count: &AtomicU64| if is_read { count.load(Relaxed) } else { 0 };
        let progress = bytes.wrapping_add(count(&self.counts.next));
        Some(Receipt {
            open: true,
            consumed: Some(count(&self.counts.consumed)),
            held,
            progress,
            late: is_read && self.is_late,
        })
    }
}

/// One subscriber's entry in the [`Ledger`].
#[derive(Debug)]
pub struct Account {
    ledger: Arc<Ledger>,
    id: u64,
    counts: Arc<Counts>,
    skipped: u64,
    needs_confirmation: bool,
}

impl Account {
    /// Makes the subscriber's last publication count as undelivered unless [`Account::confirm`] is called. Meant for
    /// subscribers that forward the objects elsewhere.
    pub const fn need_confirmation(&mut self) {
        self.needs_confirmation = true;
    }

    /// Confirms that all delivered objects have reached their final destination.
    pub fn confirm(mut self) {
        self.needs_confirmation = false;
    }

    /// A handle by which a subscriber that needs a confirmation reports its progress.
    pub(crate) fn written(&self) -> Written {
        Written(Arc::clone(&self.counts))
    }

    /// Records that the subscriber begins to read the publication `epoch`.
    pub fn begin(&self, epoch: u64) {
        if let Some(reading) = lock(&self.ledger.0).open.get_mut(&self.id) {
            let now = Instant::now();
            let age = reading.shared.lock().epochs.age(now);
            reading.is_late = age.is_some_and(|age| now.saturating_duration_since(reading.joined) < age);
            reading.epoch = Some(epoch);
            self.counts.consumed.store(0, Relaxed);
            self.counts.next.store(0, Relaxed);
        }
    }

    /// Takes the subscriber out of all receipts.
    pub(crate) fn withdraw(&self) {
        lock(&self.ledger.0).open.remove(&self.id);
    }

    /// Records that the subscriber is a durable subscriber.
    pub(crate) fn set_follows(&self) {
        lock(&self.ledger.0).open.entry(self.id).and_modify(|reading| reading.follows = true);
    }

    /// Records that a durable subscriber received the objects of `epoch` below `id` from an earlier subscription. If that one was
    /// on this node, the account takes its record over.
    pub(crate) fn resume_at(&self, epoch: u64, id: u64) {
        let ledger = &mut *lock(&self.ledger.0);
        let Some(reading) = ledger.open.get(&self.id) else { return };
        let earlier = ledger.records.iter().rposition(|record| {
            let is_stopped = record.follows && !ledger.open.contains_key(&record.account);
            is_stopped && record.epoch == epoch && record.track == reading.shared.name
        });
        let consumed = earlier.and_then(|index| ledger.records.remove(index)).map(|record| record.consumed);
        self.counts.consumed.store(consumed.map_or(id, |consumed| consumed.min(id)), Relaxed);
        self.counts.next.store(id, Relaxed);
    }

    /// Records that object `id` is delivered to the subscriber.
    pub fn take(&mut self, id: u64) {
        self.counts.given.store(self.counts.given.load(Relaxed) + 1, Relaxed);
        if self.counts.consumed.load(Relaxed) == id {
            self.counts.consumed.store(id + 1, Relaxed);
        }
        self.pass(id, id.saturating_add(1));
    }

    /// Records that the objects `from..to` were delivered or reported as a gap. Any objects between the previous
    /// position and `from` count as skipped.
    pub fn pass(&mut self, from: u64, to: u64) {
        let next = self.counts.next.load(Relaxed);
        self.skipped = self.skipped.saturating_add(from.saturating_sub(next));
        self.counts.next.store(next.max(to), Relaxed);
    }

    /// The number of objects that the subscriber missed because it started after them. They were not reported as a gap.
    pub const fn skipped(&self) -> u64 {
        self.skipped
    }

    /// Records that the subscriber has finished its current publication. The subscriber may continue with the next one.
    pub fn close(&self) {
        self.record(&mut lock(&self.ledger.0), true);
    }

    /// As [`Account::close`], but leaves the publication open if it needs a confirmation.
    pub(crate) fn close_unless_unconfirmed(&self) {
        if !self.needs_confirmation {
            self.close();
        }
    }

    /// Records that the subscription has ended.
    pub fn end(&self) {
        self.close_unless_unconfirmed();
        lock(&self.ledger.0).open.entry(self.id).and_modify(|reading| reading.is_ending = true);
    }

    /// Reopens an ended subscription as if it were new.
    pub(crate) fn resume(&mut self) {
        self.skipped = 0;
        let joined = Instant::now();
        lock(&self.ledger.0).open.entry(self.id).and_modify(|it| (it.joined, it.is_ending) = (joined, false));
    }

    fn record(&self, ledger: &mut LedgerState, is_confirmed: bool) {
        let Some(reading) = ledger.open.get_mut(&self.id) else { return };
        let Some(epoch) = reading.epoch.take() else { return };
        let closed = Instant::now();
        let is_wanted = std::mem::take(&mut reading.is_watched) && is_confirmed;
        if ledger.records.len() == RECORDS_MAX {
            ledger.records.pop_front();
        }
        let consumed = self.counts.consumed.load(Relaxed);
        let confirmed = match self.counts.written.load(Relaxed) {
            _ if is_confirmed => Some(consumed),
            0 => None,
            written => Some(consumed.saturating_sub(self.counts.given.load(Relaxed).saturating_sub(written))),
        };
        ledger.records.push_back(Record {
            account: self.id,
            track: reading.shared.name.clone(),
            epoch,
            joined: reading.joined,
            closed,
            is_late: reading.is_late,
            consumed,
            confirmed,
            follows: reading.follows,
            wanted_until: if is_wanted { closed + INQUIRY_WAIT } else { closed },
        });
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        let ledger = &mut *lock(&self.ledger.0);
        self.record(ledger, !self.needs_confirmation);
        ledger.open.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Start;

    fn open(ledger: &Arc<Ledger>) -> Account {
        let shared = Arc::new(SharedTrack::new(subject(0).track));
        let place = shared.join(Instant::now(), Start::Latest, None);
        ledger.open(shared, place)
    }

    fn subject(epoch: u64) -> Subject {
        let track = TrackName::new("file").expect("valid");
        Subject { track, epoch: Some(epoch), objects: 3, ended_ms: Some(0), follows_up: false }
    }

    fn read(ledger: &Arc<Ledger>, epoch: u64, ids: &[u64]) -> Account {
        let mut account = open(ledger);
        account.begin(epoch);
        ids.iter().for_each(|id| account.take(*id));
        account
    }

    fn state(ledger: &Ledger, epoch: u64) -> Option<(bool, Option<u64>)> {
        ledger.receipt(Instant::now(), &subject(epoch)).map(|receipt| (receipt.open, receipt.consumed))
    }

    #[test]
    fn a_receipt_counts_up_to_the_first_hole_of_the_subscriber_that_has_least() {
        let ledger = Arc::default();
        let (whole, holed) = (read(&ledger, 1, &[0, 1, 2]), read(&ledger, 1, &[0, 2]));
        assert_eq!((whole.skipped(), holed.skipped()), (0, 1));
        drop(whole);
        assert_eq!(state(&ledger, 1), Some((true, Some(1))));
        drop(holed);
        assert_eq!((state(&ledger, 1), state(&ledger, 2)), (Some((false, Some(1))), None));
    }

    #[test]
    fn the_next_turn_of_a_loop_is_no_receiver_of_what_the_last_one_got() {
        let ledger = Arc::default();
        drop(read(&ledger, 1, &[0, 1, 2]));
        let closed = Instant::now();
        while Instant::now() == closed {}
        let _next = open(&ledger);
        assert_eq!((state(&ledger, 1), state(&ledger, 2)), (Some((false, Some(3))), Some((true, Some(0)))));
    }

    #[test]
    fn a_subscriber_is_diverted_only_if_it_ends_without_the_publication() {
        let ledger: Arc<Ledger> = Arc::default();
        let is_diverted = |epoch| ledger.last_diverted(Instant::now(), &subject(epoch)).is_some();
        let account = read(&ledger, 1, &[0]);
        account.close();
        assert!(!is_diverted(2), "the subscriber goes on to the next publication");
        account.begin(2);
        account.end();
        assert_eq!([1, 2, 3].map(is_diverted), [false, false, true]);
        drop(account);
        assert_eq!([1, 2, 3].map(is_diverted), [false, false, true]);
    }

    #[test]
    fn a_follower_that_comes_back_continues_its_receipt() {
        for (before, consumed) in [([0, 1], 3), ([1, 1], 0)] {
            let ledger = Arc::default();
            read(&ledger, 1, &before).set_follows();
            let mut account = open(&ledger);
            account.begin(1);
            account.resume_at(1, 2);
            account.take(2);
            drop(account);
            assert_eq!(state(&ledger, 1), Some((false, Some(consumed))));
        }
    }

    #[test]
    fn a_subscriber_that_breaks_off_has_what_it_has_written() {
        for (written, receipt) in [(0, None), (2, Some(2)), (3, Some(3)), (99, Some(3))] {
            let ledger = Arc::default();
            let mut account = read(&ledger, 1, &[0, 1, 2]);
            account.need_confirmation();
            account.written().set(written);
            drop(account);
            assert_eq!(state(&ledger, 1), Some((false, receipt)));
        }
    }

    #[test]
    fn records_are_bounded() {
        let ledger = Arc::default();
        (0..=RECORDS_MAX as u64).for_each(|epoch| drop(read(&ledger, epoch, &[0])));
        assert_eq!((state(&ledger, 0), state(&ledger, 1)), (None, Some((false, Some(1)))));
    }
}

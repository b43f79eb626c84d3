//! The *copy* of a lasting session: its [parcel](super::parcel) as a last value, and so on the disk of every server.
//!
//! **When a session's node has lost it, or cannot be asked for it, the session goes on from its copy.** The copy has positions in
//! the writers' logs, which supply what was written later. Logs are short, so one server keeps a *spare* of each such session: it
//! collects the messages and renews the copy. A spare claims nothing, since the session's node may only be cut off.
//! Any server removes a copy whose session it knows to be over.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_topics::{
    Message, Now, Packer, STAMP_STEP, Topic, Topics, Unpacker,
    unstable::{ADOPTED, SESSION_COPIES},
};
use bytes::Bytes;

use super::{asides, parcel::Unpacked};
use crate::{
    Server,
    access::{Access, User},
    record::{self, Record, claim_of},
    server::{clients::FREE_SHARE, shared::Backlogs},
    session::{Session, visits::Horizon},
};

/// The version of the format, and its first number.
const VERSION: u64 = 2;
/// The least time between two rounds of copies. The file of last values is synced as often.
const ROUND: Duration = Duration::from_secs(1);
/// The age at which an unchanged copy is renewed, so that the writers still know what has followed its positions.
const RENEWAL: Duration = Duration::from_secs(600);
/// A copy is written whole, so long queues would wear out an SD card. Rounds are therefore spaced to 10 kB/s, after a burst of
/// 3 MB, and by [`PAUSE_MAX`] at most.
const PAUSE_PER_BYTE: Duration = Duration::from_micros(100);
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// Most bytes of a queue that a copy has. A session that goes on without the rest is broken.
const QUEUE_BYTES_MAX: usize = 4 << 20;

/// The state of a server's copies.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// When the next round is due.
    due: Option<Instant>,
    /// When the bytes written so far are made up for.
    paid: Option<Instant>,
    /// The spares, by the topics of their records.
    spares: BTreeMap<Topic, Spare>,
    /// The records of the sessions of this node's earlier runs that have expired here.
    expired: BTreeSet<Topic>,
}

impl Copies {
    pub(crate) fn spare_sessions(&mut self) -> impl Iterator<Item = &mut Session> {
        self.spares.values_mut().map(|spare| &mut spare.unpacked.session)
    }

    pub(super) fn spare_of(&mut self, record: &Topic) -> Option<&mut Session> {
        Some(&mut self.spares.get_mut(record)?.unpacked.session)
    }

    /// Whether the session that has `record` has no copy because it has expired, and so is not lost. Other nodes than its own
    /// remove the copy of a lasting session for no other reason.
    pub(crate) fn has_expired(&self, topics: &Topics, record: &Topic) -> bool {
        let Some(topic) = topic_of(record) else { return false };
        let (Some(value), Some(copy)) = (topics.value(record), topics.value(&topic)) else { return false };
        let Some(found) = Record::decode(value) else { return false };
        // An older removal is that of an earlier session.
        let is_removed = copy.payload().is_empty() && copy.unix_us() >= claim_of(value.unix_us());
        is_removed && (copy.id().writer != found.holder.0 || self.expired.contains(record))
    }
}

#[derive(Debug)]
struct Spare {
    unpacked: Unpacked,
    /// The node that has had the session.
    holder: PeerId,
    /// The stamp of the copy that the spare was read from, or has written.
    stamp: u64,
}

pub(super) fn topic_of(record: &Topic) -> Option<Topic> {
    Topic::new(&format!("{SESSION_COPIES}{}", record.as_str().strip_prefix(&record::prefix())?)).ok()
}

/// The topic of the client's record, if `topic` is that of a copy or an aside.
pub(crate) fn record_of(topic: &Topic) -> Option<Topic> {
    Topic::new(&(record::prefix() + topic.as_str().strip_prefix(SESSION_COPIES)?.split('/').next()?)).ok()
}

/// Removes the copy and the asides of the session that has `record`. Unless that `is_fact`, any later copy of the
/// session's own node wins.
pub(crate) fn remove(topics: &mut Topics, now: Now, record: &Topic, is_fact: bool) {
    if let Some(topic) = topic_of(record)
        && topics.value(&topic).is_some_and(|copy| !copy.payload().is_empty())
    {
        // Where records cannot be written there is no copy either.
        let _ = topics.put_copy(now, topic, Bytes::new(), is_fact);
    }
    asides::remove(topics, now, record);
}

/// Whether the copy `topic` is removed, or `record` says that its session no longer lasts. A new session's copy may be ahead of its record.
fn is_left_over(topics: &Topics, record: &Topic, topic: &Topic) -> bool {
    let (Some(value), Some(copy)) = (topics.value(record), topics.value(topic)) else { return false };
    let claimed = Stored::of(topics, copy).map_or(0, |copy| copy.claimed);
    copy.payload().is_empty() || (claimed <= value.unix_us() && Record::decode(value).is_none_or(|found| !found.lasts))
}

impl Server {
    /// Sees to it that a round of copies is due.
    pub(crate) fn schedule_copies(&mut self, now: Now) {
        let due = *self.copies.due.get_or_insert(now.at + ROUND);
        self.set_timeout(due);
    }

    /// Writes the copies that are out of date, if a round is due.
    pub(crate) fn review_copies(&mut self, topics: &mut Topics, now: Now) {
        if self.copies.due.take_if(|due| *due <= now.at).is_some() {
            for record in self.copies.spares.keys().cloned().collect::<Vec<_>>() {
                self.review_spare(topics, now, &record);
            }
            let bytes = u32::try_from(self.write_copies(topics, now)).unwrap_or(u32::MAX);
            let paid = self.copies.paid.map_or(now.at, |paid| paid.max(now.at)) + PAUSE_PER_BYTE * bytes;
            let pause = (paid - now.at).saturating_sub(PAUSE_MAX).clamp(ROUND, PAUSE_MAX);
            self.copies.paid = Some(paid.min(now.at + 2 * PAUSE_MAX));
            let has_work = !self.copies.spares.is_empty() || self.sessions.values().any(|session| session.expiry_s > 0);
            self.copies.due = has_work.then(|| now.at + pause);
        }
        if let Some(due) = self.copies.due {
            self.set_timeout(due);
        }
    }

    /// Writes the copies that are out of date, and returns their size.
    pub(crate) fn write_copies(&mut self, topics: &mut Topics, now: Now) -> usize {
        let mut bytes = 0;
        for session in self.sessions.values_mut() {
            let Some(record) = session.record.clone() else { continue };
            // Until the peers are heard, the session may have to yield to another node's, which needs the asides.
            let has_asides = topics.is_informed() && asides::exist(topics, &record);
            if has_asides {
                // They may have come before the session did.
                session.take_from_asides(topics, now, &self.access, &record);
            }
            bytes += session.update_copy(topics, now);
            if has_asides {
                asides::remove(topics, now, &record);
            }
        }
        for (record, spare) in &mut self.copies.spares {
            if let Some(copy) = spare.unpacked.session.write_copy(topics, now, record, Some(spare.holder)) {
                bytes += copy.payload().len();
                spare.stamp = copy.unix_us();
            }
        }
        bytes
    }

    /// Makes or drops the spare of the session that has `record`, and removes its copy if the session is over.
    pub(crate) fn review_spare(&mut self, topics: &mut Topics, now: Now, record: &Topic) {
        let Some(topic) = topic_of(record) else { return };
        if is_left_over(topics, record, &topic) {
            remove(topics, now, record, false);
        }
        let me = topics.me().0;
        let found = topics.value(record).and_then(|value| Record::decode(value));
        // A newer copy may be on its way.
        let is_wanted = (topics.is_informed() || self.copies.spares.contains_key(record))
            && self.client_of(record).is_none()
            && found.is_some_and(|Record { holder: (holder, _), lasts, .. }| {
                lasts && (holder == me || (!topics.has_keeper(holder) && topics.keepers().next() == Some(me)))
            });
        let is_current = |spare: &Spare| {
            spare.stamp == record::stamp(topics, &topic)
                && spare.unpacked.session.claimed == claim_of(record::stamp(topics, record))
        };
        let mut spare = self.copies.spares.remove(record);
        if let Some(old) = spare.take_if(|spare| !is_wanted || !is_current(spare)) {
            topics.remove_listener(now, old.unpacked.session.listener);
        }
        if is_wanted && spare.is_none() && self.copies.spares.len() < self.limits.sessions {
            spare = self.read_copy(topics, now, record);
        }
        let Some(mut spare) = spare else { return };
        // A peer that is back may bring messages which the client has got on its side of a cut, unless it was heard since.
        let Session { spent, horizon, .. } = &mut spare.unpacked.session;
        if let (Some(spent), Some(returned)) = (spent, topics.since_return())
            && spare.holder != me
            && returned < spent.age(now)
            && horizon.is_none_or(|heard| heard.age(now) >= spent.age(now))
        {
            *spent = Horizon::at(now.at);
        }
        let has_expired = spare.unpacked.session.deadlines()[1].is_some_and(|expiry| expiry <= now.at);
        if has_expired {
            remove(topics, now, record, false);
            if spare.holder == me {
                self.copies.expired.insert(record.clone());
            }
        }
        let (free, limit) = topics.free_filters();
        if has_expired || free < limit / FREE_SHARE {
            return topics.remove_listener(now, spare.unpacked.session.listener);
        }
        self.copies.spares.insert(record.clone(), spare);
        self.schedule_copies(now);
    }

    /// Drops a spare, and returns whether there was one. Its copy stays.
    pub(crate) fn drop_spare(&mut self, topics: &mut Topics, now: Now) -> bool {
        let Some((_, spare)) = self.copies.spares.pop_first() else { return false };
        topics.remove_listener(now, spare.unpacked.session.listener);
        true
    }

    /// Makes the copy of the session that has `record` a session of this server. Returns its client, if there is a usable copy.
    pub(crate) fn adopt_copy(&mut self, topics: &mut Topics, now: Now, record: &Topic) -> Option<Arc<str>> {
        // Without failover no copy is kept current, or removed.
        self.failover.as_ref()?;
        let Spare { mut unpacked, holder, .. } =
            self.copies.spares.remove(record).or_else(|| self.read_copy(topics, now, record))?;
        let client = Arc::clone(&unpacked.session.client);
        // An earlier run of this node cannot be serving the client behind a cut.
        if holder != topics.me().0 {
            unpacked.session.adopted = Some(now.at);
        }
        self.adopt(topics, now, unpacked, Duration::ZERO)?;
        self.inform(format!("the session of client {client:?} resumes from its replica"));
        Some(client)
    }

    fn read_copy(&self, topics: &mut Topics, now: Now, record: &Topic) -> Option<Spare> {
        let value = topics.value(record)?;
        let (holder, claim) = (Record::decode(value).filter(|found| found.lasts)?.holder.0, claim_of(value.unix_us()));
        let is_adopted = value.unix_us() - claim == ADOPTED;
        let value = topics.value(&topic_of(record)?)?;
        let (stamp, mut copy) = (value.unix_us(), Stored::of(topics, value)?);
        // An adoption makes the least claim, so the client has not connected in between.
        let is_handed_over = is_adopted && claim.saturating_sub(copy.claimed) <= 2 * STAMP_STEP;
        // Otherwise it may have gone on: at a node whose copy has lost against an older one, or that writes none.
        if copy.holder != holder && !is_handed_over {
            copy = asides::all(topics, record).into_iter().find(|it| (it.holder, it.claimed) == (holder, claim))?;
        }
        let mut unpacked = copy.unpack(topics, now, &self.access, record)?;
        let session = &mut unpacked.session;
        if copy.was_connected || copy.claimed < claim {
            session.note_later_use(topics, now, copy.age);
        }
        session.claimed = claim;
        session.take_from_asides(topics, now, &self.access, record);
        Some(Spare { unpacked, holder, stamp })
    }
}

/// A copy of which only the beginning has been read.
#[derive(Debug)]
pub(super) struct Stored {
    writer: PeerId,
    age: Duration,
    bytes: Bytes,
    claimed: u64,
    /// The node that has had the session.
    holder: PeerId,
    pub(super) was_connected: bool,
}

impl Stored {
    fn of(topics: &Topics, value: &Message) -> Option<Self> {
        Self::read(value.id().writer, topics.age(value), value.payload().clone())
    }

    /// Reads what the node `writer` has packed `age` ago.
    pub(super) fn read(writer: PeerId, age: Duration, bytes: Bytes) -> Option<Self> {
        let (claimed, holder, was_connected) = Self::read_head(&mut Unpacker::of_copy(&bytes, age))?;
        Some(Self { writer, age, bytes, claimed, holder, was_connected })
    }

    fn read_head(input: &mut Unpacker<'_>) -> Option<(u64, PeerId, bool)> {
        input.number().filter(|version: &u64| *version == VERSION)?;
        Some((input.number()?, PeerId::from_key_bytes(input.bytes()?.try_into().ok()?), input.flag()?))
    }

    /// Reads the session, if it is that of `record`, and no limit or rule forbids it here.
    pub(super) fn unpack(&self, topics: &mut Topics, now: Now, access: &Access, record: &Topic) -> Option<Unpacked> {
        let mut input = Unpacker::of_copy(&self.bytes, self.age);
        Self::read_head(&mut input)?;
        let lacks_deliveries = input.flag()?;
        let client = Arc::<str>::from(input.text().filter(|client| record::topic(client) == *record)?);
        // The copy's positions lie before the messages that the client's rights have kept out of its queue since.
        let rights = access.rights(&client, &User::unpack(&mut input)?);
        input.set_scopes(rights.read_scope().map(|scope| vec![scope]));
        let mut unpacked = Unpacked::read(topics, now, (&client, self.writer), self.age, &mut input)?;
        let session = &mut unpacked.session;
        if unpacked.refused > 0 {
            topics.remove_listener(now, session.listener);
            return None;
        }
        session.set_user(topics, access, session.user.clone());
        if lacks_deliveries {
            topics.set_broken(session.listener);
        }
        Some(unpacked)
    }
}

impl Session {
    /// Writes or removes the copy of a session of this server, if that is out of date. Returns the bytes written.
    pub(super) fn update_copy(&mut self, topics: &mut Topics, now: Now) -> usize {
        let Some(record) = self.record.clone() else { return 0 };
        // What waits for a group is not part of a session, and only "no session" tells a member that it is lost.
        if self.expiry_s > 0 && self.shared.is_empty() {
            return self.write_copy(topics, now, &record, None).map_or(0, |copy| copy.payload().len());
        }
        self.copied = None;
        remove(topics, now, &record, true);
        0
    }

    /// Writes the copy if it is out of date, and returns it. A spare names the session's `holder`.
    fn write_copy(
        &mut self,
        topics: &mut Topics,
        now: Now,
        record: &Topic,
        holder: Option<PeerId>,
    ) -> Option<Arc<Message>> {
        let (topic, me) = (topic_of(record)?, topics.me().0);
        let version = [self.claimed, self.edits, topics.queue_version(self.listener)];
        let is_replaced = holder.is_none() && topics.value(&topic).is_some_and(|copy| copy.id().writer != me);
        if !is_replaced && self.copied.is_some_and(|(at, copied)| copied == version && now.at < at + RENEWAL) {
            return None;
        }
        self.copied = Some((now.at, version));
        // Every server gets the copy, so it has only what the rules let a node without tags or rights read.
        let nobody = PeerId::from_key_bytes([0; 32]);
        let lacks_deliveries = self.in_flight.iter().any(|sent| sent.qos > 0 && !sent.travels(topics, nobody));
        for queue_bytes_max in [QUEUE_BYTES_MAX, 0] {
            let mut out = Packer::for_copy(queue_bytes_max);
            out.number(VERSION).number(self.claimed).bytes(holder.unwrap_or(me).key_bytes());
            out.number(self.connection.is_some()).number(lacks_deliveries).bytes(&*self.client);
            self.user.pack(&mut out);
            self.pack(topics, now, nobody, &Backlogs::new(), &mut out);
            if topics.put_copy(now, topic.clone(), out.finish().into(), holder.is_none()).is_ok() {
                return topics.value(&topic).cloned();
            }
        }
        remove(topics, now, record, true);
        None
    }

    /// Notes that the client has used the session after this copy of it was made, `age` ago.
    fn note_later_use(&mut self, topics: &mut Topics, now: Now, age: Duration) {
        self.spent = Some(Horizon::at(now.at));
        self.drop_unanswered(topics);
        // Either side may since have given these packet ids to other messages, which would pass for repeats.
        self.unreleased.clear();
        self.last_packet_id = self.last_packet_id.wrapping_add(1 << 15);
        // The copy would have been renewed if the node had run for longer.
        self.earlier_absence = age.saturating_sub(RENEWAL + PAUSE_MAX);
    }

    /// Whether the client may have got `message` from the node that had the session before its copy was adopted.
    pub(crate) fn may_repeat(&self, topics: &Topics, now: Now, message: &Message) -> bool {
        self.spent_until(topics, now).is_some_and(|spent| topics.age(message) >= spent.age(now))
    }

    /// Until when that node may have served the client, as far as this one can tell by now.
    pub(super) fn spent_until(&self, topics: &Topics, now: Now) -> Option<Horizon> {
        let spent = self.spent?;
        // Behind a cut it has done so until the client came here, with messages that arrive only at the return.
        match (self.adopted, topics.since_return()) {
            (Some(adopted), Some(returned)) if returned < now.at - adopted => Some(Horizon::at(adopted)),
            _ => Some(spent),
        }
    }
}

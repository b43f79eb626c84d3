//! Session migration: carries persistent sessions to another node, each as a [snapshot].
//!
//! The node to which a client connects *fetches* the session: it asks the holder for the snapshot, piece by piece. The holder
//! gives the session up with the first piece, and keeps the snapshot until the other node has claimed the client, by writing its
//! [`record`] (the retained message that says where it is). So a piece can be asked for again if its stream breaks. If the holder
//! stays out of reach, the session goes on from its [replica](replicas). Pieces are fetched by request-reply, in which a request
//! is a [`Question`].

pub(super) mod backups;
mod handover;
pub(super) mod replicas;
pub(super) mod replication;
mod saved;
mod snapshot;

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_topics::{Handle, Now, Outcome, Packer, Question, RECORDS, Topic, Topics, Unpacker, claim_of};
use bytes::Bytes;

pub use self::saved::UnreadableSessions;
pub(crate) use self::snapshot::Unpacked;
pub(super) use self::{handover::Handover, replicas::Replicas};
use crate::{
    Server,
    record::{self, Record},
    server::Violation,
};

/// The size of the first piece, and that of the others.
const PIECE_BYTES: [usize; 2] = [32 << 10, 512 << 10];
/// The wait for a piece. It ends earlier if the holder is found dead; one that is only slow gives the session up in any case.
const PIECE_WAIT: Duration = Duration::from_secs(10);
/// Most pieces of one session that are asked for again.
const RETRIES_MAX: u32 = 3;
/// A group that comes without its positions begins this long before the request, with what was still on its way to the holder.
const GROUP_OVERLAP: Duration = Duration::from_secs(1);
/// No further session is given or fetched while the snapshots in that direction have this many bytes.
const SNAPSHOTS_BYTES_MAX: usize = 256 << 20;

/// The sessions that are on their way between this node and another.
#[derive(Debug, Default)]
pub(crate) struct Moves {
    responder: Option<Handle>,
    /// The snapshots that other nodes are fetching, or have not claimed yet, by their clients.
    given: BTreeMap<String, Given>,
    fetched: BTreeMap<Arc<str>, Fetch>,
}

#[derive(Debug)]
struct Given {
    /// The node that fetches, and its [`Fetch::id`].
    fetch: (PeerId, u64),
    snapshot: Bytes,
    /// The topic of the client's record, and its claim when the session was given up.
    record: Topic,
    claimed: u64,
    has_will: bool,
    /// Where the last piece has ended.
    sent: usize,
    /// When the snapshot is dropped.
    until: Instant,
}

#[derive(Debug)]
struct Fetch {
    from: PeerId,
    /// The time of day of the first request. A later fetch must not get the same snapshot, whose messages may have been
    /// delivered.
    id: u64,
    retries: u32,
    ask: Handle,
    began: Instant,
    bytes: Vec<u8>,
    /// Whether the will in the client's record is still to be published. The record that says otherwise may be on its way.
    has_will: bool,
}

impl Moves {
    /// Whether a session is on its way here, or a piece of one has yet to be asked for.
    pub(crate) fn is_busy(&self) -> bool {
        !self.fetched.is_empty() || self.given.values().any(|given| given.sent < given.snapshot.len())
    }

    /// Whether the session of `client` is on its way here.
    pub(crate) fn is_fetching(&self, client: &str) -> bool {
        self.fetched.contains_key(client)
    }

    /// Whether the session of `client` has gone to another node, whose record has yet to come.
    pub(crate) fn is_unclaimed(&self, client: &str) -> bool {
        self.given.contains_key(client)
    }
}

fn question() -> Topic {
    Topic::new(&format!("{RECORDS}session")).expect("it is a topic")
}

impl Server {
    pub(crate) fn serve_migrations(&mut self, topics: &mut Topics, now: Now) {
        match topics.add_responder(now, question()) {
            Ok(responder) => {
                self.moves.responder = Some(responder);
                self.watched.push_back((responder, true));
            }
            Err(error) => self.warn(format!("sessions cannot move from here to other nodes: {error}")),
        }
    }

    /// Ends all moves.
    pub(crate) fn stop_migrations(&mut self, topics: &mut Topics, now: Now) {
        let moves = std::mem::take(&mut self.moves);
        if let Some(responder) = moves.responder {
            topics.remove_responder(now, responder);
        }
        for fetch in moves.fetched.values() {
            topics.forget_ask(fetch.ask);
        }
    }

    /// The other node that has a persistent session of `client`.
    pub(crate) fn holder_of(&self, topics: &Topics, client: &str) -> Option<PeerId> {
        self.failover.as_ref()?;
        let found = Record::decode(topics.value(&record::topic(client))?)?;
        (found.is_persistent && found.holder.0 != topics.me().0).then_some(found.holder.0)
    }

    /// Whether the session of `client` is here, or on its way here.
    pub(crate) fn has_session(&self, client: &str) -> bool {
        self.sessions.contains_key(client) || self.moves.fetched.contains_key(client)
    }

    /// Begins to fetch the session of `client`.
    pub(crate) fn fetch(&mut self, topics: &mut Topics, now: Now, client: &Arc<str>, from: PeerId) {
        let fetch =
            Fetch { from, id: now.unix_us, retries: 0, ask: 0, began: now.at, bytes: Vec::new(), has_will: true };
        self.ask_piece(topics, now, client, fetch);
    }

    fn ask_piece(&mut self, topics: &mut Topics, now: Now, client: &Arc<str>, fetch: Fetch) {
        let mut request = Packer::default();
        request.bytes(&**client).number(fetch.bytes.len() as u64).number(fetch.id);
        match topics.ask(now, (question(), request.finish().into()), PIECE_WAIT, &[(fetch.from, true)]) {
            Ok(ask) => {
                self.watched.push_back((ask, true));
                self.moves.fetched.insert(Arc::clone(client), Fetch { ask, ..fetch });
            }
            Err(error) => self.warn(format!("the session of client {client:?} cannot be fetched: {error}")),
        }
    }

    /// Answers the requests of other nodes, and takes their answers.
    pub(crate) fn review_moves(&mut self, topics: &mut Topics, now: Now) {
        self.moves
            .given
            .retain(|_, given| given.until > now.at && claim_of(record::stamp(topics, &given.record)) <= given.claimed);
        if let Some(until) = self.moves.given.values().map(|given| given.until).min() {
            self.set_timeout(until);
        }
        while let Some(asked) = self.moves.responder.and_then(|responder| topics.poll_question(now, responder)) {
            let piece = self.give(topics, now, &asked).ok_or("there is no such session");
            // The asker may have stopped waiting.
            let _ = topics.reply(now, asked.id, piece);
        }
        let answers = self
            .moves
            .fetched
            .iter()
            .filter_map(|(client, fetch)| Some((Arc::clone(client), topics.poll_answer(fetch.ask)?)));
        for (client, answer) in answers.collect::<Vec<_>>() {
            let Some(fetch) = self.moves.fetched.remove(&client) else { continue };
            topics.forget_ask(fetch.ask);
            self.watched.push_back((fetch.ask, false));
            if answer.outcome == Outcome::Unreachable && fetch.retries < RETRIES_MAX && topics.has_broker(fetch.from) {
                self.ask_piece(topics, now, &client, Fetch { retries: fetch.retries + 1, ..fetch });
            } else if let Outcome::Answered(piece) = &answer.outcome
                && self.take_piece(topics, now, &client, fetch, piece).is_none()
            {
                self.warn(format!(
                    "the session of client {client:?} is lost: it is damaged, or a limit or a rule forbids it here"
                ));
                self.report(&client, Violation::Lost);
            }
        }
    }

    /// Returns the piece that another node asks for, preceded by the size of the snapshot, and followed by whether a will is
    /// pending.
    fn give(&mut self, topics: &mut Topics, now: Now, asked: &Question) -> Option<Bytes> {
        let mut request = Unpacker::new(&asked.payload, Duration::ZERO);
        let client = request.text()?;
        let offset: usize = request.number()?;
        let fetch = (asked.from, request.number()?);
        let until = now.at + 2 * PIECE_WAIT;
        let is_begun = self.moves.given.get(client).is_some_and(|given| given.fetch == fetch);
        if !is_begun {
            if offset > 0 {
                return None;
            }
            let has_will = self.sessions.get(client)?.will.is_some();
            let snapshot = self.give_up(topics, now, client, asked.from)?;
            let record = record::topic(client);
            let claimed = claim_of(record::stamp(topics, &record));
            let given = Given { fetch, snapshot, record, claimed, has_will, sent: 0, until };
            self.moves.given.insert(client.to_owned(), given);
        }
        let given = self.moves.given.get_mut(client)?;
        given.sent = given.snapshot.len().min(offset.checked_add(PIECE_BYTES[usize::from(offset > 0)])?);
        given.until = until;
        let mut piece = Packer::default();
        piece.number(given.snapshot.len() as u64).bytes(given.snapshot.get(offset..given.sent)?).number(given.has_will);
        self.set_timeout(until);
        Some(piece.finish().into())
    }

    /// Turns the persistent session of `client` into a snapshot for the node `to`.
    fn give_up(&mut self, topics: &mut Topics, now: Now, client: &str, to: PeerId) -> Option<Bytes> {
        let given: usize = self.moves.given.values().map(|given| given.snapshot.len()).sum();
        if self.sessions.get(client)?.expiry_s == 0 || given >= SNAPSHOTS_BYTES_MAX {
            return None;
        }
        let backlogs = self.take_backlogs(topics, now, client, to);
        let session = self.sessions.get_mut(client)?;
        session.claimed = session.claimed.max(session.unclaimed_birth);
        let mut snapshot = Packer::default();
        session.pack(topics, now, to, &backlogs, &mut snapshot);
        self.forget_packed(topics, now, client);
        // If the asker never claims the client, its will is still due.
        self.review_orphan(topics, now, &record::topic(client));
        Some(snapshot.finish().into())
    }

    /// Drops a session that goes on in its snapshot. Its deliveries are in there, so they do not return to their groups.
    pub(crate) fn forget_packed(&mut self, topics: &mut Topics, now: Now, client: &str) {
        if let Some(session) = self.sessions.get_mut(client) {
            session.in_flight.clear();
        }
        self.abandon(topics, now, client);
    }

    fn take_piece(
        &mut self,
        topics: &mut Topics,
        now: Now,
        client: &Arc<str>,
        mut fetch: Fetch,
        answer: &[u8],
    ) -> Option<()> {
        let mut answer = Unpacker::new(answer, Duration::ZERO);
        let (length, piece): (usize, _) = (answer.number()?, answer.bytes().filter(|piece| !piece.is_empty())?);
        fetch.bytes.extend_from_slice(piece);
        fetch.has_will &= answer.flag()?;
        if fetch.bytes.len() < length {
            let others: usize = self.moves.fetched.values().map(|other| other.bytes.len()).sum();
            if others + fetch.bytes.len() >= SNAPSHOTS_BYTES_MAX {
                return None;
            }
            self.ask_piece(topics, now, client, fetch);
            return Some(());
        }
        let age = now.at - fetch.began;
        let read = |topics: &mut Topics| {
            Unpacked::read(topics, now, (client, fetch.from), age, &mut Unpacker::new(&fetch.bytes, Duration::ZERO))
        };
        let mut unpacked = read(topics)?;
        if unpacked.refused > 0 && topics.free_filters().0 == 0 {
            topics.remove_listener(now, unpacked.session.listener);
            self.make_room_for_filters(topics, now, unpacked.session.subscription_count() + unpacked.refused);
            unpacked = read(topics)?;
        }
        let successions = unpacked.backlogs.values().filter_map(|backlog| backlog.succession.as_ref());
        let filters: usize = successions.map(|succession| succession.positions().filters()).sum();
        if filters > topics.free_filters().0 {
            self.make_room_for_filters(topics, now, filters);
        }
        self.adopt(topics, now, unpacked, age + GROUP_OVERLAP)?;
        self.claim_moved(topics, now, client, fetch.has_will);
        Some(())
    }

    /// Claims a session that has just been adopted. `has_will` says whether the will in its record is still to be published.
    pub(crate) fn claim_moved(&mut self, topics: &mut Topics, now: Now, client: &str, has_will: bool) {
        let Some(session) = self.sessions.get_mut(client) else { return };
        let topic = record::topic(client);
        if claim_of(record::stamp(topics, &topic)) > session.claimed {
            // The client has connected elsewhere while its session was on the way.
            return self.review_session(topics, now, &topic);
        }
        // No client may be waiting. Then it must find the session here next time, and its last will is still due.
        if has_will
            && let Some(value) = topics.value(&topic)
            && let Some(Record { will: Some((will, delay_s)), .. }) = Record::read(topics, value)
        {
            session.will = Some((will, delay_s));
        }
        session.has_moved = true;
        session.claim_adopted(topics, now);
        // At once: the former holder's replica is no longer used.
        session.update_replica(topics, now, true);
        self.write_group_replicas_of(topics, now, client);
        self.expire(topics, now, client);
    }

    /// Makes an unpacked session one of this server. Groups without positions get the messages of the time `since` too.
    /// Returns `None` if a limit or a rule forbids the session. The caller sets its timers, by [`Server::expire`].
    pub(crate) fn adopt(&mut self, topics: &mut Topics, now: Now, unpacked: Unpacked, since: Duration) -> Option<()> {
        let Unpacked { mut session, shared, mut backlogs, refused } = unpacked;
        let client = Arc::clone(&session.client);
        session.expiry_s = session.expiry_s.min(self.limits.expiry_s);
        if refused > 0 || self.sessions.contains_key(&client) || self.make_room(topics, now).is_err() {
            topics.remove_listener(now, session.listener);
            return None;
        }
        session.set_user(topics, &self.access, session.user.clone());
        session.shared.clear();
        if session.is_outdated || session.duplicates_before.is_some() {
            topics.set_replicated(session.listener);
        }
        self.insert_session(&client, session);
        if self.failover.is_some() {
            self.schedule_replicas(now);
        }
        for (name, subscription) in shared {
            let succession = backlogs.get_mut(&name).and_then(|backlog| backlog.succession.take());
            if let Err(error) = self.join_group(topics, now, &client, (&name, subscription), since, succession) {
                self.warn(format!("client {client:?} has lost its subscription to {name:?}: {error}"));
            }
        }
        self.return_unsent(topics, now, &client);
        self.add_backlogs(topics, &backlogs);
        Some(())
    }
}

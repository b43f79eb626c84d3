//! Carries lasting sessions to another node, each as a [`Packer`]'s parcel. The [file of sessions](crate::saved) holds such parcels too.
//!
//! The node to which a client connects *fetches* the session: it asks the holder for the parcel, piece by piece. The holder
//! gives the session up with the first piece. If a later piece fails, the session is lost, and the client is told so by CONNACK.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_topics::{Filter, Handle, Now, Outcome, Packer, Question, RECORDS, Topic, Topics, Unpacker};
use bytes::Bytes;

use crate::{
    Server,
    access::User,
    record::{self, Record},
    session::{Delivery, Session, Subscription},
};

/// The beginning of a parcel for another node, and of the file of sessions of version 0.2.0.
const HEADER: &[u8] = b"banyan-sessions 2\n";
/// The size of the first piece and the wait for it, then those of the others. A client waits meanwhile, and the holder may have
/// died a moment ago.
const PIECES: [(usize, Duration); 2] = [(32 << 10, Duration::from_secs(2)), (512 << 10, Duration::from_secs(10))];
/// No further session is given or fetched while the parcels in that direction have this many bytes.
const PARCELS_BYTES_MAX: usize = 256 << 20;

/// The sessions that are on their way between this node and another.
#[derive(Debug, Default)]
pub(crate) struct Moves {
    responder: Option<Handle>,
    /// The parcels that other nodes are fetching, each with the time at which it is dropped.
    given: BTreeMap<(PeerId, String), (Bytes, Instant)>,
    pub(crate) fetched: BTreeMap<Arc<str>, Fetch>,
}

#[derive(Debug)]
pub(crate) struct Fetch {
    from: PeerId,
    ask: Handle,
    bytes: Vec<u8>,
}

fn question() -> Topic {
    Topic::new(&format!("{RECORDS}session")).expect("it is a topic")
}

impl Server {
    pub(crate) fn offer_sessions(&mut self, topics: &mut Topics, now: Now) {
        match topics.add_responder(now, question()) {
            Ok(responder) => {
                self.moves.responder = Some(responder);
                self.watched.push_back((responder, true));
            }
            Err(error) => self.warn(format!("sessions cannot move from here to other nodes: {error}")),
        }
    }

    /// Ends all moves.
    pub(crate) fn stop_offering(&mut self, topics: &mut Topics, now: Now) {
        let moves = std::mem::take(&mut self.moves);
        moves.responder.into_iter().for_each(|responder| topics.remove_responder(now, responder));
        moves.fetched.values().for_each(|fetch| topics.forget_ask(fetch.ask));
    }

    /// Begins to fetch the session of `client`, if another node that can be reached has one.
    pub(crate) fn fetch(&mut self, topics: &mut Topics, now: Now, client: &Arc<str>) {
        let found = topics.value(&record::topic(client)).and_then(|value| Record::decode(value));
        let Some((holder, _)) = found.filter(|found| found.lasts && self.failover.is_some()).map(|found| found.holder)
        else {
            return;
        };
        if holder == topics.me().0 {
            return;
        }
        if topics.keepers().any(|node| node == holder) {
            self.ask_piece(topics, now, client, holder, Vec::new());
        } else {
            self.warn(format!(
                "the session of client {client:?} is on a node that cannot be reached; it gets a new one"
            ));
        }
    }

    fn ask_piece(&mut self, topics: &mut Topics, now: Now, client: &Arc<str>, from: PeerId, bytes: Vec<u8>) {
        let mut request = Packer::default();
        request.bytes(&**client).number(bytes.len() as u64);
        let (_, patience) = PIECES[usize::from(!bytes.is_empty())];
        match topics.ask(now, (question(), request.finish().into()), patience, &[(from, true)]) {
            Ok(ask) => {
                self.watched.push_back((ask, true));
                self.moves.fetched.insert(Arc::clone(client), Fetch { from, ask, bytes });
            }
            Err(error) => self.warn(format!("the session of client {client:?} cannot be fetched: {error}")),
        }
    }

    /// Answers the requests of other nodes, and takes their answers.
    pub(crate) fn review_moves(&mut self, topics: &mut Topics, now: Now) {
        self.moves.given.retain(|_, (_, until)| *until > now.at);
        self.moves.given.values().map(|(_, until)| *until).min().into_iter().for_each(|at| self.set_timeout(at));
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
            if self.take_piece(topics, now, &client, fetch, &answer.outcome).is_none() {
                self.warn(format!("the session of client {client:?} has not come from its node; it gets a new one"));
            }
        }
    }

    /// Returns the piece that another node asks for, preceded by the size of the parcel.
    fn give(&mut self, topics: &mut Topics, now: Now, asked: &Question) -> Option<Bytes> {
        let mut request = Unpacker::new(&asked.payload, Duration::ZERO);
        let (client, offset): (_, usize) = (request.text()?, request.number()?);
        let (key, until) = ((asked.from, client.to_owned()), now.at + 2 * PIECES[1].1);
        let parcel = if offset == 0 {
            let given: usize = self.moves.given.values().map(|(parcel, _)| parcel.len()).sum();
            self.sessions.get(client).filter(|session| session.expiry_s > 0 && given < PARCELS_BYTES_MAX)?;
            self.take_shares(topics, now, client, true);
            let parcel = self.sessions.get(client)?.seal(topics, now, asked.from);
            self.sessions.get_mut(client)?.in_flight.clear();
            self.abandon(topics, now, client);
            // If the asker never claims the client, its will is still due.
            self.review_orphan(topics, now, &record::topic(client));
            parcel.into()
        } else {
            self.moves.given.remove(&key)?.0
        };
        let end = parcel.len().min(offset.checked_add(PIECES[usize::from(offset > 0)].0)?);
        let mut piece = Packer::default();
        piece.number(parcel.len() as u64).bytes(parcel.get(offset..end)?);
        if end < parcel.len() {
            self.moves.given.insert(key, (parcel, until));
            self.set_timeout(until);
        }
        Some(piece.finish().into())
    }

    fn take_piece(
        &mut self,
        topics: &mut Topics,
        now: Now,
        client: &Arc<str>,
        mut fetch: Fetch,
        outcome: &Outcome,
    ) -> Option<()> {
        let Outcome::Answered(answer) = outcome else { return None };
        let mut answer = Unpacker::new(answer, Duration::ZERO);
        let (length, piece): (usize, _) = (answer.number()?, answer.bytes().filter(|piece| !piece.is_empty())?);
        fetch.bytes.extend_from_slice(piece);
        if fetch.bytes.len() < length {
            let others: usize = self.moves.fetched.values().map(|other| other.bytes.len()).sum();
            return (others + fetch.bytes.len() < PARCELS_BYTES_MAX)
                .then(|| self.ask_piece(topics, now, client, fetch.from, fetch.bytes));
        }
        let (_, body) = open(&fetch.bytes)?;
        let mut parcel = Unpacker::new(body, Duration::ZERO);
        parcel.text().filter(|name| *name == &**client)?;
        let unpacked = Unpacked::read(topics, now, (client, fetch.from), Duration::ZERO, &mut parcel)?;
        let user = User::unpack(&mut parcel).unwrap_or(User::Unknown);
        self.adopt(topics, now, unpacked, user)?;
        // The client may have given up waiting. Then it must find the session here next time, and its last will is still due.
        let session = self.sessions.get_mut(client)?;
        let last = topics.value(&record::topic(client)).and_then(|value| Record::read(topics, value));
        session.will = last.and_then(|last| last.will).map(|(will, delay_s)| (will, delay_s.max(1)));
        // The least stamp, which beats no connection that this node has yet to hear of.
        let _ = session.claim(topics, now, 0);
        self.expire(topics, now, client);
        Some(())
    }

    /// Makes an unpacked session one of this server. Returns `None` if a limit or a rule forbids the session.
    pub(crate) fn adopt(&mut self, topics: &mut Topics, now: Now, unpacked: Unpacked, user: User) -> Option<()> {
        let Unpacked { mut session, shared, age, is_whole } = unpacked;
        let client = Arc::clone(&session.client);
        if !is_whole || self.sessions.contains_key(&client) || self.make_room(topics, now).is_err() {
            topics.remove_listener(now, session.listener);
            return None;
        }
        session.set_user(topics, &self.access, user);
        self.insert_session(&client, session);
        for (name, subscription) in shared {
            if let Err(error) = self.join_group(topics, now, &client, (&name, subscription), age) {
                self.warn(format!("client {client:?} has lost its subscription to {name:?}: {error}"));
            }
        }
        self.expire(topics, now, &client);
        Some(())
    }
}

/// A session that has been read from a parcel. It has a listener already, so it must be given to [`Server::adopt`].
pub(crate) struct Unpacked {
    session: Session,
    /// The shared subscriptions, which are still to be joined.
    shared: Vec<(String, Subscription)>,
    age: Duration,
    /// Whether the limits and rules of this node allow all its subscriptions.
    is_whole: bool,
}

impl Unpacked {
    /// Reads what [`Session::pack`] has written `age` ago on the node `from`. Returns `None` if the parcel is malformed.
    pub(crate) fn read(
        topics: &mut Topics,
        now: Now,
        (client, from): (&Arc<str>, PeerId),
        age: Duration,
        parcel: &mut Unpacker<'_>,
    ) -> Option<Self> {
        let (listener, handles) = topics.unpack_allowed(now, from, parcel)?;
        let mut session = Session::new(Arc::clone(client), listener, now.at);
        let Some(shared) = session.unpack(topics, from, age, &handles, parcel) else {
            topics.remove_listener(now, listener);
            return None;
        };
        Some(Self { session, shared, age, is_whole: handles.values().all(Option::is_some) })
    }
}

/// Checks what [`Session::seal`] has returned. Returns its time of day and the rest.
pub(crate) fn open(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (hash, rest) = bytes.strip_prefix(HEADER)?.split_first_chunk::<32>()?;
    let (time, body) = rest.split_first_chunk()?;
    (blake3::hash(rest) == *hash).then_some((u64::from_be_bytes(*time), body))
}

impl Session {
    /// The session for the node `to`: the header, the hash of the rest, the time of day, the client id, the session and its user.
    fn seal(&self, topics: &mut Topics, now: Now, to: PeerId) -> Vec<u8> {
        let mut parcel = Packer::default();
        parcel.bytes(&*self.client);
        self.pack(topics, now, to, &mut parcel);
        self.user.pack(&mut parcel);
        let rest = [&now.unix_us.to_be_bytes()[..], &parcel.finish()].concat();
        [HEADER, blake3::hash(&rest).as_bytes(), &rest].concat()
    }

    pub(crate) fn pack(&self, topics: &mut Topics, now: Now, to: PeerId, out: &mut Packer) {
        topics.pack_listener(now, self.listener, to, out);
        let away_s = if self.connection.is_some() { 0 } else { now.at.saturating_duration_since(self.since).as_secs() };
        out.number(self.expiry_s).number(away_s).number(self.claimed).number(self.serial);
        out.number(self.last_packet_id);
        out.number(self.visits.len() as u64);
        self.visits.iter().for_each(|visit| _ = out.number(*visit));
        out.number(self.unreleased.len() as u64);
        self.unreleased.iter().for_each(|id| _ = out.number(*id));
        out.number(self.subscription_count() as u64);
        for (filter, options) in self.all_subscriptions() {
            out.bytes(filter).number(options.handle).number(options.qos).number(options.id.unwrap_or(0));
            out.number(options.no_local).number(options.retain_as_published);
        }
        let is_readable =
            |delivery: &&Delivery| delivery.message.as_ref().is_none_or(|message| topics.may_read(to, message.topic()));
        let deliveries: Vec<_> =
            self.in_flight.iter().filter(|delivery| delivery.qos > 0).filter(is_readable).collect();
        out.number(deliveries.len() as u64);
        for delivery in deliveries {
            out.number(delivery.packet_id).number(delivery.qos).number(delivery.retain).number(delivery.dup);
            out.number(delivery.subscription_ids.len() as u64);
            delivery.subscription_ids.iter().for_each(|id| _ = out.number(*id));
            out.number(delivery.message.is_some());
            delivery.message.iter().for_each(|message| topics.pack_message(message, out));
        }
    }

    /// Reads what follows the listener. Returns the shared subscriptions, which are still to be joined.
    fn unpack(
        &mut self,
        topics: &Topics,
        from: PeerId,
        age: Duration,
        handles: &BTreeMap<Handle, Option<Handle>>,
        input: &mut Unpacker<'_>,
    ) -> Option<Vec<(String, Subscription)>> {
        let (expiry_s, away_s): (u32, u64) = (input.number()?, input.number()?);
        let spent_s = u32::try_from(away_s.saturating_add(age.as_secs())).unwrap_or(u32::MAX);
        self.expiry_s = if expiry_s == u32::MAX { expiry_s } else { expiry_s.saturating_sub(spent_s) };
        (self.claimed, self.serial, self.last_packet_id) =
            (record::claim_of(input.number()?), input.number()?, input.number()?);
        self.visits = (0..input.number::<usize>()?).map(|_| input.number()).collect::<Option<_>>()?;
        self.unreleased = (0..input.number::<u16>()?).map(|_| input.number()).collect::<Option<_>>()?;
        let (mut shared, identifier) = (Vec::new(), |id: &u32| (1..1 << 28).contains(id));
        for _ in 0..input.number::<usize>()? {
            let (filter, handle, qos, id) =
                (input.text()?, input.number()?, input.number::<u8>()?.min(2), input.number()?);
            let (no_local, retain_as_published) = (input.flag()?, input.flag()?);
            let subscription =
                Subscription { handle, qos, no_local, retain_as_published, id: Some(id).filter(identifier) };
            if crate::shared::split(filter).is_some() {
                shared.push((filter.to_owned(), subscription));
            } else if let Some(handle) = *handles.get(&handle)? {
                let subscription = Subscription { handle, ..subscription };
                self.subscriptions(filter).insert(Filter::new(filter).ok()?, subscription);
            }
        }
        for _ in 0..input.number::<u16>().filter(|count| *count <= 2 * crate::IN_FLIGHT_MAX)? {
            let (packet_id, qos, retain, dup) =
                (input.number::<u16>()?.max(1), input.number::<u8>()?.clamp(1, 2), input.flag()?, input.flag()?);
            let ids = (0..input.number::<usize>()?).map(|_| input.number().filter(identifier));
            let subscription_ids = ids.collect::<Option<_>>()?;
            let message = if input.flag()? { Some(topics.unpack_message(input)?) } else { None };
            // Messages are not signed, so the node that hands one over needs the right to write it.
            message
                .as_ref()
                .is_none_or(|message| from == topics.me().0 || topics.may_write(from, message.topic()))
                .then_some(())?;
            self.in_flight.push_back(Delivery {
                message,
                packet_id,
                qos,
                retain,
                subscription_ids,
                group: None,
                sent: false,
                dup,
            });
        }
        Some(shared)
    }
}

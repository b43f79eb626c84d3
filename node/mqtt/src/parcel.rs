//! A session as bytes: its *parcel*. It is [moved](crate::moving) to another node, or [saved](crate::saved) across a restart.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_topics::{Filter, Handle, Now, Packer, Topics, Unpacker};

use crate::{
    record,
    session::{Delivery, Session, Subscription},
};

/// The beginning of a parcel for another node, and of the file of sessions of version 0.2.0.
const HEADER: &[u8] = b"banyan-sessions 2\n";

/// A session that has been read from a parcel. It has a listener already, so it must be adopted or that listener removed.
pub(crate) struct Unpacked {
    pub(crate) session: Session,
    /// The shared subscriptions, which are still to be joined.
    pub(crate) shared: Vec<(String, Subscription)>,
    /// The number of its subscriptions that a limit or a rule of this node forbids.
    pub(crate) refused: usize,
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
        Some(Self { session, shared, refused: handles.values().filter(|handle| handle.is_none()).count() })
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
    pub(crate) fn seal(&self, topics: &mut Topics, now: Now, to: PeerId) -> Vec<u8> {
        let mut parcel = Packer::default();
        parcel.bytes(&*self.client);
        self.pack(topics, now, to, &mut parcel);
        self.user.pack(&mut parcel);
        let rest = [&now.unix_us.to_be_bytes()[..], &parcel.finish()].concat();
        [HEADER, blake3::hash(&rest).as_bytes(), &rest].concat()
    }

    pub(crate) fn pack(&self, topics: &mut Topics, now: Now, to: PeerId, out: &mut Packer) {
        // What marks a message as the client's own does not travel.
        topics.retain_queued(self.listener, |message| {
            message.draft().client != Some(self.listener)
                || !self.shared.is_empty()
                || self.matching(message.topic()).any(|subscription| !subscription.no_local)
        });
        topics.pack_listener(now, self.listener, to, out);
        out.number(self.expiry_s).number(self.absence(now.at).as_secs()).number(self.claimed).number(self.serial);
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
        self.expiry_s = input.number()?;
        let away_s = u32::try_from(input.number::<u64>()?).unwrap_or(u32::MAX);
        self.earlier_absence = Duration::from_secs(away_s.into()) + age;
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

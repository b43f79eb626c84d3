//! A session as bytes: its *snapshot*. It is [moved](super) to another node, [saved](super::saved) across a restart, or
//! [replicated](super::replicas) against a crash.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_topics::{Filter, Handle, Message, Now, Packer, Topics, Unpacker, claim_of};

use crate::{
    IN_FLIGHT_MAX,
    access::User,
    server::shared::{self, Backlogs, Succession},
    session::{Delivery, Session, Subscription},
};

/// A session that has been read from a snapshot. It has a listener (a queue in the topics) already, so it must be adopted or that
/// listener removed.
#[derive(Debug)]
pub(crate) struct Unpacked {
    pub(crate) session: Session,
    /// The shared subscriptions, which are still to be joined.
    pub(crate) shared: Vec<(Arc<str>, Subscription)>,
    pub(crate) backlogs: Backlogs,
    /// The number of its subscriptions that a limit or a rule of this node forbids.
    pub(crate) refused: usize,
}

impl Unpacked {
    /// Reads what [`Session::pack`] has written `age` ago on the node `from`. Returns `None` if the snapshot is malformed.
    pub(crate) fn read(
        topics: &mut Topics,
        now: Now,
        (client, from): (&Arc<str>, PeerId),
        age: Duration,
        snapshot: &mut Unpacker<'_>,
    ) -> Option<Self> {
        let mut unpacked = Self::read_head(topics, now, (client, from), age, snapshot)?;
        if unpacked.read_tail(topics, now, from, age, snapshot).is_none() {
            topics.remove_listener(now, unpacked.session.listener);
            return None;
        }
        Some(unpacked)
    }

    /// Reads what precedes [`Session::pack_tail`]: the listener, the subscriptions and the deliveries.
    pub(crate) fn read_head(
        topics: &mut Topics,
        now: Now,
        (client, from): (&Arc<str>, PeerId),
        age: Duration,
        snapshot: &mut Unpacker<'_>,
    ) -> Option<Self> {
        let (listener, handles) = topics.unpack_listener(now, from, snapshot)?;
        let mut unpacked = Self {
            session: Session::new(Arc::clone(client), listener, now.at),
            shared: Vec::new(),
            backlogs: Backlogs::new(),
            refused: handles.values().filter(|handle| handle.is_none()).count(),
        };
        let is_whole = unpacked.session.unpack_state(age, snapshot).is_some()
            && unpacked.read_subscriptions(&handles, snapshot).is_some()
            && unpacked.session.unpack_deliveries(topics, from, snapshot).is_some();
        if !is_whole {
            topics.remove_listener(now, listener);
            return None;
        }
        Some(unpacked)
    }

    fn read_subscriptions(
        &mut self,
        handles: &BTreeMap<Handle, Option<Handle>>,
        input: &mut Unpacker<'_>,
    ) -> Option<()> {
        for _ in 0..input.number::<usize>()? {
            let filter = input.text()?;
            let subscription = Subscription {
                handle: input.number()?,
                qos: input.number::<u8>()?.min(2),
                id: identifier(input.number()?),
                no_local: input.flag()?,
                retain_as_published: input.flag()?,
            };
            if shared::split(filter).is_some() {
                self.shared.push((filter.into(), subscription));
            } else if let Some(handle) = *handles.get(&subscription.handle)? {
                let subscription = Subscription { handle, ..subscription };
                self.session.subscriptions(filter).insert(Filter::new(filter).ok()?, subscription);
            }
        }
        Some(())
    }

    /// Reads what [`Session::pack_tail`] has written.
    fn read_tail(
        &mut self,
        topics: &Topics,
        now: Now,
        from: PeerId,
        age: Duration,
        input: &mut Unpacker<'_>,
    ) -> Option<()> {
        self.session.user = User::unpack(input)?;
        for (name, _) in &self.shared {
            for _ in 0..input.number::<u16>()? {
                let packet_id: u16 = input.number()?;
                if let Some(delivery) = self.session.in_flight.iter_mut().find(|sent| sent.packet_id == packet_id) {
                    delivery.group = Some(Arc::clone(name));
                }
            }
            let backlog = self.backlogs.entry(Arc::clone(name)).or_default();
            for _ in 0..input.number::<usize>()? {
                backlog.messages.push(unpack_message(topics, from, input)?);
            }
        }
        let _reserved: u64 = input.number()?;
        self.session.has_changed_user = input.flag()?;
        for (name, _) in &self.shared {
            if input.flag()? {
                let backlog = self.backlogs.entry(Arc::clone(name)).or_default();
                backlog.succession = Some(Succession::unpack(topics, now, age, input)?);
            }
        }
        // A stored session may end here; see `legacy`.
        let duplicate_ms = input.number().filter(|ms| *ms > 0);
        self.session.duplicates_before = duplicate_ms.map(|ms| (now.at, Duration::from_millis(ms).saturating_add(age)));
        self.session.is_outdated = input.flag().unwrap_or(false);
        Some(())
    }
}

/// `number`, if it is a valid identifier of a subscription.
fn identifier(number: u32) -> Option<u32> {
    (1..1 << 28).contains(&number).then_some(number)
}

/// Reads a message from the node `from`. Messages are not signed, so that node needs the right to write it.
fn unpack_message(topics: &Topics, from: PeerId, input: &mut Unpacker<'_>) -> Option<Arc<Message>> {
    let message = topics.unpack_message(input)?;
    (from == topics.me().0 || topics.may_write(from, message.topic())).then_some(message)
}

fn pack_numbers<T: Copy + Into<u64>>(numbers: impl ExactSizeIterator<Item = T>, out: &mut Packer) {
    out.number(numbers.len() as u64);
    for number in numbers {
        out.number(number);
    }
}

impl Session {
    pub(crate) fn pack(&self, topics: &mut Topics, now: Now, to: PeerId, backlogs: &Backlogs, out: &mut Packer) {
        // For No Local: the next node could not tell that the client has published these messages itself.
        topics.retain_queued(self.listener, |message| {
            message.draft().client != Some(self.listener)
                || !self.shared.is_empty()
                || self.matching(message.topic()).any(|subscription| !subscription.no_local)
        });
        topics.pack_listener(now, self.listener, to, out);
        out.number(self.expiry_s).number(self.absence(now.at).as_secs()).number(self.claimed).number(self.serial);
        out.number(self.last_packet_id);
        pack_numbers(self.visits.iter().copied(), out);
        pack_numbers(self.unreleased.iter().copied(), out);
        out.number(self.subscription_count() as u64);
        for (filter, options) in self.all_subscriptions() {
            out.bytes(filter).number(options.handle).number(options.qos).number(options.id.unwrap_or(0));
            out.number(options.no_local).number(options.retain_as_published);
        }
        let deliveries: Vec<&Delivery> =
            self.in_flight.iter().filter(|delivery| delivery.travels(topics, to)).collect();
        out.number(deliveries.len() as u64);
        for delivery in &deliveries {
            out.number(delivery.packet_id).number(delivery.qos).number(delivery.retain).number(delivery.dup);
            pack_numbers(delivery.subscription_ids.iter().copied(), out);
            out.number(delivery.message.is_some());
            if let Some(message) = &delivery.message {
                topics.pack_message(message, out);
            }
        }
        self.pack_tail(topics, now, to, &deliveries, backlogs, out);
    }

    /// Appends the user, for each group its deliveries and its backlog, and what the session knows of possible repeats.
    fn pack_tail(
        &self,
        topics: &Topics,
        now: Now,
        to: PeerId,
        deliveries: &[&Delivery],
        backlogs: &Backlogs,
        out: &mut Packer,
    ) {
        self.user.pack(out);
        for name in self.shared.keys() {
            let own = deliveries.iter().filter(|delivery| delivery.group.as_ref() == Some(name));
            let packet_ids: Vec<u16> = own.map(|delivery| delivery.packet_id).collect();
            pack_numbers(packet_ids.into_iter(), out);
            let backlog = backlogs.get(name).into_iter().flat_map(|backlog| &backlog.messages);
            let backlog: Vec<_> = backlog.filter(|message| topics.may_read(to, message.topic())).collect();
            out.number(backlog.len() as u64);
            for message in backlog {
                topics.pack_message(message, out);
            }
        }
        // Reserved.
        out.number(1_u8);
        out.number(self.has_changed_user);
        for name in self.shared.keys() {
            let succession = backlogs.get(name).and_then(|backlog| backlog.succession.as_ref());
            out.number(succession.is_some());
            if let Some(succession) = succession {
                succession.pack(topics, now, out);
            }
        }
        let duplicate_ms = self.duplicate_age(now).map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        out.number(duplicate_ms.map_or(0, |ms| ms.saturating_add(1))).number(self.is_outdated);
    }

    fn unpack_state(&mut self, age: Duration, input: &mut Unpacker<'_>) -> Option<()> {
        self.expiry_s = input.number()?;
        let away_s = u32::try_from(input.number::<u64>()?).unwrap_or(u32::MAX);
        self.earlier_absence = Duration::from_secs(away_s.into()) + age;
        self.claimed = claim_of(input.number()?);
        self.serial = input.number()?;
        self.last_packet_id = input.number()?;
        self.visits = (0..input.number::<usize>()?).map(|_| input.number()).collect::<Option<_>>()?;
        self.unreleased = (0..input.number::<u16>()?).map(|_| input.number()).collect::<Option<_>>()?;
        Some(())
    }

    fn unpack_deliveries(&mut self, topics: &Topics, from: PeerId, input: &mut Unpacker<'_>) -> Option<()> {
        for _ in 0..input.number::<u16>().filter(|count| *count <= 2 * IN_FLIGHT_MAX)? {
            self.in_flight.push_back(Delivery {
                packet_id: input.number::<u16>()?.max(1),
                qos: input.number::<u8>()?.clamp(1, 2),
                retain: input.flag()?,
                dup: input.flag()?,
                subscription_ids: (0..input.number::<usize>()?)
                    .map(|_| identifier(input.number()?))
                    .collect::<Option<_>>()?,
                message: if input.flag()? { Some(unpack_message(topics, from, input)?) } else { None },
                group: None,
                sent: false,
            });
        }
        Some(())
    }
}

impl Delivery {
    /// Whether the delivery goes with its session to the node `to`.
    pub(super) fn travels(&self, topics: &Topics, to: PeerId) -> bool {
        self.qos > 0 && self.message.as_ref().is_none_or(|message| topics.may_read(to, message.topic()))
    }
}

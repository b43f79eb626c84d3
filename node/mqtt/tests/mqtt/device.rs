//! A client as devices are: it has the will `offline`, says `online` when it has connected, and connects again when it is
//! thrown out. It keeps the state of QoS 2 as the standard asks.

use std::collections::{BTreeMap, BTreeSet};

use banyan_mqtt::ConnectionId;
use mqtt_proto::{
    Pid, QoS, QosPid,
    v5::{self, Packet},
};

use crate::{
    kit::{connect, packets, publish},
    mesh::{Mesh, S, Time},
};

pub(crate) const KEEP_ALIVE: Time = 6 * S;

/// On which of a device's connections a message has arrived, from which node in which epoch, and when.
type Arrival = (usize, Option<(usize, u64)>, Time);

pub(crate) struct Device {
    pub(crate) hello: v5::Connect,
    pub(crate) filters: Vec<(&'static str, QoS)>,
    pub(crate) says_online: bool,
    /// Whether it knows the addresses of all nodes, and tries the next if one does not serve.
    pub(crate) roams: bool,
    /// Whether it has stopped reading.
    pub(crate) hangs: bool,
    /// The time between two of its reads.
    pub(crate) pace: Time,
    /// The node that it wants to be connected to; `None` while it is switched off.
    pub(crate) home: Option<usize>,
    /// The node, its epoch, and the connection there.
    link: Option<(usize, u64, ConnectionId)>,
    pub(crate) is_connected: bool,
    /// When it next sends a ping, or tries to connect.
    next: Time,
    /// For each CONNACK, whether the session was there.
    pub(crate) resumed: Vec<bool>,
    /// When it was told that it has a new session.
    pub(crate) began: Vec<Time>,
    /// When each connection was accepted.
    pub(crate) greeted: Vec<Time>,
    /// When it was sent to another node, or switched off.
    pub(crate) moved: Vec<Time>,
    /// What it has received: topic, payload, and the RETAIN flag.
    pub(crate) got: Vec<(String, String, bool)>,
    /// How it has received each of these.
    pub(crate) arrivals: Vec<Arrival>,
    /// The payloads that it has sent again on a later connection.
    pub(crate) resent: Vec<String>,
    /// Whether the node to which it has last connected had a copy of its session.
    had_copy: bool,
    /// Whether such a node has ever told it that it has no session.
    pub(crate) was_forgotten: bool,
    /// Its messages of QoS 1 and 2 that are not complete; `None` after PUBREC.
    sending: BTreeMap<u16, Option<v5::Publish>>,
    /// The payloads among those that a node has acknowledged.
    pub(crate) acknowledged: Vec<String>,
    /// The number of SUBACKs that it has received.
    pub(crate) subacks: usize,
    /// The payloads that it has given up without an acknowledgement, because its session was gone.
    pub(crate) given_up: Vec<String>,
    unreleased: BTreeSet<Pid>,
    last_id: u16,
}

impl Device {
    fn note_acknowledged(&mut self, sent: Option<v5::Publish>) {
        self.acknowledged.extend(sent.map(|sent| String::from_utf8_lossy(&sent.payload).into_owned()));
    }

    /// The payloads that it has received below `prefix`.
    pub(crate) fn payloads(&self, prefix: &str) -> Vec<&str> {
        self.got.iter().filter(|(topic, ..)| topic.starts_with(prefix)).map(|(_, payload, _)| &**payload).collect()
    }
}

impl Mesh {
    /// Adds a device that is switched off. Its will is retained on `up/NUMBER`.
    pub(crate) fn add(&mut self, lasts: bool, filters: &[(&'static str, QoS)]) -> usize {
        let number = self.devices.len();
        let will = v5::LastWill::new(
            QoS::Level1,
            format!("up/{number}").as_str().try_into().expect("a topic"),
            "offline".into(),
        );
        let plain = connect(&format!("d{number}"), if lasts { 100_000 } else { 0 });
        let hello = v5::Connect {
            keep_alive: (KEEP_ALIVE / S) as u16,
            last_will: Some(v5::LastWill { retain: true, ..will }),
            ..plain
        };
        let (resumed, got, sending, unreleased) = Default::default();
        let filters = filters.to_vec();
        self.devices.push(Device {
            hello,
            filters,
            says_online: true,
            roams: false,
            hangs: false,
            pace: 1,
            home: None,
            link: None,
            is_connected: false,
            next: 0,
            resumed,
            began: Vec::new(),
            greeted: Vec::new(),
            moved: Vec::new(),
            got,
            arrivals: Vec::new(),
            resent: Vec::new(),
            had_copy: false,
            was_forgotten: false,
            sending,
            acknowledged: Vec::new(),
            subacks: 0,
            given_up: Vec::new(),
            unreleased,
            last_id: 0,
        });
        number
    }

    /// Sends a device to another node, or switches it off. Unless `is_noticed`, its old connection just falls silent.
    pub(crate) fn send_to(&mut self, device: usize, home: Option<usize>, is_noticed: bool) {
        self.trace(format_args!("d{device} goes to {home:?}, noticed: {is_noticed}"));
        let link = self.link(device).filter(|_| is_noticed);
        let own = &mut self.devices[device];
        (own.home, own.link, own.is_connected, own.next) = (home, None, false, 0);
        own.moved.push(self.now);
        if let Some((node, id)) = link {
            self.with(node, |own, now| {
                own.connections.remove(&id);
                own.server.handle_closed(&mut own.topics, now, id);
            });
        }
    }

    /// Adds a device, and waits until it is connected to `node`.
    pub(crate) fn plug(&mut self, node: usize, lasts: bool, filters: &[(&'static str, QoS)]) -> usize {
        let device = self.add(lasts, filters);
        self.send_to(device, Some(node), true);
        self.run(S);
        assert!(self.devices[device].is_connected);
        device
    }

    fn link(&self, device: usize) -> Option<(usize, ConnectionId)> {
        let (node, epoch, id) = self.devices[device].link?;
        (self.nodes[node].running.is_some() && self.nodes[node].epoch == epoch).then_some((node, id))
    }

    pub(crate) fn say(&mut self, device: usize, packet: impl Into<Packet>) {
        let Some((node, id)) = self.link(device) else { return };
        let bytes = packet.into().encode().expect("it is small");
        self.with(node, |own, now| {
            own.server.handle_bytes(&mut own.topics, now, id, bytes.as_ref());
            own.due.insert(id);
        });
    }

    /// Publishes a message, if the device is connected. Returns whether it is.
    pub(crate) fn publish(&mut self, device: usize, topic: &str, payload: &str, qos: u8, retain: bool) -> bool {
        self.trace(format_args!("d{device} says {topic} {payload:.20}"));
        let own = &mut self.devices[device];
        if own.is_connected {
            own.last_id += 1;
            let message = v5::Publish { retain, ..publish(topic, payload, qos, own.last_id) };
            own.sending.extend((qos == 2 || (qos == 1 && own.roams)).then(|| (own.last_id, Some(message.clone()))));
            self.say(device, message);
        }
        self.devices[device].is_connected
    }

    pub(crate) fn step(&mut self, device: usize) {
        if self.devices[device].hangs || !self.now.is_multiple_of(self.devices[device].pace) {
            return;
        }
        let read = self.link(device).and_then(|(node, id)| {
            let own = self.nodes[node].running.as_mut()?;
            own.connections
                .get_mut(&id)
                .map(|open| (std::mem::take(open), true))
                .or_else(|| Some((own.closed.remove(&id)?, false)))
        });
        let (bytes, is_open) = read.unwrap_or_default();
        packets(&bytes).into_iter().for_each(|packet| self.answer(device, packet));
        let (now, own) = (self.now, &mut self.devices[device]);
        if !is_open && own.link.take().is_some() {
            (own.is_connected, own.next) = (false, now + self.rng.u64(..S));
        }
        let Some(home) = own.home.filter(|_| own.next <= now) else { return };
        own.next = now + KEEP_ALIVE / 3;
        if own.is_connected {
            self.say(device, Packet::Pingreq);
        } else if own.link.is_none() && self.serves(home) {
            self.devices[device].had_copy = self.has_copy(home, &self.devices[device].hello.client_id);
            let id = self.with(home, |own, now| {
                let id = own.server.accept(now, true);
                own.connections.insert(id, Vec::new());
                id
            });
            self.devices[device].link = id.map(|id| (home, self.nodes[home].epoch, id));
            self.say(device, self.devices[device].hello.clone());
        } else if self.devices[device].link.is_none() && self.devices[device].roams {
            self.devices[device].home = Some((home + 1) % self.nodes.len());
            self.devices[device].next = now + self.rng.u64(..2 * S);
        }
    }

    fn answer(&mut self, device: usize, packet: Packet) {
        if let Packet::Publish(v5::Publish { topic_name, payload, qos_pid, dup, .. }) = &packet {
            self.trace(format_args!("d{device} gets {topic_name} {payload:?} {qos_pid:?}, dup: {dup}"));
        }
        let own = &mut self.devices[device];
        match packet {
            Packet::Connack(connack) => self.greet(device, connack.session_present),
            Packet::Publish(message) => {
                if !matches!(message.qos_pid, QosPid::Level2(pid) if !own.unreleased.insert(pid)) {
                    own.arrivals.push((own.resumed.len(), own.link.map(|(node, epoch, _)| (node, epoch)), self.now));
                    own.got.push((
                        message.topic_name.to_string(),
                        String::from_utf8_lossy(&message.payload).into_owned(),
                        message.retain,
                    ));
                }
                match message.qos_pid {
                    QosPid::Level0 => {}
                    QosPid::Level1(pid) => self.say(device, v5::Puback::new_success(pid)),
                    QosPid::Level2(pid) => self.say(device, v5::Pubrec::new_success(pid)),
                }
            }
            Packet::Pubrel(release) => {
                own.unreleased.remove(&release.pid);
                self.say(device, v5::Pubcomp::new_success(release.pid));
            }
            Packet::Pubrec(received) => {
                let sent = own.sending.insert(received.pid.value(), None);
                own.note_acknowledged(sent.flatten());
                self.say(device, v5::Pubrel::new_success(received.pid));
            }
            Packet::Puback(ack) => {
                let sent = own.sending.remove(&ack.pid.value());
                own.note_acknowledged(sent.flatten());
            }
            Packet::Suback(_) => own.subacks += 1,
            Packet::Pubcomp(complete) => drop(own.sending.remove(&complete.pid.value())),
            _ => {}
        }
    }

    fn greet(&mut self, device: usize, is_resumed: bool) {
        self.trace(format_args!("d{device} is connected, resumed: {is_resumed}"));
        let own = &mut self.devices[device];
        own.is_connected = true;
        own.resumed.push(is_resumed);
        own.greeted.push(self.now);
        if !is_resumed {
            own.began.push(self.now);
            own.was_forgotten |= own.had_copy;
            for message in std::mem::take(&mut own.sending).into_values().flatten() {
                own.given_up.push(String::from_utf8_lossy(&message.payload).into_owned());
            }
            own.unreleased.clear();
        }
        for message in own.sending.values().flatten() {
            own.resent.push(String::from_utf8_lossy(&message.payload).into_owned());
        }
        let options = |qos| v5::SubscriptionOptions {
            retain_as_published: false,
            retain_handling: v5::RetainHandling::SendAtSubscribeIfNotExist,
            ..v5::SubscriptionOptions::new(qos)
        };
        let filters: Vec<_> =
            own.filters.iter().map(|(filter, qos)| ((*filter).try_into().expect("a filter"), options(*qos))).collect();
        let will = if own.says_online { own.hello.last_will.clone() } else { None };
        for (id, message) in own.sending.clone() {
            let release = || v5::Pubrel::new_success(id.try_into().expect("not 0")).into();
            self.say(
                device,
                message.map_or_else(release, |message| Packet::from(v5::Publish { dup: true, ..message })),
            );
        }
        if !filters.is_empty() {
            self.say(device, v5::Subscribe::new(Pid::default(), filters));
        }
        will.into_iter().for_each(|will| _ = self.publish(device, &will.topic_name, "online", 1, will.retain));
    }
}

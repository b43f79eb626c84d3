//! A server with its topics and a clock, and packets of version 5.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_mqtt::{Access, ConnectionId, Exemptions, Limits, Origin, Server};
use banyan_topics::{Config, Draft, Now, Topics};
use mqtt_proto::{
    Pid, QoS, QosPid,
    v5::{self, Packet},
};

pub(crate) const LOCAL: Origin = Origin {
    address: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9),
    transport: "TCP",
    is_owner: true,
    exemptions: Exemptions::NONE,
};
pub(crate) const REMOTE: Origin = Origin {
    address: SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 7)), 9),
    transport: "TCP",
    is_owner: false,
    exemptions: Exemptions::NONE,
};

pub(crate) struct Bench {
    pub(crate) server: Server,
    pub(crate) topics: Topics,
    pub(crate) now: Now,
}

impl Bench {
    pub(crate) fn new(password: Option<&str>, limits: Limits, config: Config) -> Self {
        let now = Now { at: Instant::now(), unix_us: 1 };
        let topics = Topics::new(PeerId::from_key_bytes([1; 32]), 1, config, Vec::new(), now);
        Self { server: Server::new(Access::with_password(password), limits, now), topics, now }
    }

    pub(crate) fn accept(&mut self, origin: Origin) -> ConnectionId {
        let id = self.server.accept(self.now, origin.is_owner);
        self.server.set_origin(id, origin);
        id
    }

    pub(crate) fn plain() -> Self {
        Self::new(None, Limits::default(), Config::default())
    }

    pub(crate) fn wait(&mut self, seconds: f64) {
        self.now.at += Duration::from_secs_f64(seconds);
        self.topics.handle_timeout(self.now);
        self.server.handle_timeout(&mut self.topics, self.now);
    }

    pub(crate) fn raw(&mut self, id: ConnectionId, bytes: &[u8]) {
        self.server.handle_bytes(&mut self.topics, self.now, id, bytes);
    }

    pub(crate) fn send(&mut self, id: ConnectionId, packet: impl Into<Packet>) {
        self.raw(id, packet.into().encode().expect("it is small").as_ref());
    }

    /// What the client is sent, and whether its connection stays.
    pub(crate) fn bytes(&mut self, id: ConnectionId) -> (Vec<u8>, bool) {
        let mut out = Vec::new();
        let is_open = self.server.poll_bytes(&mut self.topics, self.now, id, &mut out, usize::MAX);
        (out, is_open)
    }

    pub(crate) fn read(&mut self, id: ConnectionId) -> Vec<Packet> {
        packets(&self.bytes(id).0)
    }

    /// Connects from this machine; returns also whether the session was there, and the packets after CONNACK.
    pub(crate) fn open(&mut self, connect: v5::Connect) -> (ConnectionId, bool, Vec<Packet>) {
        let id = self.accept(LOCAL);
        self.send(id, connect);
        let mut packets = self.read(id);
        let Packet::Connack(connack) = packets.remove(0) else { panic!("CONNACK comes first") };
        assert_eq!(connack.reason_code, v5::ConnectReasonCode::Success);
        (id, connack.session_present, packets)
    }

    pub(crate) fn client(&mut self, name: &str) -> ConnectionId {
        self.open(connect(name, 0)).0
    }

    pub(crate) fn subscribe(&mut self, id: ConnectionId, filter: &str, qos: QoS) -> Vec<Packet> {
        let filter = (filter.try_into().expect("a filter"), v5::SubscriptionOptions::new(qos));
        self.send(id, v5::Subscribe::new(Pid::default(), vec![filter]));
        self.read(id)
    }

    /// Writes a message as a program of the node does.
    pub(crate) fn put(&mut self, topic: &str, payload: &str) {
        let draft = Draft { qos: 1, ..Draft::new(topic.parse().expect("a topic"), payload.as_bytes().to_vec().into()) };
        self.topics.put(self.now, draft).expect("it is written");
        self.server.handle_woken(&mut self.topics, self.now);
    }

    /// Leaves a lasting session that has subscribed to `filter`.
    pub(crate) fn leave_session(&mut self, connect: v5::Connect, filter: &str) {
        let id = self.open(connect).0;
        self.subscribe(id, filter, QoS::Level1);
        self.drop_connection(id);
    }

    pub(crate) fn drop_connection(&mut self, id: ConnectionId) {
        self.server.handle_closed(&mut self.topics, self.now, id);
    }

    /// The reason for which the server has disconnected a client.
    pub(crate) fn reason(&mut self, id: ConnectionId) -> Option<v5::DisconnectReasonCode> {
        self.read(id)
            .into_iter()
            .find_map(|packet| if let Packet::Disconnect(end) = packet { Some(end.reason_code) } else { None })
    }
}

/// With an expiry above 0 the session is resumed.
pub(crate) fn connect(name: &str, expiry_s: u32) -> v5::Connect {
    let mut connect = v5::Connect::new(name.into(), 0);
    (connect.clean_start, connect.properties.session_expiry_interval) = (expiry_s == 0, Some(expiry_s));
    connect
}

pub(crate) fn publish(topic: &str, payload: &str, qos: u8, id: u16) -> v5::Publish {
    let pid = Pid::try_from(id).unwrap_or_default();
    let qos = [QosPid::Level0, QosPid::Level1(pid), QosPid::Level2(pid)][usize::from(qos)];
    v5::Publish::new(qos, topic.try_into().expect("a topic"), payload.as_bytes().to_vec().into())
}

pub(crate) fn payloads(packets: &[Packet]) -> Vec<String> {
    let text = |packet: &Packet| match packet {
        Packet::Publish(publish) => Some(String::from_utf8_lossy(&publish.payload).into_owned()),
        _ => None,
    };
    packets.iter().filter_map(text).collect()
}

pub(crate) fn packets(bytes: &[u8]) -> Vec<Packet> {
    let (mut rest, mut packets) = (bytes, Vec::new());
    while !rest.is_empty() {
        packets.push(Packet::decode(rest).expect("it is well formed").expect("it is whole"));
        let digits = rest[1..].iter().position(|byte| *byte < 0x80).expect("the length ends") + 1;
        rest = &rest
            [1 + digits + rest[1..=digits].iter().rev().fold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f))..];
    }
    packets
}

//! The bandwidth estimate of this node's link: a measurement for each direction, or lower bounds until there is one.
//!
//! Only a probe of the idle link lowers an estimate. Traffic that exceeds an estimate proves it wrong, and raises it.

use super::probe::agree;

/// Traffic refutes an estimate only if it exceeds that by this factor. Socket buffers make traffic look faster than it is.
const REFUTING_FACTOR: f64 = 1.25;

/// The network interface through which this node reaches its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct NetworkInterface {
    /// Whether the interface is wireless or a tunnel.
    pub is_unwired: bool,
    /// Whether the interface is a tunnel.
    pub is_tunnel: bool,
    /// Bytes a second of a wired card that reports its speed.
    pub speed: Option<u64>,
}

/// The source of the uplink estimate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// An idle probe.
    Measured,
    /// Traffic that has exceeded the former estimate.
    Carried,
    /// A measurement in this network before a restart.
    Remembered,
    /// The setting `uplink`, which nothing replaces.
    Configured,
}

/// The speed of this node's link, in bytes a second.
#[derive(Debug, Default)]
pub(super) struct Capacity {
    pub(super) card: NetworkInterface,
    uplink: Option<(u64, Source)>,
    downlink: Option<u64>,
    /// The highest rates that traffic or probes (packet trains) have reached since the last measurement.
    sent_max: u64,
    received_max: u64,
    /// The lower bound of the uplink that the row (gossiped peer-table entry) shows while there is no estimate.
    bound: Option<u64>,
}

impl Capacity {
    /// The speed of the uplink.
    pub(super) fn rate(&self) -> Option<u64> {
        self.uplink.map(|(rate, _)| rate)
    }

    pub(super) fn source(&self) -> Option<Source> {
        self.uplink.map(|(_, source)| source)
    }

    pub(super) const fn downlink(&self) -> Option<u64> {
        self.downlink
    }

    /// The speed of the uplink, or else a lower bound of it.
    pub(super) fn known(&self) -> u64 {
        self.rate().unwrap_or(self.sent_max)
    }

    /// The speed of the downlink, or else a lower bound of it.
    pub(super) fn known_downlink(&self) -> u64 {
        self.downlink.unwrap_or(self.received_max)
    }

    pub(super) fn is_configured(&self) -> bool {
        self.source() == Some(Source::Configured)
    }

    pub(super) const fn configure(&mut self, rate: u64) {
        self.uplink = Some((rate, Source::Configured));
    }

    /// Forgets all measurements, and assumes the `remembered` uplink of the network that this node has joined.
    pub(super) fn enter_network(&mut self, remembered: Option<u64>) {
        let uplink = if self.is_configured() { self.uplink } else { remembered.map(|rate| (rate, Source::Remembered)) };
        *self = Self { card: self.card, uplink, ..Self::default() };
    }

    /// Records the result of an idle probe. Returns whether the estimate has changed. A result that agrees with the last one
    /// keeps the estimate, because each change is gossiped to all nodes.
    pub(super) fn on_measured(&mut self, rate: u64) -> bool {
        let kept = self.rate().filter(|known| self.source() == Some(Source::Measured) && agree(*known, rate));
        self.uplink = Some((kept.unwrap_or(rate), Source::Measured));
        self.sent_max = 0;
        kept.is_none()
    }

    pub(super) fn on_downlink_measured(&mut self, rate: u64) {
        self.downlink = self.downlink.filter(|known| agree(*known, rate)).or(Some(rate));
        self.received_max = 0;
    }

    /// Records a train that was too fast to find the limit of the uplink, or else of the downlink.
    pub(super) fn on_fast(&mut self, rate: u64, is_uplink: bool) {
        self.downlink = None;
        if is_uplink {
            self.uplink = None;
            self.sent_max = self.sent_max.max(rate);
        }
    }

    /// The lower bound of the uplink for the row; `None` if there is an estimate.
    pub(super) fn bound(&self) -> Option<u64> {
        self.bound.filter(|_| self.uplink.is_none())
    }

    /// Updates that bound when a series of trains has ended. It changes seldom, because each change is gossiped to all nodes.
    pub(super) fn publish_bound(&mut self) {
        if self.sent_max / 2 > self.bound.unwrap_or(0) {
            self.bound = Some(self.sent_max);
        }
    }

    /// Records that the uplink has carried `rate`.
    pub(super) fn note_sent(&mut self, rate: u64) {
        self.sent_max = self.sent_max.max(rate);
        if !self.is_configured() && self.rate().is_some_and(|known| refutes(rate, known)) {
            self.uplink = Some((rate, Source::Carried));
        }
    }

    /// Records that the downlink has carried `rate`.
    pub(super) fn note_received(&mut self, rate: u64) {
        self.received_max = self.received_max.max(rate);
        self.downlink.take_if(|known| refutes(rate, *known));
    }
}

/// Whether traffic of `rate` proves that a link is faster than `known`.
pub(super) fn refutes(rate: u64, known: u64) -> bool {
    rate as f64 > REFUTING_FACTOR * known as f64
}

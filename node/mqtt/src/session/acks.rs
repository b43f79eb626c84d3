//! Acknowledgements of a client's messages. That of a retained message, or of one that a persistent session needs, waits until
//! the message is on disk; the client is read and answered meanwhile. A *mark* is a sequence number of disk writes.

use std::collections::VecDeque;

use mqtt_proto::{
    Pid, QosPid,
    v5::{self, Packet, PubackReasonCode, PubrecReasonCode},
};

use super::{Connection, Session};

/// How far the retained values and the write-ahead log are on disk, as counted by
/// [`Topics::value_mark`](banyan_topics::Topics::value_mark).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Disk {
    /// The changes up to this mark are saved. `u64::MAX` if acknowledgements do not wait for a disk.
    pub saved: u64,
    /// Whether the last attempt to save has failed.
    pub is_failing: bool,
}

/// What became of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It is published, and counts as stored when this mark is saved.
    Accepted(u64),
    Forbidden,
    Invalid,
    NoRoom,
}

/// The acknowledgements that wait for the disk.
#[derive(Debug, Default)]
pub(crate) struct Acks {
    /// In the order of their messages.
    waiting: VecDeque<(QosPid, Verdict)>,
    /// Those that version 3 has no refusal for. They are sent when the disk works again, and hold up no others.
    withheld: VecDeque<(QosPid, u64)>,
}

impl Acks {
    pub(crate) fn len(&self) -> usize {
        self.waiting.len() + self.withheld.len()
    }

    /// The mark for which the newest acknowledgement waits; 0 if it waits for none.
    pub(crate) fn newest_mark(&self) -> u64 {
        match self.waiting.back() {
            Some((_, Verdict::Accepted(mark))) => *mark,
            _ => 0,
        }
    }

    pub(crate) fn push(&mut self, message: QosPid, verdict: Verdict) {
        if message != QosPid::Level0 {
            self.waiting.push_back((message, verdict));
        }
    }
}

impl Connection {
    /// Sends the acknowledgements that need wait no longer.
    pub(crate) fn acknowledge(&mut self, session: &mut Session, disk: Disk) {
        while let Some((message, mark)) = self.acks.withheld.front().copied().filter(|(_, mark)| *mark <= disk.saved) {
            self.acks.withheld.pop_front();
            self.send(packet(message, Verdict::Accepted(mark)));
        }
        while let Some((message, mut verdict)) = self.acks.waiting.pop_front() {
            match verdict {
                Verdict::Accepted(mark) if mark <= disk.saved => {}
                Verdict::Accepted(_) if !disk.is_failing => return self.acks.waiting.push_front((message, verdict)),
                Verdict::Accepted(mark) if !self.is_v5() => {
                    self.acks.withheld.push_back((message, mark));
                    continue;
                }
                Verdict::Accepted(_) => verdict = Verdict::NoRoom,
                _ => {}
            }
            // A refusal in PUBREC ends the exchange. Version 3 sees a plain PUBREC, and its PUBREL is answered all the same.
            if !matches!(verdict, Verdict::Accepted(_)) {
                session.forget_exchange(message);
            }
            self.send(packet(message, verdict));
        }
    }
}

impl Session {
    /// Awaits no release of a message that is not accepted.
    pub(crate) fn forget_exchange(&mut self, message: QosPid) {
        if let QosPid::Level2(pid) = message {
            self.unreleased.remove(&pid.value());
        }
    }
}

fn packet(message: QosPid, verdict: Verdict) -> Packet {
    let (puback, pubrec) = match verdict {
        Verdict::Accepted(_) => (PubackReasonCode::Success, PubrecReasonCode::Success),
        Verdict::Forbidden => (PubackReasonCode::NotAuthorized, PubrecReasonCode::NotAuthorized),
        Verdict::Invalid => (PubackReasonCode::TopicNameInvalid, PubrecReasonCode::TopicNameInvalid),
        Verdict::NoRoom => (PubackReasonCode::QuotaExceeded, PubrecReasonCode::QuotaExceeded),
    };
    match message {
        QosPid::Level2(pid) => v5::Pubrec::new(pid, pubrec).into(),
        other => v5::Puback::new(other.pid().unwrap_or_else(Pid::default), puback).into(),
    }
}

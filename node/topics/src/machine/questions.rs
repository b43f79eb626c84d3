//! Request-reply with scatter-gather. A *question* is a request to several nodes, and a *responder* is a program on this node
//! that answers those of one name.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use banyan_gossip::PeerId;
use banyan_tree::Right;
use bytes::Bytes;

use super::{Handle, Now, Topics, peers::Peer};
use crate::{
    ASK_TIMEOUT_MAX, MIB, Micros, PAYLOAD_BYTES_MAX, Topic, TopicError,
    advert::{Advert, Levels},
    micros,
    wire::Frame,
};

/// Maximum size of the pending questions in each direction. Unread answers count with the outgoing questions.
const PENDING_BYTES_MAX: usize = 128 * MIB;
/// Longest reason of a failure, in bytes.
const REASON_BYTES_MAX: usize = 1024;
/// The values of `outcome` in [`Frame::Answer`].
const ANSWERED: u64 = 0;
const NO_RESPONDER: u64 = 1;
const FAILED: u64 = 2;

/// How a question ended at one node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// A program has answered with this payload.
    Answered(Bytes),
    /// No program on the node answers questions of this name.
    NoResponder,
    /// The responder failed or exited, or the node refused the question. The string gives the reason.
    Failed(String),
    /// The node is dead, or the connection to it failed. The question may have arrived all the same.
    Unreachable,
    /// No answer came in time.
    Timeout,
}

impl Outcome {
    /// The outcome's name in JSON.
    #[must_use]
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Answered(_) => "answered",
            Self::NoResponder => "no_responder",
            Self::Failed(_) => "failed",
            Self::Unreachable => "unreachable",
            Self::Timeout => "timeout",
        }
    }

    fn weight(&self) -> usize {
        if let Self::Answered(payload) = self { payload.len() } else { 0 }
    }
}

/// The result of a question at one node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Answer {
    /// The node.
    pub peer: PeerId,
    /// The result.
    pub outcome: Outcome,
}

/// A question for a responder on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Question {
    /// The id to pass with the reply.
    pub id: u64,
    /// The node that asks.
    pub from: PeerId,
    /// The content.
    pub payload: Bytes,
    /// How much longer the asker waits.
    pub timeout: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Questions {
    asks: BTreeMap<Handle, Ask>,
    /// Total payload size of the outgoing questions and their unread answers.
    asks_bytes: usize,
    pub(super) responders: BTreeMap<Handle, Responder>,
    open: BTreeMap<Handle, Open>,
    open_bytes: usize,
    /// The deadlines of all entries in `asks` and `open`.
    deadlines: BTreeSet<(Micros, Handle)>,
}

/// An outgoing question.
#[derive(Debug)]
struct Ask {
    name: Topic,
    payload: Bytes,
    deadline: Micros,
    pending: BTreeMap<PeerId, Pending>,
    answers: VecDeque<Answer>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pending {
    /// The question waits for a stream to the peer. A stream that fails is opened once more: when two nodes dial each
    /// other at once, one of the two connections is closed.
    Unsent {
        retried: bool,
    },
    Sent,
}

#[derive(Debug)]
pub(super) struct Responder {
    pub(super) name: Topic,
    /// The questions that the responder has not polled yet. `load` counts all its unanswered questions.
    waiting: BTreeSet<Handle>,
    load: usize,
    /// The last question that it was given.
    last: Handle,
}

/// A question to this node.
#[derive(Debug)]
struct Open {
    from: PeerId,
    /// The id that the asker gave the question.
    id: u64,
    responder: Handle,
    payload: Bytes,
    deadline: Micros,
}

impl Questions {
    pub(super) fn deadline(&self) -> Option<Micros> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    pub(super) fn waits_for(&self, peer: &PeerId) -> bool {
        self.asks.values().any(|ask| ask.pending.contains_key(peer))
    }

    fn take_open(&mut self, handle: Handle) -> Option<Open> {
        let open = self.open.remove(&handle)?;
        self.open_bytes -= open.payload.len();
        self.deadlines.remove(&(open.deadline, handle));
        if let Some(responder) = self.responders.get_mut(&open.responder) {
            responder.waiting.remove(&handle);
            responder.load -= 1;
        }
        Some(open)
    }
}

impl Topics {
    /// Sends a question to `targets`, given as (peer, is live). [`Topics::poll_answer`] yields one result per target.
    ///
    /// # Errors
    /// [`TopicError`]: nobody was asked.
    pub fn ask(
        &mut self,
        now: Now,
        (name, payload): (Topic, Bytes),
        timeout: Duration,
        targets: &[(PeerId, bool)],
    ) -> Result<Handle, TopicError> {
        self.advance(now);
        self.check(Right::Publish, "ask", &name)?;
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(TopicError::TooLarge);
        }
        let Questions { asks, asks_bytes, .. } = &self.questions;
        if asks.len() >= self.config.questions || asks_bytes + payload.len() > PENDING_BYTES_MAX {
            return Err(TopicError::Full("open questions"));
        }
        let (mut pending, mut answers) = (BTreeMap::new(), VecDeque::new());
        for &(peer, is_live) in targets {
            // With an open stream, ask regardless of the advert, which may be out of date.
            let may_answer = self.clients.get(&peer).is_some_and(|client| client.epoch.is_some())
                || self.peers.get(&peer).is_some_and(|peer| peer.advert.answers.overlaps(Levels::of(&name)));
            match (is_live, may_answer && self.allows(Right::Subscribe, &name, &peer)) {
                (false, _) => answers.push_back(Answer { peer, outcome: Outcome::Unreachable }),
                (true, false) => answers.push_back(Answer { peer, outcome: Outcome::NoResponder }),
                (true, true) => drop(pending.insert(peer, Pending::Unsent { retried: false })),
            }
        }
        let peers: Vec<PeerId> = pending.keys().copied().collect();
        let nodes = peers.iter().filter(|peer| **peer != self.me.writer).count();
        if nodes > self.config.peers {
            return Err(TopicError::TooManyNodes { nodes, limit: self.config.peers });
        }
        let (handle, deadline) = (self.handle(), self.now + micros(timeout.min(ASK_TIMEOUT_MAX)));
        self.stats.asked += u64::from(!name.is_record());
        self.questions.asks_bytes += payload.len();
        self.questions.deadlines.insert((deadline, handle));
        self.questions.asks.insert(handle, Ask { name, payload, deadline, pending, answers });
        for peer in peers {
            match self.clients.get_mut(&peer) {
                Some(client) => client.needed = self.now,
                None => self.open(peer),
            }
            self.send_question(handle, peer);
        }
        self.settle();
        Ok(handle)
    }

    fn send_question(&mut self, id: Handle, peer: PeerId) {
        let is_open = self.clients.get(&peer).is_some_and(|client| client.epoch.is_some());
        let Some(ask) = self.questions.asks.get_mut(&id).filter(|_| is_open) else { return };
        let Some(pending) = ask.pending.get_mut(&peer).filter(|pending| **pending != Pending::Sent) else { return };
        *pending = Pending::Sent;
        let frame =
            Frame::Ask { id, name: ask.name.clone(), payload: ask.payload.clone(), timeout: ask.deadline - self.now };
        self.request(peer, frame);
    }

    /// Sends the unsent questions for `peer`, once its stream is ready.
    pub(super) fn send_questions(&mut self, peer: PeerId) {
        self.questions.asks.keys().copied().collect::<Vec<_>>().into_iter().for_each(|id| self.send_question(id, peer));
    }

    /// Fails or retries the pending questions to `peer` after its stream has ended. A question already sent is never resent.
    pub(super) fn on_asked_peer_lost(&mut self, peer: PeerId) {
        let is_live = self.peers.get(&peer).is_some_and(Peer::is_live);
        let (mut failed, mut retries) = (Vec::new(), false);
        for (id, ask) in &mut self.questions.asks {
            match ask.pending.get_mut(&peer) {
                Some(Pending::Unsent { retried }) if is_live && !*retried => (*retried, retries) = (true, true),
                Some(_) => failed.push(*id),
                None => {}
            }
        }
        failed.into_iter().for_each(|id| self.conclude(id, peer, Outcome::Unreachable));
        if retries {
            self.open(peer);
        }
    }

    pub(super) fn on_answer(&mut self, peer: PeerId, id: Handle, outcome: u64, payload: Bytes) {
        let outcome = match outcome {
            ANSWERED if self.questions.asks_bytes + payload.len() > PENDING_BYTES_MAX => {
                Outcome::Failed("too many answers wait on the asking node".to_owned())
            }
            ANSWERED => Outcome::Answered(payload),
            NO_RESPONDER => Outcome::NoResponder,
            _ => Outcome::Failed(String::from_utf8_lossy(&payload[..payload.len().min(REASON_BYTES_MAX)]).into_owned()),
        };
        self.conclude(id, peer, outcome);
    }

    fn conclude(&mut self, id: Handle, peer: PeerId, outcome: Outcome) {
        if let Some(ask) = self.questions.asks.get_mut(&id)
            && ask.pending.remove(&peer).is_some()
        {
            self.questions.asks_bytes += outcome.weight();
            ask.answers.push_back(Answer { peer, outcome });
            self.woken.insert(id);
        }
    }

    /// The next result of the outgoing question `ask`, in order of arrival. The handle is woken when a result arrives.
    pub fn poll_answer(&mut self, ask: Handle) -> Option<Answer> {
        let answer = self.questions.asks.get_mut(&ask)?.answers.pop_front()?;
        self.questions.asks_bytes -= answer.outcome.weight();
        Some(answer)
    }

    /// Cancels an outgoing question and drops its results.
    pub fn forget_ask(&mut self, handle: Handle) {
        while self.poll_answer(handle).is_some() {}
        if let Some(ask) = self.questions.asks.remove(&handle) {
            self.questions.asks_bytes -= ask.payload.len();
            self.questions.deadlines.remove(&(ask.deadline, handle));
        }
    }

    pub(super) fn expire_questions(&mut self) {
        while let Some((_, id)) = self.questions.deadlines.first().copied().filter(|(at, _)| *at <= self.now) {
            self.questions.deadlines.pop_first();
            self.questions.take_open(id);
            let late: Vec<PeerId> =
                self.questions.asks.get(&id).iter().flat_map(|ask| ask.pending.keys().copied()).collect();
            late.into_iter().for_each(|peer| self.conclude(id, peer, Outcome::Timeout));
        }
    }

    /// Registers a program that answers questions called `name`. If there are several, each question goes to the least busy,
    /// and to equally busy ones in turn.
    ///
    /// # Errors
    /// [`TopicError`].
    pub fn add_responder(&mut self, now: Now, name: Topic) -> Result<Handle, TopicError> {
        self.advance(now);
        self.check(Right::Subscribe, "answer", &name)?;
        if self.questions.responders.len() >= self.config.questions {
            return Err(TopicError::Full("responders"));
        }
        let handle = self.handle();
        self.advertise(Advert { answers: self.advert.answers.with(Levels::of(&name)), ..self.advert });
        self.questions.responders.insert(handle, Responder { name, waiting: BTreeSet::new(), load: 0, last: 0 });
        self.settle();
        Ok(handle)
    }

    /// Whether a program on this node answers questions of this name.
    #[must_use]
    pub fn answers(&self, name: &Topic) -> bool {
        self.questions.responders.values().any(|responder| responder.name == *name)
    }

    /// The name under which an open question was asked.
    #[must_use]
    pub fn name_of_question(&self, question: u64) -> Option<&Topic> {
        let open = self.questions.open.get(&question)?;
        Some(&self.questions.responders.get(&open.responder)?.name)
    }

    /// Removes a responder; its pending questions fail. This node's gossip still announces that it may answer such
    /// questions, so that a responder that comes and goes causes no gossip.
    pub fn remove_responder(&mut self, now: Now, responder: Handle) {
        let open = self.questions.open.iter().filter(|(_, open)| open.responder == responder).map(|(id, _)| *id);
        for id in open.collect::<Vec<_>>() {
            let _ = self.reply(now, id, Err("the responder has ended"));
        }
        self.questions.responders.remove(&responder);
    }

    pub(super) fn on_ask(&mut self, from: PeerId, id: u64, name: Topic, payload: Bytes, timeout: Micros) {
        let responders = self.questions.responders.iter().filter(|(_, responder)| responder.name == name);
        let Some((&responder, _)) = responders.min_by_key(|(_, responder)| (responder.load, responder.last)) else {
            return self.send_answer(from, id, NO_RESPONDER, Bytes::new());
        };
        let Questions { open, open_bytes, .. } = &self.questions;
        if !self.allows(Right::Publish, &name, &from) {
            let reason = Bytes::from_static(b"the rules of the node forbid this request");
            return self.send_answer(from, id, FAILED, reason);
        } else if open.len() >= self.config.questions || open_bytes + payload.len() > PENDING_BYTES_MAX {
            return self.send_answer(from, id, FAILED, Bytes::from_static(b"the node has too many open questions"));
        }
        let (handle, deadline) = (self.handle(), self.now + timeout.clamp(0, micros(ASK_TIMEOUT_MAX)));
        self.questions.open_bytes += payload.len();
        self.questions.deadlines.insert((deadline, handle));
        self.questions.open.insert(handle, Open { from, id, responder, payload, deadline });
        self.questions.responders.entry(responder).and_modify(|responder| {
            responder.waiting.insert(handle);
            responder.load += 1;
            responder.last = handle;
        });
        self.woken.insert(responder);
    }

    /// The next question for `responder`. The responder's handle is woken when a question arrives.
    pub fn poll_question(&mut self, now: Now, responder: Handle) -> Option<Question> {
        self.advance(now);
        let id = self.questions.responders.get_mut(&responder)?.waiting.pop_first()?;
        let open = self.questions.open.get(&id)?;
        let timeout = Duration::from_micros((open.deadline - self.now).max(0).unsigned_abs());
        Some(Question { id, from: open.from, payload: open.payload.clone(), timeout })
    }

    /// Answers a question, or fails it with a reason.
    ///
    /// # Errors
    /// [`TopicError::UnknownQuestion`]; [`TopicError::TooLarge`], which also fails the question.
    pub fn reply(&mut self, now: Now, question: u64, reply: Result<Bytes, &str>) -> Result<(), TopicError> {
        self.advance(now);
        let open = self.questions.take_open(question).ok_or(TopicError::UnknownQuestion)?;
        let is_too_large = reply.as_ref().is_ok_and(|payload| payload.len() > PAYLOAD_BYTES_MAX);
        let (outcome, payload) = match reply {
            Ok(_) if is_too_large => (FAILED, Bytes::from_static(b"the answer has more than 1 MiB")),
            Ok(payload) => (ANSWERED, payload),
            Err(reason) => (FAILED, Bytes::copy_from_slice(&reason.as_bytes()[..reason.len().min(REASON_BYTES_MAX)])),
        };
        let is_inner =
            self.questions.responders.get(&open.responder).is_some_and(|responder| responder.name.is_record());
        self.stats.answered += u64::from(outcome == ANSWERED && !is_inner);
        self.send_answer(open.from, open.id, outcome, payload);
        self.settle();
        if is_too_large { Err(TopicError::TooLarge) } else { Ok(()) }
    }

    fn send_answer(&mut self, to: PeerId, id: u64, outcome: u64, payload: Bytes) {
        if let Some(served) = self.served.get_mut(&to).filter(|served| !served.out.is_overfull()) {
            served.out.push(Frame::Answer { id, outcome, payload });
            self.woken.insert(served.stream.handle);
        }
    }

    /// Drops the unanswered questions from `peer`, whose stream has ended.
    pub(super) fn drop_questions_of(&mut self, peer: PeerId) {
        let open = self.questions.open.iter().filter(|(_, open)| open.from == peer).map(|(id, _)| *id);
        for id in open.collect::<Vec<_>>() {
            self.questions.take_open(id);
        }
    }
}

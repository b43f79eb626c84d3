//! Scatter-gather requests from Rust programs: sending them and replying. The API calls a request a *question*.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use banyan_gossip::PeerId;
use banyan_library::Target;
use banyan_proto::views::Peer;
use banyan_topics::{Answer, Presence, Question, Tags, Topic, TopicError};
use bytes::Bytes;

use super::{handles::Waiter, names::Names};
use crate::Node;

/// How to ask. By default all nodes are asked, and have 5 s to answer.
#[derive(Debug, Clone)]
pub struct AskOptions {
    to: Vec<Target>,
    timeout: Duration,
}

impl Default for AskOptions {
    fn default() -> Self {
        Self { to: Vec::new(), timeout: Duration::from_secs(5) }
    }
}

impl AskOptions {
    /// Asks these nodes instead of all; may be given several times.
    #[must_use]
    pub fn to(mut self, target: Target) -> Self {
        self.to.push(target);
        self
    }

    /// How long the nodes have to answer; at most an hour.
    #[must_use]
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}

/// A node that may be a target of a question.
struct Candidate {
    id: PeerId,
    label: Option<String>,
    tags: Tags,
    presence: Presence,
}

impl Node {
    /// Sends a question to the nodes that `options` selects. [`Target::All`] includes this node only if it has a responder.
    /// A dead node is included unless a live node has its label. A node that has left or is forgotten is included only if it is
    /// selected by its id.
    ///
    /// # Errors
    /// [`TopicError`]: nobody was asked.
    pub async fn ask_peers(
        &self,
        name: &str,
        payload: impl Into<Bytes>,
        options: AskOptions,
    ) -> Result<Answers, TopicError> {
        let (name, payload) = (Topic::new(name)?, payload.into());
        // A node that has just started would assume that it is the only node.
        while self.topics.with(|topics, now| topics.awaits_peers(now)) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let own = self.status().await.map_err(|_| TopicError::Shutdown)?;
        let peers = self.known_peers().await.ok_or(TopicError::Shutdown)?;
        let me = Candidate { id: self.peer_id(), label: own.label, tags: own.tags, presence: Presence::Live };
        let candidates = self.candidates(&name, me, peers, &options.to);
        let is_responder = self.topics.with(|topics, _| topics.answers(&name));
        let mut meant = BTreeMap::new();
        for target in if options.to.is_empty() { &[Target::All][..] } else { &options.to } {
            let matching = candidates.iter().filter(|node| {
                target.matches(&node.id, node.label.as_deref(), &node.tags)
                    && (is_responder || *target != Target::All || node.id != self.peer_id())
            });
            let matching: Vec<_> = matching.map(|node| (node.id, node)).collect();
            if matching.is_empty() {
                return Err(TopicError::NoTarget(target.to_string().chars().take(160).collect()));
            }
            meant.extend(matching);
        }
        let targets: Vec<_> = meant.values().map(|node| (node.id, node.presence == Presence::Live)).collect();
        let handle = self.topics.with(|topics, now| topics.ask(now, (name, payload), options.timeout, &targets))?;
        let labels = meant.values().map(|node| (node.id, node.label.clone())).collect();
        Ok(Answers { waiter: Waiter::new(&self.topics, handle), labels, remaining: targets.len() })
    }

    /// The nodes that a question called `name` may go to: `me`, `peers`, and those that only the topics remember.
    fn candidates(&self, name: &Topic, me: Candidate, peers: Vec<Peer>, to: &[Target]) -> Vec<Candidate> {
        let mut nodes = BTreeMap::from([(me.id, me)]);
        for Peer { peer_id, label, tags, state, .. } in peers {
            let Ok(id) = peer_id.parse() else { continue };
            let presence = match &*state {
                "dead" => Presence::Dead,
                "left" => Presence::Left,
                _ => Presence::Live,
            };
            nodes.insert(id, Candidate { id, label, tags, presence });
        }
        let mut absent = self.topics.with(|topics, now| topics.forgotten_responders(now, name));
        self.topics.with(|topics, _| {
            absent.extend(topics.missed_peers().iter().filter(|peer| !topics.is_forgotten(peer)));
        });
        for id in absent {
            let Names { label, tags, .. } = self.topics.names(&id);
            nodes.entry(id).or_insert(Candidate { id, label, tags, presence: Presence::Dead });
        }
        let live = nodes.values().filter(|node| node.presence == Presence::Live);
        let live_labels: BTreeSet<String> = live.filter_map(|node| node.label.clone()).collect();
        let is_meant = |node: &Candidate| match node.presence {
            _ if to.contains(&Target::Peer(node.id)) => true,
            Presence::Live => true,
            Presence::Dead => match &node.label {
                Some(label) if live_labels.contains(label) => self.topics.names(&node.id).is_shared,
                _ => true,
            },
            Presence::Left => false,
        };
        nodes.into_values().filter(is_meant).collect()
    }

    /// Registers a responder for incoming questions called `name`. Several responders of one name share the questions.
    ///
    /// # Errors
    /// [`TopicError`].
    pub fn answer(&self, name: &str) -> Result<Responder, TopicError> {
        let name = Topic::new(name)?;
        let handle = self.topics.with(|topics, now| topics.add_responder(now, name))?;
        Ok(Responder(Waiter::new(&self.topics, handle)))
    }
}

/// The results of a question: one for each target node, in order of arrival.
#[derive(Debug)]
pub struct Answers {
    waiter: Waiter,
    labels: BTreeMap<PeerId, Option<String>>,
    remaining: usize,
}

impl Answers {
    /// The next result; `None` after the last, or when this node has shut down. Cancel-safe.
    pub async fn next(&mut self) -> Option<Answer> {
        let remaining = self.remaining.checked_sub(1)?;
        let answer = self.waiter.next(|topics, _| topics.poll_answer(self.waiter.handle)).await?;
        self.remaining = remaining;
        Some(answer)
    }

    /// How many results are still to come.
    #[must_use]
    pub const fn remaining(&self) -> usize {
        self.remaining
    }

    /// The label of a node that was asked.
    #[must_use]
    pub fn label(&self, peer: &PeerId) -> Option<&str> {
        self.labels.get(peer)?.as_deref()
    }
}

impl Drop for Answers {
    fn drop(&mut self) {
        self.waiter.hub.with(|topics, _| topics.forget_ask(self.waiter.handle));
    }
}

/// Receives the questions of one name. When it is dropped, its unanswered questions fail.
#[derive(Debug)]
pub struct Responder(Waiter);

impl Responder {
    /// The next question; `None` when the node has shut down. Cancel-safe.
    pub async fn next(&mut self) -> Option<Question> {
        self.0.next(|topics, now| topics.poll_question(now, self.0.handle)).await
    }

    /// Answers a question.
    ///
    /// # Errors
    /// [`TopicError::UnknownQuestion`], or [`TopicError::TooLarge`], in which case the asker is told that the question
    /// failed.
    pub fn reply(&self, question: &Question, payload: impl Into<Bytes>) -> Result<(), TopicError> {
        let payload = payload.into();
        self.0.hub.with(|topics, now| topics.reply(now, question.id, Ok(payload)))
    }

    /// Tells the asker that a question has failed, with the first 1,024 bytes of a reason.
    ///
    /// # Errors
    /// [`TopicError::UnknownQuestion`].
    pub fn fail(&self, question: &Question, reason: &str) -> Result<(), TopicError> {
        self.0.hub.with(|topics, now| topics.reply(now, question.id, Err(reason)))
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.0.hub.with(|topics, now| topics.remove_responder(now, self.0.handle));
    }
}

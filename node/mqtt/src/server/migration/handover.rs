//! A server that stops gracefully *offers* its persistent sessions to another server, which [fetches](super) them as if
//! their clients had come. What no server takes is [saved](super::saved).

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, sort};
use banyan_topics::{Handle, Now, Packer, Question, RECORDS, Topic, Topics, Unpacker};
use bytes::Bytes;

use crate::Server;

/// Time after which a stopping server waits only for the sessions that are on their way. A container is killed after 10 s.
const HANDOVER_MAX: Duration = Duration::from_secs(5);
/// Most sessions in one offer. Each takes a request ([`Question`]), of which a node has 1,024 open at most.
const OFFER_SESSIONS_MAX: usize = 128;

/// The state of a server on both sides of a hand-over.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    responder: Option<Handle>,
    /// The offers that this server has accepted, each with the id of its question. It is answered once they are fetched.
    accepted: Vec<(u64, Vec<Arc<str>>)>,
    /// Whether this server is about to stop, and begins no further exchange of QoS 2.
    pub(crate) is_winding_down: bool,
    /// Once this server stops: when it stops offering.
    deadline: Option<Instant>,
    offer: Option<Offer>,
    /// The servers that have left a session here which they were offered.
    unwilling: BTreeSet<PeerId>,
}

#[derive(Debug)]
struct Offer {
    to: PeerId,
    ask: Handle,
    clients: Vec<Arc<str>>,
}

impl Handover {
    pub(crate) const fn is_stopping(&self) -> bool {
        self.deadline.is_some()
    }
}

fn question() -> Topic {
    Topic::new(&format!("{RECORDS}handover")).expect("it is a topic")
}

impl Server {
    pub(crate) fn accept_handovers(&mut self, topics: &mut Topics, now: Now) {
        // Whatever forbids this has kept sessions from moving too, which is logged.
        if let Ok(responder) = topics.add_responder(now, question()) {
            self.handover.responder = Some(responder);
            self.watched.push_back((responder, true));
        }
    }

    /// Ignores further messages of QoS 2, which their clients will send to the next server. Returns whether all exchanges are
    /// complete. A client whose exchange is cut off may send its message again in a new session, where it counts as another.
    pub fn wind_down(&mut self) -> bool {
        self.handover.is_winding_down = true;
        self.sessions.values().all(|session| session.connection.is_none() || session.unreleased.is_empty())
    }

    /// Ends all connections, and begins to hand the persistent sessions to other servers. Go on driving the server until
    /// [`Server::is_handed_over`], and then call [`Server::suspend`].
    pub fn hand_over(&mut self, topics: &mut Topics, now: Now) {
        self.disconnect_all(topics, now);
        self.handover.deadline = Some(now.at + HANDOVER_MAX);
        self.review_handover(topics, now);
        self.review_draining(topics, now);
    }

    /// After [`Server::hand_over`]: whether no session or message of a group is on its way, or could still be taken.
    #[must_use]
    pub fn is_handed_over(&self) -> bool {
        self.handover.offer.is_none() && !self.moves.is_busy() && self.shared.draining_count() == 0
    }

    pub(crate) fn end_handover(&mut self, topics: &mut Topics, now: Now) {
        let handover = std::mem::take(&mut self.handover);
        if let Some(responder) = handover.responder {
            topics.remove_responder(now, responder);
        }
        if let Some(offer) = handover.offer {
            topics.forget_ask(offer.ask);
        }
    }

    /// Takes the offers of other servers, and makes the next one of this server.
    pub(crate) fn review_handover(&mut self, topics: &mut Topics, now: Now) {
        while let Some(asked) = self.handover.responder.and_then(|responder| topics.poll_question(now, responder)) {
            let clients = self.take_offer(topics, now, &asked);
            self.handover.accepted.push((asked.id, clients));
        }
        self.handover.accepted.retain(|(question, clients)| {
            let is_pending = clients.iter().any(|client| self.moves.fetched.contains_key(client));
            if !is_pending {
                // The asker may have stopped waiting.
                let _ = topics.reply(now, *question, Ok(Bytes::new()));
            }
            is_pending
        });
        if let Some(offer) = self.handover.offer.take_if(|offer| topics.poll_answer(offer.ask).is_some()) {
            topics.forget_ask(offer.ask);
            self.watched.push_back((offer.ask, false));
            if offer.clients.iter().any(|client| self.sessions.contains_key(client)) {
                self.handover.unwilling.insert(offer.to);
            }
        }
        if let Some(deadline) = self.handover.deadline
            && self.handover.offer.is_none()
            && now.at < deadline
        {
            self.handover.offer = self.make_offer(topics, now, deadline - now.at);
        }
    }

    fn make_offer(&mut self, topics: &mut Topics, now: Now, wait: Duration) -> Option<Offer> {
        if self.failover.is_none() || self.sessions.is_empty() {
            return None;
        }
        let to = topics.brokers().find(|node| *node != topics.me().0 && !self.handover.unwilling.contains(node))?;
        let mut request = Packer::default();
        let mut clients = Vec::new();
        // Those who have just been disconnected come first.
        let mut sessions: Vec<_> = self.sessions.values().collect();
        sort::by_key(&mut sessions, |session| session.absence(now.at));
        for session in sessions.into_iter().take(OFFER_SESSIONS_MAX) {
            request.bytes(&*session.client).number(session.subscription_count() as u64);
            clients.push(Arc::clone(&session.client));
        }
        let ask = topics.ask(now, (question(), request.finish().into()), wait, &[(to, true)]).ok()?;
        self.watched.push_back((ask, true));
        Some(Offer { to, ask, clients })
    }

    /// Begins to fetch the offered sessions, as far as there is room without ending others. Returns their clients.
    fn take_offer(&mut self, topics: &mut Topics, now: Now, asked: &Question) -> Vec<Arc<str>> {
        let mut clients = Vec::new();
        let mut offered = Unpacker::new(&asked.payload, Duration::ZERO);
        let (mut free_filters, _) = topics.free_filters();
        while self.handover.deadline.is_none()
            && clients.len() < OFFER_SESSIONS_MAX
            && self.sessions.len() + self.moves.fetched.len() < self.limits.sessions
            && let (Some(client), Some(filters)) = (offered.text(), offered.number::<usize>())
            && filters <= free_filters
        {
            let client = Arc::<str>::from(client);
            if !self.has_session(&client) {
                free_filters -= filters;
                self.fetch(topics, now, &client, asked.from);
            }
            clients.push(client);
        }
        clients
    }
}

//! The subsystems: the parts of a node that have streams of their own to peers. They are the library, topics and typed streams.
//!
//! The core task treats them as one. This file passes each of its calls on to the subsystems that care:
//!
//! | the core task | calls |
//! |---|---|
//! | has an input for a subsystem | [`Core::on_subsystem_input`] |
//! | has gained or lost a link | [`Core::subsystems_link_up`], [`Subsystems::on_link_down`] |
//! | has new settings | [`Subsystems::set_rules`], [`Core::subsystems_tags_changed`] |
//! | runs its timers | [`Core::subsystems_due`], [`Core::maintain_subsystems`] |
//! | shuts down | [`Subsystems::leave`], [`Subsystems::hand_over`], [`Subsystems::stop`], [`Subsystems::close`], in this order |
//!
//! A subsystem gets its links from the table of [holds](super::holds), and keeps no such table itself.

mod library;
mod streams;
mod topics;

use std::{sync::Arc, time::Instant};

use banyan_files::library::port::{LibraryHandle, LibraryRequest};
use banyan_gossip::PeerId;
use banyan_tree::Rules;
use tokio::sync::mpsc;

use super::{Core, REQUESTS_MAX};
use crate::{
    streams::session::Incoming,
    topics::{Hub, TopicsRequest},
};
use streams::Sessions;
use topics::TopicsSubsystem;

/// The core task's state for the subsystems.
#[derive(Debug)]
pub(crate) struct Subsystems {
    library: LibraryHandle,
    topics: TopicsSubsystem,
    sessions: Sessions,
}

/// A request for the core task's side of a subsystem that has its own queue.
#[derive(Debug)]
pub(crate) enum SubsystemInput {
    Library(LibraryRequest),
    Topics(TopicsRequest),
}

/// The queues of the subsystems that have their own, so that a busy subsystem takes no room from the node's users.
#[derive(Debug)]
pub(crate) struct SubsystemQueues {
    pub(crate) library: mpsc::Receiver<LibraryRequest>,
    pub(crate) topics: mpsc::Receiver<TopicsRequest>,
}

impl SubsystemQueues {
    /// The next input; `None` once all queues are closed. Cancelling loses none.
    pub(super) async fn recv(&mut self) -> Option<SubsystemInput> {
        tokio::select! {
            biased;
            Some(request) = self.library.recv() => Some(SubsystemInput::Library(request)),
            Some(request) = self.topics.recv() => Some(SubsystemInput::Topics(request)),
            else => None,
        }
    }
}

impl Subsystems {
    pub(crate) fn new(library: LibraryHandle, topics: Arc<Hub>, streams: Arc<Incoming>) -> Self {
        Self { library, topics: TopicsSubsystem::new(topics), sessions: Sessions::new(streams) }
    }

    /// Ends the streams that need the link to `peer`, which has closed or could not be established.
    pub(super) fn on_link_down(&mut self, peer: &PeerId) {
        self.sessions.on_link_down(peer);
        self.topics.hub.on_link_down(peer);
    }

    /// Whether a user would lose something if a new connection replaced the link to `peer`.
    pub(super) fn needs_same_link(&self, peer: &PeerId) -> bool {
        // Tracks, topics and packages continue on a new link. Typed streams would end with the old one.
        self.sessions.is_needed(peer)
    }

    /// Whether the machine woke from sleep less than `time` ago. The topics subsystem detects that.
    pub(super) fn has_woken_within(&self, time: std::time::Duration) -> bool {
        self.topics.hub.has_woken_within(time)
    }

    /// Tells the subsystems that the node's only bootstrap address is its own.
    pub(super) fn note_own_bootstrap(&self) {
        self.topics.hub.with(|topics, _| topics.note_own_bootstrap());
    }

    /// Passes on the node's new access rules.
    pub(super) fn set_rules(&self, rules: &Arc<Rules>) {
        self.topics.hub.with(|topics, _| topics.set_rules(Arc::clone(rules)));
    }

    /// Stops accepting what users write. Returns whether [`Subsystems::hand_over`] has anything to wait for.
    pub(super) fn leave(&self) -> bool {
        self.topics.hub.leave()
    }

    /// Waits, for a limited time, until the peers have what was written here.
    pub(super) fn hand_over(&self) -> impl Future<Output = ()> + use<> {
        let hub = Arc::clone(&self.topics.hub);
        async move { hub.hand_over().await }
    }

    /// Ends the subsystems' tasks after the node has left. What they keep is on disk afterwards.
    pub(super) async fn stop(&mut self) {
        self.library.stop().await;
        self.topics.hub.stop().await;
    }

    /// Ends the streams that were left open while the links flushed their queues.
    pub(super) fn close(&mut self) {
        self.sessions.close();
    }
}

impl Core {
    pub(super) fn on_subsystem_input(&mut self, input: SubsystemInput) {
        match input {
            SubsystemInput::Library(request) => self.on_library_request(request),
            SubsystemInput::Topics(request) => self.on_topics_request(request),
        }
    }

    /// Handles up to [`REQUESTS_MAX`] inputs from each queue, without waiting.
    pub(super) fn poll_subsystem_queues(&mut self, queues: &mut SubsystemQueues) {
        for _ in 0..REQUESTS_MAX {
            let Ok(request) = queues.library.try_recv() else { break };
            self.on_library_request(request);
        }
        for _ in 0..REQUESTS_MAX {
            let Ok(request) = queues.topics.try_recv() else { break };
            self.on_topics_request(request);
        }
    }

    /// Starts the streams that have waited for the link to `peer`.
    pub(super) fn subsystems_link_up(&mut self, peer: PeerId) {
        self.on_streams_link_up(peer);
        self.answer_link_requests(peer);
    }

    /// Passes on the node's new tags.
    pub(super) fn subsystems_tags_changed(&mut self, now: Instant) {
        self.update_topics_peers(now);
    }

    /// When [`Core::maintain_subsystems`] next has work.
    pub(super) fn subsystems_due(&self) -> Option<Instant> {
        [self.subsystems.sessions.next_tick, self.topics_due()].into_iter().flatten().min()
    }

    /// Handles the subsystems' timers that are due.
    pub(super) fn maintain_subsystems(&mut self, now: Instant) {
        if self.subsystems.sessions.next_tick.is_some_and(|at| at <= now) {
            self.maintain_sessions(now);
        }
        if self.topics_due().is_some_and(|at| at <= now) {
            self.update_topics_peers(now);
        }
    }
}

//! Deduplication of user events: each is delivered once, even across a restart, and missed events are counted.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, op::UserEvent};
use banyan_proto::{
    mesh::{Ages, Control, History},
    views::Event,
};
use banyan_system::{logging, now_ms};

use super::{Core, events::event_id};
use crate::state::{data_dir::DataDir, saver::Saver};

/// A peer that joins or comes back is sent the history of user events, provided that its link comes up within this time.
const HISTORY_WINDOW: Duration = Duration::from_secs(10);

/// The history of user events, and its file.
#[derive(Debug)]
pub(super) struct UserEvents {
    history: History,
    /// The deadline after which events that have not arrived count as missed.
    pub(super) deadline: Option<Instant>,
    /// Peers that have joined or come back, and when.
    returned: BTreeMap<PeerId, Instant>,
    pub(super) saver: Saver,
}

impl UserEvents {
    pub(super) fn load(data_dir: Option<&DataDir>) -> Self {
        let text = data_dir.map(DataDir::event_history).unwrap_or_default();
        let start = |dir: &DataDir| Saver::start(dir.event_history_file(), text.clone(), "which events were shown");
        let saver = data_dir.map(start).unwrap_or_default();
        let events =
            Self { history: History::parse(&text, now_ms()), deadline: None, returned: BTreeMap::new(), saver };
        events.store();
        events
    }

    fn store(&self) {
        self.saver.save(self.history.to_text());
    }

    fn update_deadline(&mut self) {
        self.deadline =
            self.history.due_ms().map(|due| Instant::now() + Duration::from_millis(due.saturating_sub(now_ms())));
    }
}

impl Core {
    pub(super) fn on_user_event(&mut self, event: UserEvent) {
        if self.user_events.history.show(now_ms(), event.id) {
            self.user_events.store();
            let (id, from) = (event_id(&event.id), event.id.author.to_string());
            self.emit(Event::User { id, from, name: event.name, payload: event.payload });
        }
    }

    /// Records that `peer` has joined or is alive again, and offers it the history of user events.
    pub(super) fn on_peer_returned(&mut self, peer: PeerId) {
        let now = Instant::now();
        if !self.user_events.history.is_empty() {
            self.user_events.returned.retain(|_, since| now < *since + HISTORY_WINDOW);
            self.user_events.returned.insert(peer, now);
            self.offer_history(peer);
        }
    }

    /// Sends the history of user events to `peer`, if the peer has just joined or come back and has a link.
    pub(super) fn offer_history(&mut self, peer: PeerId) {
        if self.links.contains_key(&peer)
            && self.user_events.returned.remove(&peer).is_some_and(|since| since.elapsed() < HISTORY_WINDOW)
        {
            self.send(peer, &Control::History(self.user_events.history.ages(now_ms())));
        }
    }

    pub(super) fn compare_history(&mut self, ages: &Ages) {
        self.user_events.history.compare(now_ms(), ages);
        self.user_events.update_deadline();
    }

    /// Reports the number of missed events, and sends their ids to the linked peers, which may also have missed them.
    pub(super) fn report_missed_events(&mut self) {
        let missed = self.user_events.history.take_missed(now_ms());
        self.user_events.update_deadline();
        if !missed.is_empty() {
            self.user_events.store();
            logging::warn!(events = missed.len(), "user events were sent while this node was away");
            self.emit(Event::Missed { events: missed.len() as u64 });
            let message = Control::History(missed);
            for peer in self.links.keys().copied().collect::<Vec<_>>() {
                self.send(peer, &message);
            }
        }
    }
}

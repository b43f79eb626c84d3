//! User events at this node: each is delivered once, even across a restart, and missed events are counted.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, op::UserEvent};
use banyan_proto::{
    mesh::unstable::{Ages, Extension, History},
    views::Event,
};
use banyan_system::{logging, now_ms, spawn_blocking, state_file::StateFile};
use tokio::{sync::watch, task::JoinHandle};

use super::{Core, events::event_id};
use crate::{control::LinkMessage, state::data_dir::DataDir};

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
    writer: Option<(watch::Sender<String>, JoinHandle<()>)>,
}

impl UserEvents {
    pub(super) fn load(data_dir: Option<&DataDir>) -> Self {
        let text = data_dir.map(DataDir::event_history).unwrap_or_default();
        let writer = data_dir.map(|dir| {
            let (texts, latest) = watch::channel(text.clone());
            (texts, banyan_system::spawn(write(dir.event_history_file(), latest)))
        });
        let events =
            Self { history: History::parse(&text, now_ms()), deadline: None, returned: BTreeMap::new(), writer };
        events.store();
        events
    }

    fn store(&self) {
        if let Some((texts, _)) = &self.writer {
            let text = self.history.to_text();
            if *texts.borrow() != text {
                texts.send_replace(text);
            }
        }
    }

    fn update_deadline(&mut self) {
        self.deadline =
            self.history.due_ms().map(|due| Instant::now() + Duration::from_millis(due.saturating_sub(now_ms())));
    }

    /// Waits until the history file is written, and stops the writer.
    pub(super) async fn close(&mut self) {
        if let Some((texts, writer)) = self.writer.take() {
            drop(texts);
            let _ = writer.await;
        }
    }
}

/// Writes each new text from `latest` to `file`, one write at a time. Skips texts that are replaced meanwhile.
async fn write(file: StateFile, mut latest: watch::Receiver<String>) {
    while latest.changed().await.is_ok() {
        let (file, text) = (file.clone(), latest.borrow_and_update().clone());
        if let Ok(Err(error)) = spawn_blocking(move || file.write(text.as_bytes())).await {
            logging::warn!(%error, "cannot store which events were shown; is the disk full?");
        }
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
            self.send_history(peer, self.user_events.history.ages(now_ms()));
        }
    }

    fn send_history(&mut self, peer: PeerId, ages: Ages) {
        if self.mesh.table().extension(&peer).is_some() {
            self.send(peer, &LinkMessage::Extension(Extension::History(ages)));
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
            for peer in self.links.keys().copied().collect::<Vec<_>>() {
                self.send_history(peer, missed.clone());
            }
        }
    }
}

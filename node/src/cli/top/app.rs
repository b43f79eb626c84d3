//! The state machine of `top`: keys, snapshots and events go in, the state to draw comes out.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use banyan_gossip::sort;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::{
    rates::Rates,
    tree::{Row, name, rows},
};
use crate::{
    cli::render::{Labels, clock::Clock, events::sentence_with, peer_name, short},
    views::{
        EventView, OffloadView, Peer, Peers, Status, Track, Tracks, TreeNode, TreeView, lag::Lag, sites::Sites,
        topics::TopicsView,
    },
};

/// Maximum number of lines kept in the event feed.
const EVENTS_MAX: usize = 1000;
/// Maximum number of parent changes reported from one snapshot.
const MOVES_MAX: usize = 8;
/// How long a peer is highlighted after it changed its parent.
const MOVE_HIGHLIGHT: Duration = Duration::from_secs(5);

/// An input of the state machine.
#[derive(Debug)]
pub(super) enum Input {
    Key(KeyEvent),
    Snapshot(Box<Snapshot>),
    Event(EventView),
    /// Polling the node has failed with this error message.
    PollFailed(String),
    /// A redraw is due: time has passed, or the terminal was resized.
    Tick,
}

/// The action that the caller must take after an input, besides redrawing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flow {
    /// No action is needed.
    Stay,
    /// Another track was selected, and its tree must be fetched.
    Track,
    Quit,
}

/// A snapshot of the node's state.
#[derive(Debug, Clone)]
pub(super) struct Snapshot {
    pub(super) status: Status,
    pub(super) peers: Peers,
    pub(super) tracks: Tracks,
    pub(super) tree: Option<TreeView>,
    pub(super) offload: Option<OffloadView>,
    /// The lag of the members of `tree`.
    pub(super) lag: Lag,
    /// The sites of the selected track, or of the mesh if no track is selected.
    pub(super) sites: Sites,
    pub(super) topics: TopicsView,
}

/// The pane that has the keyboard focus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pane {
    Tree,
    Tracks,
    Peers,
    Events,
}

/// The overlay above the panes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Overlay {
    Help,
    /// The track picker, with the index of the selected track.
    Pick(usize),
    /// The details of the peer with this id.
    Peer(String),
}

/// One line of the event feed.
#[derive(Debug, Clone)]
pub(super) struct EventLine {
    /// The local time of day at which the event arrived.
    pub(super) time: String,
    pub(super) kind: Kind,
    pub(super) text: String,
}

/// The category of an event line, which sets its colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Plain,
    Good,
    Bad,
}

/// Everything that `top` shows.
#[derive(Debug)]
pub(super) struct App {
    pub(super) colours: bool,
    pub(super) focus: Pane,
    pub(super) overlay: Option<Overlay>,
    pub(super) snapshot: Option<Snapshot>,
    pub(super) rows: Vec<Row>,
    pub(super) rates: Rates,
    pub(super) events: VecDeque<EventLine>,
    /// The error message of the last poll, if that poll failed.
    pub(super) poll_error: Option<String>,
    /// The index of the selected line in each pane: tree, tracks, peers, events.
    pub(super) selected: [usize; 4],
    /// The scroll position of each pane, updated while drawing.
    pub(super) scroll_offsets: [usize; 4],
    /// Reads the wall clock.
    pub(super) clock: fn() -> Clock,
    /// The labels of this node and its peers.
    pub(super) labels: Labels,
    track: Option<String>,
    /// The peers whose subtrees are collapsed.
    folded: BTreeSet<String>,
    /// The peers that have recently changed their parent, each with the time of the change.
    moved: BTreeMap<String, Instant>,
}

impl App {
    pub(super) fn new(colours: bool, track: Option<String>) -> Self {
        Self {
            colours,
            focus: Pane::Tree,
            overlay: None,
            snapshot: None,
            rows: Vec::new(),
            rates: Rates::default(),
            events: VecDeque::new(),
            poll_error: None,
            selected: [0; 4],
            scroll_offsets: [0; 4],
            clock: Clock::local,
            labels: Labels::default(),
            track,
            folded: BTreeSet::new(),
            moved: BTreeMap::new(),
        }
    }

    /// The track whose tree is shown.
    pub(super) fn track(&self) -> Option<&str> {
        self.track.as_deref()
    }

    pub(super) fn handle(&mut self, now: Instant, input: Input) -> Flow {
        let track = self.track.clone();
        match input {
            Input::Key(key) if self.is_quit(key) => return Flow::Quit,
            Input::Key(key) => self.on_key(key.code),
            Input::Snapshot(snapshot) => self.on_snapshot(now, *snapshot),
            Input::Event(event) => self.on_event(&event),
            Input::PollFailed(poll_error) => self.poll_error = Some(poll_error),
            Input::Tick => {}
        }
        if self.track == track { Flow::Stay } else { Flow::Track }
    }

    // --- Snapshots and events --------------------------------------------------------------------

    fn on_snapshot(&mut self, now: Instant, mut snapshot: Snapshot) {
        self.poll_error = None;
        let rank = |state: &str| ["suspect", "alive", "dead"].iter().position(|known| *known == state).unwrap_or(3);
        sort::by_cached_key(&mut snapshot.peers.peers, |peer| {
            let name = peer_name(&peer.label, &peer.peer_id);
            (rank(&peer.state), name.to_owned(), peer.peer_id.clone())
        });
        let peers = snapshot.peers.peers.iter().map(|peer| (&peer.peer_id, &peer.label));
        self.labels = Labels::of(peers.chain([(&snapshot.status.peer_id, &snapshot.status.label)]));
        self.rates.record(now, &snapshot.tracks.tracks);
        // Discard a tree that was requested before another track was selected.
        let stale = snapshot.tree.as_ref().is_some_and(|tree| Some(&*tree.track) != self.track());
        if !stale {
            self.record_parent_changes(now, &snapshot);
        }
        self.snapshot = Some(if stale { Snapshot { tree: None, offload: None, ..snapshot } } else { snapshot });
        self.moved.retain(|_, at| now.saturating_duration_since(*at) < MOVE_HIGHLIGHT);
        self.lay_out();
        if self.track.is_none() {
            self.select_default_track();
        }
    }

    fn select_default_track(&mut self) {
        let is_live = |track: &Track| track.state == "live";
        let here = self.tracks().iter().position(|track| is_live(track) && track.here.is_some());
        self.select_track(here.or(self.tracks().iter().position(is_live)).unwrap_or(0));
    }

    /// Shows the tree of the track with this index, if there is one.
    fn select_track(&mut self, index: usize) {
        let Some(Track { track, .. }) = self.tracks().get(index) else { return };
        if self.track() == Some(track) {
            return;
        }
        self.track = Some(track.clone());
        self.folded.clear();
        self.moved.clear();
        self.selected[Pane::Tree as usize] = 0;
        if let Some(snapshot) = &mut self.snapshot {
            (snapshot.tree, snapshot.offload) = (None, None);
        }
        self.lay_out();
    }

    /// Rebuilds the rows of the tree, keeping the same peer selected.
    fn lay_out(&mut self) {
        let selected = self.row().map(|row| row.peer.clone());
        let tree = self.snapshot.as_ref().and_then(|snapshot| snapshot.tree.as_ref());
        self.rows = tree
            .zip(self.snapshot.as_ref())
            .map(|(tree, all)| rows(tree, &all.sites, &self.folded))
            .unwrap_or_default();
        if let Some(at) = selected.and_then(|peer| self.rows.iter().position(|row| row.peer == peer)) {
            self.selected[Pane::Tree as usize] = at;
        }
        for pane in [Pane::Tree, Pane::Tracks, Pane::Peers, Pane::Events] {
            let last = self.len(pane).saturating_sub(1);
            let selected = &mut self.selected[pane as usize];
            *selected = last.min(*selected);
        }
    }

    fn record_parent_changes(&mut self, now: Instant, snapshot: &Snapshot) {
        let before = self.snapshot.as_ref().and_then(|before| before.tree.as_ref());
        let (Some(before), Some(after)) = (before, &snapshot.tree) else { return };
        let parents: BTreeMap<&str, &TreeNode> = before.nodes.iter().map(|node| (&*node.peer_id, node)).collect();
        let moved = after.nodes.iter().filter(|node| {
            let known = parents.get(&*node.peer_id);
            node.parent.is_some() && known.is_some_and(|known| known.parent != node.parent)
        });
        let moved: Vec<&TreeNode> = moved.collect();
        let mut lines = Vec::new();
        for node in &moved {
            self.moved.insert(node.peer_id.clone(), now);
            // Skip this node's own move, which an event reports in more detail.
            if node.peer_id == snapshot.status.peer_id || lines.len() == MOVES_MAX {
                continue;
            }
            let called = |peer: &Option<String>| {
                let peer = peer.as_deref()?;
                let node = after.nodes.iter().chain(&before.nodes).find(|node| node.peer_id == peer);
                Some(node.map_or(short(peer), name).to_owned())
            };
            let to = called(&node.parent).unwrap_or_default();
            let from = parents.get(&*node.peer_id).and_then(|before| called(&before.parent));
            let from = from.map(|from| format!(", was below {from}")).unwrap_or_default();
            lines.push(format!("{}: {} moved to {to}{from}", after.track, name(node)));
        }
        for text in lines {
            self.push_event(EventLine { time: (self.clock)().ago(0.0), kind: Kind::Plain, text });
        }
    }

    fn on_event(&mut self, event: &EventView) {
        let kind = match event.event.kind() {
            "repaired" | "parent_changed" | "peer_joined" => Kind::Good,
            "parent_lost" | "peer_lost" | "stuck" | "gap" | "missed" => Kind::Bad,
            _ => Kind::Plain,
        };
        let text = sentence_with(&event.event, |peer| self.name_of(peer).to_owned());
        self.push_event(EventLine { time: (self.clock)().ago(0.0), kind, text });
    }

    fn push_event(&mut self, line: EventLine) {
        self.events.push_front(line);
        self.events.truncate(EVENTS_MAX);
        let selected = &mut self.selected[Pane::Events as usize];
        // If the user has scrolled down, keep the same event selected.
        if *selected > 0 {
            *selected = (*selected + 1).min(self.events.len() - 1);
        }
    }

    // --- Accessors -------------------------------------------------------------------------------

    pub(super) fn tracks(&self) -> &[Track] {
        self.snapshot.as_ref().map_or(&[], |snapshot| &snapshot.tracks.tracks)
    }

    pub(super) fn peers(&self) -> &[Peer] {
        self.snapshot.as_ref().map_or(&[], |snapshot| &snapshot.peers.peers)
    }

    pub(super) fn node(&self, peer: &str) -> Option<&TreeNode> {
        let tree = self.snapshot.as_ref()?.tree.as_ref()?;
        tree.nodes.iter().find(|node| node.peer_id == peer)
    }

    pub(super) fn has_moved(&self, now: Instant, peer: &str) -> bool {
        self.moved.get(peer).is_some_and(|at| now.saturating_duration_since(*at) < MOVE_HIGHLIGHT)
    }

    /// A peer's display name.
    pub(super) fn name_of<'a>(&'a self, peer: &'a str) -> &'a str {
        self.labels.name(peer)
    }

    fn row(&self) -> Option<&Row> {
        self.rows.get(self.selected[Pane::Tree as usize])
    }

    fn len(&self, pane: Pane) -> usize {
        match pane {
            Pane::Tree => self.rows.len(),
            Pane::Tracks => self.tracks().len(),
            Pane::Peers => self.peers().len(),
            Pane::Events => self.events.len(),
        }
    }

    // --- Keys ------------------------------------------------------------------------------------

    fn is_quit(&self, key: KeyEvent) -> bool {
        match key.code {
            KeyCode::Char('c') => key.modifiers.contains(KeyModifiers::CONTROL),
            KeyCode::Char('q') => self.overlay.is_none(),
            _ => false,
        }
    }

    fn on_key(&mut self, code: KeyCode) {
        match (code, &self.overlay) {
            (_, None) => self.on_pane_key(code),
            (_, Some(Overlay::Pick(selected))) => self.on_pick_key(code, *selected),
            (KeyCode::Esc | KeyCode::Enter | KeyCode::Char('q' | '?' | 'i' | ' '), Some(_)) => self.overlay = None,
            (_, Some(_)) => {}
        }
    }

    fn on_pick_key(&mut self, code: KeyCode, selected: usize) {
        let last = self.tracks().len().saturating_sub(1);
        match code {
            KeyCode::Up | KeyCode::Char('k') => self.overlay = Some(Overlay::Pick(selected.saturating_sub(1))),
            KeyCode::Down | KeyCode::Char('j') => self.overlay = Some(Overlay::Pick((selected + 1).min(last))),
            KeyCode::Enter => {
                self.overlay = None;
                self.select_track(selected);
            }
            KeyCode::Esc | KeyCode::Char('q' | 't') => self.overlay = None,
            _ => {}
        }
    }

    fn on_pane_key(&mut self, code: KeyCode) {
        const PAGE: isize = 10;
        match code {
            KeyCode::Tab => self.cycle_focus(1),
            KeyCode::BackTab => self.cycle_focus(3),
            KeyCode::Up | KeyCode::Char('k') => self.move_selection(-1),
            KeyCode::Down | KeyCode::Char('j') => self.move_selection(1),
            KeyCode::PageUp => self.move_selection(-PAGE),
            KeyCode::PageDown => self.move_selection(PAGE),
            KeyCode::Home | KeyCode::Char('g') => self.move_selection(isize::MIN),
            KeyCode::End | KeyCode::Char('G') => self.move_selection(isize::MAX),
            KeyCode::Left | KeyCode::Char('h') if self.focus == Pane::Tree => self.ascend(),
            KeyCode::Right | KeyCode::Char('l') if self.focus == Pane::Tree => self.descend(),
            KeyCode::Char('t') => {
                let at = self.tracks().iter().position(|track| Some(&*track.track) == self.track());
                self.overlay = Some(Overlay::Pick(at.unwrap_or_default()));
            }
            KeyCode::Char('?') => self.overlay = Some(Overlay::Help),
            KeyCode::Enter | KeyCode::Char(' ') => self.enter(),
            KeyCode::Char('i') => self.inspect(),
            _ => {}
        }
    }

    fn cycle_focus(&mut self, by: usize) {
        let panes = [Pane::Tree, Pane::Tracks, Pane::Peers, Pane::Events];
        self.focus = panes[(self.focus as usize + by) % panes.len()];
    }

    fn move_selection(&mut self, by: isize) {
        let last = self.len(self.focus).saturating_sub(1);
        let selected = &mut self.selected[self.focus as usize];
        *selected = selected.saturating_add_signed(by).min(last);
    }

    /// Folds the selected subtree, or moves to the parent if it is already folded.
    fn ascend(&mut self) {
        let Some(row) = self.row().cloned() else { return };
        if row.children > 0 && !self.folded.contains(&row.peer) {
            return self.toggle_fold(&row.peer);
        }
        if let Some(at) = self.rows.iter().position(|other| Some(&other.peer) == row.parent.as_ref()) {
            self.selected[Pane::Tree as usize] = at;
        }
    }

    /// Unfolds the selected subtree, or moves to its first child.
    fn descend(&mut self) {
        let Some(row) = self.row().cloned() else { return };
        if self.folded.contains(&row.peer) {
            self.toggle_fold(&row.peer);
        } else {
            self.move_selection(isize::from(row.children > 0));
        }
    }

    fn toggle_fold(&mut self, peer: &str) {
        if !self.folded.remove(peer) {
            self.folded.insert(peer.to_owned());
        }
        self.lay_out();
    }

    fn enter(&mut self) {
        match self.focus {
            Pane::Tree => match self.row().cloned() {
                Some(row) if row.children > 0 => self.toggle_fold(&row.peer),
                _ => self.inspect(),
            },
            Pane::Tracks => self.select_track(self.selected[Pane::Tracks as usize]),
            Pane::Peers => self.inspect(),
            Pane::Events => {}
        }
    }

    fn inspect(&mut self) {
        let peer = match self.focus {
            Pane::Peers => self.peers().get(self.selected[Pane::Peers as usize]).map(|peer| peer.peer_id.clone()),
            _ => self.row().map(|row| row.peer.clone()),
        };
        if let Some(peer) = peer {
            self.overlay = Some(Overlay::Peer(peer));
        }
    }
}

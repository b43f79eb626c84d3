//! The handling of the mesh's inputs: links, messages, and reports of the data plane.

use std::time::Instant;

use banyan_gossip::{PeerId, TrackName};

use super::{ByeReason, Control, Event, Forwarded, Input, Mesh, Output, Statement};

impl Mesh {
    /// Handles one input from the driver.
    pub fn handle_input(&mut self, now: Instant, input: Input) {
        match input {
            Input::LinkUp { peer, dialer, bootstrap } => self.on_link_up(now, peer, dialer, bootstrap),
            Input::LinkDown { peer } => self.on_link_down(now, peer),
            Input::Heard { peer, at, times } => {
                if self.links.heard_data(at.min(now), times, &peer) {
                    self.all_trees(now, || banyan_tree::Input::Heard { peer });
                }
            }
            Input::Message { from, message } => self.on_message(now, from, message),
            Input::DialFailed { peer, unreachable } => {
                self.connector.on_dial_failed(now, peer);
                if unreachable {
                    self.gossip.handle_input(now, banyan_gossip::Input::Unreachable { peer });
                }
                if self.wanted_links.remove(&peer) {
                    self.all_trees(now, || banyan_tree::Input::ConnectFailed { peer });
                }
            }
            Input::BootstrapFailed { index, to_self: true } => self.connector.bootstrap_is_me(index),
            Input::BootstrapFailed { index, to_self: false } => self.connector.bootstrap_failed(now, index),
            Input::Discovered { peer, addresses, is_multicast } => {
                self.connector.on_discovered(now, peer, addresses, is_multicast)
            }
            Input::Addresses(addresses) => {
                self.row_changed |= self.addresses != addresses;
                self.addresses = addresses;
            }
            Input::Tree(track, banyan_tree::Input::ChildOpened { peer, ticket })
                if !self.trees.contains_key(&track) =>
            {
                self.outputs.push_back(Output::Drop { track, child: peer, ticket });
            }
            Input::Tree(track, input) => self.tree_input(now, &track, input),
            Input::Forwarded { track, total, children } => {
                self.on_forwarded(track, Forwarded { life: self.life, total, children });
            }
            Input::Traffic(traffic) => self.on_traffic(now, &traffic),
            Input::ParentForged { track, peer } => self.on_forgery(now, &track, peer),
        }
        self.settle(now);
    }

    /// Handles the answer of `found` at `addresses`, where another peer was expected. Returns whether this node knows
    /// `found` from its table or its address book, and so dials it: a router may have reassigned the members' addresses.
    /// An unknown node may belong to another mesh of the same name, which a link would merge with this one.
    pub fn handle_wrong_peer(&mut self, now: Instant, found: PeerId, addresses: Vec<String>) -> bool {
        let is_known = self.table().row(&found).is_some() || self.connector.is_redialled(&found);
        if is_known {
            self.handle_input(now, Input::Discovered { peer: found, addresses, is_multicast: false });
        }
        is_known
    }

    fn on_link_up(&mut self, now: Instant, peer: PeerId, dialer: bool, bootstrap: Option<usize>) {
        // The link reveals no new part of the mesh if the peer is known to be live and this node already has other links.
        let known = self.links.link(&peer).is_none() && !self.links.is_empty() && self.table().live(&peer).is_some();
        self.links.up(now, peer, dialer);
        self.reset_backpressure(now, peer);
        let probe = self.connector.on_link_up(now, peer, bootstrap, known);
        let needed = dialer || self.wanted_links.contains(&peer);
        self.wanted_links.remove(&peer);
        self.outputs.push_back(Output::Event(Event::LinkUp(peer)));
        if self.links.len() > self.config.links_total_max && !needed {
            self.close_link(peer, ByeReason::Busy, "too many links");
            return;
        }
        self.gossip.handle_input(now, banyan_gossip::Input::LinkUp { peer });
        self.reset_entry_queries(now, peer);
        self.prefixes.wake(now);
        self.all_trees(now, || banyan_tree::Input::LinkUp { peer });
        if probe && !self.links_in_use().contains(&peer) {
            self.send(peer, Control::Release);
        }
    }

    pub(super) fn on_link_down(&mut self, now: Instant, peer: PeerId) {
        let Some(link) = self.links.down(&peer) else {
            return;
        };
        let why = self.close_reasons.remove(&peer).unwrap_or("connection closed");
        self.connector.on_link_down(now, peer, &link);
        self.backpressure.remove(&peer);
        self.end_entry_queries(now, peer);
        self.on_census_link_down(now, peer);
        self.gossip.handle_input(now, banyan_gossip::Input::LinkDown { peer, graceful: link.graceful });
        self.all_trees(now, || banyan_tree::Input::LinkDown { peer });
        self.outputs.push_back(Output::Event(Event::LinkDown(peer, why)));
    }

    pub(super) fn on_heard(&mut self, now: Instant, peer: PeerId) {
        if self.links.heard(now, &peer) {
            self.all_trees(now, || banyan_tree::Input::Heard { peer });
        }
    }

    fn on_message(&mut self, now: Instant, from: PeerId, message: Control) {
        if self.links.link(&from).is_none() {
            return;
        }
        self.on_heard(now, from);
        match message {
            Control::Gossip(message) => {
                self.gossip.handle_input(now, banyan_gossip::Input::Message { from, message });
            }
            Control::Tree { track, message, announcement, age_ms } => {
                if self.verify_announcement(now, from, &track, &message, announcement, age_ms) {
                    self.on_tree_message(now, from, track, message);
                }
            }
            Control::Report { track, report } => self.on_report(from, &track, report),
            Control::Ask { more, less } => self.on_ask(now, from, &more, &less),
            Control::Entries(entries) => self.on_entries(now, from, entries),
            Control::Ping(nonce) => self.send(from, Control::Pong(nonce)),
            Control::Pong(nonce) => {
                self.links.pong(now, &from, nonce);
                self.on_marker_answered(now, from, nonce);
            }
            Control::Streams => self.outputs.push_back(Output::StreamsWanted { peer: from }),
            Control::Census { id, query } => self.on_census(now, from, id, query, Statement::default()),
            Control::Responses { id, responses, is_last } => self.on_responses(now, from, id, responses, is_last),
            Control::SlotRequest(track) => self.on_slot_request(now, from, &track),
            Control::Vacate => self.on_vacate(now, from),
            Control::Echo { round, hops } => self.on_echo(now, from, round, hops),
            Control::Echoed { round, floor_us, idle_us } => self.sites.on_echoed(now, from, round, [floor_us, idle_us]),
            Control::Narrow { track, ends, carries } => self.on_narrow_link(now, from, track, ends, carries),
            Control::LinkProbe(message) => self.on_probe_message(now, from, message),
            Control::AskNames { watch, prefix, known } => self.on_ask_names(from, watch, &prefix, known),
            Control::Names { watch, names, covers } => self.on_names(now, from, watch, &names, covers),
            // The driver handles these, because they need the wall clock, the disk or the ring buffers.
            Control::Probe(_)
            | Control::Probed(_)
            | Control::History(_)
            | Control::Kept { .. }
            | Control::Forgotten(_) => {}
            Control::Release if !self.links_in_use().contains(&from) => {
                self.close_link(from, ByeReason::Surplus, "not needed");
            }
            Control::Release => {}
            Control::Bye(_) => {
                if let Some(link) = self.links.link_mut(&from) {
                    link.graceful = true;
                }
                self.close_reasons.entry(from).or_insert("closed by the peer");
                self.outputs.push_back(Output::CloseLink { peer: from, reason: "closed by the peer" });
            }
        }
    }

    fn on_tree_message(&mut self, now: Instant, from: PeerId, track: TrackName, message: banyan_tree::Message) {
        if let banyan_tree::Message::Heartbeat { load, .. } = &message
            && load.is_some_and(|load| !load.is_light())
        {
            self.links.heard_heartbeat(&from);
        }
        if self.trees.contains_key(&track) {
            self.tree_input(now, &track, banyan_tree::Input::Message { from, message });
        } else if let banyan_tree::Message::RelayRequest { source } = message {
            let refused = self.volunteer(now, from, &track, source).err();
            let message = banyan_tree::Message::RelayResponse { refused };
            self.send(from, Control::Tree { track, message, announcement: None, age_ms: None });
        } else if let Some(message) = message.response_outside_track() {
            self.send(from, Control::Tree { track, message, announcement: None, age_ms: None });
        }
    }
}

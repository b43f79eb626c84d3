//! Connects the bandwidth model to the mesh: runs its steps, and carries out their actions.

use std::time::{Duration, Instant};

use banyan_gossip::{PeerId, TrackName};
use banyan_tree::{Input, LIGHT_BYTES_PER_S, State, Tree};

use super::{
    Action, Context, NetworkInterface, Traffic, Uplink,
    estimate::Source,
    load::Members,
    probe::{ProbeMessage, Prober},
    relief::NARROW_AFTER,
    widening::UNPROVEN_CHILDREN,
};
use crate::{
    mesh::{
        Event, Mesh, Output,
        sites::{Paths, Throughput},
    },
    relay::epochs::YOUNG,
    views::{LinkSpeed, UplinkSource},
};

impl Mesh {
    /// Bytes a second that this node's uplink carries, as far as it was measured.
    #[must_use]
    pub fn uplink(&self) -> Option<u64> {
        self.uplink.rate()
    }

    /// The speed of this node's link, and the source of that estimate.
    #[must_use]
    pub fn link_speed(&self) -> LinkSpeed {
        let Uplink { capacity, congestion, prober, .. } = &self.uplink;
        let uplink_source = match capacity.source() {
            Some(Source::Measured) => Some(UplinkSource::Measured),
            Some(Source::Carried) => Some(UplinkSource::Traffic),
            Some(Source::Remembered) => Some(UplinkSource::Remembered),
            Some(Source::Configured) => Some(UplinkSource::Configured),
            None => congestion.rate().map(|_| UplinkSource::Congestion),
        };
        LinkSpeed {
            uplink_source,
            uplink_at_least_bytes_per_s: Some(capacity.known()).filter(|known| *known > 0 && uplink_source.is_none()),
            congested_bytes_per_s: congestion.rate(),
            downlink_bytes_per_s: capacity.downlink(),
            probes: prober.is_on,
        }
    }

    /// Fixes the uplink at `rate` bytes a second. No measurement replaces that rate.
    pub fn set_uplink(&mut self, now: Instant, rate: u64) {
        self.step_uplink(now, |uplink, _| uplink.capacity.configure(rate));
        self.settle(now);
    }

    /// The speed of the uplink, unless it is configured. A driver stores it for [`Mesh::recall_uplink`].
    #[must_use]
    pub fn lasting_uplink(&self) -> Option<u64> {
        self.uplink.capacity.rate().filter(|_| !self.uplink.capacity.is_configured())
    }

    /// Called when this node has joined a network: forgets the estimate, and assumes the `rate` that it has measured there
    /// before.
    pub fn recall_uplink(&mut self, now: Instant, rate: Option<u64>) {
        self.step_uplink(now, |uplink, cx| {
            uplink.capacity.enter_network(rate);
            uplink.congestion.end();
            uplink.step_prober(now, cx, Prober::restart);
        });
        self.settle(now);
    }

    /// Lets this node measure its link while it is idle, and be a partner for the probes of others. Only for a driver that
    /// reports all heavy [traffic](crate::mesh::Input::Traffic).
    pub fn enable_probes(&mut self, now: Instant) {
        if !std::mem::replace(&mut self.uplink.prober.is_on, true) {
            self.row_changed = true;
            self.step_uplink(now, |uplink, cx| uplink.step_prober(now, cx, Prober::restart));
            self.settle(now);
        }
    }

    /// Reports `bytes` that packages have sent or received. Unlike a traffic sample, this needs no track.
    pub fn note_package_traffic(&mut self, now: Instant, bytes: u64) {
        self.sites.note_heavy_traffic(now);
        self.step_uplink(now, |uplink, cx| uplink.step_prober(now, cx, |prober, step| prober.on_traffic(step, bytes)));
    }

    /// The most bytes a second to send to `child` on a live track: its measured downlink, if that is too slow for the track. More
    /// would only be dropped on the way, and be sent again. The child must have lagged, so that a wrong estimate alone costs
    /// nothing.
    #[must_use]
    pub fn rate_max_for(&self, now: Instant, track: &TrackName, child: &PeerId) -> Option<u64> {
        let tree = self.trees.get(track).filter(|tree| tree.is_slow(now, child))?;
        let downlink = self.table().downlink(child);
        // The speed of a Wi-Fi station changes as it moves.
        if tree.load().exceeds(downlink) && !self.table().is_station(child) { downlink } else { None }
    }

    /// Makes every later tree begin with a small fan-out. Only for a driver that reports [traffic](crate::mesh::Input::Traffic):
    /// no tree would widen otherwise.
    pub const fn begin_trees_narrow(&mut self) {
        self.uplink.widening.is_on = true;
    }

    /// Whether a subscriber of `track` has no place, while this node admits no more children. The driver
    /// must then report the track, also if it is idle.
    #[must_use]
    pub fn lacks_places(&self, track: &TrackName) -> bool {
        let source = self.trees.get(track).filter(|tree| self.uplink.widening.is_at_limit(tree)).and_then(Tree::source);
        source.is_some_and(|source| self.is_awaited(track, source.epoch))
    }

    /// Describes the network interface through which this node reaches its peers.
    pub fn set_interface(&mut self, now: Instant, card: NetworkInterface) {
        if std::mem::replace(&mut self.uplink.capacity.card, card) != card {
            self.row_changed = true;
            self.settle(now);
        }
    }

    /// Whether this node publishes `track`, and considers it light (low-rate) or knows no rate yet. Admission to such a track
    /// depends on its rate, so the driver samples any new objects before it handles a join.
    #[must_use]
    pub fn weighs_before_join(&self, track: &TrackName) -> bool {
        self.trees.get(track).is_some_and(|tree| tree.state() == State::Origin && tree.load().is_light())
    }

    /// Gives the new tree of `track` its initial, small limit on children.
    pub(in crate::mesh) fn narrow_tree(&mut self, now: Instant, track: &TrackName) {
        if !self.uplink.widening.is_on {
            return;
        }
        // Links are not compared while there is no tree.
        if self.trees.len() == 1 {
            self.compare_links(now);
        }
        let (below, is_own) = self.uplink.widening.slow;
        self.tree_input(now, track, Input::ProvenChildren(if is_own { 0 } else { UNPROVEN_CHILDREN }));
        self.tree_input(now, track, Input::SlowLinks { below, is_own });
    }

    /// Tells the trees which links are much slower than the others, if that has changed.
    fn compare_links(&mut self, now: Instant) {
        let own = self.uplink.rate().into_iter().chain(self.uplink.capacity.downlink()).min();
        if !self.uplink.widening.compare(now, self.gossip.table(), own) {
            return;
        }
        let (below, is_own) = self.uplink.widening.slow;
        let tracks: Vec<TrackName> = self.trees.iter().map(|(track, _)| track.clone()).collect();
        for track in &tracks {
            self.tree_input(now, track, Input::SlowLinks { below, is_own });
        }
        self.widen_trees(now, &tracks);
    }

    fn widen_trees(&mut self, now: Instant, tracks: &[TrackName]) {
        let awaited = tracks.iter().filter(|track| self.lacks_places(track)).cloned().collect();
        self.step_uplink(now, |uplink, cx| uplink.widen_trees(now, cx, tracks, &awaited));
    }

    /// Handles a traffic sample, and fits the trees to the uplink. Each step sees the effects of the steps before.
    pub(in crate::mesh) fn on_traffic(&mut self, now: Instant, traffic: &Traffic) {
        // A track that is absent from the sample is idle and uses no bandwidth.
        let sampled = traffic.tracks.iter().map(|carried| &carried.track);
        let tracks: Vec<TrackName> = sampled.filter(|track| self.trees.contains_key(track)).cloned().collect();
        self.step_uplink(now, |uplink, cx| uplink.diagnose(now, cx, traffic, &tracks));
        if let Some(throughput) = self.throughput(now, traffic) {
            self.sites.note_throughput(now, self.gossip.table(), throughput);
        }
        for track in &tracks {
            self.shape_tree(now, track);
        }
        let before = self.staying_children(&tracks);
        let is_cut = self.step_uplink(now, |uplink, cx| uplink.fit_trees(now, cx, &tracks));
        let moved = before.saturating_sub(self.staying_children(&tracks));
        if is_cut
            && moved > 0
            && let Some(carries) = self.uplink.usable_rate()
        {
            self.outputs.push_back(Output::Event(Event::UplinkFull(carries, moved)));
        }
        if self.uplink.widening.is_on {
            self.widen_trees(now, &tracks);
        }
        self.step_uplink(now, |uplink, cx| uplink.warn_of_overload(now, cx));
    }

    /// The throughput of the heavy tracks in a sample; `None` if nothing of them has arrived.
    fn throughput(&self, now: Instant, traffic: &Traffic) -> Option<Throughput> {
        let (mut total, mut arrived) = (Throughput::default(), 0);
        for carried in &traffic.tracks {
            let Some((tree, meter)) = self.trees.get(&carried.track).zip(self.uplink.gauge.meter(&carried.track))
            else {
                continue;
            };
            let Some(rate) = meter.rate().filter(|rate| *rate >= LIGHT_BYTES_PER_S) else { continue };
            let load = tree.load();
            arrived += carried.arrived;
            total.rate += rate;
            total.current += meter.current_rate(now);
            total.wanted = total.wanted.saturating_add(if load.is_unpaced() { u64::MAX } else { load.rate });
        }
        if arrived > 0 { Some(total) } else { None }
    }

    /// The number of children on `tracks` that are not being sent away.
    fn staying_children(&self, tracks: &[TrackName]) -> usize {
        self.trees.of(tracks).map(|(_, tree)| usize::from(tree.staying())).sum()
    }

    pub(in crate::mesh) fn on_probe_message(&mut self, now: Instant, from: PeerId, message: ProbeMessage) {
        self.step_uplink(now, |uplink, cx| {
            uplink.step_prober(now, cx, |prober, step| prober.on_message(step, from, message))
        });
    }

    /// Called when the peer table has changed.
    pub(in crate::mesh) fn review_links(&mut self, now: Instant) {
        if !self.trees.is_empty() {
            self.uplink.widening.on_table_changed(now);
        }
        self.step_uplink(now, |uplink, cx| uplink.step_prober(now, cx, Prober::on_table_changed));
    }

    pub(in crate::mesh) fn on_uplink_timeout(&mut self, now: Instant) {
        self.step_uplink(now, |uplink, cx| {
            uplink.expire_limit(now, cx);
            // No sample follows the end of the last track.
            uplink.is_downlink_doubtful &= !cx.trees.is_empty();
            uplink.step_prober(now, cx, Prober::on_timeout);
        });
        if self.uplink.widening.compare_at.is_some_and(|at| at <= now) {
            self.compare_links(now);
        }
    }

    /// Handles a child's report of a narrow link between two `ends` in its subtree.
    pub(in crate::mesh) fn on_narrow_link(
        &mut self,
        now: Instant,
        from: PeerId,
        track: TrackName,
        ends: [PeerId; 2],
        carries: u64,
    ) {
        if self.trees.get(&track).is_some_and(|tree| tree.has_child(&from)) {
            self.step_uplink(now, |uplink, cx| uplink.report_narrow_link(now, cx, track, ends, carries));
        }
    }

    /// For a track that this node publishes: updates the tree's load.
    fn shape_tree(&mut self, now: Instant, track: &TrackName) {
        let Some(tree) = self.trees.get(track).filter(|tree| tree.state() == State::Origin) else { return };
        let Some(source) = tree.source() else { return };
        let age = self.age_of(now, track, source).unwrap_or(Duration::MAX);
        // Sparse rows do not show which subscribers wait. News of the publication spreads in one `propagation_delay`, and the
        // joins take two more.
        let are_coming = age < YOUNG && (age < 3 * self.propagation_delay() || self.is_awaited(track, source.epoch));
        let members = Members { are_listed: self.is_roll_answered(now, track), are_coming };
        if let Some(load) = self.step_uplink(now, |uplink, cx| uplink.load_of(now, cx, cx.trees.get(track)?, members)) {
            self.tree_input(now, track, Input::Load(load));
        }
    }

    /// Runs a step of [`Uplink`], and carries out its actions.
    fn step_uplink<T>(&mut self, now: Instant, step: impl FnOnce(&mut Uplink, &mut Context<'_>) -> T) -> T {
        let Self { me, config, gossip, links, trees, announcements, sites, rng, uplink, .. } = self;
        let me = *me;
        let table = gossip.table();
        let before = uplink.findings();
        let paths = Paths::new(me, table, links, sites);
        let max_depth = config.tree.max_depth;
        let result = step(uplink, &mut Context { me, table, links, paths, trees, announcements, max_depth, rng });
        self.row_changed |= self.uplink.findings() != before;
        for action in std::mem::take(&mut self.uplink.actions) {
            self.carry_out(now, action);
        }
        result
    }

    fn carry_out(&mut self, now: Instant, action: Action) {
        match action {
            Action::Dial(peer) => self.dial_briefly(now, peer),
            Action::Send(to, message) => self.send(to, message),
            Action::Event(event) => self.outputs.push_back(Output::Event(event)),
            Action::Survey => self.survey_sites(now),
            Action::CallRoll(track) => self.call_roll(now, &track),
            Action::Tree(track, input) => self.tree_input(now, &track, input),
            Action::StepAside(tracks) => {
                let before = self.staying_children(&tracks);
                for track in &tracks {
                    self.tree_input(now, track, Input::StepAside);
                }
                if self.staying_children(&tracks) < before {
                    self.uplink.on_stepped_aside(now);
                }
            }
            Action::Redirect(path) => {
                let any_order = path.lasted >= NARROW_AFTER;
                let mut moves = false;
                self.with_tree(&path.track, |tree, cx| moves = tree.handle_narrow_path(now, cx, path.child, any_order));
                if !moves {
                    self.step_uplink(now, |uplink, cx| uplink.on_narrow_path(now, cx, path));
                }
            }
        }
    }
}

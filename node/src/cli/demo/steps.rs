//! The steps of the demo: start the nodes, stream, kill relays, and report.

use std::time::Duration;

use bytes::Bytes;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, interval, sleep, sleep_until, timeout},
};

use super::{
    args::{Args, FailureMode},
    cluster::{BOOTSTRAP, Cluster, PUBLISHER},
    generator::{Generator, Sent},
    narrator::Narrator,
    report::percentiles,
    tally::Receiver,
    victim::Choice,
    watch::{Sampler, Watch},
};
use crate::{
    cli::render::{self, milliseconds, style::Paint},
    client::{Exit, Failure, Outcome, Publication},
    views::{Event, EventView, Tracks, TreeView, reports::DemoReport},
};

/// The track that the demo publishes.
const TRACK: &str = "demo/stream";
/// The timeout for all nodes to attach to the tree.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for the surviving nodes to reattach before the final tree is drawn.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait until the child counts that the nodes advertise match the tree. The counts lag a little.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for delivery to the surviving nodes after the last object is published.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The interval between progress updates.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The state of a running demo.
#[derive(Debug)]
pub(super) struct Demo<'a> {
    args: &'a Args,
    cluster: &'a mut Cluster,
    narrator: &'a mut Narrator,
    /// Each node's subscription, by node index. `None` for the publisher.
    receivers: Vec<Option<Receiver>>,
    /// The delivery pause of each repair, in milliseconds.
    repairs: Vec<f64>,
    /// `pauses[n]` holds each surviving node's longest delivery pause after the nth kill, in ms. `pauses[0]` covers the
    /// time before the first kill.
    pauses: Vec<Vec<f64>>,
    killed: u16,
    rng: fastrand::Rng,
}

impl<'a> Demo<'a> {
    pub(super) fn new(args: &'a Args, cluster: &'a mut Cluster, narrator: &'a mut Narrator) -> Self {
        let (receivers, repairs, pauses) = (Vec::new(), Vec::new(), Vec::new());
        Self { args, cluster, narrator, receivers, repairs, pauses, killed: 0, rng: fastrand::Rng::new() }
    }

    pub(super) async fn run(mut self) -> Outcome<DemoReport> {
        let generator = Generator::open(self.args).await?;
        self.narrator.say(Paint::Plain, &format!("starting {} nodes, joined through n{BOOTSTRAP}", self.args.nodes));
        self.cluster.start(self.args).await?;
        let mut watch = Watch::start(self.cluster.members.iter().map(|member| &member.client)).await?;
        for (index, member) in self.cluster.members.iter().enumerate() {
            let receives = index != PUBLISHER;
            let receiver = if receives { Some(Receiver::start(&member.client, TRACK).await?) } else { None };
            self.receivers.push(receiver);
        }
        let (chunks, mut publication) = self.publish().await?;
        let clients = self.cluster.members.iter().map(|member| member.client.clone()).collect();
        let sampler = Sampler::start(clients, TRACK);
        let before = self.wait_attached(ATTACH_TIMEOUT).await?;
        self.narrator.show(&render::tree::tree(self.narrator.style, &before, &Default::default(), &Default::default()));

        // Discard the events so far: having no parent is normal before the track is published.
        watch.discard_events();
        let start = Instant::now();
        let sent = self.stream(generator, &chunks, &mut publication, &mut watch).await?;
        self.record_pauses();
        let after = match self.wait_attached(SETTLE_TIMEOUT).await {
            Ok(tree) => tree,
            Err(_) => self.tree().await?,
        };
        let dropped = self.count_dropped_duplicates().await;
        // End the track only after reading the final tree: once the track has ended, the receivers leave the tree.
        drop(chunks);
        let published = timeout(DELIVERY_TIMEOUT, publication.answer()).await.unwrap_or_else(|_| {
            Err(Failure::new(Exit::Timeout, "the publishing node did not take the end of the stream", "try again"))
        })?;
        debug_assert_eq!(published.objects, sent.objects);
        self.narrator.show(&render::tree::tree(self.narrator.style, &after, &Default::default(), &Default::default()));
        self.wait_delivered(&sent, &mut watch).await;
        Ok(self.report(&sent, dropped, &sampler, start.elapsed()))
    }

    /// Makes node 1 the origin of the track, and returns the queue that feeds it.
    async fn publish(&mut self) -> Outcome<(mpsc::Sender<Bytes>, Publication)> {
        let (chunks, queue) = mpsc::channel(4);
        let path = format!("/v1/tracks/{TRACK}/publish?framing=length&mode=reliable");
        let mut publication = self.cluster.members[PUBLISHER].client.publish(path, queue);
        timeout(ATTACH_TIMEOUT, publication.accepted()).await.map_err(|_| {
            Failure::new(Exit::Timeout, "the publishing node did not answer", "use fewer --nodes on a slow machine")
        })??;
        Ok((chunks, publication))
    }

    async fn tree(&self) -> Outcome<TreeView> {
        self.cluster.members[PUBLISHER].client.view(&format!("/v1/tracks/{TRACK}/tree")).await
    }

    /// Waits up to `limit` until all live nodes are attached to the tree, and returns the tree.
    async fn wait_attached(&mut self, limit: Duration) -> Outcome<TreeView> {
        let start = Instant::now();
        loop {
            let tree = self.tree().await?;
            let is_attached = |id: &str| tree.nodes.iter().any(|node| node.peer_id == id && node.attached);
            let missing: Vec<&str> = self
                .cluster
                .members
                .iter()
                .filter(|member| member.alive && !is_attached(&member.peer_id))
                .map(|member| &*member.name)
                .collect();
            if missing.is_empty() && (counts_agree(&tree) || start.elapsed() >= limit.min(COUNT_TIMEOUT)) {
                self.narrator.say(Paint::Plain, "everyone is attached");
                return Ok(tree);
            }
            if !missing.is_empty() && start.elapsed() >= limit {
                let message =
                    format!("{} did not find a place in the tree within {} s", missing.join(" "), limit.as_secs());
                return Err(Failure::new(Exit::Timeout, message, "use fewer --nodes or a higher --capacity"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends all objects of `feed`, and meanwhile kills relays at even intervals.
    async fn stream(
        &mut self,
        generator: Generator,
        chunks: &mpsc::Sender<Bytes>,
        publication: &mut Publication,
        watch: &mut Watch,
    ) -> Outcome<Sent> {
        let start = Instant::now();
        let total = generator.objects;
        let (count, counted) = watch::channel(0);
        let progress = |sent: &Sent| {
            count.send_replace(sent.objects);
        };
        let mut feeding = std::pin::pin!(generator.run(chunks, progress, self.args.input.as_deref()));
        let mut ticks = interval(PROGRESS_INTERVAL);
        let share = Duration::from_secs(self.args.seconds.into()) / (u32::from(self.args.kill) + 1);
        let mut kills = 0;
        loop {
            let kill_at = start + share * (kills + 1);
            tokio::select! {
                sent = &mut feeding => return sent,
                failure = publication.failure() => return Err(failure),
                (index, event) = watch.next() => self.on_event(index, &event),
                _ = ticks.tick() => self.show_progress(*counted.borrow(), total),
                () = sleep_until(kill_at), if kills < u32::from(self.args.kill) => {
                    kills += 1;
                    self.kill(kills == u32::from(self.args.kill)).await?;
                }
            }
        }
    }

    async fn kill(&mut self, last: bool) -> Outcome {
        let tree = self.tree().await?;
        let members = &self.cluster.members;
        let alive: Vec<&str> = members.iter().filter(|member| member.alive).map(|member| &*member.peer_id).collect();
        let choice = Choice {
            publisher: &members[PUBLISHER].peer_id,
            bootstrap: &members[BOOTSTRAP].peer_id,
            alive: &alive,
            bootstrap_now: last && self.args.kill >= 2,
        };
        let Some(index) = choice.pick_victim(&tree, &mut self.rng).and_then(|id| self.cluster.index_of(&id)) else {
            return Ok(());
        };
        let member = &self.cluster.members[index];
        let fed = tree.nodes.iter().filter(|node| node.parent.as_ref() == Some(&member.peer_id)).count();
        let role = if index == BOOTSTRAP { ", the bootstrap node," } else { "" };
        let doing = if self.args.by == FailureMode::Kill { "killing" } else { "freezing" };
        let text = format!("{doing} {}{role} which relays to {fed}", member.name);
        self.narrator.say(Paint::Yellow, &text);
        self.record_pauses();
        self.cluster.kill_or_freeze(index, self.args.by)?;
        self.killed += 1;
        Ok(())
    }

    fn on_event(&mut self, index: usize, event: &EventView) {
        let name = &self.cluster.members[index].name;
        match &event.event {
            Event::Repaired { track, reason, gap_ms, attach_ms } if track == TRACK => {
                self.repairs.push(*gap_ms);
                let (gap, attach) = (milliseconds(*gap_ms), milliseconds(*attach_ms));
                let text = format!("{name} resumes after {gap} ({reason}, attached in {attach})");
                self.narrator.say(Paint::Green, &text);
            }
            Event::Gap { track, from, to } if track == TRACK => {
                let text = format!("{name} misses {} objects from id {from}", to.saturating_sub(*from));
                self.narrator.say(Paint::Yellow, &text);
            }
            Event::Stuck { track, reason } if track == TRACK => {
                let text = format!("{name} finds no parent: {reason}");
                self.narrator.say(Paint::Yellow, &text);
            }
            _ => {}
        }
    }

    fn survivors(&self) -> impl Iterator<Item = &Receiver> {
        let members = self.cluster.members.iter().zip(&self.receivers);
        members.filter(|(member, _)| member.alive).filter_map(|(_, receiver)| receiver.as_ref())
    }

    /// Records each survivor's longest pause since the last failure.
    fn record_pauses(&mut self) {
        let pauses = self.survivors().map(|receiver| receiver.tally().take_pause().as_secs_f64() * 1e3).collect();
        self.pauses.push(pauses);
    }

    /// The number of duplicate objects that the live nodes received and dropped.
    async fn count_dropped_duplicates(&self) -> u64 {
        let mut dropped = 0;
        for member in self.cluster.members.iter().filter(|member| member.alive) {
            let Ok(tracks) = member.client.view::<Tracks>("/v1/tracks").await else { continue };
            let here =
                tracks.tracks.iter().filter(|track| track.track == TRACK).filter_map(|track| track.here.as_ref());
            dropped += here.map(|here| here.duplicates).sum::<u64>();
        }
        dropped
    }

    fn show_progress(&mut self, sent: u64, total: u64) {
        let received = || self.survivors().map(|receiver| receiver.tally().objects);
        let (least, most) = (received().min().unwrap_or_default(), received().max().unwrap_or_default());
        let text = format!(
            "{sent} of {total} objects sent, {least}–{most} received at {} nodes, {} repairs",
            received().count(),
            self.repairs.len()
        );
        self.narrator.progress(&text);
    }

    /// Waits until the streams of all survivors have ended.
    async fn wait_delivered(&mut self, sent: &Sent, watch: &mut Watch) {
        let deadline = Instant::now() + DELIVERY_TIMEOUT;
        let mut ticks = interval(POLL_INTERVAL);
        while !self.survivors().all(|receiver| receiver.tally().ended) && Instant::now() < deadline {
            tokio::select! {
                (index, event) = watch.next() => self.on_event(index, &event),
                _ = ticks.tick() => {}
            }
        }
        self.show_progress(sent.objects, sent.objects);
    }

    fn report(&self, sent: &Sent, dropped: u64, sampler: &Sampler, took: Duration) -> DemoReport {
        let mut report = DemoReport {
            nodes: self.args.nodes,
            killed: self.killed,
            objects: sent.objects,
            bytes: sent.bytes,
            lost: 0,
            duplicates: 0,
            dropped,
            gaps: 0,
            repairs: self.repairs.len(),
            repair_ms: percentiles(self.repairs.clone()),
            calm_ms: percentiles(self.pauses.first().cloned().unwrap_or_default()),
            gap_ms: percentiles(self.pauses.iter().skip(1).flatten().copied().collect()),
            depth_max: sampler.extremes().depth_max,
            children_max: sampler.extremes().children_max,
            capacity: self.args.capacity,
            sha256_ok: true,
            seconds: (took.as_secs_f64() * 100.0).round() / 100.0,
        };
        for receiver in self.survivors() {
            let tally = receiver.tally();
            report.lost += sent.objects.saturating_sub(tally.objects);
            report.duplicates += tally.duplicates;
            report.gaps += tally.gaps;
            report.sha256_ok &= tally.sha256() == sent.sha256();
        }
        report
    }
}

/// Whether each parent's count of children equals the number of nodes that name it as their parent.
fn counts_agree(tree: &TreeView) -> bool {
    let named = |id: &str| tree.nodes.iter().filter(|node| node.parent.as_deref() == Some(id)).count();
    tree.nodes.iter().all(|node| usize::from(node.children) == named(&node.peer_id))
}

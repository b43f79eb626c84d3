//! Carries out the script of a plan, and records what became of every object.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_sim::sites::{Action, Belief, DRAIN_S, FOLLOW_AHEAD, Judged, REST_S, Record};
use rustix::process::Signal;

use super::Campus;
use crate::{
    cpu::Cpu,
    load::{Pace, Publisher, Receiver, wait_until},
    network::Done,
    node::{Node, eventually},
};

/// A plan that is being carried out.
struct Run<'a, 'b> {
    campus: &'a mut Campus<'b>,
    /// The start of the script, [`FOLLOW_AHEAD`] before the first object.
    epoch: Instant,
    /// By track.
    publishers: BTreeMap<usize, Publisher>,
    /// By track and host.
    receivers: BTreeMap<(usize, usize), Receiver>,
    /// The hosts of the peer ids that are known so far.
    hosts: BTreeMap<String, usize>,
    record: Record,
}

/// Returns the figures, and the use of the processors in words.
pub(super) fn measure(campus: &mut Campus, timeline: bool) -> Done<(Judged, Cpu)> {
    campus.start()?;
    if campus.plan.rests {
        wait_until(Instant::now() + Duration::from_secs(REST_S));
    }
    let (plan, epoch) = (campus.plan, Instant::now());
    let mut run = Run {
        campus,
        epoch,
        publishers: BTreeMap::new(),
        receivers: BTreeMap::new(),
        hosts: BTreeMap::new(),
        record: Record::new(plan),
    };
    let cpu = Cpu::now(&run.campus.nodes);
    let (mut script, mut beliefs) = (plan.script().into_iter().peekable(), Vec::new());
    for second in 0..=plan.seconds {
        while let Some((at, action)) = script.next_if(|(at, _)| *at <= second as f64) {
            run.wait_until(at);
            run.act(action)?;
        }
        run.wait_until(second as f64);
        run.record.trunk_bytes.push(run.campus.network.trunk_bytes()?);
        if timeline && second > 0 {
            beliefs.push((second, run.beliefs()));
        }
    }
    let cpu = cpu.until_now(&run.campus.nodes);
    run.record.at_end = run.beliefs();
    (0..plan.tracks.len()).for_each(|track| run.end(track));
    let _ = eventually(Duration::from_secs(DRAIN_S), || {
        let has_ended = run.publishers.values().all(|publisher| publisher.ended().is_some());
        run.collect();
        (has_ended && run.record.is_drained(plan)).then_some(())
    });
    for (second, beliefs) in beliefs {
        println!("{}", run.record.timeline(plan, second, &beliefs));
    }
    if run.receivers.values().any(|receiver| receiver.take().doubled > 0) {
        return Err("objects are doubled".into());
    }
    Ok((Judged::new(plan, &run.record), cpu))
}

fn name(track: usize) -> String {
    format!("t{track}")
}

impl Run<'_, '_> {
    fn act(&mut self, action: Action) -> Done {
        let plan = self.campus.plan;
        match action {
            Action::Follow(track) => (0..plan.hosts.len()).for_each(|host| self.follow(host, track, "oldest")),
            Action::Publish(index) => {
                let track = plan.tracks[index];
                let socket = &self.campus.nodes[track.origin].spec.socket;
                let pace = Pace { mode: track.mode, mbit: track.mbit, pattern: track.pattern };
                self.publishers
                    .insert(index, Publisher::start(socket, &name(index), pace, plan.object_bytes, self.epoch)?);
            }
            Action::End(track) => self.end(track),
            Action::Join(host) => {
                self.campus.nodes[host].start()?;
                (0..plan.tracks.len()).for_each(|track| self.follow(host, track, "latest"));
            }
            Action::Kill(host) => self.kill(host),
            Action::KillEntry(site) => {
                let entry = plan.entry(site, &self.beliefs()).ok_or_else(|| format!("site {site} has no entry"))?;
                self.kill(entry);
            }
            Action::Links(mbit) => {
                for (index, host) in plan.hosts.iter().enumerate() {
                    self.campus.network.limit(index, mbit.unwrap_or(host.mbit))?;
                }
            }
            Action::Uplink(host, mbit) => self.campus.network.limit_uplink(host, mbit)?,
            Action::Stall(seconds) => {
                let odd = || self.campus.nodes.iter().skip(1).step_by(2);
                odd().try_for_each(|node| node.signal(Signal::STOP))?;
                wait_until(Instant::now() + Duration::from_secs_f64(seconds));
                odd().try_for_each(|node| node.signal(Signal::CONT))?;
            }
            Action::Pause(host, _) => self.signal(host, Signal::STOP)?,
            Action::Resume(host) => self.signal(host, Signal::CONT)?,
            Action::ReadEstimates => self.record.estimates = self.beliefs(),
        }
        Ok(())
    }

    /// Sends a signal to the node of a host, unless that node was killed.
    fn signal(&self, host: usize, signal: Signal) -> Done {
        let node = &self.campus.nodes[host];
        if node.is_running() { node.signal(signal) } else { Ok(()) }
    }

    fn follow(&mut self, host: usize, track: usize, from: &'static str) {
        let node = &self.campus.nodes[host];
        if node.is_running() && host != self.campus.plan.tracks[track].origin {
            self.receivers.insert((track, host), Receiver::start(&node.spec.socket, &name(track), from, self.epoch));
        }
    }

    fn end(&self, track: usize) {
        self.receivers.range((track, 0)..(track + 1, 0)).for_each(|(_, receiver)| receiver.stop_at_end());
        self.publishers.get(&track).into_iter().for_each(Publisher::stop);
    }

    fn kill(&mut self, host: usize) {
        self.receivers.retain(|(_, at), _| *at != host);
        self.campus.nodes[host].kill();
        self.record.killed.insert(host, self.time(self.epoch.elapsed()));
    }

    /// Copies the times of the publishers and receivers into the record.
    fn collect(&mut self) {
        for (track, publisher) in &self.publishers {
            self.record.tracks[*track].sent = publisher.sent().into_iter().map(|at| self.time(at)).collect();
        }
        for ((track, host), receiver) in &self.receivers {
            self.record.tracks[*track].got[*host] =
                receiver.take().at.into_iter().map(|at| Some(self.time(at?))).collect();
        }
    }

    fn beliefs(&mut self) -> Vec<Option<Belief>> {
        let nodes = &self.campus.nodes;
        let statuses: Vec<_> = nodes.iter().map(|node| node.view("/v1/status").ok()).collect();
        let ids = statuses.iter().enumerate();
        self.hosts
            .extend(ids.filter_map(|(host, status)| Some((status.as_ref()?["peer_id"].as_str()?.to_owned(), host))));
        let parent = |node: &Node, track| self.hosts.get(node.here(&name(track))?["parent"].as_str()?).copied();
        let belief = |(node, status): (&Node, Option<serde_json::Value>)| {
            status.map(|status| Belief {
                site: node.view("/v1/sites").ok().and_then(|sites| Some(sites["here"].as_str()?.to_owned())),
                uplink_mbit: status["uplink_bytes_per_s"].as_f64().map(|rate| rate * 8e-6),
                parents: (0..self.campus.plan.tracks.len()).map(|track| parent(node, track)).collect(),
            })
        };
        nodes.iter().zip(statuses).map(belief).collect()
    }

    fn wait_until(&self, at: f64) {
        wait_until(self.epoch + Duration::from_secs_f64(at + FOLLOW_AHEAD));
    }

    /// Seconds since the first object.
    fn time(&self, since_epoch: Duration) -> f64 {
        since_epoch.as_secs_f64() - FOLLOW_AHEAD
    }
}

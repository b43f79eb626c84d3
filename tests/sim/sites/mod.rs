//! Networks of several sites: what happens in them, and what must come of it.
//!
//! The simulator and `e2e sites` share this module. A rig takes a [`Plan`], from [`CASES`] or from [`draw()`], carries out
//! its [script](Plan::script), fills a [`Record`], and has it [judged](Judged). Rates are in Mbit/s, times in seconds
//! since the first object. Hosts and sites are counted from 0.

mod best;
mod cases;
mod draw;
mod pattern;
mod record;
mod verdict;

use std::fmt;

use banyan_proto::relay::Mode;

pub use best::PAYLOAD;
pub use cases::{CASES, Case};
pub use draw::{DRAWS, Draw, Tally, draw, draw_publishers, draw_settled};
pub use pattern::Pattern;
pub use record::{Belief, Flowed, Record};
pub use verdict::{Figures, Judged, Must};

/// The link between a site and the hub, which is site 0.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Trunk {
    /// The rate from the hub, and the rate to the hub.
    pub mbit: [f64; 2],
    /// One-way delay.
    pub delay_ms: u64,
}

/// A host and its node.
#[derive(Debug, Clone, PartialEq)]
pub struct Host {
    /// Where it is.
    pub site: usize,
    /// The rate of its link, each way.
    pub mbit: f64,
    /// Its `--site`.
    pub name: Option<String>,
    /// Its `--capacity`.
    pub capacity: Option<u16>,
    /// When its node starts and follows the tracks, if that is after the first object.
    pub late: Option<f64>,
}

/// A publication, which every other host follows.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Track {
    /// The host that publishes.
    pub origin: usize,
    /// Live or reliable.
    pub mode: Mode,
    /// Its rate; `None` is as fast as it goes.
    pub mbit: Option<f64>,
    /// How its bytes are spread over time, if it has a rate.
    pub pattern: Pattern,
    /// When it begins.
    pub start: f64,
    /// When it ends, if that is before the end of the plan. Such a track is not judged.
    pub end: Option<f64>,
}

/// A step of a script.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Action {
    /// All running hosts subscribe to a track.
    Follow(usize),
    /// A track begins.
    Publish(usize),
    /// A track ends.
    End(usize),
    /// A late host starts, and subscribes to all tracks.
    Join(usize),
    /// The node of a host is killed.
    Kill(usize),
    /// The [entry](Plan::entry) of a site is killed.
    KillEntry(usize),
    /// The links of all hosts get this rate, or their own again.
    Links(Option<f64>),
    /// The uplink of a host gets this rate, as if other programs took the rest.
    Uplink(usize, f64),
    /// The nodes of the odd hosts stand still for so long.
    Stall(f64),
    /// The node of a host stands still for so long.
    Pause(usize, f64),
    /// The pause of a host ends. [`Plan::script`] adds this step.
    Resume(usize),
    /// The nodes' estimates of their uplinks are recorded.
    ReadEstimates,
}

/// A network, what happens in it, and what must hold.
#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    /// The trunk of each site from site 1 on.
    pub trunks: Vec<Trunk>,
    /// Whether each site is a subnet of its own. Otherwise the trunks are bridged.
    pub routed: bool,
    /// Whether the nodes may learn sites from delays.
    pub learns_sites: bool,
    /// Whether each node is told the rate of its link, by `--uplink`.
    pub knows_uplinks: bool,
    /// Whether the mesh is idle for [`REST_S`] before the first subscription, so that the nodes measure their links.
    pub rests: bool,
    /// The hosts. Host 0 is never late and never killed.
    pub hosts: Vec<Host>,
    /// The tracks.
    pub tracks: Vec<Track>,
    /// The size of an object.
    pub object_bytes: usize,
    /// Kills and weather, each with its time.
    pub events: Vec<(f64, Action)>,
    /// The trees have settled by this second.
    pub settled_from: usize,
    /// When publishing ends.
    pub seconds: usize,
    /// What must hold from the first object on.
    pub must: Must,
    /// What must hold once the trees have settled.
    pub must_settled: Must,
}

/// The values of `--capacity` with which the defaults are compared.
pub const FIXED_CAPACITIES: [u16; 4] = [1, 2, 3, 30];
/// The seconds for which a mesh is idle at first.
pub const REST_S: u64 = 20;
/// Hosts subscribe so long before a track begins.
pub const FOLLOW_AHEAD: f64 = 1.5;
/// An object that has not arrived so long after the end counts as lost. The slowest network takes half of that for a full
/// window of a reliable track.
pub const DRAIN_S: u64 = 60;

impl Plan {
    /// Bridged sites of so many hosts, without tracks. A host's number says nothing about its site.
    #[must_use]
    pub fn new(sites: &[usize], host_mbit: f64, trunk_mbit: f64) -> Self {
        let rounds = 0..sites.iter().copied().max().unwrap_or(0);
        let places = rounds.flat_map(|round| (0..sites.len()).filter(move |site| round < sites[*site]));
        Self {
            trunks: vec![Trunk { mbit: [trunk_mbit; 2], delay_ms: 0 }; sites.len().saturating_sub(1)],
            routed: false,
            learns_sites: true,
            knows_uplinks: false,
            rests: true,
            hosts: places.map(|site| Host { site, mbit: host_mbit, name: None, capacity: None, late: None }).collect(),
            tracks: Vec::new(),
            object_bytes: 16 * 1024,
            events: Vec::new(),
            settled_from: 10,
            seconds: 20,
            must: Must::default(),
            must_settled: Must::default(),
        }
    }

    /// The same with every host told the name of its site.
    #[must_use]
    pub fn named(mut self) -> Self {
        self.hosts.iter_mut().for_each(|host| host.name = Some(site_name(host.site)));
        self
    }

    /// The same with a `--capacity` for every host that has none. Nothing but safety is demanded then.
    #[must_use]
    pub fn with_capacity(mut self, capacity: u16) -> Self {
        self.hosts.iter_mut().for_each(|host| host.capacity = host.capacity.or(Some(capacity)));
        Self { must: Must::default(), must_settled: Must::default(), ..self }
    }

    /// Whether the plan is about delay. It then has video, and the rigs give it links that behave like wires, which costs
    /// processor time.
    #[must_use]
    pub fn is_about_delay(&self) -> bool {
        self.tracks.iter().any(|track| track.pattern != Pattern::Steady)
    }

    /// Lets the node of `host` stand still for `pause` seconds in every `period`, from `first` on.
    pub fn add_pauses(&mut self, host: usize, first: f64, period: f64, pause: f64) {
        let times = (0..).map(|nth| first + f64::from(nth) * period);
        let times = times.take_while(|at| at + pause < self.seconds as f64);
        self.events.extend(times.map(|at| (at, Action::Pause(host, pause))));
    }

    /// The plan with all rates multiplied by `factor`. Objects keep their size: their number decides the processor load.
    #[must_use]
    pub fn scaled(mut self, factor: f64) -> Self {
        let trunks = self.trunks.iter_mut().flat_map(|trunk| &mut trunk.mbit);
        let hosts = self.hosts.iter_mut().map(|host| &mut host.mbit);
        let tracks = self.tracks.iter_mut().filter_map(|track| track.mbit.as_mut());
        let weather = self.events.iter_mut().filter_map(|(_, action)| match action {
            Action::Links(mbit) => mbit.as_mut(),
            Action::Uplink(_, mbit) => Some(mbit),
            _ => None,
        });
        trunks.chain(hosts).chain(tracks).chain(weather).for_each(|mbit| *mbit *= factor);
        self
    }

    /// Everything that happens, by time. The first steps come before the first object, at negative times.
    #[must_use]
    pub fn script(&self) -> Vec<(f64, Action)> {
        let mut script = self.events.clone();
        script.extend(self.events.iter().filter_map(|(at, action)| match action {
            Action::Pause(host, seconds) => Some((at + seconds, Action::Resume(*host))),
            _ => None,
        }));
        for (index, track) in self.tracks.iter().enumerate() {
            script.extend([(track.start - FOLLOW_AHEAD, Action::Follow(index)), (track.start, Action::Publish(index))]);
            script.extend(track.end.map(|end| (end, Action::End(index))));
        }
        script
            .extend(self.hosts.iter().enumerate().filter_map(|(index, host)| Some((host.late?, Action::Join(index)))));
        script.sort_by(|a, b| a.0.total_cmp(&b.0));
        script
    }

    /// The third byte of a host's IPv4 address, which has a prefix of 24 bits.
    #[must_use]
    pub fn subnet(&self, host: usize) -> usize {
        if self.routed { self.hosts[host].site } else { 0 }
    }

    /// The host of a site that gets the first track from outside; of several, the one with the most children.
    #[must_use]
    pub fn entry(&self, site: usize, beliefs: &[Option<Belief>]) -> Option<usize> {
        let parent = |host: usize| *beliefs[host].as_ref()?.parents.first()?;
        let hosts = || 0..self.hosts.len();
        let is_entry = |host: &usize| {
            self.hosts[*host].site == site && parent(*host).is_some_and(|parent| self.hosts[parent].site != site)
        };
        hosts().filter(is_entry).max_by_key(|entry| hosts().filter(|host| parent(*host) == Some(*entry)).count())
    }

    /// Whether the way from one host to another leads through the trunk of `site`: from the hub, and to the hub.
    fn crosses(&self, from: usize, to: usize, site: usize) -> [bool; 2] {
        let [from, to] = [from, to].map(|host| self.hosts[host].site == site);
        [to && !from, from && !to]
    }
}

/// A letter for a site.
fn site_name(site: usize) -> String {
    char::from(b'a' + (site % 26) as u8).to_string()
}

/// Words, with a separator between them.
fn joined(words: impl IntoIterator<Item = impl ToString>, separator: &str) -> String {
    words.into_iter().map(|word| word.to_string()).collect::<Vec<_>>().join(separator)
}

/// A rate with at most one decimal.
fn rounded(mbit: f64) -> f64 {
    (mbit * 10.0).round() / 10.0
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sizes = (0..=self.trunks.len()).map(|site| self.hosts.iter().filter(|host| host.site == site).count());
        let usual = self.hosts.iter().map(|host| host.mbit).fold(0.0, f64::max);
        write!(f, "{} hosts of {}", joined(sizes, "+"), rounded(usual))?;
        for (index, host) in self.hosts.iter().enumerate().filter(|(_, host)| host.mbit < usual) {
            write!(f, ", h{index} of {}", rounded(host.mbit))?;
        }
        if !self.trunks.is_empty() {
            let words = |trunk: &Trunk| {
                let [down, up] = trunk.mbit.map(rounded);
                let rate = if down == up { down.to_string() } else { format!("{down}/{up}") };
                if trunk.delay_ms == 0 { rate } else { format!("{rate} ({} ms)", trunk.delay_ms) }
            };
            let kind = if self.routed { "routed" } else { "bridged" };
            let named = if self.hosts.iter().any(|host| host.name.is_some()) { ", named" } else { "" };
            write!(f, "; trunks {}, {kind}{named}", joined(self.trunks.iter().map(words), ", "))?;
        }
        for track in &self.tracks {
            let mode = if track.mode == Mode::Live { "live" } else { "reliable" };
            let rate = track.mbit.map_or_else(|| "flat out".to_owned(), |mbit| rounded(mbit).to_string());
            let video = if track.pattern == Pattern::Steady { "" } else { " video" };
            write!(f, "; {mode}{video} {rate} from h{} in {}", track.origin, site_name(self.hosts[track.origin].site))?;
        }
        let late = self.hosts.iter().filter(|host| host.late.is_some()).count();
        let kills = self.events.iter().filter(|(_, action)| matches!(action, Action::Kill(_) | Action::KillEntry(_)));
        let pauses = self.events.iter().filter(|(_, action)| matches!(action, Action::Pause(..)));
        let counts = [(late, "late"), (kills.count(), "killed"), (pauses.count(), "pauses")];
        for (count, what) in counts.into_iter().filter(|(count, _)| *count > 0) {
            write!(f, "; {count} {what}")?;
        }
        Ok(())
    }
}

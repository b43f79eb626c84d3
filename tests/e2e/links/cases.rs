//! What is measured: hosts, their links, what is published, and what must come of it.

use std::time::Duration;

use banyan_proto::relay::Mode;
use banyan_sim::sites::{FIXED_CAPACITIES, Pattern};

use super::Args;
use crate::{lab::Done, load::Pace, network::Burst};

/// One measurement.
#[derive(Debug, Clone)]
pub(super) struct Case {
    pub(super) name: String,
    /// Rate of every host's link, in Mbit/s; the first host publishes.
    pub(super) links: Vec<f64>,
    /// All hosts but the publisher are stations of one medium, whose rate is that of the first link.
    pub(super) shared: bool,
    pub(super) flow: Flow,
    pub(super) seconds: Duration,
    pub(super) trouble: Option<Trouble>,
    pub(super) run_args: String,
    pub(super) must: Must,
}

/// What is published.
#[derive(Debug, Clone, Copy)]
pub(super) enum Flow {
    /// A reliable track, as fast as it goes.
    Full,
    /// Live video of so many Mbit/s.
    Live(f64),
}

impl Flow {
    pub(super) const fn pace(self) -> Pace {
        match self {
            Self::Full => Pace { mode: Mode::Reliable, mbit: None, pattern: Pattern::Steady },
            Self::Live(mbit) => Pace { mode: Mode::Live, mbit: Some(mbit), pattern: Pattern::Video },
        }
    }

    /// Video is judged by its delay, and so needs wires.
    pub(super) const fn burst(self) -> Burst {
        match self {
            Self::Full => Burst::Bucket,
            Self::Live(_) => Burst::Wire,
        }
    }
}

/// The link of the relay with the most children falls to a rate, in Mbit/s.
#[derive(Debug, Clone, Copy)]
pub(super) struct Trouble {
    pub(super) after: Duration,
    pub(super) rate: f64,
}

/// What must hold; see [`super::report::Report::verdict`].
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Must {
    /// Mbit/s of the slowest receiver, from 5 s after the first object on.
    pub(super) slowest: f64,
    /// The longest latency of 99 % of the objects from then on, in milliseconds.
    pub(super) p99_ms: Option<f64>,
    /// Everybody has the first object after so many seconds.
    pub(super) first_s: Option<f64>,
    /// Everybody gets the full rate for good after so many seconds.
    pub(super) full_rate_s: Option<f64>,
    /// Whether no object of a live track may be lost.
    pub(super) lossless: bool,
}

pub(super) const HELP: &str = "CASES:
  flat12     12 hosts of 100 Mbit/s, a reliable track as fast as it goes
  flat24x50  24 hosts of 50 Mbit/s, the same
  flat24x20  24 hosts of 20 Mbit/s, the same
  flat40     40 hosts of 20 Mbit/s, the same
  live8, live20, live42
             12 hosts of 20 Mbit/s, live video that takes so many percent of a link
  class      26 hosts of 20 Mbit/s, live, 0.8 Mbit/s: a little more than one uplink carries
  mixed      14 hosts: the publisher has 10 Mbit/s, four have 4, the others 20; live, 2 Mbit/s
  drop       12 hosts of 20 Mbit/s, live, 4 Mbit/s; after 15 s the link of a relay falls to 1
  shared     5 stations of one Wi-Fi of 20 Mbit/s, the publisher on its cable; live, 3 Mbit/s
  star       the same, and the publisher feeds everybody
  free       12 hosts of 20 Mbit/s, live, 4 Mbit/s, and no demands: for --hosts, --link and --rate

The options change every chosen case; only safety is then judged.

EXAMPLES:
  e2e links --banyan target/release/banyan flat12 live20 --receivers
  e2e links free --hosts 6 --link 50 --rate 0 --seconds 10 --timeline

EXIT CODES:
  0 everything held, 1 something did not, 77 it may not make namespaces here";

const NAMES: [&str; 13] = [
    "flat12",
    "flat24x50",
    "flat24x20",
    "flat40",
    "live8",
    "live20",
    "live42",
    "class",
    "mixed",
    "drop",
    "shared",
    "star",
    "free",
];

impl Case {
    /// Hosts and track, for people.
    pub(super) fn text(&self) -> String {
        let mut rates: Vec<(f64, usize)> = Vec::new();
        for rate in &self.links[1..] {
            match rates.iter_mut().find(|(known, _)| known == rate) {
                Some((_, hosts)) => *hosts += 1,
                None => rates.push((*rate, 1)),
            }
        }
        let receivers: Vec<String> = rates.iter().map(|(rate, hosts)| format!("{hosts} × {rate}")).collect();
        let links = match self.shared {
            true => format!("{} stations share {} Mbit/s", self.links.len() - 1, self.links[0]),
            false => format!("{} → {} Mbit/s", self.links[0], receivers.join(", ")),
        };
        match self.flow {
            Flow::Full => format!("{links}; reliable, flat out"),
            Flow::Live(rate) => format!("{links}; live, {rate}"),
        }
    }
}

/// The cases that were asked for, as the options change them.
pub(super) fn chosen(args: &Args) -> Done<Vec<Case>> {
    let names: Vec<&str> = match args.cases.is_empty() {
        true => NAMES.into_iter().filter(|name| *name != "free").collect(),
        false => args.cases.iter().map(String::as_str).collect(),
    };
    let cases = names.into_iter().map(|name| named(name).ok_or_else(|| format!("there is no case {name}")));
    let mut cases = cases.collect::<Result<Vec<_>, _>>()?;
    for case in &mut cases {
        if args.hosts.is_some() || args.link.is_some() || args.rate.is_some() || !args.run_args.is_empty() {
            case.must = Must::default();
        }
        if let Some(hosts) = args.hosts {
            let last = *case.links.last().expect("every case has hosts");
            case.links.resize(usize::from(hosts), last);
        }
        if let Some(link) = args.link {
            case.links.fill(link);
        }
        match args.rate {
            Some(0.0) => case.flow = Flow::Full,
            Some(rate) => case.flow = Flow::Live(rate),
            None => {}
        }
        if let Some(seconds) = args.seconds {
            case.seconds = Duration::try_from_secs_f64(seconds)?;
        }
        case.run_args = format!("{} {}", case.run_args, args.run_args);
    }
    let with_fixed = |case: Case| {
        let fixed = FIXED_CAPACITIES.map(|capacity| Case {
            name: format!("{}-capacity-{capacity}", case.name),
            run_args: format!("{} --capacity {capacity}", case.run_args),
            must: Must::default(),
            ..case.clone()
        });
        [case].into_iter().chain(fixed.into_iter().filter(|_| args.fixed))
    };
    Ok(cases.into_iter().flat_map(with_fixed).collect())
}

fn named(name: &str) -> Option<Case> {
    let flat = |hosts, link, must| Case {
        name: name.to_owned(),
        links: vec![link; hosts],
        shared: false,
        flow: Flow::Full,
        seconds: Duration::from_secs(20),
        trouble: None,
        run_args: String::new(),
        must,
    };
    let live = |rate| Case {
        flow: Flow::Live(rate),
        ..flat(
            12,
            20.0,
            Must {
                slowest: 0.95 * rate,
                p99_ms: Some(500.0),
                first_s: Some(5.0),
                full_rate_s: Some(5.0),
                lossless: true,
            },
        )
    };
    let mixed = || {
        let mut case = live(2.0);
        case.links.resize(14, 20.0);
        case.links[0] = 10.0;
        [3, 6, 9, 12].into_iter().for_each(|place| case.links[place] = 4.0);
        case
    };
    Some(match name {
        "flat12" => flat(12, 100.0, Must { slowest: 80.0, p99_ms: Some(500.0), ..Must::default() }),
        "flat24x50" => flat(24, 50.0, Must { slowest: 33.0, ..Must::default() }),
        "flat24x20" => flat(24, 20.0, Must { slowest: 13.0, first_s: Some(2.0), ..Must::default() }),
        // Two children each would give 9.5.
        "flat40" => {
            Case { seconds: Duration::from_secs(40), ..flat(40, 20.0, Must { slowest: 15.0, ..Must::default() }) }
        }
        "live8" => live(1.6),
        "live20" => live(4.0),
        "live42" => live(8.4),
        "class" => Case { links: vec![20.0; 26], ..live(0.8) },
        "mixed" => mixed(),
        "drop" => Case {
            trouble: Some(Trouble { after: Duration::from_secs(15), rate: 1.0 }),
            seconds: Duration::from_secs(35),
            must: Must { full_rate_s: None, ..live(4.0).must },
            ..live(4.0)
        },
        "shared" => Case { links: vec![20.0; 6], shared: true, ..live(3.0) },
        "star" => Case { links: vec![20.0; 6], shared: true, run_args: "--root-slots 5".to_owned(), ..live(3.0) },
        "free" => Case { must: Must::default(), ..live(4.0) },
        _ => return None,
    })
}

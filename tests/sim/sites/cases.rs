//! Networks with a name.

use banyan_proto::relay::Mode;

use super::{Action, FOLLOW_AHEAD, Must, Pattern, Plan, Track};

/// A claim, and the plan that puts it to the test.
#[derive(Debug, Clone, Copy)]
pub struct Case {
    /// Its name on the command line.
    pub name: &'static str,
    /// What must hold.
    pub claim: &'static str,
    /// Makes the plan.
    pub plan: fn() -> Plan,
}

/// All of them.
pub const CASES: &[Case] = &[
    Case {
        name: "waiting-12x20",
        claim: "12 waiting hosts of 20 Mbit/s get a live track of 5 in time, from its first object on",
        plan: || waiting(12, 20.0, 5.0),
    },
    Case {
        name: "waiting-24x20",
        claim: "the same for 24 hosts of 20, and a track of 4",
        plan: || waiting(24, 20.0, 4.0),
    },
    Case {
        name: "waiting-30x10",
        claim: "the same for 30 hosts of 10, and a track of 3",
        plan: || waiting(30, 10.0, 3.0),
    },
    Case {
        name: "waiting-40x5",
        claim: "the same for 40 hosts of 5, and a track of 1.5",
        plan: || waiting(40, 5.0, 1.5),
    },
    Case {
        name: "half-a-link-30",
        claim: "30 waiting hosts of 10 Mbit/s miss nothing of a live track of 5, and are in time after 15 s",
        plan: || half_a_link(30, 10.0),
    },
    Case { name: "half-a-link-40", claim: "the same for 40 hosts of 5", plan: || half_a_link(40, 5.0) },
    Case {
        name: "lesson",
        claim: "30 viewers on links of 8 Mbit/s get video of 2 within 500 ms",
        plan: || Plan { must: Must { p99_ms: IN_TIME_MS, ..Must::LOSSLESS }, ..lesson(31, 8.0) },
    },
    Case {
        name: "lesson-chain",
        claim: "the same video passes a chain of 24 hosts of 4 Mbit/s within 600 ms, in the median",
        plan: || Plan {
            settled_from: 20,
            must: Must::LOSSLESS,
            must_settled: Must { p50_ms: Some(600.0), ..Must::ALL },
            ..lesson(24, 4.0)
        },
    },
    Case {
        name: "lesson-slide",
        claim: "hardly a picture is late when a film follows a slide",
        plan: || Plan { tracks: vec![Track { pattern: Pattern::SlideThenFilm(15.0), ..live(2.0) }], ..lesson(25, 8.0) },
    },
    Case {
        name: "lesson-uploads",
        claim: "hardly a picture is late although one viewer after another loses two thirds of its uplink for 6 s",
        plan: uploads,
    },
    Case {
        name: "lesson-slow-hosts",
        claim: "hardly a picture is late at the others, although five viewers have links that are too slow",
        plan: slow_hosts,
    },
    Case {
        name: "lesson-slow-first",
        claim: "the same for 11 hosts of 4 Mbit/s, if the three slow viewers subscribe first",
        plan: || {
            let mut plan = Plan { tracks: vec![video(1.0)], seconds: 20, ..lesson(11, 4.0) };
            plan.hosts[1..=3].iter_mut().for_each(|host| host.mbit = 0.6);
            plan
        },
    },
    Case {
        name: "lesson-at-once",
        claim: "slow viewers delay few pictures of the others if the lesson begins while the links are being measured",
        plan: || Plan { rests: false, must: Must { late_percent: Some(4.8), ..Must::default() }, ..slow_hosts() },
    },
    Case {
        name: "pausing-publisher",
        claim: "a publisher that stands still for 0.9 s in every 6 deepens the tree by a level at most",
        plan: || pausing(&[0]),
    },
    Case { name: "pausing-relays", claim: "the same for three other hosts", plan: || pausing(&[2, 5, 8]) },
    Case {
        name: "known-uplinks",
        claim: "hosts that are told their uplinks take more than two of those who come late",
        plan: || {
            let must = Must { depth: Some(2), ..Must::LOSSLESS };
            let mut plan = Plan { knows_uplinks: true, seconds: 12, must, ..waiting(16, 100.0, 2.0) };
            (0..).zip(&mut plan.hosts[3..]).for_each(|(nth, host)| host.late = Some(2.0 + 0.2 * f64::from(nth)));
            plan
        },
    },
    Case {
        name: "no-site-learning",
        claim: "hosts that may not learn sites stay in one, although a trunk is full",
        plan: || Plan {
            tracks: vec![Track { mode: Mode::Reliable, mbit: None, ..live(0.0) }],
            learns_sites: false,
            seconds: 12,
            must: Must { sites: Some(1), ..Must::default() },
            ..Plan::new(&[4, 4], 100.0, 10.0)
        },
    },
    Case {
        name: "cpu-quota",
        claim: "hosts that run for only 30 ms of every 100 are no site of their own",
        plan: || {
            let tracks = vec![Track { mode: Mode::Reliable, mbit: None, ..live(0.0) }];
            let must = Must { sites: Some(1), ..Must::default() };
            let mut plan = Plan { tracks, seconds: 15, must, ..Plan::new(&[10], 20.0, 0.0) };
            (6..10).for_each(|host| plan.add_pauses(host, 0.023 * host as f64, 0.1, 0.07));
            plan
        },
    },
    Case {
        name: "two-sites",
        claim: "a live track that fits a trunk three times reaches six hosts beyond it in time, without settings",
        plan: two_sites,
    },
    Case {
        name: "two-sites-reliable",
        claim: "a reliable track gets four fifths of a trunk, without settings",
        plan: || Plan {
            tracks: vec![Track { mode: Mode::Reliable, mbit: None, ..live(0.0) }],
            must_settled: Must { share: 0.8 / super::PAYLOAD, ..Must::default() },
            ..Plan::new(&[6, 6], 200.0, 50.0)
        },
    },
    Case {
        name: "four-sites-6",
        claim: "a live track that takes 30 % of each trunk reaches four sites, without settings",
        plan: || four_sites(6.0),
    },
    Case {
        name: "four-sites-14",
        claim: "a live track that takes 70 % of each trunk reaches four sites, without settings",
        plan: || four_sites(14.0),
    },
    Case {
        name: "leaf-publisher",
        claim: "a live track from a site at the end of a trunk reaches four sites, without settings",
        plan: || Plan { tracks: vec![Track { origin: 1, ..live(14.0) }], ..four_sites(14.0) },
    },
    Case {
        name: "narrow-outwards",
        claim: "a reliable track does not pass through a site whose trunk is narrower outwards than inwards",
        plan: narrow_outwards,
    },
    Case {
        name: "lone-hosts",
        claim: "a live track that fits each trunk once reaches four distant sites, two of which have a single host",
        plan: || {
            let tracks = vec![Track { origin: 1, ..live(7.0) }];
            distant(Plan { tracks, must_settled: Must::ALL, ..Plan::new(&[1, 3, 4, 1], 100.0, 11.0).named() })
        },
    },
    Case {
        name: "slow-publisher",
        claim: "a host that publishes on a slow link does not relay a reliable track at full speed",
        plan: || beside_a_file(Plan::new(&[4, 4], 60.0, 25.0).named()),
    },
    Case {
        name: "slow-publisher-chain",
        claim: "the same where no uplink carries that track twice",
        plan: || beside_a_file(Plan::new(&[6], 20.0, 0.0)),
    },
    Case {
        name: "named-sites",
        claim: "a track enters a site that has a name once, from the first second",
        plan: || wide_trunks().named(),
    },
    Case {
        name: "subnets",
        claim: "a track enters a subnet once, from the first second",
        plan: || Plan { routed: true, ..wide_trunks() },
    },
    Case {
        name: "distant-subnets",
        claim: "a track enters a subnet that is 20 ms away once, from the first second",
        plan: || distant(Plan { routed: true, ..wide_trunks() }),
    },
    Case {
        name: "distant-sites",
        claim: "a live track reaches six hosts beyond a narrow trunk of 20 ms in time, without settings",
        plan: || distant(two_sites()),
    },
    Case {
        name: "entry-killed",
        claim: "another host takes over from the entry of a named site within 300 ms, and nothing is lost",
        plan: || entry_killed(Plan { seconds: 8, settled_from: 2, ..two_sites().named() }),
    },
    Case {
        name: "entry-killed-bare",
        claim: "the same for a reliable track, without settings",
        plan: || entry_killed(Plan { tracks: vec![Track { mode: Mode::Reliable, ..video(15.0) }], ..two_sites() }),
    },
    Case {
        name: "wrong-name",
        claim: "hosts that have the name of another site leave nobody without the track",
        plan: || {
            let mut plan = Plan { must_settled: Must::ALL, ..two_sites().named() };
            (plan.hosts[1].name, plan.hosts[2].name) = (plan.hosts[2].name.clone(), plan.hosts[1].name.clone());
            plan
        },
    },
    Case {
        name: "entry-one-slot",
        claim: "a track enters a site once although the first host there has one slot",
        plan: || first_with_capacity(1),
    },
    Case {
        name: "entry-no-slot",
        claim: "a track enters a site once although the first host there has no slot",
        plan: || first_with_capacity(0),
    },
    Case {
        name: "entry-slow",
        claim: "a site gets a live track although the link of the first host there is too slow for it",
        plan: || first_with_slow_link(vec![live(6.0)]),
    },
    Case {
        name: "entry-slow-for-three",
        claim: "the same if that link carries each of three tracks, but not all",
        plan: || first_with_slow_link(vec![live(2.5); 3]),
    },
    Case {
        name: "site-no-slots",
        claim: "the hosts of a site in which nobody has a slot are all fed from outside",
        plan: || {
            let mut plan =
                Plan { tracks: vec![live(6.0)], must_settled: Must::ALL, ..Plan::new(&[4, 4], 100.0, 50.0).named() };
            plan.hosts.iter_mut().filter(|host| host.site == 1).for_each(|host| host.capacity = Some(0));
            plan
        },
    },
    Case {
        name: "second-publication",
        claim: "a second publication fits the trunk from its first second, without settings",
        plan: || Plan {
            tracks: vec![Track { end: Some(15.0), ..video(15.0) }, Track { start: 25.0, ..video(15.0) }],
            settled_from: 26,
            seconds: 32,
            ..two_sites()
        },
    },
    Case {
        name: "weather-calm",
        claim: "a heavy track after a light one loses nothing: the yardstick of the next two",
        plan: || weather(&[]),
    },
    Case {
        name: "weather-links",
        claim: "four seconds of slow links are forgotten after half a minute",
        plan: || weather(&[(3.0, Action::Links(Some(3.0))), (7.0, Action::Links(None))]),
    },
    Case {
        name: "weather-stall",
        claim: "a stall of half of the nodes is forgotten after half a minute",
        plan: || weather(&[(5.5, Action::Stall(1.5))]),
    },
    Case {
        name: "sixty-slow-hosts",
        claim: "a live track that takes a fifth of a link reaches 60 hosts of 10 Mbit/s within 500 ms",
        plan: || Plan {
            tracks: vec![video(2.0)],
            seconds: 25,
            must_settled: Must { p99_ms: IN_TIME_MS, ..Must::ALL },
            ..Plan::new(&[60], 10.0, 0.0)
        },
    },
];

/// Bound for "one copy", with control traffic.
const ONE_COPY: Option<f64> = Some(1.1);

const fn live(mbit: f64) -> Track {
    Track { origin: 0, mode: Mode::Live, mbit: Some(mbit), pattern: Pattern::Steady, start: 0.0, end: None }
}

const fn video(mbit: f64) -> Track {
    Track { pattern: Pattern::Video, ..live(mbit) }
}

/// Bound for the delay of video, key frames included.
const IN_TIME_MS: Option<f64> = Some(500.0);

/// One switch, and a live track of which a link carries three copies.
fn waiting(hosts: usize, link_mbit: f64, mbit: f64) -> Plan {
    let must = Must { p99_ms: IN_TIME_MS, ..Must::ALL };
    Plan { tracks: vec![video(mbit)], seconds: 30, must, ..Plan::new(&[hosts], link_mbit, 0.0) }
}

/// Video of 2 Mbit/s. Its objects are small, so that also a slide has several in a second.
fn lesson(hosts: usize, link_mbit: f64) -> Plan {
    let must = Must { late_percent: Some(1.0), ..Must::default() };
    Plan { tracks: vec![video(2.0)], object_bytes: 1_024, seconds: 40, must, ..Plan::new(&[hosts], link_mbit, 0.0) }
}

fn slow_hosts() -> Plan {
    let mut plan = lesson(25, 8.0);
    plan.hosts.iter_mut().skip(4).step_by(5).for_each(|host| host.mbit = 1.2);
    plan
}

/// Four TCP connections of an upload leave two children a third of the uplink.
fn uploads() -> Plan {
    let mut plan = lesson(25, 8.0);
    for (at, host) in [(8.0, 3), (16.0, 9), (24.0, 15), (32.0, 21)] {
        plan.events.extend([(at, Action::Uplink(host, 8.0 / 3.0)), (at + 6.0, Action::Uplink(host, 8.0))]);
    }
    plan
}

fn half_a_link(hosts: usize, link_mbit: f64) -> Plan {
    Plan {
        settled_from: 15,
        must: Must::LOSSLESS,
        must_settled: Must { p99_ms: Some(1_000.0), ..Must::ALL },
        ..waiting(hosts, link_mbit, link_mbit / 2.0)
    }
}

/// Without pauses this tree has three levels.
fn pausing(hosts: &[usize]) -> Plan {
    let must = Must { depth: Some(4), sites: Some(1), ..Must::LOSSLESS };
    let mut plan = Plan { tracks: vec![live(5.0)], must, ..waiting(12, 20.0, 5.0) };
    (0..).zip(hosts).for_each(|(nth, host)| plan.add_pauses(*host, 2.0 + 1.3 * f64::from(nth), 6.0, 0.9));
    plan
}

fn two_sites() -> Plan {
    Plan {
        tracks: vec![video(15.0)],
        must_settled: Must { p99_ms: IN_TIME_MS, trunk_load: Some(0.8), ..Must::ALL },
        ..Plan::new(&[6, 6], 1_000.0, 50.0)
    }
}

fn four_sites(mbit: f64) -> Plan {
    Plan { tracks: vec![live(mbit)], must_settled: Must::ALL, ..Plan::new(&[4, 5, 5, 5], 100.0, 20.0) }
}

/// The largest site would be the first of the chain, but it sends a third of what it receives.
fn narrow_outwards() -> Plan {
    let mut plan = Plan {
        tracks: vec![Track { mode: Mode::Reliable, mbit: None, origin: 1, ..live(0.0) }],
        must_settled: Must { share: 0.8, ..Must::default() },
        ..Plan::new(&[2, 3, 5, 3], 100.0, 18.0).named()
    };
    plan.trunks[1].mbit[1] = 6.0;
    plan
}

/// Host 0 publishes at full speed. Host 2, in the same site, has a link of 12 Mbit/s and publishes a live track.
fn beside_a_file(mut plan: Plan) -> Plan {
    plan.hosts[2].mbit = 12.0;
    plan.tracks = vec![Track { mode: Mode::Reliable, mbit: None, ..live(0.0) }, Track { origin: 2, ..live(5.0) }];
    Plan { must_settled: Must { share: 0.8, lossless: true, ..Must::default() }, ..plan }
}

/// Trunks that would carry a copy for every host.
fn wide_trunks() -> Plan {
    Plan {
        tracks: vec![live(8.0)],
        settled_from: 1,
        seconds: 8,
        must_settled: Must { copies: ONE_COPY, ..Must::ALL },
        ..Plan::new(&[4, 4, 4], 100.0, 100.0)
    }
}

fn distant(mut plan: Plan) -> Plan {
    plan.trunks.iter_mut().for_each(|trunk| trunk.delay_ms = 20);
    plan
}

fn entry_killed(mut plan: Plan) -> Plan {
    plan.events.push((plan.settled_from as f64 + 2.0, Action::KillEntry(1)));
    Plan { must_settled: Must { pause_ms: Some(300.0), trunk_load: Some(0.8), ..Must::ALL }, ..plan }
}

/// Host 1 is alone in its site until the others come.
fn first_with_capacity(capacity: u16) -> Plan {
    let mut plan = Plan { must_settled: Must { copies: ONE_COPY, ..Must::ALL }, ..two_sites().named() };
    plan.hosts[1].capacity = Some(capacity);
    plan.hosts.iter_mut().skip(2).filter(|host| host.site == 1).for_each(|host| host.late = Some(2.0));
    plan
}

/// Host 1 has a link of 4 Mbit/s, and is alone in its site until the others come.
fn first_with_slow_link(tracks: Vec<Track>) -> Plan {
    let mut plan = Plan { tracks, must_settled: Must::ALL, ..Plan::new(&[4, 4], 100.0, 50.0).named() };
    plan.hosts[1].mbit = 4.0;
    plan.hosts.iter_mut().skip(2).filter(|host| host.site == 1).for_each(|host| host.late = Some(0.5));
    plan
}

/// A light track through weather that ends after 7 s, and a heavy track half a minute later.
fn weather(events: &[(f64, Action)]) -> Plan {
    const READ: f64 = 37.0;
    Plan {
        tracks: vec![Track { end: Some(12.0), ..live(2.0) }, Track { start: READ + FOLLOW_AHEAD + 0.5, ..video(30.0) }],
        object_bytes: 8 * 1024,
        events: [events, &[(READ, Action::ReadEstimates)]].concat(),
        settled_from: 44,
        seconds: 52,
        must_settled: Must { p99_ms: IN_TIME_MS, estimate: Some(0.5), ..Must::ALL },
        ..Plan::new(&[10], 100.0, 0.0)
    }
}

use super::{estimate::Source, track_meter::TrackMeter, *};
use crate::mesh::tests::World;

const MBIT: u64 = 125_000;

fn track(name: &str) -> TrackName {
    name.parse().expect("valid")
}

pub(super) fn peer(id: u8) -> PeerId {
    PeerId::from_key_bytes([id; 32])
}

/// Children of one track that share an uplink, each with a path of its own.
struct Star {
    gauge: Gauge,
    now: Instant,
    /// Bytes that each child is behind.
    behind: Vec<f64>,
    /// The number of children, from the first on, that are in another site.
    far: u8,
    deferred: Option<PeerId>,
    silent: Option<PeerId>,
    /// The number of children, from the first on, whose links are known to be too slow.
    excused: u8,
    /// Whether each child also gets a light track, which never lags.
    has_light_track: bool,
    /// The Mbit/s that the uplink is known to carry.
    known: u64,
}

impl Star {
    fn new(children: usize) -> Self {
        let now = Instant::now();
        Self {
            gauge: Gauge::new(now),
            now,
            behind: vec![0.0; children],
            far: 0,
            deferred: None,
            silent: None,
            excused: 0,
            has_light_track: false,
            known: 0,
        }
    }

    /// Lets a live track of `need` Mbit/s flow over an uplink and `paths` of these rates. Returns the first verdict that names
    /// a cause within `seconds`, with its time.
    fn run(&mut self, seconds: u64, need: u64, uplink: u64, paths: &[u64]) -> Option<(Verdict, Duration)> {
        let per_step = |mbit: u64| (mbit * MBIT) as f64 * SAMPLE_EVERY.as_secs_f64();
        let begun = self.now;
        while self.now < begun + Duration::from_secs(seconds) {
            self.now += SAMPLE_EVERY;
            // The bandwidth that one child does not need goes to the next.
            let (each, mut spare) = (per_step(uplink) / self.behind.len() as f64, 0.0);
            let mut flows = Vec::new();
            for (child, behind) in self.behind.iter_mut().enumerate() {
                *behind += per_step(need);
                let bytes = behind.min(each + spare).min(paths.get(child).map_or(f64::MAX, |path| per_step(*path)));
                spare += each - bytes;
                *behind -= bytes;
                let behind = Duration::from_secs_f64(*behind / (need * MBIT) as f64);
                flows.push(Flow { child: peer(child as u8), bytes: bytes as u64, behind, reach: None });
            }
            let carried =
                TrackTraffic { track: track("cam"), arrived: per_step(need) as u64, held: Duration::ZERO, flows };
            let flows = carried.flows.iter().map(|flow| Flow { bytes: 0, behind: Duration::ZERO, ..*flow }).collect();
            let light =
                self.has_light_track.then(|| TrackTraffic { track: track("log"), arrived: 0, flows, ..carried });
            let traffic = Traffic { tracks: [carried].into_iter().chain(light).collect(), packages: 0 };
            let heard = |child: &PeerId| if self.silent == Some(*child) { begun } else { self.now };
            let lag_context = |_: &TrackName, child: &PeerId| match *child {
                child if child < peer(self.far) => LagContext::Far,
                child if self.deferred == Some(child) => LagContext::Deferred,
                child if child < peer(self.excused) => LagContext::Excused,
                _ => LagContext::Near,
            };
            self.gauge.note(self.now, &traffic, |_| Some(need * MBIT), lag_context, heard);
            match self.gauge.judge(self.now, self.known * MBIT, |_| false) {
                Verdict::Clear => {}
                verdict => return Some((verdict, self.now - begun)),
            }
        }
        None
    }

    /// The children that are found slow, each with whether it is far.
    fn slow(&mut self, need: u64, uplink: u64, paths: &[u64]) -> Vec<(PeerId, bool)> {
        match self.run(5, need, uplink, paths) {
            Some((Verdict::SlowPaths(paths), _)) => paths.iter().map(|path| (path.child, path.is_far)).collect(),
            None => Vec::new(),
            other => panic!("{other:?}"),
        }
    }
}

const fn uses(mbit: u64, staying: u16) -> TrackDemand {
    TrackDemand {
        rate: mbit * MBIT,
        unpaced: 0,
        staying,
        least: 0,
        reliable: false,
        inherited: None,
        wanted: false,
        is_needed: false,
    }
}

fn fitting(uses: &[TrackDemand], estimate: Option<u64>, is_cut: bool) -> Vec<u16> {
    share::fitting(uses, estimate.map(|mbit| mbit * MBIT), is_cut)
}

// --- Verdicts --------------------------------------------------------------------------------

#[test]
fn a_child_that_waits_for_a_slow_sibling_is_no_sign_of_a_full_uplink() {
    let mut star = Star { deferred: Some(peer(1)), ..Star::new(2) };
    assert_eq!(star.slow(10, 100, &[5, 0]), [(peer(0), false)]);
}

#[test]
fn a_child_that_takes_nothing_and_says_nothing_is_no_evidence() {
    let slow = |silent, path| Star { silent, ..Star::new(2) }.slow(10, 100, &[path]).len();
    assert_eq!([slow(Some(peer(0)), 0), slow(None, 0), slow(Some(peer(0)), 5)], [0, 1, 1]);
}

#[test]
fn a_full_uplink_is_measured_soon_and_as_many_children_stay_as_fit() {
    // A small excess shows late, and does little harm until then.
    for (need, fit, millis) in
        [(10, 6, 3_000), (20, 3, 1_600), (42, 2, 1_600), (45, 1, 1_600), (90, 1, 1_600), (120, 0, 1_600)]
    {
        let found = Star::new(11).run(5, need, 100, &[]);
        let Some((Verdict::Full(rate), after)) = found else { panic!("{need}: {found:?}") };
        assert!(after <= Duration::from_millis(millis) && rate.abs_diff(100 * MBIT) < 5 * MBIT, "{need}: {found:?}");
        assert_eq!(share::fitting(&[uses(need, 11)], Some(rate), true), [fit], "{need}");
    }
}

#[test]
fn an_uplink_that_starves_all_children_is_found_within_a_second_but_an_only_child_proves_nothing() {
    let found = Star::new(2).run(5, 10, 6, &[]);
    std::assert_matches!(found, Some((Verdict::Full(_), after)) if after < Duration::from_millis(700));
    let mut star = Star::new(1);
    assert!(!matches!(star.run(1, 10, 100, &[6]), Some((Verdict::Full(_), _))));
    assert_eq!(star.gauge.held_up(), [(track("cam"), peer(0))]);
    assert!(matches!(star.gauge.judge(star.now, 0, |suspect| suspect.is_alone), Verdict::Full(_)));
}

#[test]
fn a_key_frame_shows_that_children_which_keep_up_leave_too_little_of_the_uplink() {
    // The Mbit/s that are found within a second of a key frame, on an uplink of 100.
    let found = |mut star: Star, need: u64, paths: &[u64]| {
        star.behind.fill(0.4 * (need * MBIT) as f64);
        star.run(1, need, 100, paths).map(|(verdict, _)| match verdict {
            Verdict::Full(rate) => (rate + MBIT / 2) / MBIT,
            verdict => panic!("the children catch up: {verdict:?}"),
        })
    };
    assert_eq!(found(Star::new(2), 44, &[]), Some(100));
    assert_eq!(found(Star::new(3), 30, &[]), Some(100));
    assert_eq!(found(Star::new(2), 41, &[]), None, "two children fit");
    assert_eq!(found(Star::new(1), 90, &[]), None, "an only child proves nothing");
    assert_eq!(found(Star::new(2), 10, &[11]), None, "only one connection is blocked");
    assert_eq!(found(Star { known: 100, ..Star::new(2) }, 10, &[11, 11]), None, "the uplink is known to have room");
    assert_eq!(found(Star { far: 2, ..Star::new(2) }, 44, &[]), None, "a link between sites may be the cause");

    // The first child gets less than the track's rate, and the second catches up.
    let mut star = Star::new(2);
    star.behind.fill(0.4 * (10 * MBIT) as f64);
    let verdict = star.run(3, 10, 100, &[5, 12]);
    assert!(matches!(verdict, Some((Verdict::SlowPaths(_), _))), "a child that falls behind is judged by its lag");
}

#[test]
fn a_starved_child_lags_without_a_break_although_its_connection_takes_bytes_in_bursts() {
    let (mut lag, start) = (lag::Lag::default(), Instant::now());
    // A burst in every third sample brings nine tenths of the track.
    for sample in 0..20 {
        let now = start + SAMPLE_EVERY * sample;
        let bytes = if sample % 3 == 0 { 27 * MBIT / 100 } else { 0 };
        let behind = Duration::from_millis(u64::from(300 + 100 * (sample % 3) + 10 * sample));
        lag.note(now, &Flow { child: peer(0), bytes, behind, reach: None }, MBIT, now);
        assert!(sample < 4 || lag.since == Some(start), "sample {sample}");
    }
}

#[test]
fn a_full_uplink_is_found_although_starved_children_leave() {
    let mut star = Star::new(12);
    assert_eq!(star.run(1, 10, 1_000, &[5; 6]), None);
    star.behind[4..].fill(0.0);
    star.behind.truncate(10);
    let found = star.run(1, 10, 1_000, &[5; 4]);
    std::assert_matches!(found, Some((Verdict::Full(_), _)));
}

#[test]
fn a_light_track_to_the_same_children_does_not_hide_a_full_uplink() {
    for children in 2..=6 {
        let found = Star { has_light_track: true, ..Star::new(children) }.run(5, 80, 100, &[]);
        assert!(matches!(found, Some((Verdict::Full(_), _))), "{children}: {found:?}");
    }
}

#[test]
fn a_burst_into_empty_buffers_does_not_raise_the_estimate() {
    let (mut star, uplink) = (Star::new(2), 8);
    assert_eq!(star.run(2, uplink / 2, uplink, &[]), None);
    // Each of the two connections takes 128 KiB on top of what the uplink sends.
    star.now += SAMPLE_EVERY;
    let now = star.now;
    let bytes = uplink * MBIT / 20 + 128 * 1024;
    let flows = (0..2).map(|child| Flow { child: peer(child), bytes, behind: Duration::ZERO, reach: None }).collect();
    let carried = TrackTraffic { track: track("cam"), arrived: bytes, held: Duration::ZERO, flows };
    star.gauge.note(
        star.now,
        &Traffic { tracks: vec![carried], packages: 0 },
        |_| Some(0),
        |_, _| LagContext::Near,
        |_| now,
    );
    assert!(!estimate::refutes(star.gauge.carried(star.now), uplink * MBIT));
}

#[test]
fn an_uplink_with_room_has_no_verdict_and_no_limit() {
    assert_eq!(Star::new(11).run(60, 8, 100, &[]), None);
    assert_eq!(fitting(&[uses(8, 11)], None, false), [u16::MAX]);
}

#[test]
fn children_that_are_known_to_be_slow_are_no_evidence_against_the_uplink() {
    assert!(matches!(Star::new(2).run(5, 2, 8, &[1, 1]), Some((Verdict::Full(_), _))), "if nobody knows");
    assert_eq!(Star { excused: 2, ..Star::new(2) }.slow(2, 8, &[1, 1]), [(peer(0), false), (peer(1), false)]);
}

#[test]
fn far_children_that_lag_together_show_a_narrow_link_and_no_full_uplink() {
    let trunk = [8; 6];
    assert!(matches!(Star::new(11).run(5, 15, 1_000, &trunk), Some((Verdict::Full(_), _))), "without sites");
    let mut star = Star { far: 6, ..Star::new(11) };
    assert_eq!(star.slow(15, 1_000, &trunk), (0..6).map(|child| (peer(child), true)).collect::<Vec<_>>());
}

#[test]
fn an_uplink_that_has_carried_nothing_yet_is_not_measured() {
    assert_eq!(Star::new(5).run(5, 10, 0, &[]), None);
}

// --- Estimates -------------------------------------------------------------------------------

#[test]
fn only_a_probe_lowers_the_figure_and_traffic_beyond_it_raises_it() {
    let mut capacity = Capacity::default();
    capacity.note_sent(60);
    assert_eq!((capacity.rate(), capacity.known()), (None, 60), "a lower bound is no figure");
    capacity.enter_network(Some(100));
    assert!(capacity.on_measured(20) && !capacity.on_measured(21));
    for (sent, rate, source) in [(5, 20, Source::Measured), (24, 20, Source::Measured), (40, 40, Source::Carried)] {
        capacity.note_sent(sent);
        assert_eq!((capacity.rate(), capacity.source()), (Some(rate), Some(source)), "{sent}");
    }
}

#[test]
fn a_configured_uplink_outlasts_traffic_and_a_new_network() {
    let mut capacity = Capacity::default();
    capacity.configure(20);
    capacity.note_sent(500);
    capacity.enter_network(Some(5));
    assert_eq!(capacity.rate(), Some(20));
}

#[test]
fn a_full_uplink_limits_the_children_for_a_minute_and_leaves_the_measurement_alone() {
    let mut world = World::new(1, |_| {});
    let now = world.now;
    world.mesh(0).uplink.capacity.on_measured(100);
    world.mesh(0).uplink.congestion.on_full(now, 30, 100, Vec::new());
    for (seconds, usable) in [(59, 30), (2, 100)] {
        world.run(Duration::from_secs(seconds));
        let uplink = &world.mesh(0).uplink;
        assert_eq!((uplink.rate(), uplink.usable_rate()), (Some(100), Some(usable)));
    }
}

#[test]
fn a_limit_ends_if_a_child_that_lagged_turns_out_to_be_in_another_site() {
    let mut congestion = congestion::Congestion::default();
    congestion.on_full(Instant::now(), 30, 100, vec![peer(1), peer(2)]);
    congestion.note_sites(|child| *child == peer(3));
    assert_eq!(congestion.rate(), Some(30));
    congestion.note_sites(|child| *child == peer(2));
    assert_eq!(congestion.rate(), None);
}

// --- Shares ----------------------------------------------------------------------------------

#[test]
fn an_inherited_estimate_limits_admission_and_sheds_nobody() {
    let inherits = |staying| TrackDemand { inherited: Some(100 * MBIT), ..uses(20, staying) };
    assert_eq!([0, 6].map(|staying| fitting(&[inherits(staying)], None, false)), [[3], [6]]);
    assert_eq!(
        fitting(&[inherits(0), TrackDemand { least: 1, ..uses(20, 23) }], None, true)[1],
        3,
        "also for own tracks"
    );
}

#[test]
fn tracks_share_an_uplink_and_reliable_ones_give_way_first() {
    assert_eq!(fitting(&[uses(20, 3), TrackDemand { reliable: true, ..uses(10, 6) }], Some(100), true), [3, 1]);
    // An unpaced track has no rate to fit.
    assert_eq!(fitting(&[uses(20, 2), uses(0, 1)], Some(100), true), [3, u16::MAX]);
}

#[test]
fn paced_tracks_make_room_for_an_unpaced_one_that_this_uplink_limits() {
    let beside = |mbit: u64, uplink| {
        fitting(&[uses(15, 5), TrackDemand { unpaced: mbit * MBIT, ..uses(0, 1) }], Some(uplink), false)[0]
    };
    assert_eq!([beside(20, 100), beside(60, 100), beside(95, 100)], [2, 1, 1]);
    assert!(beside(20, 1_000) > 32, "another link limits it");
}

#[test]
fn a_track_that_comes_second_gets_its_part() {
    let share = |first: TrackDemand, second: TrackDemand| fitting(&[first, second], Some(100), false);
    let (live, reliable) = (uses(9, 7), TrackDemand { reliable: true, ..uses(9, 7) });
    assert_eq!(share(live, uses(11, 0)), [7, 3]);
    assert_eq!(share(live, uses(11, 3)), [4, 3], "together they took too much");
    assert_eq!(share(reliable, uses(11, 0)), [7, 6], "a live track comes first");
    assert_eq!(share(reliable, uses(11, 6)), [1, 6]);
    assert_eq!(
        share(uses(90, 1), TrackDemand { rate: MBIT / 10, ..uses(0, 0) }),
        [1, 20],
        "a light track passes beside a heavy one"
    );
}

#[test]
fn the_first_child_of_a_track_comes_before_further_children_of_others() {
    let fit = |uses: &[TrackDemand], is_cut| fitting(uses, Some(100), is_cut);
    assert_eq!(fit(&[uses(10, 7), uses(50, 0)], false), [7, 1]);
    assert_eq!(fit(&[uses(15, 3), uses(50, 1)], true)[1], 1, "the heaviest track keeps its only child");
    assert_eq!(fit(&[uses(80, 1), uses(20, 0)], false), [1, 0], "an equal share displaces no first child");
    assert_eq!(fit(&[uses(10, 7), TrackDemand { reliable: true, ..uses(40, 1) }], true), [7, 0], "live children stay");
    let beside_many = fit(&[uses(60, 1), uses(2, 9), uses(2, 9), uses(2, 9), uses(2, 9)], true);
    assert!(beside_many[0] == 1 && 60 + 2 * beside_many[1..].iter().sum::<u16>() <= 95, "{beside_many:?}");
}

#[test]
fn without_a_full_uplink_children_stay_unless_an_error_of_the_estimate_would_overload_it() {
    assert_eq!([28, 30].map(|mbit| fitting(&[uses(mbit, 3)], Some(100), false)[0]), [3, 2]);
    assert_eq!(fitting(&[uses(28, 3)], Some(100), true), [2]);
    // Two children come before the rate is known. They would take 104 of a link of 100, which was measured as 115.
    assert_eq!(fitting(&[uses(52, 2)], Some(115), false), [1]);
    assert_eq!(fitting(&[uses(90, 1)], Some(100), false), [1], "an only child needs no such margin");
}

#[test]
fn a_subscriber_without_a_place_gets_the_headroom_or_a_slow_parent() {
    let fit =
        |mbit, staying, is_needed| fitting(&[TrackDemand { is_needed, ..uses(mbit, staying) }], Some(100), false)[0];
    assert_eq!([fit(20, 3, false), fit(20, 3, true), fit(20, 4, true)], [3, 4, 4]);
    assert_eq!([fit(150, 0, false), fit(150, 0, true)], [0, 1]);
}

#[test]
fn more_than_two_children_need_a_rate_and_evidence_about_the_uplink() {
    let mut uplink = Uplink::new(Instant::now());
    let slide = TrackDemand { rate: 5_000, ..uses(0, 0) };
    let proven = |uplink: &Uplink| [uses(0, 0), slide, uses(10, 0)].map(|demand| uplink.proven_children(demand));
    assert_eq!(proven(&uplink), [2, 2, 2]);
    uplink.capacity.note_sent(60 * MBIT);
    assert_eq!(proven(&uplink), [2, 5, 4]);
    uplink.capacity.card.speed = Some(105 * MBIT);
    assert_eq!(proven(&uplink), [2, 9, 7]);
    uplink.capacity.on_measured(8 * MBIT);
    assert_eq!(proven(&uplink), [2, 2, u16::MAX], "the figure limits the children of a heavy track");
}

// --- Paces -----------------------------------------------------------------------------------

/// The rates after each sample, if `arrived` gives the bytes of each; `None` skips a sample.
fn rates(samples: u32, mut arrived: impl FnMut(u32) -> Option<u64>) -> Vec<Option<u64>> {
    let (start, mut meter) = (Instant::now(), TrackMeter::default());
    let mut since = start;
    let rate = |sample| {
        let now = start + SAMPLE_EVERY * (sample + 1);
        if let Some(arrived) = arrived(sample) {
            let carried = TrackTraffic { track: track("cam"), arrived, held: Duration::ZERO, flows: Vec::new() };
            meter.note(now, std::mem::replace(&mut since, now), &carried);
        }
        meter.rate()
    };
    (0..samples).map(rate).collect()
}

#[test]
fn catching_up_after_a_pause_is_no_rise_of_the_rate() {
    for seed in banyan_testkit::seeds(0..200) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (first, length, is_node_paused) = (rng.u32(20..150), rng.u32(1..=20), rng.bool());
        let arrived = |sample: u32| match sample.checked_sub(first) {
            Some(nth) if nth < length => (!is_node_paused).then_some(0),
            Some(nth) if nth == length => Some(10_000 * u64::from(length + 1)),
            _ => Some(10_000),
        };
        let highest = rates(300, arrived)[10..].iter().flatten().max().copied().unwrap_or(0);
        assert!((100_000..=125_000).contains(&highest), "seed {seed}: {highest}");
    }
}

#[test]
fn a_rise_that_lasts_is_followed_within_three_seconds() {
    let rates = rates(140, |sample| Some(if sample < 110 { 10_000 } else { 50_000 }));
    assert_eq!([rates[109], rates[139]].map(|rate| rate.map(|rate| (rate + 5_000) / 10_000)), [Some(10), Some(50)]);
}

#[test]
fn a_few_bytes_prove_a_new_track_light_and_many_prove_nothing_yet() {
    assert_eq!(rates(2, |sample| Some(u64::from(sample) * 80)), [Some(0), Some(80)]);
    let heavy = rates(6, |_| Some(16_384));
    assert!(heavy[..4].iter().all(Option::is_none) && heavy[5] > Some(LIGHT_BYTES_PER_S), "{heavy:?}");
}

#[test]
fn a_chain_stays_while_the_star_would_not_carry_the_rate() {
    let (mut now, mut meter) = (Instant::now(), TrackMeter::default());
    let mut is_unpaced = |arrived: u64, children: usize, held: Duration| {
        let flows = vec![Flow { child: peer(1), bytes: arrived, behind: Duration::ZERO, reach: None }; children];
        let carried = TrackTraffic { track: track("feed"), arrived, held, flows };
        for _ in 0..300 {
            now += SAMPLE_EVERY;
            meter.note(now, now - SAMPLE_EVERY, &carried);
        }
        meter.is_unpaced
    };
    assert!(is_unpaced(100, 10, SAMPLE_EVERY));
    assert!(is_unpaced(200, 1, Duration::ZERO));
    assert!(!is_unpaced(90, 1, Duration::ZERO));
}

#[test]
fn a_track_whose_publisher_waits_most_of_the_time_is_unpaced() {
    let (start, mut meter) = (Instant::now(), TrackMeter::default());
    let flow = Flow { child: peer(1), bytes: 10, behind: Duration::ZERO, reach: None };
    let mut note = |at: u64, held: u64, flows: &[Flow]| {
        let (now, held) = (start + Duration::from_millis(at), Duration::from_millis(held));
        meter.note(
            now,
            now - SAMPLE_EVERY,
            &TrackTraffic { track: track("file"), arrived: 1, held, flows: flows.to_vec() },
        );
        meter.is_unpaced
    };
    assert!(!(1..20).any(|step| note(step * 100, 100, &[])), "all children are on this machine");
    assert!((20..30).any(|step| note(step * 100, 60, &[flow])));
    assert!(note(4_000, 0, &[flow]), "a pause ends nothing");
    assert!(!note(20_000, 0, &[flow]));
}

use super::{course::Pace, *};

const MBIT: u64 = 125_000;

fn track(name: &str) -> TrackName {
    name.parse().expect("valid")
}

pub(super) fn peer(id: u8) -> PeerId {
    PeerId::from_key_bytes([id; 32])
}

/// Children of one track that share an uplink of some rate, each with a link of its own.
struct Star {
    uplink: Uplink,
    now: Instant,
    /// The number of the first child.
    first: u8,
    /// What each child has been sent and should have.
    behind: Vec<f64>,
    sent: f64,
}

impl Star {
    fn new(children: usize) -> Self {
        let now = Instant::now();
        Self { uplink: Uplink::new(now), now, first: 0, behind: vec![0.0; children], sent: 0.0 }
    }

    /// Lets a live track flow for a while. Returns the first slow child, and when the uplink was measured.
    fn run(&mut self, time: Duration, need: u64, carries: u64, links: &[u64]) -> (Option<u8>, Option<Duration>) {
        let (begun, step) = (self.now, SAMPLE_EVERY);
        while self.now < begun + time {
            self.now += step;
            let each = carries as f64 / self.behind.len() as f64 * step.as_secs_f64();
            let mut flows = Vec::new();
            // What one child does not need the others get.
            let mut spare = 0.0;
            for (child, behind) in self.behind.iter_mut().enumerate() {
                *behind += need as f64 * step.as_secs_f64();
                let link = links.get(child).map_or(f64::MAX, |link| *link as f64 * step.as_secs_f64());
                let bytes = behind.min(each + spare).min(link);
                spare = each + spare - bytes;
                *behind -= bytes;
                self.sent += bytes;
                let behind = Duration::from_secs_f64(*behind / need as f64);
                flows.push(Flow { child: peer(self.first + child as u8), bytes: bytes as u64, behind, reach: None });
            }
            let arrived = (need as f64 * step.as_secs_f64()) as u64;
            let carried = Carried { track: track("cam"), arrived, held: Duration::ZERO, flows, lent: 0 };
            let (slow, measured) = self.uplink.note(
                self.now,
                &Traffic { tracks: vec![carried], packages: 0 },
                |_| Some(need),
                Expected::default(),
            );
            if measured || !slow.is_empty() {
                let slow = slow.first().map(|(_, peer)| peer.key_bytes()[0]);
                return (slow, measured.then(|| self.now - begun));
            }
        }
        (None, None)
    }
}

fn uses(rate: u64, staying: u16) -> Use {
    Use { rate, staying, least: 0, reliable: false, believed: None, wanted: false }
}

#[test]
fn an_uplink_that_is_full_is_measured_soon_and_as_many_stay_as_fit() {
    // What is little too much shows late, and does little harm until then.
    for (need, fit, millis) in [(10, 6, 3_000), (20, 3, 1_600), (42, 1, 1_600), (90, 1, 1_600), (120, 0, 1_600)] {
        let mut star = Star::new(11);
        let (slow, measured) = star.run(Duration::from_secs(5), need * MBIT, 100 * MBIT, &[]);
        assert!(measured.is_some_and(|after| after <= Duration::from_millis(millis)), "{need}: {measured:?}");
        assert_eq!(slow, None);
        let carries = star.uplink.carries().expect("measured");
        assert!(carries.abs_diff(100 * MBIT) < 5 * MBIT, "{carries}");
        assert_eq!(star.uplink.share(&[uses(need * MBIT, 11)], true), [fit], "{need}");
    }
}

#[test]
fn an_uplink_with_room_is_never_full_and_nobody_is_sent_away() {
    let mut star = Star::new(11);
    assert_eq!(star.run(Duration::from_secs(60), 8 * MBIT, 100 * MBIT, &[]), (None, None));
    assert_eq!(star.uplink.share(&[uses(8 * MBIT, 11)], false), [u16::MAX]);
}

#[test]
fn a_child_with_a_slow_link_is_found_and_the_others_stay() {
    let mut star = Star::new(4);
    let links = [100, 100, 5, 100].map(|mbit| mbit * MBIT);
    assert_eq!(star.run(Duration::from_secs(5), 20 * MBIT, 100 * MBIT, &links), (Some(2), None));
}

#[test]
fn before_one_of_many_children_is_blamed_the_uplink_is_doubted() {
    let mut star = Star::new(24);
    assert_eq!(star.run(Duration::from_secs(2), 4 * MBIT, 200 * MBIT, &[]), (None, None));
    assert!(star.uplink.doubt(star.now, false).is_none());
    assert_eq!(star.run(Duration::from_secs(1), 4 * MBIT, 200 * MBIT, &[MBIT]), (None, None));
    let doubt = star.uplink.doubt(star.now, false).expect("one lags");
    assert_eq!((doubt.out / MBIT, doubt.keeping_up), (93, (1..24).map(peer).collect()));
    star.run(Duration::from_millis(600), 4 * MBIT, 200 * MBIT, &[5 * MBIT]);
    let doubts = [false, true].map(|is_checked| star.uplink.doubt(star.now, is_checked).is_some());
    assert_eq!(doubts, [false, true], "it catches up, and is still late");
}

#[test]
fn room_that_is_wanted_for_a_long_time_does_not_overflow() {
    let Star { mut uplink, now, .. } = Star::new(0);
    (1..100).for_each(|step| uplink.grow(now + CALM * step, true));
    assert_eq!(uplink.bonus, u16::MAX);
}

#[test]
fn an_only_child_is_blamed_if_the_uplink_has_carried_as_much_before_and_only_then() {
    let mut star = Star::new(1);
    assert_eq!(star.run(Duration::from_secs(10), 20 * MBIT, 100 * MBIT, &[]), (None, None));
    assert_eq!(star.run(Duration::from_secs(10), 20 * MBIT, 100 * MBIT, &[5 * MBIT]), (Some(0), None));
}

#[test]
fn where_one_only_child_after_the_other_seems_slow_the_uplink_is() {
    let (mut star, need) = (Star::new(1), 20 * MBIT);
    assert_eq!(star.run(Duration::from_secs(10), need, 100 * MBIT, &[]), (None, None));
    assert_eq!(star.run(Duration::from_secs(10), need, 5 * MBIT, &[]), (Some(0), None));
    // Another one in its place.
    (star.first, star.behind) = (1, vec![0.0]);
    let (slow, measured) = star.run(Duration::from_secs(10), need, 5 * MBIT, &[]);
    assert_eq!((slow, measured.is_some()), (None, true));
    assert!(star.uplink.carries() < Some(7 * MBIT), "{:?}", star.uplink.carries());
}

#[test]
fn an_only_child_that_lags_is_sent_elsewhere_less_often_each_time() {
    // A little less than it needs, and much less: nobody can tell whose link that is.
    for carries in [19, 5] {
        let mut star = Star::new(1);
        let mut waits = [(); 3].map(|()| {
            let (slow, measured) = star.run(Duration::from_secs(30), 20 * MBIT, carries * MBIT, &[]);
            assert_eq!((slow, star.uplink.share(&[uses(20 * MBIT, 1)], true)), (None, vec![0]), "{carries}");
            measured.expect("it lags")
        });
        // At first it has yet to fall behind.
        waits[0] = Duration::ZERO;
        assert!(waits.is_sorted() && waits[2] > waits[1], "{waits:?}");
    }
}

#[test]
fn what_goes_out_while_nobody_lags_the_uplink_carries() {
    let mut star = Star::new(1);
    star.uplink.carries = Some(5 * MBIT);
    assert_eq!(star.run(Duration::from_secs(3), 20 * MBIT, 100 * MBIT, &[]), (None, None));
    assert!(star.uplink.carries() >= Some(15 * MBIT), "within a quarter");
}

#[test]
fn who_has_not_measured_believes_its_parent_and_sends_nobody_away() {
    let uplink = Uplink::new(Instant::now());
    let believes = |staying| Use { believed: Some(100 * MBIT), ..uses(20 * MBIT, staying) };
    assert_eq!(uplink.share(&[believes(0)], false), [3]);
    assert_eq!(uplink.share(&[believes(6)], false), [6]);
}

#[test]
fn tracks_share_an_uplink_and_reliable_ones_give_way_first() {
    let mut uplink = Uplink::new(Instant::now());
    uplink.carries = Some(100 * MBIT);
    let reliable = Use { reliable: true, ..uses(10 * MBIT, 6) };
    assert_eq!(uplink.share(&[uses(20 * MBIT, 3), reliable], true), [3, 1]);
    // The track that takes all there is has no rate to fit.
    assert_eq!(uplink.share(&[uses(20 * MBIT, 2), uses(0, 1)], true), [3, u16::MAX]);
}

#[test]
fn a_track_that_comes_second_gets_its_part() {
    let mut uplink = Uplink::new(Instant::now());
    uplink.carries = Some(100 * MBIT);
    let share = |first: Use, second: Use| uplink.share(&[first, second], false);
    let (live, reliable) = (uses(9 * MBIT, 7), Use { reliable: true, ..uses(9 * MBIT, 7) });
    assert_eq!(share(live, uses(11 * MBIT, 0)), [7, 3]);
    assert_eq!(share(live, uses(11 * MBIT, 3)), [4, 3], "together they took too much");
    assert_eq!(share(reliable, uses(11 * MBIT, 0)), [7, 6], "what is live comes first");
    assert_eq!(share(reliable, uses(11 * MBIT, 6)), [1, 6]);
    assert_eq!(share(uses(90 * MBIT, 1), uses(MBIT / 10, 0)), [1, 20], "a light track passes beside a heavy one");
}

#[test]
fn what_is_believed_of_an_uplink_holds_for_the_tracks_that_are_published_here() {
    let (followed, own) =
        (Use { believed: Some(100 * MBIT), ..uses(20 * MBIT, 0) }, Use { least: 1, ..uses(20 * MBIT, 23) });
    assert_eq!(Uplink::new(Instant::now()).share(&[followed, own], true)[1], 3);
}

#[test]
fn a_chain_stays_while_the_star_would_not_carry_the_rate() {
    let (mut now, mut pace) = (Instant::now(), Pace::default());
    let mut is_flat_out = |arrived: u64, children: usize, held: Duration| {
        let flows = vec![Flow { child: peer(1), bytes: arrived, behind: Duration::ZERO, reach: None }; children];
        let carried = Carried { track: track("feed"), arrived, held, flows, lent: 0 };
        for _ in 0..300 {
            now += SAMPLE_EVERY;
            pace.note(now, now - SAMPLE_EVERY, &carried);
        }
        pace.flat_out.is_some()
    };
    assert!(is_flat_out(100, 10, SAMPLE_EVERY));
    assert!(is_flat_out(200, 1, Duration::ZERO));
    assert!(!is_flat_out(90, 1, Duration::ZERO));
}

#[test]
fn room_is_tried_only_when_somebody_needs_it_and_less_often_each_time() {
    let start = Instant::now();
    let mut uplink = Uplink::new(start);
    uplink.carries = Some(100 * MBIT);
    uplink.grow(start + Duration::from_secs(100), false);
    assert_eq!(uplink.bonus, 0);
    uplink.grow(start + Duration::from_secs(100), true);
    assert_eq!((uplink.bonus, uplink.share(&[uses(20 * MBIT, 3)], false)), (1, vec![4]));
    // It did not fit.
    uplink.out.push_back((start + Duration::from_secs(100), 100 * MBIT));
    assert!(uplink.measure(start + Duration::from_secs(101), Expected::default()));
    uplink.grow(start + Duration::from_secs(115), true);
    assert_eq!((uplink.bonus, uplink.vain), (0, 1));
    uplink.grow(start + Duration::from_secs(125), true);
    assert_eq!(uplink.bonus, 1);
}

#[test]
fn a_publisher_that_waits_most_of_the_time_publishes_as_fast_as_it_goes() {
    let (start, mut pace) = (Instant::now(), Pace::default());
    let flow = Flow { child: peer(1), bytes: 10, behind: Duration::ZERO, reach: None };
    let mut note = |at: u64, held: u64, flows: &[Flow]| {
        let (now, step) = (start + Duration::from_millis(at), SAMPLE_EVERY);
        let carried = Carried {
            track: track("file"),
            arrived: 1,
            held: Duration::from_millis(held),
            flows: flows.to_vec(),
            lent: 0,
        };
        pace.note(now, now - step, &carried);
        pace.flat_out.is_some()
    };
    assert!(!(1..20).any(|step| note(step * 100, 100, &[])), "all children are on this machine");
    assert!((20..30).any(|step| note(step * 100, 60, &[flow])));
    assert!(note(4_000, 0, &[flow]), "a pause ends nothing");
    assert!(!note(20_000, 0, &[flow]));
}

#[test]
fn a_measure_is_doubted_only_while_news_of_moves_may_fill_the_uplink() {
    // Children that should fit, and a measure of just under half of what is expected.
    let full = |news: u64| {
        let start = Instant::now();
        let now = start + Duration::from_secs(1);
        let mut uplink = Uplink::new(start);
        uplink.full_since = Some(start);
        uplink.out.push_back((start, 20 * MBIT));
        let expected =
            Expected { believed: Some(50 * MBIT), needs: 30 * MBIT, known: None, news: Duration::from_millis(news) };
        uplink.measure(now, expected)
    };
    assert!(full(200), "a few nodes tell little");
    assert!(!full(3_000));
}

#[test]
fn an_uplink_over_which_nothing_went_yet_is_not_measured() {
    let start = Instant::now();
    let mut uplink = Uplink::new(start);
    uplink.full_since = Some(start);
    uplink.out.push_back((start, 0));
    assert!(!uplink.measure(start + Duration::from_secs(1), Expected::default()));
    assert_eq!(uplink.carries(), None);
}

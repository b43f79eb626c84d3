//! Surveys and votes in networks that are drawn from a seed.

use std::collections::BTreeMap;

use super::{
    survey::{Report, Survey, with_stall},
    vote::{Ballot, choose},
    *,
};
use crate::mesh::tests::World;

const SUBNET: &str = "10.0.0.0/16";
/// The floor of a host on an idle LAN.
const QUIET: Duration = Duration::from_micros(100);

/// Hosts in sites, with a queue at some trunks and at some of the hosts' own links.
struct Network {
    sites: Vec<usize>,
    trunks: Vec<Duration>,
    links: Vec<Duration>,
    rng: fastrand::Rng,
}

const fn peer(host: usize) -> PeerId {
    PeerId::from_key_bytes([host as u8; 32])
}

impl Network {
    fn draw(seed: u64, sites: usize) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let trunks =
            (0..sites).map(|site| Duration::from_millis(if site == 0 { 0 } else { rng.u64(20..50) })).collect();
        let mut hosts: Vec<usize> = (0..sites).flat_map(|site| vec![site; rng.usize(3..=15 / sites)]).collect();
        rng.shuffle(&mut hosts);
        let links = vec![QUIET; hosts.len()];
        Self { sites: hosts, trunks, links, rng }
    }

    /// A round-trip time in which each queue has between a half and all of its length, and a scheduler may add 5 ms.
    fn rtt(&mut self, a: usize, b: usize) -> Duration {
        let (from, to) = (self.sites[a], self.sites[b]);
        let between = if from == to { Duration::ZERO } else { self.trunks[from] + self.trunks[to] };
        let noise = Duration::from_micros(if self.rng.u8(..4) == 0 { self.rng.u64(..5_000) } else { 0 });
        (self.links[a] + self.links[b] + between).mul_f64(0.5 + self.rng.f64() / 2.0) + noise
    }

    /// The sites that the hosts settle on after one survey.
    fn learn(&mut self, declared: Option<&str>) -> Vec<Option<String>> {
        let (count, mut now) = (self.sites.len(), Instant::now());
        let others = |host: usize| (0..count).filter(move |other| *other != host);
        let mut surveys: Vec<Survey> = (0..count).map(|host| Survey::new(7, others(host).map(peer))).collect();
        while let Some((round, _)) =
            surveys.iter_mut().map(|survey| survey.next_round(now, &mut self.rng)).last().flatten()
        {
            for (host, other) in (0..count).flat_map(|host| others(host).map(move |other| (host, other))) {
                let (rtt, floor) = (self.rtt(host, other), surveys[other].floor());
                surveys[host].on_answer(now + rtt, &peer(other), round, Report { floor, ..Report::default() });
            }
            now += Duration::from_millis(50);
        }
        let mut sites = vec![declared.map(str::to_owned); count];
        for host in (0..20 * count).map(|_| self.rng.usize(..count)) {
            let findings = surveys[host].findings(now);
            let ballot = |other: usize| Ballot {
                peer: peer(other),
                site: sites[other].as_deref(),
                site_size: sites.iter().filter(|site| **site == sites[other]).count(),
                distance: findings[&peer(other)].distance,
            };
            let chosen =
                choose(peer(host), sites[host].as_deref(), &others(host).map(ballot).collect::<Vec<_>>(), true);
            sites[host] = chosen.or(sites[host].take());
        }
        sites
    }
}

#[test]
fn hosts_agree_on_sites_that_are_the_sides_of_the_full_links() {
    for seed in banyan_testkit::seeds(0..200) {
        let mut network = Network::draw(seed, 2 + seed as usize % 3);
        let learned = network.learn((seed % 2 == 0).then_some(SUBNET));
        for (a, b) in (0..learned.len()).flat_map(|a| (0..a).map(move |b| (a, b))) {
            assert_eq!(learned[a] == learned[b], network.sites[a] == network.sites[b], "seed {seed}: {learned:?}");
        }
    }
}

#[test]
fn queues_at_the_own_links_of_hosts_make_no_site() {
    for seed in banyan_testkit::seeds(0..200) {
        let mut network = Network::draw(seed, 1);
        for link in &mut network.links {
            *link += Duration::from_millis(if network.rng.bool() { network.rng.u64(..80) } else { 0 });
        }
        let learned = network.learn(Some(SUBNET));
        assert!(learned.iter().all(|site| site.as_deref() == Some(SUBNET)), "seed {seed}: {learned:?}");
    }
}

#[test]
fn a_stall_neither_makes_a_peer_far_nor_hides_a_queue_that_other_rounds_show() {
    const STALL: Duration = Duration::from_millis(90);
    const QUEUE: Duration = Duration::from_millis(30);
    for seed in banyan_testkit::seeds(0..500) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut survey = Survey::new(0, (0..8).map(peer));
        let mut now = Instant::now();
        // Hosts 6 and 7 stall, and only host 7 is behind the queue.
        let share = rng.f64();
        let mut undisturbed = 0;
        while let Some((round, _)) = survey.next_round(now, &mut rng) {
            for host in 0..8 {
                let stall = if host >= 6 && rng.f64() < share { STALL } else { Duration::ZERO };
                undisturbed += usize::from(host == 7 && stall.is_zero());
                let rtt = QUIET + stall.mul_f64(rng.f64()) + QUEUE * u32::from(host == 7);
                let report = Report { floor: with_stall(Some(QUIET), stall), ..Report::default() };
                survey.on_answer(now + rtt, &peer(host), round, report);
            }
            now += 2 * STALL;
        }
        let findings = survey.findings(now);
        assert_ne!(findings[&peer(6)].distance, Distance::Far, "seed {seed}");
        assert!(undisturbed < 2 || findings[&peer(7)].distance == Distance::Far, "seed {seed}");
    }
}

/// The surveys of hosts that all begin at once, and share one processor on which an echo takes `cost`. A trunk with a `queue`
/// lies between the even and the odd hosts. Returns each host's findings.
fn survey_together(hosts: usize, cost: Duration, queue: Duration, rng: &mut fastrand::Rng) -> Vec<Findings> {
    let start = Instant::now();
    let others = |host: usize| (0..hosts).filter(move |other| *other != host).map(peer);
    let mut surveys: Vec<Survey> = (0..hosts).map(|host| Survey::new(0, others(host))).collect();
    let (mut now, mut busy_until, mut findings) = (start, start, BTreeMap::new());
    // The answers on their way: (arrival, asker, answerer, round).
    let mut answers: BTreeSet<(Instant, usize, usize, u32)> = BTreeSet::new();
    loop {
        let running = (0..hosts).filter(|host| !findings.contains_key(host));
        let Some((due, host)) = running.map(|host| (surveys[host].deadline().unwrap_or(start), host)).min() else {
            return findings.into_values().collect();
        };
        if let Some(answer @ (at, host, other, round)) = answers.first().copied().filter(|(at, ..)| *at <= due) {
            answers.remove(&answer);
            now = at;
            let floor = surveys[other].floor();
            surveys[host].on_answer(now, &peer(other), round, Report { floor, ..Report::default() });
            continue;
        }
        now = now.max(due);
        let Some((round, peers)) = surveys[host].next_round(now, rng) else {
            findings.insert(host, surveys[host].findings(now));
            continue;
        };
        for other in peers.iter().map(|peer| usize::from(peer.key_bytes()[0])) {
            busy_until = busy_until.max(now) + cost;
            answers.insert((busy_until + queue * u32::from(host % 2 != other % 2), host, other, round));
        }
    }
}

#[test]
fn surveys_that_would_saturate_a_shared_processor_spread_out_and_find_the_trunk() {
    let (mut found, mut crossing) = (0, 0);
    for seed in 0..100 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (hosts, queue) = (rng.usize(8..=16), Duration::from_millis(rng.u64(20..50)));
        // One round of all hosts keeps the processor busy for longer than the least interval between rounds.
        let cost = Duration::from_millis(rng.u64(55..80)) / (hosts * (hosts - 1)) as u32;
        for (host, findings) in survey_together(hosts, cost, queue, &mut rng).iter().enumerate() {
            for other in (0..hosts).filter(|other| other % 2 != host % 2) {
                found += usize::from(findings[&peer(other)].distance == Distance::Far);
                crossing += 1;
            }
        }
    }
    assert!(found * 10 > crossing * 8, "{found} of {crossing} paths through the trunk are found");
}

#[test]
fn surveys_that_share_a_processor_find_no_trunk_where_there_is_none() {
    for seed in banyan_testkit::seeds(0..100) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (hosts, cost) = (rng.usize(8..=16), Duration::from_micros(rng.u64(10..500)));
        let findings = survey_together(hosts, cost, Duration::ZERO, &mut rng);
        let far = findings.iter().map(count_far).max().unwrap_or_default();
        assert!(far * 5 < hosts * 2, "seed {seed}: {far} of {hosts} hosts seem far, enough to leave a site");
    }
}

fn count_far(findings: &Findings) -> usize {
    findings.values().filter(|finding| finding.distance == Distance::Far).count()
}

#[test]
fn on_busy_processors_a_group_beyond_a_gap_is_far_and_scattered_delays_are_not() {
    let far = |delays_ms: &[u64]| {
        let floor = Duration::from_millis(7);
        let (survey, now) = surveyed(6, floor, floor, delays_ms);
        count_far(&survey.findings(now))
    };
    assert_eq!(far(&[0, 0, 0, 1, 2, 27, 27, 28, 29, 35]), 5);
    assert_eq!(far(&[0, 0, 7, 11, 16, 18, 27, 29, 32, 35]), 0);
    assert_eq!(far(&[0, 0, 0, 1, 2, 2, 3, 3, 4, 35]), 0, "one peer is no group");
    assert_eq!(far(&[0, 27, 27, 28, 29, 35]), 0, "nor is one quick peer");
}

fn ballots(groups: &[(&'static str, Distance, usize)]) -> Vec<Ballot<'static>> {
    let all = groups.iter().flat_map(|(site, distance, count)| vec![(*site, *distance, *count); *count]);
    all.zip(1..)
        .map(|((site, distance, site_size), host)| Ballot { peer: peer(host), site: Some(site), site_size, distance })
        .collect()
}

#[test]
fn a_name_is_kept_until_its_other_bearers_are_far() {
    let wide = ballots(&[("north", Distance::Near, 1), ("south", Distance::Near, 8), ("west", Distance::Far, 4)]);
    assert_eq!(choose(peer(0), Some("north"), &wide, true), None);
    let wrong = ballots(&[("north", Distance::Far, 4), ("south", Distance::Near, 3)]);
    assert_eq!(choose(peer(0), Some("north"), &wrong, true).as_deref(), Some("south"));
}

#[test]
fn the_smaller_part_of_a_split_site_joins_the_larger() {
    for [small, large] in [["net~aaaaaa", "net~bbbbbb"], ["net~bbbbbb", "net~aaaaaa"]] {
        // This node and its one near peer tie with the two that it has measured of the other three.
        let mut seen = ballots(&[(small, Distance::Near, 1), (large, Distance::Near, 2), ("net", Distance::Far, 5)]);
        seen.iter_mut().for_each(|ballot| ballot.site_size += 1);
        assert_eq!(choose(peer(0), Some(small), &seen, true).as_deref(), Some(large));
    }
}

#[test]
fn a_newcomer_joins_the_learned_site_of_its_near_peers() {
    let found = ballots(&[("10.0.0.0/16~aaaaaa", Distance::Far, 6), ("10.0.0.0/16~bbbbbb", Distance::Near, 3)]);
    assert_eq!(choose(peer(0), Some(SUBNET), &found, true).as_deref(), Some("10.0.0.0/16~bbbbbb"));
}

#[test]
fn surveys_are_bounded() {
    let mut survey = Survey::new(0, (0..100).map(peer));
    let round = survey.next_round(Instant::now(), &mut fastrand::Rng::with_seed(0));
    assert_eq!(round.map(|(_, peers)| peers.len()), Some(super::survey::PEERS_MAX));
}

/// A survey by a node with the floor `own`, of peers that all report the floor `theirs` and answer `delays_ms` after `own`.
fn surveyed(rounds: usize, own: Duration, theirs: Duration, delays_ms: &[u64]) -> (Survey, Instant) {
    let (mut survey, mut now) = (Survey::new(0, (0..delays_ms.len()).map(peer)), Instant::now());
    for _ in 0..rounds {
        let (round, _) =
            survey.next_round(now, &mut fastrand::Rng::with_seed(0)).expect("a survey has that many rounds");
        for (host, delay) in delays_ms.iter().enumerate() {
            survey.on_answer(
                now + own + Duration::from_millis(*delay),
                &peer(host),
                round,
                Report { floor: Some(theirs), ..Report::default() },
            );
        }
        now += Duration::from_millis(50);
    }
    (survey, now)
}

#[test]
fn a_queue_is_told_from_distance_by_the_least_round_trip_time_to_the_whole_site() {
    // Hosts 0 and 1 are near. All far hosts answer after 20 ms.
    let (survey, ended) = surveyed(6, QUIET, QUIET, &[0, 0, 20, 20, 20]);
    let result = SurveyResult { ended, floor: QUIET, findings: survey.findings(ended) };
    let has_queue = |host: usize, site: &[usize], least_ms: [u64; 5]| {
        let number = |peer: &PeerId| usize::from(peer.key_bytes()[0]);
        let least_rtt = |peer: &PeerId| Some(Duration::from_millis(least_ms[number(peer)]));
        result.has_queue(&peer(host), |other| site.contains(&number(other)), least_rtt)
    };
    assert_eq!(has_queue(2, &[3], [0, 0, 19, 1, 19]), Some(true), "the link to host 2 was opened under load");
    assert_eq!(has_queue(2, &[3], [0, 0, 19, 19, 1]), Some(false), "the site is distant");
    assert_eq!(has_queue(2, &[1, 3], [0, 0, 19, 19, 1]), Some(false), "a near host has that site's name");
    assert_eq!(has_queue(9, &[4], [0, 0, 19, 19, 1]), Some(true), "host 4 stands for its site");
    assert_eq!(has_queue(9, &[], [0; 5]), None);
}

#[test]
fn a_node_that_joined_under_load_takes_the_idle_round_trip_time_from_its_peers() {
    let has_queue = |idle_ms| {
        let (mut survey, ended) = surveyed(6, QUIET, QUIET, &[0, 0, 20, 20, 20]);
        survey.on_answer(
            ended,
            &peer(3),
            0,
            Report { idle_rtt: Some(Duration::from_millis(idle_ms)), ..Report::default() },
        );
        let result = SurveyResult { ended, floor: QUIET, findings: survey.findings(ended) };
        result.has_queue(&peer(2), |other| *other == peer(3), |_| Some(Duration::from_millis(19)))
    };
    assert_eq!([1, 19].map(has_queue), [Some(true), Some(false)]);
}

fn findings_of(delays_ms: &[u64]) -> Findings {
    let (survey, ended) = surveyed(6, QUIET, QUIET, delays_ms);
    survey.findings(ended)
}

/// The hosts that host 6 remembers as far after two surveys, `seconds` apart. `sites` has a letter for each host.
fn remembered(sites: &str, surveys: [[u64; 6]; 2], seconds: u64) -> Vec<u8> {
    let (mut far, start) = (FarPeers::default(), Instant::now());
    let site = |peer: &PeerId| sites.get(peer.key_bytes()[0].into()..)?.get(..1);
    for (delays, after) in surveys.iter().zip([0, seconds]) {
        far.update(start + Duration::from_secs(after), &peer(6), &findings_of(delays), site);
    }
    far.iter().map(|peer| peer.key_bytes()[0]).collect()
}

#[test]
fn a_far_peer_is_forgotten_if_it_shares_a_site_with_the_quickest_one() {
    let surveys = [[0, 0, 20, 20, 20, 20], [0, 0, 0, 0, 20, 20]];
    assert_eq!(remembered("aaaaccx", surveys, 1), [4, 5]);
    assert_eq!(remembered("aabbccx", surveys, 1), [2, 3, 4, 5], "the link to b is merely not full now");
}

#[test]
fn findings_that_reverse_within_seconds_do_not_show_a_relocation() {
    let surveys = [[0, 0, 0, 20, 20, 20], [20, 20, 20, 0, 0, 0]];
    assert_eq!(remembered("aaabbba", surveys, 2), [0, 1, 2, 3, 4, 5]);
    assert_eq!(remembered("aaabbba", surveys, 600), [0, 1, 2]);
}

#[test]
fn a_delay_makes_no_peer_far_while_all_floors_are_nearly_as_high() {
    let far = |floor_ms| {
        let (survey, now) = surveyed(6, QUIET, Duration::from_millis(floor_ms), &[40, 40, 40, 40, 0, 0, 0, 0]);
        count_far(&survey.findings(now))
    };
    assert_eq!([1, 14].map(far), [4, 0]);
}

#[test]
fn a_screening_finds_signs_only_in_peers_that_are_late_round_after_round() {
    let late_peers = |rounds, delay_ms| {
        let (survey, now) = surveyed(rounds, QUIET, Duration::ZERO, &[delay_ms, delay_ms, 0, 0, 0, 0, 0, 0]);
        survey.late_peers(now).map(|late| late.len())
    };
    assert_eq!([late_peers(2, 20), late_peers(3, 20), late_peers(3, 2)], [None, Some(2), Some(0)]);
}

/// Node 0 learns a site while it publishes an unpaced track. That then flows at `gain` times the former rate for `seconds`.
fn learned(gain: u64, seconds: u64) -> World {
    let mut world = World::new(2, |_| {});
    world.run(Duration::from_secs(1));
    world.publish_and_subscribe(0);
    world.run_unpaced(Duration::from_secs(3), 1_000_000);
    let now = world.now;
    world.mesh(0).step_sites(now, |sites, _| sites.learn(now, "~aaaaaa".to_owned()));
    world.mesh(0).settle(now);
    world.run_unpaced(Duration::from_secs(seconds), gain * 1_000_000);
    world
}

/// Whether node 0 has a site, as node 1 sees it.
fn has_site(world: &mut World) -> bool {
    let peer = world.mesh(0).me();
    world.mesh(1).table().site(&peer).is_some()
}

#[test]
fn a_learned_site_is_kept_only_if_throughput_rises() {
    assert_eq!([1, 2].map(|gain| has_site(&mut learned(gain, 40))), [false, true]);
}

#[test]
fn a_site_that_has_not_helped_ends_with_the_traffic() {
    let mut world = learned(1, 10);
    assert!(has_site(&mut world));
    world.run(Duration::from_secs(5));
    assert!(!has_site(&mut world));
}

#[test]
fn a_site_that_has_helped_expires_after_the_last_heavy_traffic() {
    let mut world = learned(2, 40);
    world.run(LEARNED_FOR - Duration::from_secs(5));
    assert!(has_site(&mut world));
    world.run(Duration::from_secs(10));
    assert!(!has_site(&mut world));
}

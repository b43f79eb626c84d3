//! Every scenario at a small size; the same seeds give the same runs.

mod corpus;

use std::{fs, path::Path};

use banyan_sim::{
    bounds::Verdict,
    scenarios::{self, Params},
    sites::Tally,
};
use banyan_testkit::seeds;

fn run(name: &str, params: Params) -> banyan_sim::measure::Report {
    let scenario = scenarios::find(name).expect("there is such a scenario");
    scenario.run(&params).unwrap_or_else(|line| panic!("{line}"))
}

/// Runs two seeds, which should reach every goal. If one does not, twenty seeds are judged together, as in the long gate.
/// Safety must hold in every run.
fn run_named(name: &str) {
    let scenario = scenarios::find(name).expect("there is such a scenario");
    let missed =
        |seed| scenario.run_with_misses(&Params::new(scenario.nodes, seed)).unwrap_or_else(|line| panic!("{line}")).1;
    let mut misses: Vec<String> = (1..=2).filter_map(missed).collect();
    if misses.is_empty() {
        return;
    }
    let mut verdict = Verdict::new("sim", name);
    misses.extend((3..=20).filter_map(missed));
    verdict.seeds(20 - misses.len(), 20);
    assert!(verdict.holds(), "{verdict}: {misses:#?}");
}

/// The scenarios in which computing costs time.
const WITH_COSTS: [&str; 5] = ["waiting-crowd", "crowd-on-two-cores", "many-publishers", "few-slots", "overload"];

macro_rules! scenarios {
    ($($test:ident: $name:literal,)*) => {
        $(
            #[test]
            fn $test() {
                run_named($name);
            }
        )*

        #[test]
        fn every_scenario_is_run() {
            let tested = [$($name,)* "liar", "random", "feed", "drawn", "drawn-settled", "drawn-publishers", "lesson-chain", "half-a-link-40"];
            let missing: Vec<&str> =
                scenarios::ALL.iter().map(|scenario| scenario.name).filter(|name| !tested.contains(name)).collect();
            assert!(missing.is_empty(), "{missing:?} have no test");
        }
    };
}

scenarios! {
    a_crowd_is_attached_within_a_second: "flash-crowd",
    processes_that_all_start_at_once_find_together: "cold-crowd",
    the_death_of_relays_is_repaired_without_loss: "kill-interior",
    a_rolling_restart_is_clean: "rolling-restart",
    halves_are_one_again_after_an_hour_apart: "split",
    a_flapping_link_makes_nobody_restless: "flapping-link",
    a_frozen_parent_is_replaced_and_not_buried: "frozen-parent",
    a_reliable_track_waits_while_nobody_answers: "silent-receivers",
    a_new_epoch_is_followed_by_everyone: "origin-restart",
    nobody_is_fed_through_those_without_capacity: "capacity-zero",
    capacity_changes_shed_and_use_gently: "capacity-changes",
    a_slot_that_opens_is_found: "full-mesh",
    members_that_do_not_follow_a_track_relay_it: "volunteers",
    tracks_that_no_row_lists_are_found_and_repaired: "many-tracks",
    late_viewers_begin_with_a_picture: "late-viewers",
    visitors_leave_nothing_behind: "churn",
    two_orphans_do_not_end_below_each_other: "two-orphans",
    the_chain_of_four_is_repaired_without_a_loop: "chain-of-four",
    the_starved_are_not_declared_dead: "starved",
    an_idle_mesh_is_quiet_and_hears_at_once: "quiet",
    a_live_track_fits_equal_uplinks: "live-equal",
    slow_uplinks_keep_nobody_from_a_live_track: "live-mixed",
    a_room_that_boots_together_measures_its_links: "idle-probes",
    a_crowd_gets_a_live_track_that_flows: "live-rush",
    a_relay_whose_link_becomes_slow_is_left: "slow-relay",
    two_live_tracks_share_the_uplinks: "second-track",
    a_reliable_track_makes_room_for_a_live_one: "live-after-reliable",
    stations_of_one_medium_stay_a_star: "shared-medium",
    stations_relay_for_a_narrow_publisher: "wide-medium",
    a_live_track_passes_a_long_chain: "live-chain",
    a_crowd_gets_a_place_in_a_chain_that_flows: "chain-rush",
    a_reliable_track_fills_the_links: "flat-out",
    a_waiting_crowd_is_fed_by_a_slow_origin: "waiting-crowd",
    a_waiting_crowd_is_fed_on_two_cores: "crowd-on-two-cores",
    many_publishers_cost_little: "many-publishers",
    few_slots_are_shared_fairly: "few-slots",
    the_mesh_recovers_from_an_overload: "overload",
    twelve_waiting_hosts_are_in_time_at_once: "waiting-12x20",
    twenty_four_waiting_hosts_are_in_time_at_once: "waiting-24x20",
    thirty_waiting_hosts_are_in_time_at_once: "waiting-30x10",
    forty_waiting_hosts_are_in_time_at_once: "waiting-40x5",
    a_narrow_tree_becomes_a_chain: "half-a-link-30",
    a_lesson_is_in_time: "lesson",
    a_film_after_a_slide_meets_no_star: "lesson-slide",
    uploads_of_viewers_delay_few_pictures: "lesson-uploads",
    slow_viewers_delay_few_pictures_of_the_others: "lesson-slow-hosts",
    slow_viewers_that_come_first_do_not_relay: "lesson-slow-first",
    a_lesson_may_begin_right_after_the_start: "lesson-at-once",
    a_pausing_publisher_makes_no_chain: "pausing-publisher",
    pausing_relays_make_no_chain: "pausing-relays",
    a_known_uplink_admits_more_children: "known-uplinks",
    the_learning_of_sites_can_be_turned_off: "no-site-learning",
    hosts_that_lack_processor_time_are_no_site: "cpu-quota",
    sixty_slow_hosts_are_in_time: "sixty-slow-hosts",
    a_live_track_fits_the_trunk_between_two_sites: "two-sites",
    a_reliable_track_fills_a_trunk: "two-sites-reliable",
    a_light_track_reaches_four_sites: "four-sites-6",
    a_heavy_track_reaches_four_sites: "four-sites-14",
    a_track_from_a_leaf_site_reaches_all_sites: "leaf-publisher",
    a_site_that_is_narrow_outwards_comes_last: "narrow-outwards",
    hosts_that_are_alone_in_their_sites_relay: "lone-hosts",
    a_slow_publisher_becomes_a_spur: "slow-publisher",
    a_slow_publisher_moves_to_the_end_of_a_chain: "slow-publisher-chain",
    a_named_site_is_entered_once: "named-sites",
    a_subnet_is_entered_once: "subnets",
    a_distant_subnet_is_entered_once: "distant-subnets",
    a_distant_site_is_learned: "distant-sites",
    the_entry_of_a_named_site_is_replaced: "entry-killed",
    the_entry_of_a_learned_site_is_replaced: "entry-killed-bare",
    a_wrong_name_leaves_nobody_unfed: "wrong-name",
    an_entry_with_one_slot_suffices: "entry-one-slot",
    an_entry_without_a_slot_is_replaced: "entry-no-slot",
    a_slow_entry_is_replaced: "entry-slow",
    an_entry_that_is_too_slow_for_all_tracks_is_replaced: "entry-slow-for-three",
    a_site_without_slots_is_fed_from_outside: "site-no-slots",
    a_second_publication_fits_at_once: "second-publication",
    a_heavy_track_follows_a_light_one: "weather-calm",
    slow_links_are_forgotten: "weather-links",
    a_stall_is_forgotten: "weather-stall",
}

/// The scenarios that need no mutation, because they have no bound of speed or cost.
const WITHOUT_SPEED_BOUND: &[&str] = &[
    "rolling-restart",
    "split",
    "flapping-link",
    "liar",
    "silent-receivers",
    "capacity-changes",
    "volunteers",
    "churn",
    "two-orphans",
    "starved",
    "random",
    "feed",
    "no-site-learning",
    "cpu-quota",
];

/// The scenarios whose bounds no mutation is yet known to break. Do not add to this list.
const WITHOUT_MUTATION: &[&str] = &[
    "full-mesh",
    "shared-medium",
    "live-chain",
    "chain-rush",
    "few-slots",
    "overload",
    "half-a-link-40",
    "lesson-chain",
    "lesson-slow-first",
    "lesson-at-once",
    "site-no-slots",
    "sixty-slow-hosts",
    "drawn",
    "drawn-settled",
    "drawn-publishers",
];

/// `tests/mutations/run.sh` proves that each of these mutations breaks a bound of the scenarios that it names.
#[test]
fn a_mutation_names_every_speed_scenario() {
    let mut named = Vec::new();
    for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("mutations")).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.extension().is_some_and(|extension| extension == "patch") {
            let patch = fs::read_to_string(path).expect("a text file");
            let lists = patch.lines().filter_map(|line| line.strip_prefix("Slower: "));
            named.extend(lists.flat_map(str::split_whitespace).map(str::to_owned));
        }
    }
    named.extend(WITHOUT_SPEED_BOUND.iter().chain(WITHOUT_MUTATION).map(ToString::to_string));
    let unknown: Vec<&String> = named.iter().filter(|name| scenarios::find(name).is_none()).collect();
    assert!(unknown.is_empty(), "{unknown:?} are not scenarios");
    let all = scenarios::ALL.iter().map(|scenario| scenario.name.to_owned());
    let missing: Vec<String> = all.filter(|name| !named.contains(name)).collect();
    assert!(missing.is_empty(), "no patch in tests/mutations lists {missing:?} after `Slower:`");
}

/// Each table holds a third of the mesh.
#[test]
fn a_mesh_larger_than_the_tables_is_repaired_without_loss() {
    for seed in 1..=2 {
        let tables = Params { table_rows: Some(40), ..Params::new(120, seed) };
        let (part, whole) = (run("kill-interior", tables), run("kill-interior", Params::new(120, seed)));
        let [part, whole] = [part, whole].map(|report| report.get("depth_max").expect("it is measured"));
        assert!(part <= whole + 1.0, "seed {seed}: depths {part} and {whole}");
    }
}

#[test]
fn a_reliable_track_fills_the_links_of_a_long_chain() {
    assert_eq!(run("flat-out", Params::new(40, 1)).get("depth_max"), Some(39.0));
}

/// The chain is given by the capacities. A key frame takes 150 ms on one link, so 23 relays that waited for all of it would take
/// seconds.
#[test]
fn a_chain_passes_a_picture_on_while_it_arrives() {
    let report = run("lesson-chain", Params { capacity: Some(1), ..Params::new(0, 1) });
    assert_eq!(report.get("depth"), Some(23.0), "{report:?}");
    assert!(report.get("settled_p99_ms").is_some_and(|ms| ms <= 600.0), "{report:?}");
}

#[test]
fn forty_hosts_lose_nothing_while_their_tree_becomes_a_chain() {
    let report = run("half-a-link-40", Params::new(0, 1));
    assert_eq!(report.get("lost"), Some(0.0), "{report:?}");
}

/// A host behind a narrow link joins a chain at full speed after 4.5 s, while no node has an estimate of its uplink.
#[test]
fn a_late_follower_does_not_stall_a_chain_by_fetching_the_beginning() {
    let report = run("drawn", Params::new(0, 12_284));
    assert!(report.get("settled_share").is_some_and(|share| share >= 0.5), "{report:?}");
}

/// In a mesh that is never idle, lag is all that the nodes have.
#[test]
fn trees_fit_links_that_were_never_measured() {
    for name in ["live-equal", "live-mixed", "slow-relay", "half-a-link-30"] {
        for seed in 1..=2 {
            run(name, Params { probes: false, ..Params::new(scenarios::find(name).expect("it exists").nodes, seed) });
        }
    }
}

fn run_drawn(name: &str) {
    let mut tally = Tally::default();
    for seed in 1..=30 {
        tally.add(run(name, Params::new(0, seed)).get("slowest_share").expect("it is measured"));
    }
    assert!(tally.verdict("sim", name).holds(), "{tally}");
}

#[test]
fn drawn_networks_get_most_of_the_best_possible() {
    run_drawn("drawn");
}

/// In the first network, a slow orphan takes the place of a relay that has paused. In the second, relays take a link between
/// unnamed sites for their uplinks.
#[test]
fn a_wrong_guess_about_the_cause_of_a_lag_is_corrected() {
    for seed in [21_561_156, 21_561_981] {
        let share = run("drawn", Params::new(0, seed)).get("slowest_share").expect("it is measured");
        assert!(share >= 0.7, "seed {seed}: {share}");
    }
}

#[test]
fn several_publishers_on_one_switch_starve_nobody() {
    run_drawn("drawn-publishers");
}

/// Four kinds of lies.
#[test]
fn a_liar_keeps_nobody_from_the_stream() {
    for seed in seeds(0..4) {
        run("liar", Params::new(16, seed));
    }
}

#[test]
fn random_faults_break_nothing() {
    for seed in seeds(0..60) {
        let nodes = 3 + seed as usize % 10;
        run("random", Params { wire: seed % 4 == 0, ..Params::new(nodes, seed) });
    }
}

#[test]
fn a_feed_outlives_drawn_restarts_kills_and_cuts() {
    // In seed 332502854, a member becomes the publisher before it knows the retention of the publication that it holds.
    // In seed 40258569, a follower passes over a publication before its first object.
    for seed in seeds((1..=30).chain([332_502_854, 40_258_569])) {
        run("feed", Params::new(0, seed));
    }
}

/// Small enough to be checked after every step.
#[test]
fn runs_with_costs_keep_the_invariants_and_repeat() {
    for name in WITH_COSTS {
        let params = Params { tracks: Some(3), bounds: false, ..Params::new(8, 1) };
        let [first, second] = [(); 2].map(|()| run(name, params.clone()).trace);
        assert_eq!(first, second, "{name}");
    }
}

#[test]
fn a_crowd_waits_longer_for_fewer_cores() {
    for seed in 1..=2 {
        let [one, many] = [1, 24].map(|cores| {
            let params = Params { cores: Some(cores), bounds: false, ..Params::new(24, seed) };
            run("crowd-on-two-cores", params).get("attach_p99_ms").expect("it is measured")
        });
        assert!(one > many, "{one} ms on one core, {many} ms on a core each");
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for (name, nodes, wire) in [
        ("random", 9, false),
        ("random", 6, true),
        ("kill-interior", 40, false),
        ("drawn", 0, false),
        ("feed", 0, false),
    ] {
        let params = Params { wire, ..Params::new(nodes, 7) };
        let [first, second] = [(); 2].map(|()| run(name, params.clone()).trace);
        assert_eq!(first, second, "{name}");
        let other = run(name, Params { seed: 8, ..params }).trace;
        assert_ne!(first, other, "{name}: another seed, another run");
    }
}

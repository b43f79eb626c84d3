//! How often an op comes in, and whether it comes at all.

use std::{collections::BTreeSet, time::Duration};

use banyan_gossip::{Config, Event, Gossip, Input, table::Status};

use crate::world::{World, body, config, peer};

const NODES: usize = 200;

/// A mesh that has chosen its feeds.
fn settled(seed: u64) -> World {
    let mut world = World::random(NODES, &config(), seed);
    world.run(Duration::from_secs(2));
    assert!(world.nodes.values().all(|node| node.table().live_len() == NODES));
    world
}

/// Changes the row of a node. Says what it is now.
fn change(world: &mut World, author: usize) -> u16 {
    let row = world.nodes[&author].table().row(&peer(author)).expect("own row");
    let news = if row.free == 7 { 8 } else { 7 };
    let site = row.site.clone();
    world.input(author, Input::Update(banyan_gossip::Row { site, ..body(news) }));
    news
}

fn has_seen(world: &World, author: usize, free: u16) -> BTreeSet<usize> {
    let saw = |node: &Gossip| node.table().row(&peer(author)).is_some_and(|row| row.free == free);
    world.nodes.iter().filter(|(_, node)| saw(node)).map(|(index, _)| *index).collect()
}

/// Everyone whom a path of links joins to a node that is there.
fn reachable(world: &World, from: usize) -> BTreeSet<usize> {
    let (mut reached, mut edge) = (BTreeSet::from([from]), vec![from]);
    while let Some(at) = edge.pop() {
        let next = world.links_of(at).into_iter().filter(|next| world.nodes.contains_key(next));
        edge.extend(next.filter(|next| reached.insert(*next)));
    }
    reached
}

/// A third of the nodes, spread over the mesh.
fn victims() -> Vec<usize> {
    (0..NODES).filter(|index| index % 10 >= 7).collect()
}

#[test]
fn an_op_comes_in_a_few_times_only_and_reaches_everyone() {
    for seed in banyan_testkit::seeds(0..2) {
        let mut world = settled(seed);
        let (before, changes) = (world.copies, 20);
        for author in 0..changes {
            let free = change(&mut world, author * 7);
            world.run(Duration::from_millis(500));
            assert_eq!(has_seen(&world, author * 7, free).len(), NODES, "seed {seed}, author {}", author * 7);
        }
        let mean = (world.copies - before) as f64 / (changes * NODES) as f64;
        assert!(mean <= config().feeds as f64 + 1.0, "{mean} copies");
    }
}

#[test]
fn everyone_is_reached_when_a_third_crashes_at_once() {
    let mut world = settled(4);
    victims().into_iter().for_each(|index| world.crash(index));
    for author in [0, 51] {
        let free = change(&mut world, author);
        world.run(Duration::from_millis(700));
        assert_eq!(has_seen(&world, author, free), reachable(&world, author), "author {author}");
    }
}

#[test]
fn everyone_is_reached_once_the_links_to_the_vanished_are_given_up() {
    let mut world = settled(5);
    victims().into_iter().for_each(|index| world.vanish(index));
    let free = change(&mut world, 0);
    world.run(Duration::from_millis(3_500));
    victims().into_iter().for_each(|index| world.crash(index));
    world.run(Duration::from_millis(500));
    assert_eq!(has_seen(&world, 0, free), reachable(&world, 0));
}

#[test]
fn a_crash_is_told_by_few_and_known_to_all_in_two_seconds() {
    let mut world = settled(1);
    // Whoever has most neighbours has most accusers.
    let victim = (0..NODES).max_by_key(|index| world.links_of(*index).len()).expect("there are nodes");
    let (accusers, before) = (world.links_of(victim).len(), world.copies);
    world.crash(victim);
    world.run(Duration::from_secs(2));
    assert!(world.all_see(victim, Status::Dead));
    assert_eq!(world.events.iter().filter(|(_, event)| matches!(event, Event::Died { .. })).count(), NODES - 1);
    // Three suspicions and one certificate, and what their authors tell their own neighbours.
    let copies = (world.copies - before) as f64 / NODES as f64;
    assert!(accusers > 8 && copies < 4.0 * config().feeds as f64 + 2.0, "{accusers} accusers: {copies} ops a node");
}

#[test]
fn a_mesh_beyond_the_table_reaches_whoever_holds_a_row_and_keeps_quiet() {
    let config = Config { table_rows_max: 40, full_digest_max: 20, ..config() };
    let mut world = World::random(NODES, &config, 6);
    world.run(Duration::from_secs(2));
    let holds = |node: &&Gossip, author| node.table().row(&peer(author)).is_some();
    for author in [3, 77, 140] {
        let free = change(&mut world, author);
        world.run(Duration::from_millis(500));
        let holders = world.nodes.values().filter(|node| holds(node, author)).count();
        assert!(holders > 6 && has_seen(&world, author, free).len() == holders, "{holders} hold {author}");
    }
    assert!(world.nodes.values().all(|node| node.table().live_len() <= 41 + 20));
    // Samples that differ are no news: nothing is sent again and again.
    let before = world.copies;
    world.run(Duration::from_secs(60));
    assert!(world.copies - before < NODES, "{} ops", world.copies - before);
    // A crash is told of and settled although few know the victim.
    world.crash(77);
    world.run(Duration::from_secs(2));
    assert!(world.nodes.values().all(|node| node.table().live(&peer(77)).is_none()));
}

/// One node reaches only the hub. If it has the lowest id, no other keeps the hub as a feed, until a comparison shows the need.
#[test]
fn the_node_through_which_all_have_joined_feeds_few_of_them_but_passes_on_news() {
    let nodes = 24;
    let mut by_id: Vec<usize> = (1..nodes).collect();
    by_id.sort_by_key(|index| peer(*index));
    for (seed, place, first_ms) in [(0, 1, 700), (1, 22, 700), (2, 0, 10_000)] {
        let (mut world, mut rng) = (World::new(nodes), fastrand::Rng::with_seed(seed));
        (1..nodes).for_each(|index| world.link(0, index));
        world.run(Duration::from_secs(2));
        let mut others = by_id.clone();
        let alone = others.remove(place);
        for index in others.iter().flat_map(|index| [*index; 6]) {
            world.link(index, others[rng.usize(..others.len())]);
        }
        world.run(Duration::from_secs(2));
        for millis in [first_ms, 700] {
            let free = change(&mut world, alone);
            world.run(Duration::from_millis(millis));
            assert_eq!(has_seen(&world, alone, free).len(), nodes, "seed {seed}");
        }
        world.copies_from.clear();
        for author in &others {
            let free = change(&mut world, *author);
            world.run(Duration::from_millis(700));
            assert_eq!(has_seen(&world, *author, free).len(), nodes, "seed {seed}, author {author}");
        }
        let from_hub = world.copies_from.get(&0).copied().unwrap_or(0);
        assert!(from_hub <= others.len() * nodes / 4, "seed {seed}: {from_hub} copies");
    }
}

#[test]
fn those_who_reach_nobody_but_a_hub_hear_of_everybody_soon() {
    let mut world = World::new(60);
    (1..60).for_each(|leaf| world.link(0, leaf));
    world.run(Duration::from_secs(5));
    let free = change(&mut world, 59);
    world.run(Duration::from_secs(1));
    assert_eq!(has_seen(&world, 59, free).len(), 60);
}

/// A mesh in which each node has a few random links, and as many to its own site as a tree adds.
fn campus(sites: usize, each: usize, is_named: bool, seed: u64) -> World {
    let (mut world, mut rng) = (World::random(sites * each, &config(), seed), fastrand::Rng::with_seed(seed));
    world.sites = sites;
    if is_named {
        world.name_sites();
    }
    for index in (0..sites * each).flat_map(|index| [index; 2]) {
        world.link(index, index % sites + sites * rng.usize(..each));
    }
    world.run(Duration::from_secs(4));
    // Links are pruned by the ops that they bring.
    for author in (0..sites * each).cycle().take(2 * sites * each) {
        change(&mut world, author);
        world.run(Duration::from_millis(20));
    }
    world.run(Duration::from_secs(1));
    world
}

#[test]
fn sites_spare_their_trunks_most_copies_of_an_op() {
    for (seed, (sites, each)) in (0..).zip([(2, 6), (4, 8), (3, 20), (25, 8)]) {
        let [unnamed, named] = [false, true].map(|is_named| {
            let mut world = campus(sites, each, is_named, seed);
            let before = world.crossings;
            for author in 0..10 {
                let free = change(&mut world, author);
                world.run(Duration::from_millis(500));
                assert_eq!(has_seen(&world, author, free).len(), sites * each, "{sites} × {each}, author {author}");
            }
            world.crossings - before
        });
        assert!(2 * named < unnamed, "{sites} × {each}: {named} crossings instead of {unnamed}");
    }
}

#[test]
fn every_site_is_reached_when_its_gateways_crash() {
    for seed in banyan_testkit::seeds(0..20) {
        let mut world = campus(4, 8, true, seed);
        (0..8).for_each(|lowest| world.crash(lowest));
        for author in [8, 17, 31] {
            let free = change(&mut world, author);
            world.run(Duration::from_millis(700));
            assert_eq!(has_seen(&world, author, free), reachable(&world, author), "seed {seed}, author {author}");
        }
    }
}

#[test]
fn the_only_link_between_two_sites_carries_all_news() {
    let mut world = World::new(12);
    world.sites = 2;
    world.name_sites();
    world.link(10, 11);
    for (a, b) in (0..12).flat_map(|a| (0..a).map(move |b| (a, b))).filter(|(a, b)| a % 2 == b % 2) {
        world.link(a, b);
    }
    world.run(Duration::from_secs(4));
    for author in (0..12).cycle().take(36) {
        let free = change(&mut world, author);
        world.run(Duration::from_millis(500));
        assert_eq!(has_seen(&world, author, free).len(), 12, "author {author}");
    }
}

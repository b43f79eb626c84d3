//! Meshes that come together again by what their nodes remember.

use std::{collections::BTreeSet, time::Duration};

use banyan_gossip::PeerId;

use super::World;
use crate::mesh::{AddressBook, Config};

impl World {
    /// What each node has on its disk.
    fn books(&mut self) -> Vec<AddressBook> {
        let count = self.order.len();
        let book = |index: usize| {
            let mut book = AddressBook::default();
            self.mesh(index).refresh_book(&mut book, |_| None);
            book
        };
        (0..count).map(book).collect()
    }

    /// Starts a node on a machine; its bootstrap address is that of the first.
    fn return_to(&mut self, index: usize, machine: usize, books: &[AddressBook]) {
        self.machines.insert(self.order[index], machine);
        let book = books[index].clone();
        self.start(index, 2, |config: &mut Config| config.address_book = book.clone());
    }

    /// Lets a node leave in order, and ends it.
    fn stop(&mut self, index: usize) {
        let now = self.now;
        self.mesh(index).leave(now);
        self.collect();
        self.run(Duration::from_secs(1));
        assert!(self.left.contains(&self.order[index]));
        self.crash(index);
    }

    fn sizes(&self) -> BTreeSet<usize> {
        self.nodes.values().map(|mesh| mesh.table().live_len()).collect()
    }
}

/// The first node, by which all others had joined, stays dead, and one comes back under another address.
#[test]
fn after_a_power_cut_those_who_come_back_are_one_mesh_within_10_s() {
    for seconds_apart in [0, 3] {
        let mut world = World::new(5, |_| {});
        world.run(Duration::from_secs(20));
        let books = world.books();
        (0..5).for_each(|index| world.crash(index));
        world.run(Duration::from_hours(1));
        for (index, machine) in [(1, 1), (2, 77), (3, 3), (4, 4)] {
            world.return_to(index, machine, &books);
            world.run(Duration::from_secs(seconds_apart));
        }
        world.run(Duration::from_secs(10 - seconds_apart));
        assert_eq!(world.sizes(), BTreeSet::from([4]), "{seconds_apart} s apart");
    }
}

/// As where a router hands out the addresses anew.
#[test]
fn nodes_that_have_swapped_their_addresses_find_each_other() {
    let mut world = World::new(5, |_| {});
    world.run(Duration::from_secs(20));
    let books = world.books();
    (0..5).for_each(|index| world.crash(index));
    world.run(Duration::from_secs(60));
    for (index, machine) in [(1, 2), (2, 3), (3, 4), (4, 1)] {
        world.return_to(index, machine, &books);
    }
    world.run(Duration::from_secs(10));
    assert_eq!(world.sizes(), BTreeSet::from([4]));
}

/// The machine of a dead node is given to a node of another mesh with the same name.
#[test]
fn a_stranger_at_a_remembered_address_is_not_joined() {
    let mut world = World::new(4, |_| {});
    world.run(Duration::from_secs(20));
    let books = world.books();
    world.crash(3);
    world.run(Duration::from_secs(20));
    let stranger = PeerId::from_key_bytes([77; 32]);
    for restarts in [false, true] {
        if restarts {
            world.crash(1);
            world.return_to(1, 1, &books);
        }
        world.dials.clear();
        let (now, addresses) = (world.now, vec![super::address(3)]);
        assert!(!world.mesh(1).handle_wrong_peer(now, stranger, addresses));
        world.run(Duration::from_secs(20));
        assert!(world.dials.iter().all(|(_, dialled)| *dialled != stranger));
    }
}

/// Each half came up while the other was away, and only one of them knows where the other is.
#[test]
fn halves_that_were_restarted_apart_find_each_other() {
    let mut world = World::new(7, |_| {});
    world.run(Duration::from_secs(20));
    let books = world.books();
    (0..7).for_each(|index| world.crash(index));
    world.run(Duration::from_secs(60));
    // Their old addresses are of no use to the others.
    for (index, machine) in [(1, 71), (2, 72), (3, 3)] {
        world.return_to(index, machine, &books);
    }
    world.run(Duration::from_secs(300));
    assert_eq!(world.sizes(), BTreeSet::from([3]));
    world.machines.insert(world.order[3], 73);
    for index in 4..7 {
        world.return_to(index, index, &books);
    }
    world.run(Duration::from_secs(30));
    assert_eq!(world.sizes(), BTreeSet::from([6]));
}

/// As the hub of sites behind NAT, which cannot dial inwards. The others keep links among themselves.
#[test]
fn a_node_that_has_left_in_order_is_dialled_again() {
    for (visitors, away_s) in [(0, 2), (0, 3_600), (20, 2)] {
        let mut world = World::new(4 + visitors, |_| {});
        world.run(Duration::from_secs(20));
        for visitor in 4..4 + visitors {
            world.stop(visitor);
        }
        world.run(Duration::from_secs(600));
        world.stop(3);
        world.dials.clear();
        world.run(Duration::from_secs(away_s));
        assert!(world.dials.len() as u64 <= 10 + away_s / 3, "{} dials in {away_s} s", world.dials.len());
        world.start(3, 2, |config| config.bootstraps = 0);
        world.run(Duration::from_secs(15));
        assert_eq!(world.sizes(), BTreeSet::from([4]), "{visitors} visitors, away for {away_s} s");
    }
}

#[test]
fn a_book_holds_who_is_there_and_who_may_come_back_within_its_bound() {
    let mut world = World::new(40, |_| {});
    world.run(Duration::from_secs(20));
    let mut book = world.books().remove(3);
    assert_eq!(book.contacts().count(), super::super::CONTACTS_MAX);
    let me = world.order[3];
    assert!(book.contacts().all(|(peer, addresses)| peer != me && addresses.len() == 1));
    let before = book.clone();
    assert!(!world.mesh(3).refresh_book(&mut book, |_| None), "nothing has changed");
    assert_eq!(book, before);
    // Most are gone: they stay in it, beside those who are left.
    (8..40).for_each(|index| world.crash(index));
    world.run(Duration::from_secs(30));
    world.mesh(3).refresh_book(&mut book, |_| Some("/ip4/192.0.2.1/tcp/9".to_owned()));
    assert_eq!(book.contacts().count(), super::super::CONTACTS_MAX);
    let live = book.contacts().filter(|(_, addresses)| addresses.len() == 2).count();
    assert_eq!(live, 7, "and how they were reached is noted");
}

/// As when another node with the same identity takes each of its links away.
#[test]
fn a_link_that_breaks_at_once_is_sought_with_growing_pauses() {
    let mut world = World::new(2, |_| {});
    world.run(Duration::from_secs(20));
    world.dials.clear();
    let (a, b) = (world.order[0], world.order[1]);
    for _ in 0..6_000 {
        world.unlink(a, b);
        world.run(Duration::from_millis(10));
    }
    assert!((2..40).contains(&world.dials.len()), "{} dials in a minute", world.dials.len());
}

//! Ten nodes grow a tree, lose a relay, and repair the tree, with nothing but [`Gossip`] and [`Tree`].
//!
//! ```sh
//! cargo run -p banyan-tree --example grow_and_repair
//! ```
//!
//! Both are state machines without IO. Here the network is a queue, the clock is a variable, and data streams carry no objects.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{self as gossip, Ed25519Keys, Gossip, LocalPeer, MeshName, PeerId, Row, TrackName};
use banyan_tree::{Config, Context, Event, Input, Links, Output, SlotPool, State, Tree};

const NODES: u8 = 10;
/// The number of children that each node can feed.
const CAPACITY: u16 = 2;
/// The time that every message takes.
const TICK: Duration = Duration::from_millis(1);

fn main() {
    let mut mesh = Mesh::new();
    let origin = mesh.peer(0);

    println!("node 0 publishes, and the others subscribe one after the other");
    mesh.queue.push_back((origin, Arrival::Tree(Input::Publish { epoch: 1 })));
    for number in 1..NODES {
        mesh.queue.push_back((mesh.peer(number), Arrival::Tree(Input::Subscribe)));
        mesh.run_for(Duration::from_millis(500));
    }
    assert_eq!(mesh.print_subtree(origin), usize::from(NODES), "every node is in the tree");

    let children = mesh.nodes[&origin].tree.children().map(|(child, _)| child);
    let relay = children.max_by_key(|child| mesh.nodes[child].tree.height()).expect("the origin has children");
    assert!(mesh.nodes[&relay].tree.height() > 0, "the relay leaves orphans");
    println!("\nnode {} dies", mesh.nodes[&relay].number);
    mesh.kill(relay);
    mesh.run_for(Duration::from_secs(2));
    assert_eq!(mesh.print_subtree(origin), usize::from(NODES) - 1, "every living node is in the tree again");
}

/// An input for one of the two machines of a node.
enum Arrival {
    Gossip(Box<gossip::Input>),
    Tree(Input),
}

/// The messages on their way, each with its recipient.
type Queue = VecDeque<(PeerId, Arrival)>;

/// The peers that a node has a link to.
struct Linked(BTreeSet<PeerId>);

impl Links for Linked {
    fn linked(&self, peer: &PeerId) -> bool {
        self.0.contains(peer)
    }

    fn rtt(&self, _peer: &PeerId) -> Option<Duration> {
        Some(2 * TICK)
    }
}

struct Node {
    number: u8,
    me: PeerId,
    gossip: Gossip,
    tree: Tree,
    slots: SlotPool,
    links: Linked,
    /// The revision of the peer table that the tree has been told of.
    seen_revision: u64,
}

impl Node {
    fn new(number: u8, now: Instant) -> Self {
        let keys = Ed25519Keys::from_seed(&[number; 32]);
        let me = keys.peer_id();
        let mut rng = fastrand::Rng::with_seed(number.into());
        let config = gossip::Config::new(MeshName::new("example").expect("a valid name"));
        let track = TrackName::new("demo/clock").expect("a valid name");
        let mut node = Self {
            number,
            me,
            gossip: Gossip::new(LocalPeer { peer: me, incarnation: 1 }, config, Arc::new(keys), rng.fork(), now),
            tree: Tree::new(me, track, Config::default(), rng, now),
            slots: SlotPool::new(CAPACITY),
            links: Linked(BTreeSet::new()),
            seen_revision: 0,
        };
        node.publish_row(now);
        node
    }

    /// Tells the mesh this node's free slots, and its depth and parent in the tree.
    fn publish_row(&mut self, now: Instant) {
        let mut row = Row { capacity: self.slots.capacity(), free: self.slots.free(), ..Row::default() };
        if let Some(entry) = self.tree.entry() {
            row.tracks.insert(self.tree.track().clone(), entry);
        }
        self.gossip.handle_input(now, gossip::Input::Update(row));
    }

    fn handle(&mut self, now: Instant, arrival: Arrival) {
        let mut cx = Context { peers: self.gossip.table(), slots: &mut self.slots, links: &self.links };
        match arrival {
            Arrival::Gossip(input) => self.gossip.handle_input(now, *input),
            Arrival::Tree(input) => self.tree.handle_input(now, &mut cx, input),
        }
    }

    /// Runs the timers that are due, and carries out the outputs of both machines.
    fn poll(&mut self, now: Instant, queue: &mut Queue) {
        if self.gossip.poll_timeout().is_some_and(|at| at <= now) {
            self.gossip.handle_timeout(now);
        }
        if self.tree.poll_timeout().is_some_and(|at| at <= now) {
            let mut cx = Context { peers: self.gossip.table(), slots: &mut self.slots, links: &self.links };
            self.tree.handle_timeout(now, &mut cx);
        }
        if self.seen_revision != self.gossip.table().revision() {
            self.seen_revision = self.gossip.table().revision();
            self.handle(now, Arrival::Tree(Input::TableChanged));
        }
        while let Some(output) = self.tree.poll_output() {
            self.carry_out(now, output, queue);
        }
        while let Some(output) = self.gossip.poll_output() {
            if let gossip::Output::Send { to, message } = output {
                queue.push_back((to, Arrival::Gossip(Box::new(gossip::Input::Message { from: self.me, message }))));
            }
        }
    }

    fn carry_out(&mut self, now: Instant, output: Output, queue: &mut Queue) {
        let peer = self.me;
        let (to, input) = match output {
            Output::Send { to, message } => (to, Input::Message { from: peer, message }),
            // A data stream opens in two steps: the child presents its ticket, and the parent serves it.
            Output::Open { parent, ticket, .. } => (parent, Input::ChildOpened { peer, ticket }),
            Output::Serve { child, ticket } => (child, Input::ParentOpened { peer, ticket }),
            Output::Close { parent, ticket, .. } => (parent, Input::ChildClosed { peer, ticket }),
            Output::Reject { child, ticket } | Output::Drop { child, ticket } => {
                (child, Input::ParentClosed { peer, ticket })
            }
            // All living nodes are linked already.
            Output::Connect { peer: dead } => (peer, Input::ConnectFailed { peer: dead }),
            Output::RowChanged => return self.publish_row(now),
            Output::Event(Event::Attached { depth, reason, took, .. }) => {
                return println!("  node {} is at depth {depth} after {took:?} ({reason})", self.number);
            }
            Output::Event(_) | Output::Defer { .. } | Output::Left => return,
        };
        queue.push_back((to, Arrival::Tree(input)));
    }
}

struct Mesh {
    now: Instant,
    nodes: BTreeMap<PeerId, Node>,
    queue: Queue,
}

impl Mesh {
    /// Nodes that all have links to each other.
    fn new() -> Self {
        let now = Instant::now();
        let mut nodes: BTreeMap<_, _> =
            (0..NODES).map(|number| Node::new(number, now)).map(|node| (node.me, node)).collect();
        let peers: Vec<PeerId> = nodes.keys().copied().collect();
        for node in nodes.values_mut() {
            for &peer in &peers {
                if peer != node.me {
                    node.links.0.insert(peer);
                    node.handle(now, Arrival::Gossip(Box::new(gossip::Input::LinkUp { peer })));
                }
            }
        }
        Self { now, nodes, queue: Queue::new() }
    }

    fn peer(&self, number: u8) -> PeerId {
        self.nodes.values().find(|node| node.number == number).expect("a living node").me
    }

    fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.now += TICK;
            for (to, arrival) in std::mem::take(&mut self.queue) {
                if let Some(node) = self.nodes.get_mut(&to) {
                    node.handle(self.now, arrival);
                }
            }
            for node in self.nodes.values_mut() {
                node.poll(self.now, &mut self.queue);
            }
        }
    }

    /// Removes a node without a goodbye. The others see their links to it break.
    fn kill(&mut self, peer: PeerId) {
        self.nodes.remove(&peer);
        for node in self.nodes.values_mut() {
            node.links.0.remove(&peer);
            node.handle(self.now, Arrival::Gossip(Box::new(gossip::Input::LinkDown { peer, graceful: false })));
            node.handle(self.now, Arrival::Tree(Input::LinkDown { peer }));
        }
    }

    /// Prints the subtree of `peer`, and returns the number of its nodes.
    fn print_subtree(&self, peer: PeerId) -> usize {
        let node = &self.nodes[&peer];
        assert!(matches!(node.tree.state(), State::Origin | State::Attached), "node {} is fed", node.number);
        println!("{}{}", "    ".repeat(node.tree.root_path().len()), node.number);
        1 + node.tree.children().map(|(child, _)| self.print_subtree(child)).sum::<usize>()
    }
}

#[test]
fn the_tree_grows_and_is_repaired() {
    main();
}

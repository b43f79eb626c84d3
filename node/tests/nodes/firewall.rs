//! Connections that a firewall forgets, while the link between the same nodes lives on.

use std::{
    io::{Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use banyan_node::{Node, views::Event};
use banyan_testkit::{asynchronous::within, reserve_socket};

use crate::kit::{attached, builder, publish, receive_all, subscribe};

/// A TCP proxy that can drop the bytes of its oldest connections without closing them.
struct Firewall {
    address: SocketAddr,
    /// The number of connections so far.
    accepted: Arc<AtomicUsize>,
    /// The connections below this number are forgotten.
    forgotten: Arc<AtomicUsize>,
}

impl Firewall {
    fn before(target: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let address = listener.local_addr().expect("it is bound");
        let firewall = Self { address, accepted: Arc::default(), forgotten: Arc::default() };
        let (accepted, forgotten) = (Arc::clone(&firewall.accepted), Arc::clone(&firewall.forgotten));
        thread::spawn(move || {
            for outer in listener.incoming().flatten() {
                let Ok(inner) = TcpStream::connect(target) else { continue };
                let number = accepted.fetch_add(1, Ordering::SeqCst);
                for (from, to) in [(&outer, &inner), (&inner, &outer)] {
                    let (from, to) = (from.try_clone().expect("a handle"), to.try_clone().expect("a handle"));
                    let forgotten = Arc::clone(&forgotten);
                    thread::spawn(move || pass(from, to, || number < forgotten.load(Ordering::SeqCst)));
                }
            }
        });
        firewall
    }

    fn connections(&self) -> usize {
        self.accepted.load(Ordering::SeqCst)
    }

    fn forget(&self, connections: usize) {
        self.forgotten.store(connections, Ordering::SeqCst);
    }
}

fn pass(mut from: TcpStream, mut to: TcpStream, is_forgotten: impl Fn() -> bool) {
    let mut buffer = [0; 4096];
    let _ = to.set_nodelay(true);
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        if !is_forgotten() && to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    if !is_forgotten() {
        let _ = to.shutdown(Shutdown::Both);
    }
}

/// A node that advertises the address of a firewall, and its own address. Peers that join at the latter have their link
/// beside the firewall, and their data connections through it.
async fn behind_firewall() -> (Node, String, Firewall) {
    let own = reserve_socket();
    let firewall = Firewall::before(own);
    let node = Node::builder().mdns(false).listen(own.to_string()).advertise(firewall.address.to_string());
    (node.max_links(0).start().await.expect("starts"), own.to_string(), firewall)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forgotten_data_connection_is_replaced_and_nothing_is_lost() {
    let (origin, address, firewall) = behind_firewall().await;
    let child = builder().bootstrap(address).max_links(0).start().await.expect("starts");
    let mut subscriber = subscribe(&child, "alerts").await;
    let mut publisher = publish(&origin, "alerts").await;
    attached(&origin, "alerts", 2).await;
    publisher.send("before".into()).await.expect("sends");
    let forgotten = firewall.connections();
    assert!(forgotten > 0, "the data connection passes the firewall");
    firewall.forget(forgotten);
    publisher.send("after".into()).await.expect("sends");
    let finished = tokio::spawn(publisher.finish());
    assert_eq!(receive_all(&mut subscriber).await, ["before", "after"]);
    assert!(firewall.connections() > forgotten);
    finished.await.expect("it runs").expect("finishes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_parent_behind_a_forgotten_connection_is_not_blamed() {
    let (origin, address, firewall) = behind_firewall().await;
    let leaf = builder().bootstrap(address.clone()).max_links(0).capacity(0).start().await.expect("starts");
    let mut subscriber = subscribe(&leaf, "feed").await;
    let mut publisher = publish(&origin, "feed").await;
    attached(&origin, "feed", 2).await;
    let of_leaf = firewall.connections();
    let other = builder().bootstrap(address).max_links(0).start().await.expect("starts");
    let mut at_other = subscribe(&other, "feed").await;
    tokio::spawn(async move { receive_all(&mut at_other).await });
    tokio::spawn(async move { receive_all(&mut subscriber).await });
    attached(&leaf, "feed", 3).await;
    tokio::spawn(async move {
        while publisher.send("object".into()).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    let mut events = leaf.events();
    firewall.forget(of_leaf);
    loop {
        if let Event::ParentLost { reason, .. } = within("the loss", events.next()).await.expect("runs").event {
            return assert_ne!(reason, "withheld");
        }
    }
}

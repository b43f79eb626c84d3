//! Ports that belong to one test for as long as the test program runs.
//!
//! A port that the system has chosen goes back to the system when its node stops, and may then be given to another test. The
//! peers of the stopped node keep dialling it, and so the meshes of two tests would meet. The ports of this module lie below
//! those that systems choose, and each is given out once.

use std::{
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    ops::Range,
    sync::Mutex,
};

use tokio::net::TcpSocket;

/// Above Banyan's default port, and below the ephemeral ports of Linux, macOS and Windows.
const PORTS: Range<u16> = 23_000..32_700;
/// A test program claims so many ports at a time, which keeps its number of open files low.
const BLOCK_PORTS: u16 = 100;

/// The ports of this process.
struct Claims {
    /// A socket on the first port of each block. It tells other test programs that the block is taken, until this one ends.
    markers: Vec<UdpSocket>,
    unused: Range<u16>,
}

impl Claims {
    fn claim_block(&mut self) {
        let mut blocks: Vec<u16> = PORTS.step_by(BLOCK_PORTS.into()).collect();
        // The nodes of a test program that was killed a moment ago may still be running.
        fastrand::shuffle(&mut blocks);
        for first in blocks {
            if let Ok(marker) = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) {
                self.markers.push(marker);
                self.unused = first + 1..first + BLOCK_PORTS;
                return;
            }
        }
        // Thousands of seeds use up all ports. The tests that had the oldest block have ended long ago.
        assert!(!self.markers.is_empty(), "other programs have taken all ports in {PORTS:?}");
        let first = self.markers[0].local_addr().expect("it is bound").port();
        self.markers.rotate_left(1);
        self.unused = first + 1..first + BLOCK_PORTS;
    }
}

/// A port on which nothing listens, and which no other test will get.
pub fn reserve_port() -> u16 {
    static CLAIMS: Mutex<Claims> = Mutex::new(Claims { markers: Vec::new(), unused: 0..0 });
    let mut claims = CLAIMS.lock().expect("no test has run out of ports");
    for _ in PORTS {
        match claims.unused.next() {
            Some(port) if is_free(port) => return port,
            Some(_) => {}
            None => claims.claim_block(),
        }
    }
    panic!("no port in {PORTS:?} is free");
}

/// A [reserved port](reserve_port) on the loopback interface.
pub fn reserve_socket() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, reserve_port()).into()
}

/// A [reserved port](reserve_port) as the address at which a node listens.
pub fn listen_address() -> String {
    format!("/ip4/127.0.0.1/tcp/{}", reserve_port())
}

fn is_free(port: u16) -> bool {
    // A trial listener could outlive this call, in a process that another thread is starting at this moment. A TCP socket that
    // does not listen is no obstacle to the node that binds the port next.
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let trial = TcpSocket::new_v4().and_then(|socket| {
        socket.set_reuseaddr(cfg!(unix))?;
        socket.bind(address)
    });
    trial.is_ok()
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, net::TcpListener};

    use super::*;

    #[test]
    fn no_port_is_given_twice_or_while_it_is_in_use() {
        let first = reserve_port();
        let _occupant = TcpListener::bind((Ipv4Addr::LOCALHOST, first + 1));
        let ports: BTreeSet<u16> = (0..250).map(|_| reserve_port()).collect();
        assert_eq!(ports.len(), 250);
        assert!(!ports.contains(&first) && !ports.contains(&(first + 1)));
    }
}

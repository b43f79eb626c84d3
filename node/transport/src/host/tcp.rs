//! The TCP transport of libp2p, with two additions.
//!
//! It dials IPv6 link-local addresses with a zone, such as `/ip6zone/eth0/ip6/fe80::1/tcp/4001`, which libp2p does not
//! accept.
//!
//! It also works around lost SYN packets. A saturated network often drops them, and systems retransmit only after a
//! second. A second connection is started sooner, and the first to succeed is used.

use std::{
    io,
    net::{IpAddr, SocketAddr, SocketAddrV6},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures::future::{BoxFuture, FutureExt, select_ok};
use libp2p::{
    Multiaddr, Transport,
    core::transport::{DialOpts, ListenerId, PortUse, TransportError, TransportEvent},
    tcp::{
        Config,
        tokio::{TcpStream, Transport as Inner},
    },
};
use tokio::time::timeout;

use super::{
    interfaces,
    resolve::{AddressParts, Name},
    transport::DIAL_TIMEOUT,
};

/// A second connection is started if the first is not established after this time.
const SECOND_CONNECT_DELAY: Duration = Duration::from_millis(300);

/// The TCP transport, with support for zones and a staggered second connection attempt.
pub(super) struct Tcp(Inner);

impl Tcp {
    pub(super) fn new() -> Self {
        Self(Inner::new(Config::new().nodelay(true)))
    }
}

/// Races two connection attempts, and returns the first to succeed. `second` starts only if `first` is still pending
/// after `SECOND_CONNECT_DELAY`.
async fn first_established<T>(
    mut first: BoxFuture<'static, io::Result<T>>,
    second: BoxFuture<'static, io::Result<T>>,
) -> io::Result<T> {
    match timeout(SECOND_CONNECT_DELAY, &mut first).await {
        Ok(done) => done,
        Err(_) => select_ok([first, second]).await.map(|(stands, _)| stands),
    }
}

/// Fails a connection that is not established after [`DIAL_TIMEOUT`].
async fn with_dial_timeout<T>(connect: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(DIAL_TIMEOUT, connect).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// The socket address for an address with a zone. `None` if it has no zone.
fn zoned(address: &Multiaddr) -> Option<io::Result<SocketAddr>> {
    let Ok(AddressParts { host: Name::Ip(IpAddr::V6(ip)), zone: Some(zone), port, quic: false, .. }) =
        AddressParts::of(address)
    else {
        return None;
    };
    let missing = || io::Error::new(io::ErrorKind::AddrNotAvailable, format!("there is no interface {zone}"));
    let index = interfaces::index_of(&zone).ok_or_else(missing);
    Some(index.map(|index| SocketAddrV6::new(ip, port, 0, index).into()))
}

impl Transport for Tcp {
    type Output = TcpStream;
    type Error = io::Error;
    type ListenerUpgrade = <Inner as Transport>::ListenerUpgrade;
    type Dial = BoxFuture<'static, io::Result<TcpStream>>;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<io::Error>> {
        self.0.listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.0.remove_listener(id)
    }

    fn dial(&mut self, address: Multiaddr, options: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        let Some(to) = zoned(&address) else {
            let first = self.0.dial(address.clone(), options)?.boxed();
            // Use a new local port: two connections cannot share the same address and port pairs.
            let second = self.0.dial(address, DialOpts { port_use: PortUse::New, ..options })?.boxed();
            return Ok(with_dial_timeout(first_established(first, second)).boxed());
        };
        let connect = async move {
            let socket = tokio::net::TcpStream::connect(to?).await?;
            socket.set_nodelay(true)?;
            Ok(TcpStream(socket))
        };
        Ok(with_dial_timeout(connect).boxed())
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Pin::new(&mut self.0).poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::{pending, ready};
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_begun_again_only_while_nothing_is_heard() {
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let never = || async { panic!("it is begun") }.boxed();
        assert_eq!(first_established(ready(Ok(1)).boxed(), never()).await.expect("it stands"), 1);
        assert!(first_established::<u8>(ready(Err(refused())).boxed(), never()).await.is_err());
        assert_eq!(first_established(pending().boxed(), ready(Ok(2)).boxed()).await.expect("it stands"), 2);
        // The first may still be the one that answers.
        let late = sleep(2 * SECOND_CONNECT_DELAY).map(|()| Ok(1)).boxed();
        assert_eq!(first_established(late, ready(Err(refused())).boxed()).await.expect("it stands"), 1);
    }
}

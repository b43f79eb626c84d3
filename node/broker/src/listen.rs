//! The settings of one port, and its sockets.

use std::{
    fmt, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    str::FromStr,
};

use banyan_mqtt::Exemptions;
use banyan_system::logging;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket};

use super::MqttListenError;

/// Connections that may wait to be accepted.
const BACKLOG: u32 = 1024;

/// A port. As text it is `ADDRESS:PORT`, and any of the words `tls`, `websocket`, `anonymous`, `no-password` and `no-acl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listen {
    /// The addresses to listen on.
    pub host: Host,
    /// The port's number.
    pub port: u16,
    /// Whether clients speak TLS.
    pub is_tls: bool,
    /// Whether clients may speak WebSocket too. Any page on the web can then reach the port through a browser.
    pub takes_websocket: bool,
    /// What the port does not check.
    pub exemptions: Exemptions,
}

/// The addresses of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Host {
    /// `*`: all addresses of IPv4, and of IPv6 if the machine has it.
    Any,
    /// `localhost`: the loopback addresses of both.
    Loopback,
    /// This address, in its own family only.
    Only(IpAddr),
    /// This address as the system binds it: on Linux `[::]` takes IPv4 too.
    System(SocketAddr),
}

impl Listen {
    /// A port of `--mqtt`, `--mqtt-websocket` or `--mqtt-tls`.
    pub const fn at(address: SocketAddr, is_tls: bool) -> Self {
        Self {
            host: Host::System(address),
            port: address.port(),
            is_tls,
            takes_websocket: true,
            exemptions: Exemptions::NONE,
        }
    }

    /// Opens the sockets, each with its address.
    pub(super) async fn bind(&self) -> Result<Vec<(TcpListener, SocketAddr)>, MqttListenError> {
        let (first, second): (IpAddr, Option<Ipv6Addr>) = match self.host {
            Host::System(address) => return Ok(vec![bound(TcpListener::bind(address).await, address)?]),
            Host::Only(address) => (address, None),
            Host::Any => (Ipv4Addr::UNSPECIFIED.into(), Some(Ipv6Addr::UNSPECIFIED)),
            Host::Loopback => (Ipv4Addr::LOCALHOST.into(), Some(Ipv6Addr::LOCALHOST)),
        };
        let address = SocketAddr::new(first, self.port);
        let mut sockets = vec![bound(bind_one_family(address), address)?];
        if let Some(second) = second {
            let address = SocketAddr::new(second.into(), sockets[0].1.port());
            match bound(bind_one_family(address), address) {
                Ok(socket) => sockets.push(socket),
                Err(error) if error.source.kind() == io::ErrorKind::AddrInUse => return Err(error),
                Err(error) => logging::info!("MQTT: no IPv6: {error}"),
            }
        }
        Ok(sockets)
    }
}

fn bound(result: io::Result<TcpListener>, address: SocketAddr) -> Result<(TcpListener, SocketAddr), MqttListenError> {
    let failed = |source| MqttListenError { address, source };
    let listener = result.map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    Ok((listener, address))
}

fn bind_one_family(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if address.is_ipv6() {
        SockRef::from(&socket).set_only_v6(true)?;
    }
    // On Windows the option would let another program take the port.
    socket.set_reuseaddr(!cfg!(windows))?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

impl FromStr for Listen {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const ADDRESS: &str = "begin with an address, as in *:1883, localhost:1883, 10.0.0.2:1883 or [::]:1883";
        let mut words = text.split_whitespace();
        let (host, port) = words.next().and_then(|address| address.rsplit_once(':')).ok_or(ADDRESS)?;
        let host = match host {
            "*" => Host::Any,
            "localhost" => Host::Loopback,
            address => Host::Only(format!("{address}:0").parse::<SocketAddr>().map_err(|_| ADDRESS)?.ip()),
        };
        let port = port.parse().map_err(|_| ADDRESS)?;
        let mut listen = Self { host, port, is_tls: false, takes_websocket: false, exemptions: Exemptions::NONE };
        for word in words {
            match word {
                "tls" => listen.is_tls = true,
                "websocket" => listen.takes_websocket = true,
                "anonymous" => listen.exemptions.anonymous = true,
                "no-password" => listen.exemptions.no_password = true,
                "no-acl" => listen.exemptions.no_acl = true,
                _ => {
                    return Err(
                        "only the words tls, websocket, anonymous, no-password and no-acl may follow the address",
                    );
                }
            }
        }
        Ok(listen)
    }
}

impl fmt::Display for Listen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host {
            Host::Any => write!(f, "*:{}", self.port)?,
            Host::Loopback => write!(f, "localhost:{}", self.port)?,
            Host::Only(address) => write!(f, "{}", SocketAddr::new(address, self.port))?,
            Host::System(address) => write!(f, "{address}")?,
        }
        for (word, is_set) in [
            ("tls", self.is_tls),
            ("websocket", self.takes_websocket),
            ("anonymous", self.exemptions.anonymous),
            ("no-password", self.exemptions.no_password),
            ("no-acl", self.exemptions.no_acl),
        ] {
            if is_set {
                write!(f, " {word}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_reads_as_it_is_written() {
        for text in ["*:1883", "localhost:1 anonymous", "[::]:8883 tls websocket", "10.0.0.2:0 tls no-password no-acl"]
        {
            assert_eq!(text.parse::<Listen>().map(|listen| listen.to_string()), Ok(text.to_owned()));
        }
        for text in ["", "1883", "broker:1883", "::1:1883", "*:65536", "*:1883 open"] {
            assert!(text.parse::<Listen>().is_err(), "{text}");
        }
    }
}

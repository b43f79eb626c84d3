//! The options of `banyan run`. Each is also a [setting](crate::cli::config).

use std::{net::SocketAddr, num::NonZeroU64, path::PathBuf, time::Duration};

use banyan_api::query;
use banyan_gossip::{Label, name::InvalidName};
use banyan_library::push::Accept;
use banyan_system::platform::folders;
use banyan_tree::Rule;
use clap::{Args, ValueEnum};

use crate::cli::{
    args::{NodeSelector, Secret, path, secret},
    control,
    log::{self, LogFormat},
};

// The headings of `--help`.
const MESH: &str = "Mesh";
const TRACKS: &str = "Tracks";
const LIBRARY: &str = "Files and packages";
const HTTP: &str = "Web UI, HTTP API and metrics";
#[cfg(feature = "mqtt")]
const MQTT: &str = "MQTT";
const LOG: &str = "Logging";

#[derive(Debug, Args)]
#[command(after_help = RUN_EXAMPLES)]
pub(crate) struct Run {
    #[command(flatten)]
    pub(crate) at: NodeSelector,
    #[arg(
        long, value_name = "FILE", value_parser = path(),
        help = format!("The configuration file [default: {}, if it exists]", folders::SETTINGS)
    )]
    pub(crate) config: Option<PathBuf>,
    /// This node's display name: A-Z a-z 0-9 _ - [default: the host name]
    #[arg(long, value_parser = parse_label)]
    pub(crate) label: Option<Label>,
    /// A tag that describes this node to the others; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = control::parse_tag)]
    pub(crate) tag: Vec<(String, String)>,
    /// This node's building, rack or zone; each track or package is sent into a site only once [default: the node's
    /// subnet]
    #[arg(long, value_name = "NAME", value_parser = parse_site, help_heading = MESH)]
    pub(crate) site: Option<String>,
    /// Do not infer this node's site from round-trip times
    #[arg(long, help_heading = MESH)]
    pub(crate) no_site_learning: bool,
    /// An access rule for a track or topic, or for a prefix: "cam/*: publish=WHO subscribe=WHO". WHO is all, none, or a
    /// comma-separated list of peer ids, tag:KEY and tag:KEY=VALUE. May be repeated; the first matching rule applies
    /// [default: allow all]
    #[arg(long, value_name = "RULE", help_heading = MESH)]
    pub(crate) rule: Vec<Rule>,
    /// A group, by name or number, whose members may use tracks, topics and requests through the socket [default: only
    /// the node's user]
    #[arg(long, value_name = "GROUP")]
    pub(crate) socket_group: Option<String>,
    /// Let everyone use these ports without a password. Otherwise a port that has none serves only the node's user and
    /// root, on loopback; may be repeated
    #[arg(long, value_name = "PROTOCOL", value_delimiter = ',', ignore_case = true)]
    pub(crate) anonymous: Vec<Protocol>,
    /// The directory for the node's identity and state [default: ~/.local/state/banyan/MESH]
    #[arg(long, value_name = "DIR", value_parser = path())]
    pub(crate) data_dir: Option<PathBuf>,
    /// Address to listen on, may be repeated [default: port 22692 on all interfaces, TCP and QUIC, or the next free one]
    #[arg(long, value_name = "MULTIADDR", value_delimiter = ',', help_heading = MESH)]
    pub(crate) listen: Vec<String>,
    /// The address at which other nodes reach this one, for example behind port forwarding: multiaddr or host:port; may
    /// be repeated [default: the listen addresses, and those that peers observe]
    #[arg(long, value_name = "ADDR", value_delimiter = ',', help_heading = MESH)]
    pub(crate) advertise: Vec<String>,
    /// The address of a node to join through: multiaddr or host:port; may be repeated
    #[arg(long, value_name = "ADDR", value_delimiter = ',', help_heading = MESH)]
    pub(crate) bootstrap: Vec<String>,
    /// The mesh key file. Its keys replace those of the node whenever the file changes [default: the systemd credential
    /// mesh.key; a node without a key generates one]
    #[arg(long, value_name = "FILE", conflicts_with = "key", value_parser = path(), help_heading = MESH)]
    pub(crate) key_file: Option<PathBuf>,
    /// The mesh key itself. Set it in the environment, since other users can read a command line
    #[arg(long, hide = true, value_parser = secret)]
    pub(crate) key: Option<Secret>,
    /// Join a mesh with a token from `banyan invite`. It is needed once, and again if the node misses a key change. If
    /// that mesh has a name, use --mesh NAME from then on
    #[arg(long, value_name = "TOKEN", value_parser = secret, help_heading = MESH)]
    pub(crate) join: Option<Secret>,
    /// Run without a mesh key, so that anyone who can reach the node can join, read and publish
    #[arg(long, conflicts_with_all = ["key", "key_file"], help_heading = MESH)]
    pub(crate) open: bool,
    /// Do not discover nodes by multicast DNS
    #[arg(long, help_heading = MESH)]
    pub(crate) no_mdns: bool,
    /// The maximum number of children to relay to (slots), across all tracks; 0 never relays
    #[arg(long, value_name = "N", help_heading = TRACKS)]
    pub(crate) capacity: Option<u16>,
    /// This node's upload bandwidth in bits per second: 800kbit, 20mbit, 2.5gbit [default: measured while the link is idle]
    #[arg(long, value_name = "RATE", value_parser = parse_uplink, help_heading = TRACKS)]
    pub(crate) uplink: Option<NonZeroU64>,
    /// Do not measure this node's link, and refuse the probes of other nodes. For metered links
    #[arg(long, help_heading = TRACKS)]
    pub(crate) no_probes: bool,
    /// Whether to relay for others: tracks that this node does not subscribe to, when nodes find no free slot, and
    /// connections between nodes that cannot reach each other
    #[arg(long, value_name = "POLICY", default_value = "when-asked", ignore_case = true, help_heading = TRACKS)]
    pub(crate) relay: Relay,
    /// The maximum number of direct children for tracks published on this node [default: 30]
    #[arg(long, value_name = "N", help_heading = TRACKS)]
    pub(crate) root_slots: Option<u16>,
    /// The maximum depth of a relay tree [default: 250]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=250), help_heading = TRACKS)]
    pub(crate) max_depth: Option<u8>,
    /// How far a subscriber of a live track may fall behind before it skips to the newest key frame or object: 2s, 500ms [default: 2s]
    #[arg(long, value_name = "TIME", value_parser = query::parse_timeout, help_heading = TRACKS)]
    pub(crate) max_delay: Option<Duration>,
    /// The number of links to random peers, in addition to those that trees need [default: 6]
    #[arg(long, value_name = "N", help_heading = MESH)]
    pub(crate) max_links: Option<u16>,
    /// Have all nodes forget a peer that has been dead for this long, as `banyan forget` does: 10m, 2h [default: never]
    #[arg(long, value_name = "TIME", value_parser = query::parse_timeout, help_heading = MESH)]
    pub(crate) forget_after: Option<Duration>,
    /// A folder to share, whose sub-folders are packages; may be repeated. Downloads go into the first one
    #[arg(long, value_name = "DIR", value_parser = path(), help_heading = LIBRARY)]
    pub(crate) library: Vec<PathBuf>,
    /// Offer only this package to other nodes, by name or id; may be repeated [default: all shared packages]
    #[arg(long, value_name = "PACKAGE", help_heading = LIBRARY)]
    pub(crate) library_allow: Vec<String>,
    /// Which peers may send or push files to this node: all, none, or a peer id; may be repeated [default: none]
    #[arg(long, value_name = "PEER", value_delimiter = ',', help_heading = LIBRARY)]
    pub(crate) library_accept: Vec<Accept>,
    /// A folder in which single files from `banyan send` appear under their own names; requires --library
    #[arg(long, value_name = "DIR", value_parser = path(), help_heading = LIBRARY)]
    pub(crate) library_inbox: Option<PathBuf>,
    /// A program to run after a transfer or push has arrived; its argument is the folder that was updated
    #[arg(long, value_name = "PROGRAM", value_parser = path(), help_heading = LIBRARY)]
    pub(crate) library_on_arrival: Option<PathBuf>,
    /// Serve the web UI, metrics and a read-only API on this TCP address: 127.0.0.1:PORT
    #[arg(long, value_name = "IP:PORT", value_parser = parse_http, help_heading = HTTP)]
    pub(crate) http: Option<SocketAddr>,
    /// An additional host name under which browsers and Prometheus may reach --http; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',', help_heading = HTTP)]
    pub(crate) http_host: Vec<String>,
    /// A web origin whose pages may play and read tracks from --http, and use a token (CORS):
    /// `https://intranet.example`, or * for all; may be repeated
    #[arg(long, value_name = "SITE", value_delimiter = ',', value_parser = banyan_api::cors::parse_origin, help_heading = HTTP)]
    pub(crate) http_origin: Vec<String>,
    /// The password for --http, given by HTTP Basic authentication with any user name, or as ?key=PASSWORD in the URL.
    /// Set it in the environment or a file [default: none, and only the node's user is served]
    #[arg(long, value_name = "PASSWORD", value_parser = secret, help_heading = HTTP)]
    pub(crate) http_password: Option<Secret>,
    /// A file of tokens that let programs use tracks, topics and requests through --http: one token per line,
    /// optionally followed by read-only. Every request then needs a token or the password
    #[arg(long, value_name = "FILE", value_parser = path(), help_heading = HTTP)]
    pub(crate) http_token_file: Option<PathBuf>,
    /// Serve only /metrics, /livez and /readyz on this TCP address, without a password: 0.0.0.0:9464
    #[arg(long, value_name = "IP:PORT", value_parser = parse_http, help_heading = HTTP)]
    pub(crate) metrics: Option<SocketAddr>,
    /// Serve MQTT clients on this address, by TCP and WebSocket; they read and write the topics of the whole mesh: 127.0.0.1:1883
    #[cfg(feature = "mqtt")]
    #[arg(long, value_name = "IP:PORT", value_parser = super::mqtt::parse_mqtt, help_heading = MQTT)]
    pub(crate) mqtt: Option<SocketAddr>,
    /// A password for all MQTT clients; any user name works. Set it in the environment or a file [default: none,
    /// and only the node's user is served]
    #[cfg(feature = "mqtt")]
    #[arg(long, value_name = "PASSWORD", value_parser = secret, help_heading = MQTT)]
    pub(crate) mqtt_password: Option<Secret>,
    #[cfg(feature = "mqtt")]
    #[command(flatten, next_help_heading = MQTT)]
    pub(crate) mqtt_more: super::mqtt::MqttArgs,
    #[command(flatten, next_help_heading = "Topics")]
    pub(crate) topics: super::topics::TopicArgs,
    #[command(flatten, next_help_heading = "Log files")]
    pub(crate) log_files: super::logs::LogArgs,
    // Without the feature there are no such flags, so all of video stays off.
    #[cfg_attr(feature = "video", command(flatten, next_help_heading = "Video"))]
    #[cfg_attr(not(feature = "video"), arg(skip))]
    pub(crate) video: super::video::VideoArgs,
    /// The log level or filter: error, warn, info, debug, trace, or target=level,… [default: info for Banyan, warn for
    /// its libraries]
    #[arg(long, value_name = "FILTER", value_parser = log::normalise_filter, help_heading = LOG)]
    pub(crate) log: Option<String>,
    /// The format of the log, which goes to standard error
    #[arg(long, value_name = "FORMAT", default_value = "text", ignore_case = true, help_heading = LOG)]
    pub(crate) log_format: LogFormat,
    /// Leave the mesh when standard input ends
    #[arg(long, hide = true)]
    pub(crate) exit_with_stdin: bool,
}

/// The ports that `--anonymous` can name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Protocol {
    Http,
    Rtsp,
    Rtmp,
    Mqtt,
}

/// [`banyan_gossip::RelayPolicy`] as the command line knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Relay {
    /// Relay only the tracks that this node subscribes to
    Never,
    /// Also relay other tracks when their subscribers have no free slot
    WhenAsked,
    /// Like when-asked, but this node is preferred over nodes with when-asked
    Always,
}

/// Parses `IP:PORT`. A bare port or `localhost:PORT` means 127.0.0.1.
pub(crate) fn parse_http(text: &str) -> Result<SocketAddr, &'static str> {
    let port = text.strip_prefix("localhost:").unwrap_or(text);
    let local = port.parse().map(|port: u16| SocketAddr::from(([127, 0, 0, 1], port)));
    local.or_else(|_| text.parse()).map_err(|_| "write 127.0.0.1:7070, or 0.0.0.0:7070 for other machines too")
}

/// Parses bits per second with a unit, as in `20mbit` or `20 Mbit/s`. Returns bytes per second.
fn parse_uplink(text: &str) -> Result<NonZeroU64, &'static str> {
    let text = text.trim().to_ascii_lowercase();
    let in_unit = |(prefix, factor): (&str, f64)| {
        let number = ["bit", "bit/s", "bps"].iter().find_map(|unit| text.strip_suffix(unit)?.strip_suffix(prefix))?;
        Some(number.trim().parse::<f64>().ok()? * factor)
    };
    let bits = [("k", 1e3), ("m", 1e6), ("g", 1e9)].into_iter().find_map(in_unit);
    let bytes = bits.filter(|bits| (1e4..=1e12).contains(bits)).and_then(|bits| NonZeroU64::new((bits / 8.0) as u64));
    bytes.ok_or("write a rate with its unit, from 10kbit to 1000gbit: 20mbit")
}

fn parse_site(text: &str) -> Result<String, String> {
    banyan_runtime::core::check_site(text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

/// Parses a label. If dots or spaces make it invalid, the error suggests a similar valid label.
fn parse_label(text: &str) -> Result<Label, String> {
    text.parse().map_err(|error: InvalidName| {
        let near = text.replace(['.', ' '], "-");
        let like = Label::new(&near).map(|near| format!("; {near} is")).unwrap_or_default();
        format!("{error}{like}")
    })
}

const RUN_EXAMPLES: &str = "EXAMPLES:
  banyan run                                      start a private mesh, and print how to add machines
  banyan run --join INVITATION                    join the mesh of another machine
  banyan run --open                               join the open mesh of this LAN, as at a LAN party
  banyan run --label kitchen --capacity 4         relay to at most four nodes
  banyan run --listen /ip4/0.0.0.0/tcp/4001       be reachable on a known port
  banyan run --key-file mesh.key --bootstrap a    join by a shared key, without multicast
  banyan run --library ~/library                  share packages, and fetch others into that folder
  banyan run --rule 'cam/*: publish=tag:studio'   restrict publishers; set it on all nodes
  banyan run --http 127.0.0.1:7070                serve the web UI to you, on this machine
  banyan run --mqtt 127.0.0.1:1883                act as the MQTT broker for your programs
  banyan run --logs '/var/log/nginx/*.log'        publish log files, for `banyan subscribe logs/`
  banyan run --mesh lab                           a second mesh on this machine
  banyan run --log debug --log-format json 2>log

SETTINGS:
  Every option can also be set in the environment (--max-links 8 as BANYAN_MAX_LINKS=8; separate
  list items with commas, and rules with semicolons) or in a file (max-links = 8): see
  `banyan config init`. Flags override the environment, which overrides the file. An empty value
  counts as unset. SIGHUP reloads the file. BANYAN_KEY holds a mesh key or the text of a key file,
  BANYAN_JOIN holds an invitation, and BANYAN_CONFIG holds the path of the configuration file.";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_uplink_has_a_unit_and_bounds() {
        let bytes = |text| parse_uplink(text).ok().map(NonZeroU64::get);
        assert_eq!(["20mbit", " 20 Mbit/s", "20Mbps", "0.02gbit"].map(bytes), [Some(2_500_000); 4]);
        assert_eq!(["10kbit", "1000gbit"].map(bytes), [Some(1_250), Some(125_000_000_000)]);
        for text in ["20", "20MB", "9.9kbit", "1001gbit", "-5mbit", "nanmbit", "infgbit", "mbit", ""] {
            assert_eq!(bytes(text), None, "{text:?}");
        }
    }
}

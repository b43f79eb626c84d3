//! The options of `banyan run`. Each is also a [setting](crate::cli::config).

use std::{net::SocketAddr, num::NonZeroU64, path::PathBuf, time::Duration};

use banyan_api::query;
use banyan_gossip::{Label, name::InvalidName};
use banyan_system::platform::folders;
use banyan_tree::Rule;
use clap::{Args, ValueEnum};

use crate::{
    cli::{
        args::{NodeSelector, Secret, path, secret},
        control,
        log::{self, LogFormat},
    },
    library::push::Accept,
};

// The headings of `--help`.
const MESH: &str = "The mesh";
const TRACKS: &str = "Tracks";
const LIBRARY: &str = "Files and packages";
const HTTP: &str = "Pages and metrics";
#[cfg(feature = "mqtt")]
const MQTT: &str = "MQTT";
const LOG: &str = "The log";

#[derive(Debug, Args)]
#[command(after_help = RUN_EXAMPLES)]
pub(crate) struct Run {
    #[command(flatten)]
    pub(crate) at: NodeSelector,
    #[arg(
        long, value_name = "FILE", value_parser = path(),
        help = format!("A file with settings [default: {}, if it is there]", folders::SETTINGS)
    )]
    pub(crate) config: Option<PathBuf>,
    /// This node's display name: A-Z a-z 0-9 _ - [default: the host's name]
    #[arg(long, value_parser = parse_label)]
    pub(crate) label: Option<Label>,
    /// A tag that describes this node to the others; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = control::parse_tag)]
    pub(crate) tag: Vec<(String, String)>,
    /// The building, rack or zone of this node; tracks and packages enter each once [default: its subnet]
    #[arg(long, value_name = "NAME", value_parser = parse_site, help_heading = MESH)]
    pub(crate) site: Option<String>,
    /// Stay in that site, and do not learn another from delays
    #[arg(long, help_heading = MESH)]
    pub(crate) no_site_learning: bool,
    /// Who may publish and who may follow a track or topic, or all whose names begin so: "cam/*: publish=WHO subscribe=WHO", where
    /// WHO is all, none, or peer ids, tag:KEY and tag:KEY=VALUE with commas; may be repeated, the first that matches
    /// decides [default: everybody may]
    #[arg(long, value_name = "RULE", help_heading = MESH)]
    pub(crate) rule: Vec<Rule>,
    /// A group, by name or number, whose members may use tracks, topics and questions on the socket [default: only the node's user]
    #[arg(long, value_name = "GROUP")]
    pub(crate) socket_group: Option<String>,
    /// Where identity and incarnation are kept [default: ~/.local/state/banyan/MESH]
    #[arg(long, value_name = "DIR", value_parser = path())]
    pub(crate) data_dir: Option<PathBuf>,
    /// Address to listen on, may be repeated [default: port 22692 on all interfaces, TCP and QUIC, or the next free one]
    #[arg(long, value_name = "MULTIADDR", value_delimiter = ',', help_heading = MESH)]
    pub(crate) listen: Vec<String>,
    /// Address at which others reach this node, as behind a port mapping: multiaddr or host:port, may be repeated [default:
    /// those that it listens on, and where peers see it]
    #[arg(long, value_name = "ADDR", value_delimiter = ',', help_heading = MESH)]
    pub(crate) advertise: Vec<String>,
    /// A node to join by: multiaddr or host:port, may be repeated
    #[arg(long, value_name = "ADDR", value_delimiter = ',', help_heading = MESH)]
    pub(crate) bootstrap: Vec<String>,
    /// The file of the mesh keys: only who has one of them is admitted [default: the systemd credential mesh.key, or
    /// mesh.key in the data directory, if one is there; else the mesh is open]
    #[arg(long, value_name = "FILE", conflicts_with = "key", value_parser = path(), help_heading = MESH)]
    pub(crate) key_file: Option<PathBuf>,
    /// The mesh key itself; from the environment, since others can read a command line
    #[arg(long, hide = true, value_parser = secret)]
    pub(crate) key: Option<Secret>,
    /// Join the mesh of whoever ran `banyan invite`; needed once, and again if the node has missed a change of the key. If that mesh has a name, use --mesh NAME from then on
    #[arg(long, value_name = "TOKEN", value_parser = secret, help_heading = MESH)]
    pub(crate) join: Option<Secret>,
    /// Do not look for nodes by multicast DNS
    #[arg(long, help_heading = MESH)]
    pub(crate) no_mdns: bool,
    /// How many children to feed at most, over all tracks; 0 never relays
    #[arg(long, value_name = "N", help_heading = TRACKS)]
    pub(crate) capacity: Option<u16>,
    /// What this node can send to the others, in bits a second: 800kbit, 20mbit, 2.5gbit [default: measured when needed]
    #[arg(long, value_name = "RATE", value_parser = parse_uplink, help_heading = TRACKS)]
    pub(crate) uplink: Option<NonZeroU64>,
    /// Whether to relay tracks that this node does not follow, for nodes that find no free slot, and links of nodes that cannot dial each other
    #[arg(long, value_name = "POLICY", default_value = "when-asked", ignore_case = true, help_heading = TRACKS)]
    pub(crate) relay: Relay,
    /// How many peers to feed directly on tracks published here [default: 30]
    #[arg(long, value_name = "N", help_heading = TRACKS)]
    pub(crate) root_slots: Option<u16>,
    /// Deepest level of a tree [default: 250]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=250), help_heading = TRACKS)]
    pub(crate) max_depth: Option<u8>,
    /// How far a subscriber of a live track may fall behind before it skips to the newest key frame or object: 2s, 500ms [default: 2s]
    #[arg(long, value_name = "TIME", value_parser = query::parse_timeout, help_heading = TRACKS)]
    pub(crate) max_delay: Option<Duration>,
    /// Links to random peers beside those that trees need [default: 6]
    #[arg(long, value_name = "N", help_heading = MESH)]
    pub(crate) max_links: Option<u16>,
    /// A folder to share, whose sub-folders are packages; may be repeated. The first takes what is fetched
    #[arg(long, value_name = "DIR", value_parser = path(), help_heading = LIBRARY)]
    pub(crate) library: Vec<PathBuf>,
    /// Offer others only this package, by name or id; may be repeated [default: all that is shared]
    #[arg(long, value_name = "PACKAGE", help_heading = LIBRARY)]
    pub(crate) library_allow: Vec<String>,
    /// From whom packages are taken that others push: all, none, or the id of a peer; may be repeated [default: none]
    #[arg(long, value_name = "PEER", value_delimiter = ',', help_heading = LIBRARY)]
    pub(crate) library_accept: Vec<Accept>,
    /// A folder in which single files that are sent appear under their own names; needs --library
    #[arg(long, value_name = "DIR", value_parser = path(), help_heading = LIBRARY)]
    pub(crate) library_inbox: Option<PathBuf>,
    /// A program to run when something that was sent or pushed is in place; it gets that folder as its argument
    #[arg(long, value_name = "PROGRAM", value_parser = path(), help_heading = LIBRARY)]
    pub(crate) library_on_arrival: Option<PathBuf>,
    /// Show a page for browsers, metrics and the API to read on this TCP address: 127.0.0.1:PORT
    #[arg(long, value_name = "IP:PORT", value_parser = parse_http, help_heading = HTTP)]
    pub(crate) http: Option<SocketAddr>,
    /// A name by which browsers and Prometheus call that address, beside those of this machine; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',', help_heading = HTTP)]
    pub(crate) http_host: Vec<String>,
    /// Another site whose pages may play and read tracks at that address, and use a token, as `https://intranet.example`, or * for all; may be repeated
    #[arg(long, value_name = "SITE", value_delimiter = ',', value_parser = banyan_api::sites::parse_origin, help_heading = HTTP)]
    pub(crate) http_origin: Vec<String>,
    /// The password of those who ask at that address: by HTTP Basic with any user, or as ?key=PASSWORD in the address; best from
    /// the environment or a file, since others can read a command line [default: none]
    #[arg(long, value_name = "PASSWORD", value_parser = secret, help_heading = HTTP)]
    pub(crate) http_password: Option<Secret>,
    /// A file of tokens by which programs use tracks, topics and questions at that address: one in each line, alone or followed by
    /// read-only. The address then answers only who has a token or the password
    #[arg(long, value_name = "FILE", value_parser = path(), help_heading = HTTP)]
    pub(crate) http_token_file: Option<PathBuf>,
    /// Serve only /metrics, /livez and /readyz on this TCP address, without a password: 0.0.0.0:9464
    #[arg(long, value_name = "IP:PORT", value_parser = parse_http, help_heading = HTTP)]
    pub(crate) metrics: Option<SocketAddr>,
    /// Serve MQTT clients on this address, by TCP and WebSocket; they read and write the topics of the whole mesh: 127.0.0.1:1883
    #[cfg(feature = "mqtt")]
    #[arg(long, value_name = "IP:PORT", value_parser = parse_mqtt, help_heading = MQTT)]
    pub(crate) mqtt: Option<SocketAddr>,
    /// A password for all MQTT clients; any user name works. Set it in the environment or a file, since other
    /// users can read a command line [default: none, and only programs on this machine are admitted]
    #[cfg(feature = "mqtt")]
    #[arg(long, value_name = "PASSWORD", value_parser = secret, help_heading = MQTT)]
    pub(crate) mqtt_password: Option<Secret>,
    #[cfg(feature = "mqtt")]
    #[command(flatten, next_help_heading = MQTT)]
    pub(crate) mqtt_more: super::topics::MqttArgs,
    #[command(flatten, next_help_heading = "Topics")]
    pub(crate) topics: super::topics::TopicArgs,
    // Without the feature there are no such flags, so all of video stays off.
    #[cfg_attr(feature = "video", command(flatten, next_help_heading = "Video"))]
    #[cfg_attr(not(feature = "video"), arg(skip))]
    pub(crate) video: super::video::VideoArgs,
    /// What to log: error, warn, info, debug, trace, or target=level,… [default: info of banyan, else warn]
    #[arg(long, value_name = "FILTER", value_parser = log::normalise_filter, help_heading = LOG)]
    pub(crate) log: Option<String>,
    /// How to log, on standard error
    #[arg(long, value_name = "FORMAT", default_value = "text", ignore_case = true, help_heading = LOG)]
    pub(crate) log_format: LogFormat,
    /// Leave the mesh when standard input ends
    #[arg(long, hide = true)]
    pub(crate) exit_with_stdin: bool,
}

/// [`banyan_gossip::RelayPolicy`] as the command line knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Relay {
    /// Relay only the tracks that this node follows
    Never,
    /// Also other tracks, if all slots of their subscribers are taken
    WhenAsked,
    /// The same, and asked before nodes that say when-asked
    Always,
}

/// Parses `IP:PORT`. A bare port or `localhost:PORT` means 127.0.0.1.
pub(crate) fn parse_http(text: &str) -> Result<SocketAddr, &'static str> {
    let port = text.strip_prefix("localhost:").unwrap_or(text);
    let local = port.parse().map(|port: u16| SocketAddr::from(([127, 0, 0, 1], port)));
    local.or_else(|_| text.parse()).map_err(|_| "write 127.0.0.1:7070, or 0.0.0.0:7070 for everybody in reach")
}

/// Parses bits a second with a unit, as in `20mbit` or `20 Mbit/s`. Returns bytes a second.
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

#[cfg(feature = "mqtt")]
pub(super) fn parse_mqtt(text: &str) -> Result<SocketAddr, &'static str> {
    parse_http(text).map_err(|_| "write 127.0.0.1:1883, or 0.0.0.0:1883 for other machines too")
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
  banyan run                                      find the other nodes of this LAN
  banyan run --label kitchen --capacity 4         feed at most four others
  banyan run --listen /ip4/0.0.0.0/tcp/4001       be reachable on a known port
  banyan run --bootstrap machine-a:4001           join where multicast does not pass
  banyan run --library ~/library                  share packages, and fetch others into that folder
  banyan run --rule 'cam/*: publish=tag:studio'   follow no others that publish cam/…; the same on all nodes
  banyan run --http 127.0.0.1:7070                show itself to a browser on this machine
  banyan run --mqtt 127.0.0.1:1883                be the MQTT broker of this machine's programs
  banyan run --mesh lab                           a second mesh on this machine
  banyan run --log debug --log-format json 2>log

SETTINGS:
  Every option may also be set in the environment (--max-links 8 as BANYAN_MAX_LINKS=8, lists with
  commas, rules with semicolons) or in a file (max-links = 8): see `banyan config init`. A flag comes before the environment,
  and that before the file. An empty one counts as not set. On SIGHUP the file is read again.
  BANYAN_KEY holds a mesh key, or the text of a key file; BANYAN_JOIN an invitation; BANYAN_CONFIG names the file.";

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

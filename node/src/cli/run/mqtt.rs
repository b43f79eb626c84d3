//! The settings of the node's MQTT server, and binding its ports.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use banyan_broker::{Mqtt, Settings, files::Files, listen::Listen};
use banyan_mqtt::{Access, Limits};
use banyan_transport::tls::Certificate;
use clap::Args;

use super::{
    args::{Protocol, Run, parse_http},
    topics::{size, time},
};
use crate::{
    cli::args::path,
    client::{Failure, Outcome},
};

#[derive(Debug, Args)]
pub(crate) struct MqttArgs {
    /// An additional address like --mqtt, for clients that expect WebSocket on a separate port: 0.0.0.0:9001
    #[arg(long, value_name = "IP:PORT", value_parser = parse_mqtt)]
    mqtt_websocket: Option<SocketAddr>,
    /// Serve MQTT and WebSocket clients with TLS on this address: 0.0.0.0:8883; may be repeated
    #[arg(long, value_name = "IP:PORT", value_delimiter = ',', value_parser = parse_mqtt)]
    mqtt_tls: Vec<SocketAddr>,
    /// An MQTT listener with its own settings: "*:1883", "[::]:8883 tls websocket", "localhost:1884 no-password
    /// no-acl"; may be repeated
    #[allow(rustdoc::broken_intra_doc_links, reason = "the brackets are those of an IPv6 address")]
    #[arg(long, value_name = "PORT", value_delimiter = ',')]
    mqtt_listen: Vec<Listen>,
    /// The PEM certificate and chain for --mqtt-tls; reloaded when the file changes
    #[arg(long, value_name = "FILE", value_parser = path())]
    mqtt_cert_file: Option<PathBuf>,
    /// The PEM private key of that certificate [default: read from the certificate's file]
    #[arg(long, value_name = "FILE", value_parser = path())]
    mqtt_key_file: Option<PathBuf>,
    /// PEM CA certificates that complete the chain; they are not used to verify clients
    #[arg(long, value_name = "FILE", value_parser = path())]
    mqtt_ca_file: Option<PathBuf>,
    /// A file of MQTT users and passwords, as written by mosquitto_passwd; reloaded when it changes
    #[arg(long, value_name = "FILE", value_parser = path())]
    mqtt_password_file: Option<PathBuf>,
    /// What each MQTT user may read and write, in the format of mosquitto's acl_file; reloaded when it changes
    /// [default: allow all]
    #[arg(long, value_name = "FILE", value_parser = path())]
    mqtt_acl_file: Option<PathBuf>,
    /// The same as --anonymous mqtt: accept clients without a user name or password, from any machine and any web page
    #[arg(long)]
    mqtt_anonymous: bool,
    /// The maximum size of a message from an MQTT client, up to 16MiB [default: 4MiB]
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| size(text, 1, banyan_topics::LARGE_PAYLOAD_BYTES_MAX))]
    mqtt_max_message: Option<usize>,
    /// The maximum number of MQTT sessions on this node, connected or not [default: 4096]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=50_000))]
    mqtt_max_sessions: Option<u32>,
    /// Expire an MQTT session after its client has been disconnected this long: 14d [default: the client's choice,
    /// which may be never]
    #[arg(long, value_name = "TIME", value_parser = time)]
    mqtt_session_expiry: Option<Duration>,
    /// Drop QoS 0 messages that are older than this, unless they are retained [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = |text: &str| time(text).and_then(not_zero))]
    mqtt_qos0_age: Option<Duration>,
    /// Disable MQTT failover between nodes, and store only the retained messages that are published on this node
    #[arg(long)]
    no_mqtt_failover: bool,
}

/// Reads the files that the settings name.
pub(super) fn mqtt_settings(run: &Run) -> Outcome<Settings> {
    let args = &run.mqtt_more;
    let certificate = match (&args.mqtt_cert_file, ports(run).iter().all(|port| !port.is_tls)) {
        (Some(chain), false) => Some(Arc::new(
            Certificate::load(chain, args.mqtt_key_file.as_ref().unwrap_or(chain), args.mqtt_ca_file.as_deref())
                .map_err(|error| {
                    Failure::usage(
                        error.to_string(),
                        "pass mosquitto's certfile as --mqtt-cert-file, and its keyfile as --mqtt-key-file",
                    )
                })?,
        )),
        (None, false) => {
            return Err(Failure::usage("--mqtt-tls needs a certificate", "set --mqtt-cert-file and --mqtt-key-file"));
        }
        (Some(_), true) => {
            return Err(Failure::usage("no port uses --mqtt-cert-file", "add one: --mqtt-tls 0.0.0.0:8883"));
        }
        (None, true) => None,
    };
    let files = Files { passwords: args.mqtt_password_file.clone(), acl: args.mqtt_acl_file.clone(), certificate };
    let (users, acl) = files.read().map_err(|error| {
        Failure::usage(error, "the file must be one that mosquitto reads, and be readable by this user")
    })?;
    let limits = Limits::default();
    let limits = Limits {
        sessions: args.mqtt_max_sessions.map_or(limits.sessions, |sessions| sessions as usize),
        subscriptions: run.topics.settings().config.filters,
        payload_bytes: args.mqtt_max_message.unwrap_or(limits.payload_bytes),
        expiry_s: args.mqtt_session_expiry.map_or(limits.expiry_s, |time| time.as_secs() as u32),
        qos0_age: args.mqtt_qos0_age.unwrap_or(limits.qos0_age),
        ..limits
    };
    let password = run.mqtt_password.as_ref().map(|password| password.0.as_str());
    let has_anonymous_port = args.mqtt_listen.iter().any(|port| port.exemptions.admits_nameless());
    let anonymous = args.mqtt_anonymous || run.anonymous.contains(&Protocol::Mqtt);
    let access = Access { users, anonymous, has_anonymous_port, acl, ..Access::with_password(password) };
    Ok(Settings { access, files, limits, is_alone: args.no_mqtt_failover })
}

/// Binds the MQTT ports; `None` if the settings name none.
pub(super) async fn bind_mqtt(run: &Run) -> Outcome<Option<Mqtt>> {
    let settings = mqtt_settings(run)?;
    let ports = ports(run);
    let Some((first, others)) = ports.split_first() else { return Ok(None) };
    Ok(Some(Mqtt::bind_all(*first, others, settings).await?))
}

fn ports(run: &Run) -> Vec<Listen> {
    let args = &run.mqtt_more;
    let plain = run.mqtt.iter().chain(&args.mqtt_websocket).map(|address| Listen::at(*address, false));
    let tls = args.mqtt_tls.iter().map(|address| Listen::at(*address, true));
    plain.chain(tls).chain(args.mqtt_listen.iter().copied()).collect()
}

fn not_zero(time: Duration) -> Result<Duration, &'static str> {
    if time.is_zero() { Err("a limit of 0 would drop every message; write 10m to deliver all") } else { Ok(time) }
}

pub(super) fn parse_mqtt(text: &str) -> Result<SocketAddr, &'static str> {
    parse_http(text).map_err(|_| "write 127.0.0.1:1883, or 0.0.0.0:1883 for other machines too")
}

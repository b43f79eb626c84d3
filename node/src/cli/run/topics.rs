//! The settings of topics and of the MQTT server.

use std::time::Duration;
#[cfg(feature = "mqtt")]
use std::{net::SocketAddr, path::PathBuf, sync::Arc};

#[cfg(feature = "mqtt")]
use banyan_broker::{Mqtt, Settings, files::Files, listen::Listen};
#[cfg(feature = "mqtt")]
use banyan_mqtt::{
    Limits,
    unstable::{Access, Policy},
};
use banyan_runtime::topics::Settings as TopicSettings;
use banyan_system::text;
use banyan_topics::Config;
#[cfg(feature = "mqtt")]
use banyan_transport::tls::Certificate;
use clap::Args;

#[cfg(feature = "mqtt")]
use super::args::{Run, parse_mqtt};
#[cfg(feature = "mqtt")]
use crate::cli::{
    args::path,
    exit::{Failure, Outcome},
};

/// The memory that is allowed for each of `--topics-max-values`, in bytes.
const VALUE_BYTES: usize = 670;

#[derive(Debug, Args)]
pub(crate) struct TopicArgs {
    /// Most last values that this node stores; they may take 670 bytes each, or 256 MiB in all [default: 400000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=5_000_000))]
    topics_max_values: Option<u32>,
    /// Most filters of all listeners and MQTT clients of this node; set it alike on all nodes [default: 16384]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=250_000))]
    topics_max_filters: Option<u32>,
    /// Memory for the messages that wait for listeners and MQTT sessions [default: 128MiB]
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| size(text, 1 << 20, 2 << 30))]
    topics_queue: Option<usize>,
    /// Write last values to disk only this often, which spares an SD card; a crash loses those of that time, unless another node
    /// has them [default: each before it is acknowledged]
    #[arg(long, value_name = "TIME", value_parser = time)]
    topics_save_interval: Option<Duration>,
}

impl TopicArgs {
    pub(super) fn settings(&self) -> TopicSettings {
        let mut config = Config::default();
        config.values = self.topics_max_values.map_or(config.values, |values| values as usize);
        config.values_bytes = config.values_bytes.max(config.values.saturating_mul(VALUE_BYTES));
        config.filters = self.topics_max_filters.map_or(config.filters, |filters| filters as usize);
        config.queue_bytes = self.topics_queue.unwrap_or(config.queue_bytes);
        TopicSettings { config, save_interval: self.topics_save_interval.filter(|interval| !interval.is_zero()) }
    }
}

#[cfg(feature = "mqtt")]
#[derive(Debug, Args)]
pub(crate) struct MqttArgs {
    /// A further address like that of --mqtt, for clients that expect WebSocket on a port of its own: 0.0.0.0:9001
    #[arg(long, value_name = "IP:PORT", value_parser = parse_mqtt)]
    mqtt_websocket: Option<SocketAddr>,
    /// Serve MQTT and WebSocket clients with TLS on this address: 0.0.0.0:8883; may be repeated
    #[arg(long, value_name = "IP:PORT", value_delimiter = ',', value_parser = parse_mqtt)]
    mqtt_tls: Vec<SocketAddr>,
    /// An MQTT port with settings of its own: "*:1883", "[::]:8883 tls websocket", "localhost:1884 no-password no-acl"; may be repeated
    #[allow(rustdoc::broken_intra_doc_links, reason = "the brackets are those of an IPv6 address")]
    #[arg(long, value_name = "PORT", value_delimiter = ',')]
    mqtt_listen: Vec<Listen>,
    /// The certificate for --mqtt-tls and its chain, in PEM; read again when it changes
    #[arg(long, value_name = "FILE", value_parser = path())]
    mqtt_cert_file: Option<PathBuf>,
    /// The private key of that certificate, in PEM [default: it is in the same file]
    #[arg(long, value_name = "FILE", value_parser = path())]
    mqtt_key_file: Option<PathBuf>,
    /// Certificates of authorities, in PEM, that complete its chain; clients are not checked against them
    #[arg(long, value_name = "FILE", value_parser = path())]
    mqtt_ca_file: Option<PathBuf>,
    /// MQTT users and their passwords, as mosquitto_passwd writes them; read again when it changes
    #[arg(long, value_name = "FILE", value_parser = path())]
    mqtt_password_file: Option<PathBuf>,
    /// What each MQTT user may read and write, as in the acl_file of mosquitto; read again when it changes [default: all]
    #[arg(long, value_name = "FILE", value_parser = path())]
    mqtt_acl_file: Option<PathBuf>,
    /// Admit MQTT clients without a user name and a password, from any machine and any page in a browser
    #[arg(long)]
    mqtt_anonymous: bool,
    /// Largest message of an MQTT client, up to 16MiB [default: 4MiB]
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| size(text, 1, banyan_topics::LARGE_PAYLOAD_BYTES_MAX))]
    mqtt_max_message: Option<usize>,
    /// Most MQTT sessions on this node, connected or not [default: 4096]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=50_000))]
    mqtt_max_sessions: Option<u32>,
    /// End an MQTT session whose client has been away this long: 14d [default: when the client says, which may be never]
    #[arg(long, value_name = "TIME", value_parser = time)]
    mqtt_session_expiry: Option<Duration>,
    /// Deliver no message with QoS 0 that is older than this, unless it is retained [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = |text: &str| time(text).and_then(not_zero))]
    mqtt_qos0_age: Option<Duration>,
    /// Share no MQTT clients with other nodes, and store only the last values that are written here
    #[arg(long)]
    no_mqtt_failover: bool,
}

/// Reads the files that the settings name.
#[cfg(feature = "mqtt")]
pub(super) fn mqtt_settings(run: &Run) -> Outcome<Settings> {
    let args = &run.mqtt_more;
    let certificate = match (&args.mqtt_cert_file, ports(run).iter().all(|port| !port.is_tls)) {
        (Some(chain), false) => Some(Arc::new(
            Certificate::load(chain, args.mqtt_key_file.as_ref().unwrap_or(chain), args.mqtt_ca_file.as_deref())
                .map_err(|error| {
                    Failure::usage(
                        error.to_string(),
                        "name the certfile of mosquitto by --mqtt-cert-file, and its keyfile by --mqtt-key-file",
                    )
                })?,
        )),
        (None, false) => {
            return Err(Failure::usage(
                "--mqtt-tls needs a certificate",
                "name it by --mqtt-cert-file and --mqtt-key-file",
            ));
        }
        (Some(_), true) => {
            return Err(Failure::usage("no port uses --mqtt-cert-file", "name one: --mqtt-tls 0.0.0.0:8883"));
        }
        (None, true) => None,
    };
    let files = Files { passwords: args.mqtt_password_file.clone(), acl: args.mqtt_acl_file.clone(), certificate };
    let (users, acl) = files.read().map_err(|error| {
        Failure::usage(error, "the file must be one that mosquitto reads, and be readable by this user")
    })?;
    let (limits, policy) = (Limits::default(), Policy::default());
    let limits = Limits {
        sessions: args.mqtt_max_sessions.map_or(limits.sessions, |sessions| sessions as usize),
        subscriptions: run.topics.settings().config.filters,
        ..limits
    };
    let policy = Policy {
        payload_bytes: args.mqtt_max_message.unwrap_or(policy.payload_bytes),
        expiry_s: args.mqtt_session_expiry.map_or(policy.expiry_s, |time| time.as_secs() as u32),
        qos0_age: args.mqtt_qos0_age.unwrap_or(policy.qos0_age),
    };
    let password = run.mqtt_password.as_ref().map(|password| password.0.as_str());
    let has_anonymous_port = args.mqtt_listen.iter().any(|port| port.exemptions.admits_nameless());
    let access =
        Access { users, anonymous: args.mqtt_anonymous, has_anonymous_port, acl, ..Access::with_password(password) };
    Ok(Settings { access, files, limits, policy, is_alone: args.no_mqtt_failover })
}

/// Binds the MQTT ports; `None` if the settings name none.
#[cfg(feature = "mqtt")]
pub(super) async fn bind_mqtt(run: &Run) -> Outcome<Option<Mqtt>> {
    let settings = mqtt_settings(run)?;
    let ports = ports(run);
    let Some((first, others)) = ports.split_first() else { return Ok(None) };
    Ok(Some(Mqtt::bind_all(*first, others, settings).await?))
}

#[cfg(feature = "mqtt")]
fn ports(run: &Run) -> Vec<Listen> {
    let args = &run.mqtt_more;
    let plain = run.mqtt.iter().chain(&args.mqtt_websocket).map(|address| Listen::at(*address, false));
    let tls = args.mqtt_tls.iter().map(|address| Listen::at(*address, true));
    plain.chain(tls).chain(args.mqtt_listen.iter().copied()).collect()
}

fn size(text: &str, least: usize, most: usize) -> Result<usize, String> {
    let size =
        text::bytes(text).and_then(|size| usize::try_from(size).ok()).filter(|size| (least..=most).contains(size));
    size.ok_or_else(|| format!("it is {least} to {most} bytes, written as 4096, 64KiB or 16MiB"))
}

fn time(text: &str) -> Result<Duration, &'static str> {
    let time = text::duration(text).filter(|time| *time <= Duration::from_secs(3650 * 86_400));
    time.ok_or("write a time of at most ten years, as in 30s, 10m or 14d")
}

#[cfg(feature = "mqtt")]
fn not_zero(time: Duration) -> Result<Duration, &'static str> {
    if time.is_zero() { Err("every message is older than 0; write 10m to deliver all") } else { Ok(time) }
}

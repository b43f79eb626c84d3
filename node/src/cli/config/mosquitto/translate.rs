//! Turns the options of mosquitto into settings and notes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use banyan_broker::listen::{Host, Listen};
use banyan_topics::LARGE_PAYLOAD_BYTES_MAX;

use super::{
    conf::{Conf, Line, Section},
    options::Fate,
};

const DEFAULT_PORT: u16 = 1883;
/// The longest `mqtt-session-expiry`.
const EXPIRY_HOURS_MAX: u64 = 3650 * 24;

#[derive(Debug, Default)]
pub(super) struct Translation {
    pub(super) ports: Vec<Listen>,
    pub(super) settings: Vec<(&'static str, String)>,
    pub(super) notes: Vec<String>,
    /// The number of listeners that have no port.
    pub(super) left_out: usize,
}

/// A listener that a node can have.
struct Listener<'a> {
    /// What the notes call it.
    name: String,
    listen: Listen,
    section: &'a Section,
    passwords: Option<&'a str>,
    acl: Option<&'a str>,
}

pub(super) fn translate(conf: &Conf) -> Translation {
    let mut out = Translation::default();
    let default = &conf.default_listener;
    let has_default = conf.listeners.is_empty() || default.line("port").or(default.line("bind_address")).is_some();
    let mut listeners = Vec::new();
    for section in has_default.then_some(default).into_iter().chain(&conf.listeners) {
        let name = match section.line("listener") {
            Some(line) => format!("{}: listener {}", line.place, line.value),
            None => "the default listener".to_owned(),
        };
        match restriction(conf, section, has_default).map_or_else(|| listener(conf, section, &name), Err) {
            Ok(listener) => listeners.push(listener),
            Err(why) => out.leave_out(&name, &why),
        }
    }
    out.set_access(&mut listeners);
    out.set_certificate(&listeners);
    out.ports = listeners.iter().map(|listener| listener.listen).collect();
    out.set_limits(&conf.broker);
    out.note_options(conf, has_default);
    out
}

/// Why a node cannot keep out of the listener in `section` all whom mosquitto keeps out.
fn restriction(conf: &Conf, section: &Section, has_default: bool) -> Option<String> {
    // Which listener such lines belong to depends on the version of mosquitto.
    let stray = if has_default { &[][..] } else { &conf.default_listener.0 };
    if let Some(line) =
        stray.iter().find(|line| ["acl_file", "password_file", "certfile"].contains(&line.name.as_str()))
    {
        return Some(format!(
            "{} in {} follows no listener in its file, and may be meant for this one",
            line.name, line.place
        ));
    }
    conf.broker.0.iter().chain(&section.0).chain(stray).find_map(|line| match line.fate {
        Fate::Restricts(why) if line.word() != "false" => Some(format!("{} in {}: {why}", line.name, line.place)),
        Fate::Closes(why) => Some(format!("{} {} in {}: {why}", line.name, line.word(), line.place)),
        _ => None,
    })
}

fn listener<'a>(conf: &'a Conf, section: &'a Section, name: &str) -> Result<Listener<'a>, String> {
    let (port, host) = match section.line("listener") {
        Some(line) => (Some(line.word()), line.value.split_whitespace().nth(1)),
        None => (section.line("port").map(Line::word), section.line("bind_address").map(Line::word)),
    };
    if section.0.iter().filter(|line| line.name == "bind_address").count() > 1 {
        return Err("it has several bind_address, with which mosquitto does not start".to_owned());
    }
    // Without any listener mosquitto serves only this machine.
    let is_local_only = port.is_none() && host.is_none();
    let port = match port.map(str::parse) {
        None => DEFAULT_PORT,
        Some(Ok(0)) => return Err("a node has no Unix socket for MQTT".to_owned()),
        Some(Ok(port)) => port,
        Some(Err(_)) => return Err("its port is no number up to 65535".to_owned()),
    };
    let family = section.line("socket_domain").map(Line::word);
    let host = match (if is_local_only { Some("localhost") } else { host }, family) {
        (None, Some("ipv4")) => Host::Only(Ipv4Addr::UNSPECIFIED.into()),
        (None, Some("ipv6")) => Host::Only(Ipv6Addr::UNSPECIFIED.into()),
        (None, _) => Host::Any,
        (Some("localhost"), Some("ipv4")) => Host::Only(Ipv4Addr::LOCALHOST.into()),
        (Some("localhost"), Some("ipv6")) => Host::Only(Ipv6Addr::LOCALHOST.into()),
        (Some("localhost"), _) => Host::Loopback,
        (Some(address), _) => Host::Only(address.parse::<IpAddr>().map_err(|_| "a node binds addresses, not names")?),
    };
    if let (Host::Only(address), Some(family)) = (host, family)
        && address.is_ipv4() != (family == "ipv4")
    {
        return Err(format!("its address is not of its socket_domain {family}, so mosquitto does not open it"));
    }
    let security = if conf.broker.flag("per_listener_settings") == Some(true) { section } else { &conf.broker };
    let passwords = security.value("password_file");
    let is_anonymous = section
        .flag("listener_allow_anonymous")
        .or(security.flag("allow_anonymous"))
        .unwrap_or(is_local_only && passwords.is_none());
    if passwords.is_none() && !is_anonymous {
        return Err("it has neither a password_file nor allow_anonymous true, so it admits nobody".to_owned());
    }
    let is_tls = section.line("certfile").is_some();
    if is_tls != section.line("keyfile").is_some() {
        return Err("it has only one of certfile and keyfile".to_owned());
    }
    let takes_websocket = section.line("protocol").is_some_and(|line| line.word() == "websockets");
    let listen = Listen { host, port, is_tls, takes_websocket, is_anonymous };
    Ok(Listener { name: name.to_owned(), listen, section, passwords, acl: security.value("acl_file") })
}

impl Translation {
    fn leave_out(&mut self, name: &str, why: &str) {
        self.left_out += 1;
        self.notes.push(format!("{name} is LEFT OUT: {why}"));
    }

    fn set_file(&mut self, key: &'static str, path: Option<&str>) {
        let Some(path) = path else { return };
        if std::path::Path::new(path).is_relative() {
            self.notes.push(format!(
                "{key} is a relative path, so start the node in the folder in which mosquitto was started"
            ));
        }
        self.settings.push((key, path.to_owned()));
    }

    /// A node has one file of passwords and one of rights. Removes the listeners that have others.
    fn set_access(&mut self, listeners: &mut Vec<Listener<'_>>) {
        let passwords = listeners.iter().find_map(|listener| listener.passwords);
        self.keep_alike(listeners, "password_file", passwords, |listener| listener.passwords);
        let acl = listeners.iter().find_map(|listener| listener.acl);
        self.keep_alike(listeners, "acl_file", acl, |listener| listener.acl);
        self.set_file("mqtt-password-file", passwords);
        self.set_file("mqtt-acl-file", acl);
        if acl.is_some() {
            self.notes.push("in the ACL file `pattern deny` beats a user's own `topic` line too".to_owned());
            self.notes.push("a `pattern` grants nothing if its %c or %u stands for a name with a /".to_owned());
            self.notes.push("a tab in the ACL file separates words, so a line with one may take effect now".to_owned());
            self.notes.push("a retained message stays when its writer loses the right".to_owned());
        }
    }

    fn keep_alike<'a>(
        &mut self,
        listeners: &mut Vec<Listener<'a>>,
        option: &str,
        chosen: Option<&str>,
        file_of: fn(&Listener<'a>) -> Option<&'a str>,
    ) {
        let Some(chosen) = chosen else { return };
        listeners.retain(|listener| match file_of(listener) {
            Some(file) if file == chosen => true,
            Some(_) => {
                self.leave_out(
                    &listener.name,
                    &format!("its {option} is not {chosen}, and a node has one for all ports"),
                );
                false
            }
            None => {
                self.notes
                    .push(format!("{} has no {option}, but {chosen} holds on all ports of a node", listener.name));
                true
            }
        });
    }

    fn set_certificate(&mut self, listeners: &[Listener<'_>]) {
        let mut with_tls = listeners.iter().filter(|listener| listener.listen.is_tls);
        let Some(first) = with_tls.next() else { return };
        for (key, option) in [("mqtt-cert-file", "certfile"), ("mqtt-key-file", "keyfile"), ("mqtt-ca-file", "cafile")]
        {
            self.set_file(key, first.section.value(option));
        }
        for other in with_tls.filter(|other| other.section.value("certfile") != first.section.value("certfile")) {
            self.notes.push(format!(
                "{} gets the certificate of the first listener with TLS: a node has only one",
                other.name
            ));
        }
    }

    fn set_limits(&mut self, broker: &Section) {
        let limits = ["message_size_limit", "max_packet_size"]
            .map(|name| broker.line(name).and_then(|line| line.word().parse::<usize>().ok()));
        match limits.into_iter().flatten().filter(|bytes| *bytes > 0).min() {
            Some(bytes) if bytes <= LARGE_PAYLOAD_BYTES_MAX => {
                self.settings.push(("mqtt-max-message", bytes.to_string()))
            }
            Some(_) => {
                self.settings.push(("mqtt-max-message", LARGE_PAYLOAD_BYTES_MAX.to_string()));
                self.notes.push("a message has 16 MiB at most".to_owned());
            }
            None => self.notes.push("a message has 4 MiB at most; mqtt-max-message allows up to 16 MiB".to_owned()),
        }
        if let Some(line) = broker.line("persistent_client_expiration") {
            match hours(line.word()) {
                Some(hours) => self.settings.push(("mqtt-session-expiry", format!("{}h", hours.min(EXPIRY_HOURS_MAX)))),
                None => self
                    .notes
                    .push(format!("{}: {} is not understood, so sessions do not expire", line.place, line.name)),
            }
        }
    }

    fn note_options(&mut self, conf: &Conf, has_default: bool) {
        let mut irrelevant = Vec::new();
        for line in
            [&conf.broker, &conf.default_listener].into_iter().chain(&conf.listeners).flat_map(|section| &section.0)
        {
            match line.fate {
                Fate::Differs(how) => {
                    self.notes.push(format!("{}: {} is not carried over: {how}", line.place, line.name))
                }
                Fate::Restricts(why) if line.word() != "false" => {
                    self.notes.push(format!("{}: {} is not supported: {why}", line.place, line.name))
                }
                Fate::Irrelevant if !irrelevant.contains(&line.name.as_str()) => irrelevant.push(line.name.as_str()),
                _ => {}
            }
        }
        if !has_default {
            for line in conf.default_listener.0.iter().filter(|line| line.fate == Fate::Translated) {
                self.notes.push(format!(
                    "{}: {} follows no listener in its file, and is not carried over",
                    line.place, line.name
                ));
            }
        }
        if !irrelevant.is_empty() {
            self.notes.push(format!("these concern only mosquitto itself: {}", irrelevant.join(", ")));
        }
        self.notes.push("a message of QoS 0 is dropped when it is 10 s old; see mqtt-qos0-age".to_owned());
        self.notes.push(
            "sessions do not come along; docs/guides/mosquitto.md says how to copy the retained messages".to_owned(),
        );
        self.notes.push(
            "set key-file too: without a key of the mesh, any machine can start a node and pass by all passwords"
                .to_owned(),
        );
    }

    pub(super) fn to_toml(&self) -> String {
        let mut lines = vec!["# From mosquitto. What differs:".to_owned()];
        lines.extend(self.notes.iter().map(|note| format!("# - {}", note.replace(char::is_control, " "))));
        let ports: Vec<String> = self.ports.iter().map(|port| quoted(&port.to_string())).collect();
        lines.push(format!("mqtt-listen = [{}]", ports.join(", ")));
        lines.extend(self.settings.iter().map(|(key, value)| format!("{key} = {}", quoted(value))));
        lines.join("\n") + "\n"
    }
}

/// A string of TOML, whose escapes include those of JSON.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Reads a time of mosquitto, in which `m` is a month.
fn hours(text: &str) -> Option<u64> {
    let units = [('h', 1), ('d', 24), ('w', 7 * 24), ('m', 30 * 24), ('y', 365 * 24)];
    units
        .into_iter()
        .find_map(|(unit, hours)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(hours))
        .filter(|hours| *hours > 0)
}

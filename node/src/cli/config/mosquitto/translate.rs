//! Turns the options of mosquitto into settings and notes.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::PathBuf,
};

use banyan_broker::listen::{Host, Listen};
use banyan_mqtt::Exemptions;
use banyan_topics::LARGE_PAYLOAD_BYTES_MAX;

use super::{
    conf::{Conf, Line, Section},
    options::Mapping,
};

const DEFAULT_PORT: u16 = 1883;
/// The longest `mqtt-session-expiry`.
const EXPIRY_HOURS_MAX: u64 = 3650 * 24;

#[derive(Debug, Default)]
pub(super) struct Translation {
    pub(super) ports: Vec<Listen>,
    pub(super) settings: Vec<(&'static str, String)>,
    pub(super) notes: Vec<(Severity, String)>,
}

/// How much a note matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    /// A port is missing, its clients have other rights, or a node does not start.
    Fault,
    /// The user has to know or do something.
    Advice,
    Detail,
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
    out.set_ports(&mut listeners);
    out.set_certificate(&listeners);
    out.set_limits(&conf.broker);
    out.note_options(conf, has_default);
    out
}

/// Why a node cannot enforce the same access restrictions as mosquitto on the listener in `section`.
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
    conf.broker.0.iter().chain(&section.0).chain(stray).find_map(|line| match line.mapping {
        Mapping::Restricts(why) => Some(format!("{} in {}: {why}", line.name, line.place)),
        Mapping::Unclear(why) => Some(format!("{} {} in {}: {why}", line.name, line.word(), line.place)),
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
        Some(Ok(0)) => return Err("Banyan has no Unix socket for MQTT".to_owned()),
        Some(Ok(port)) => port,
        Some(Err(_)) => return Err("its port is not a number up to 65535".to_owned()),
    };
    let family = section.line("socket_domain").map(Line::word);
    let host = match (if is_local_only { Some("localhost") } else { host }, family) {
        (None, Some("ipv4")) => Host::Only(Ipv4Addr::UNSPECIFIED.into()),
        (None, Some("ipv6")) => Host::Only(Ipv6Addr::UNSPECIFIED.into()),
        (None, _) => Host::Any,
        (Some("localhost"), Some("ipv4")) => Host::Only(Ipv4Addr::LOCALHOST.into()),
        (Some("localhost"), Some("ipv6")) => Host::Only(Ipv6Addr::LOCALHOST.into()),
        (Some("localhost"), _) => Host::Loopback,
        (Some(address), _) => {
            Host::Only(address.parse::<IpAddr>().map_err(|_| "Banyan binds to addresses, not host names")?)
        }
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
    let exemptions = Exemptions { anonymous: is_anonymous, ..Exemptions::NONE };
    let listen = Listen { host, port, is_tls, takes_websocket, exemptions };
    Ok(Listener { name: name.to_owned(), listen, section, passwords, acl: security.value("acl_file") })
}

/// The addresses that a port binds.
fn addresses(host: Host) -> Vec<IpAddr> {
    match host {
        Host::Any => vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()],
        Host::Loopback => vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
        Host::Only(address) => vec![address],
        Host::System(address) => vec![address.ip()],
    }
}

/// Whether the system lets only one of two ports be opened.
fn collide(one: Listen, other: Listen) -> bool {
    for own in addresses(one.host) {
        for theirs in addresses(other.host) {
            let overlap = own == theirs || own.is_unspecified() || theirs.is_unspecified();
            if one.port == other.port && own.is_ipv4() == theirs.is_ipv4() && overlap {
                return true;
            }
        }
    }
    false
}

impl Translation {
    pub(super) fn note(&mut self, severity: Severity, note: impl Into<String>) {
        self.notes.push((severity, note.into()));
    }

    fn leave_out(&mut self, name: &str, why: &str) {
        self.note(Severity::Fault, format!("{name} is LEFT OUT: {why}"));
    }

    fn set_file(&mut self, key: &'static str, path: Option<&str>) {
        self.settings.extend(path.map(|path| (key, path.to_owned())));
    }

    /// The file that the setting `key` names.
    pub(super) fn file(&self, key: &str) -> Option<PathBuf> {
        self.settings.iter().find(|(known, _)| *known == key).map(|(_, path)| path.into())
    }

    /// A node has one file of passwords and one of rights. Removes the listeners that have others, and exempts those that have
    /// none.
    fn set_access(&mut self, listeners: &mut Vec<Listener<'_>>) {
        let passwords = self.keep_alike(listeners, "password_file", |listener| listener.passwords);
        let acl = self.keep_alike(listeners, "acl_file", |listener| listener.acl);
        self.set_file("mqtt-password-file", passwords);
        self.set_file("mqtt-acl-file", acl);
        for listener in listeners {
            let exemptions = &mut listener.listen.exemptions;
            exemptions.no_acl = acl.is_some() && listener.acl.is_none();
            if passwords.is_none() || listener.passwords.is_some() {
                continue;
            }
            if listener.acl.is_none() {
                (exemptions.anonymous, exemptions.no_password) = (false, true);
            } else {
                let why = "gives users their permissions without a password; in Banyan they need the same password as on the \
                     other ports";
                self.note(Severity::Fault, format!("{} {why}", listener.name));
            }
        }
        if acl.is_some() {
            self.note(Severity::Detail, "a `pattern` grants nothing if its %c or %u stands for a name with a /");
            self.note(Severity::Detail, "a retained message stays when its publisher loses permission");
        }
    }

    /// Returns the first file of `option`, and removes the listeners that have another.
    fn keep_alike<'a>(
        &mut self,
        listeners: &mut Vec<Listener<'a>>,
        option: &str,
        file_of: fn(&Listener<'a>) -> Option<&'a str>,
    ) -> Option<&'a str> {
        let chosen = listeners.iter().find_map(file_of)?;
        for other in listeners.extract_if(.., |listener| file_of(listener).is_some_and(|file| file != chosen)) {
            self.leave_out(&other.name, &format!("its {option} is not {chosen}, and a node has one for all ports"));
        }
        Some(chosen)
    }

    /// Takes the ports that can be opened together, and notes those that cannot be opened everywhere.
    fn set_ports(&mut self, listeners: &mut Vec<Listener<'_>>) {
        listeners.retain(|Listener { name, listen, .. }| {
            if self.ports.iter().any(|earlier| collide(*earlier, *listen)) {
                self.leave_out(name, "an earlier listener has its port");
                return false;
            }
            if addresses(listen.host).iter().any(|address| !address.is_loopback() && !address.is_unspecified()) {
                let why = "a node starts only on a machine that has this address; give each its own, or write *";
                self.note(Severity::Fault, format!("{name}: {why}"));
            }
            if listen.port < 1024 {
                self.note(Severity::Fault, format!("{name}: a node needs CAP_NET_BIND_SERVICE for a port below 1024"));
            }
            self.ports.push(*listen);
            true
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
            let why = "gets the certificate of the first listener with TLS: a node has only one";
            self.note(Severity::Fault, format!("{} {why}", other.name));
        }
    }

    fn set_limits(&mut self, broker: &Section) {
        let mut limits = Vec::new();
        for line in ["message_size_limit", "max_packet_size"].iter().filter_map(|name| broker.line(name)) {
            match line.word().parse::<usize>() {
                Ok(0) => {}
                Ok(bytes) => limits.push(bytes),
                Err(_) => self.note_unknown_value(line),
            }
        }
        match limits.into_iter().min() {
            Some(bytes) => {
                self.settings.push(("mqtt-max-message", bytes.min(LARGE_PAYLOAD_BYTES_MAX).to_string()));
                if bytes > LARGE_PAYLOAD_BYTES_MAX {
                    self.note(Severity::Advice, "a message has 16 MiB at most");
                }
            }
            None => self.note(Severity::Detail, "a message has 4 MiB at most; mqtt-max-message allows up to 16 MiB"),
        }
        if let Some(line) = broker.line("persistent_client_expiration") {
            match hours(line.word()) {
                Some(hours) => self.settings.push(("mqtt-session-expiry", format!("{}h", hours.min(EXPIRY_HOURS_MAX)))),
                None => self.note_unknown_value(line),
            }
        }
    }

    fn note_unknown_value(&mut self, line: &Line) {
        let note = format!("{}: {} is not carried over: {} is not understood", line.place, line.name, line.word());
        self.note(Severity::Fault, note);
    }

    fn note_options(&mut self, conf: &Conf, has_default: bool) {
        for (named, found) in &conf.found {
            self.note(Severity::Advice, format!("{named} does not exist here; {found} is taken for it"));
        }
        let mut irrelevant = Vec::new();
        let has_bridge = conf.broker.line("connection").is_some();
        for line in
            [&conf.broker, &conf.default_listener].into_iter().chain(&conf.listeners).flat_map(|section| &section.0)
        {
            let note = |how| format!("{}: {} is not carried over: {how}", line.place, line.name);
            match line.mapping {
                Mapping::Bridge if !has_bridge => {
                    let why = "it belongs to no bridge, so mosquitto does not start with this file, and uses another";
                    self.note(Severity::Fault, note(why));
                }
                Mapping::Lacks(how) => self.note(Severity::Advice, note(how)),
                Mapping::Differs(how) | Mapping::Restricts(how) => self.note(Severity::Detail, note(how)),
                Mapping::Irrelevant if !irrelevant.contains(&line.name.as_str()) => irrelevant.push(line.name.as_str()),
                _ => {}
            }
        }
        if !has_default {
            for line in conf.default_listener.0.iter().filter(|line| line.mapping == Mapping::Translated) {
                let note =
                    format!("{}: {} follows no listener in its file, and is not carried over", line.place, line.name);
                self.note(Severity::Advice, note);
            }
        }
        if !irrelevant.is_empty() {
            self.note(Severity::Detail, format!("these options have no effect in Banyan: {}", irrelevant.join(", ")));
        }
        self.note(Severity::Detail, "a message of QoS 0 is dropped when it is 10 s old; see mqtt-qos0-age");
        self.note(Severity::Detail, "sessions are not migrated; `banyan import` copies the retained messages");
    }

    pub(super) fn to_toml(&self) -> String {
        let ports: Vec<String> = self.ports.iter().map(|port| quoted(&port.to_string())).collect();
        let mut lines = vec![format!("mqtt-listen = [{}]", ports.join(", "))];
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

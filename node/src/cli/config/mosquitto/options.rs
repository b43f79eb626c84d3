//! Classifies the options of mosquitto by how they map to a node's settings.

/// How an option is translated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mapping {
    /// It becomes a setting, or a part of one.
    Translated,
    /// It concerns only the process of mosquitto, its log or its database.
    Irrelevant,
    /// It has no counterpart, and this is what a node does. Few clients will notice.
    Differs(&'static str),
    /// The same for something that its users will miss.
    Lacks(&'static str),
    /// It keeps clients out in a way that a node cannot.
    Restricts(&'static str),
    /// With its value it is not known whether, or to whom, the listener serves MQTT over TCP.
    Unclear(&'static str),
    /// It belongs to a bridge.
    Bridge,
}

/// What an option applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Broker,
    Listener,
    /// The listener if `per_listener_settings` is set, else the broker.
    Security,
}

const NO_FLAG: &str = "its value is neither true nor false";

/// Classifies the option `name`, whose value begins with `word`.
pub(super) fn classify(name: &str, word: &str) -> (Scope, Mapping) {
    use Mapping::{Bridge, Differs, Irrelevant, Lacks, Restricts, Translated, Unclear};
    use Scope::{Broker, Listener, Security};
    let (is_on, is_off) = (matches!(word, "true" | "1"), matches!(word, "false" | "0"));
    match name {
        "allow_anonymous" if !is_on && !is_off => (Security, Unclear(NO_FLAG)),
        "listener_allow_anonymous" if !is_on && !is_off => (Listener, Unclear(NO_FLAG)),
        "per_listener_settings" if !is_on && !is_off => (Broker, Unclear(NO_FLAG)),
        "protocol" if !matches!(word, "mqtt" | "websockets") => {
            (Listener, Unclear("only the protocols mqtt and websockets carry MQTT"))
        }
        "socket_domain" if !matches!(word, "ipv4" | "ipv6") => (Listener, Unclear("a node has only ipv4 and ipv6")),

        "acl_file" | "allow_anonymous" | "password_file" => (Security, Translated),
        "cafile" | "certfile" | "keyfile" | "listener_allow_anonymous" | "protocol" | "socket_domain" => {
            (Listener, Translated)
        }
        "max_packet_size" | "message_size_limit" | "per_listener_settings" | "persistent_client_expiration" => {
            (Broker, Translated)
        }

        "enable_control_api"
        | "queue_qos0_messages"
        | "require_certificate"
        | "upgrade_outgoing_qos"
        | "use_identity_as_username"
        | "use_subject_as_username"
        | "use_username_as_clientid"
            if is_off =>
        {
            (Broker, Irrelevant)
        }
        "retain_available" if is_on => (Broker, Irrelevant),
        "max_qos" if word == "2" => (Broker, Irrelevant),

        "global_plugin" | "plugin_load" => (Broker, Restricts("Banyan has no plugins")),
        "auth_plugin" | "plugin" | "plugin_use" => (Security, Restricts("Banyan has no plugins")),
        "clientid_prefixes" => (Broker, Restricts("Banyan accepts any client id")),
        "psk_hint" => (Listener, Restricts("Banyan does not support TLS with pre-shared keys")),
        "require_certificate" | "use_identity_as_username" | "use_subject_as_username" => {
            (Listener, Restricts("Banyan does not verify client certificates"))
        }
        "bind_interface" => (Listener, Restricts("Banyan binds to addresses, not interfaces")),
        "mount_point" => (Listener, Restricts("Banyan does not add a prefix to topics")),
        "use_username_as_clientid" => (Listener, Restricts("clients of a node choose their ids")),

        "allow_zero_length_clientid" | "auto_id_prefix" => {
            (Broker, Differs("a client without an id gets one that begins with banyan-"))
        }
        "allow_duplicate_messages" => (Broker, Differs("a message is delivered once, however many filters match it")),
        "capath" => (Listener, Lacks("only mqtt-ca-file completes a chain")),
        "check_retain_source" => (Broker, Differs("a retained message stays when its publisher loses permission")),
        "ciphers" | "ciphers_tls1.3" | "dhparamfile" | "tls_version" => {
            (Listener, Differs("a node speaks TLS 1.2 and 1.3, with ECDHE and AES-GCM or ChaCha20"))
        }
        "crlfile" | "psk_file" => (Broker, Differs("clients authenticate only with passwords")),
        "http_dir" => (Listener, Lacks("the port serves no files")),
        "enable_control_api" => (Broker, Lacks("a node has no topics below $CONTROL")),
        "global_max_clients" | "global_max_connections" | "max_connections" => {
            (Listener, Differs("mqtt-max-sessions limits all ports together, to 4096 unless it is set"))
        }
        "max_inflight_bytes" | "max_inflight_messages" => {
            (Broker, Differs("up to 256 messages or 512 KiB are in flight to a client"))
        }
        "max_keepalive" => (Broker, Differs("each client has the keep-alive that it asks for")),
        "max_qos" => (Listener, Lacks("clients may use QoS 2")),
        "max_queued_bytes" | "max_queued_messages" | "memory_limit" => {
            (Broker, Differs("topics-queue limits all queues together, to 128 MiB unless it is set"))
        }
        "max_topic_alias" | "max_topic_alias_broker" => (Listener, Differs("a client has 64 topic aliases")),
        "queue_qos0_messages" => (Broker, Lacks("messages of QoS 0 are not queued while a client is away")),
        "retain_available" => (Broker, Lacks("clients may retain messages")),
        "sys_interval" => (Broker, Differs("the topics of $SYS come every 10 s")),
        "tls_engine" | "tls_engine_kpass_sha1" | "tls_keyform" => (Listener, Differs("the key must be a file in PEM")),
        "upgrade_outgoing_qos" => (Broker, Lacks("a message is never delivered with more than its own QoS")),
        "autosave_interval" | "autosave_on_changes" | "persistence" | "retained_persistence" => (
            Broker,
            Differs(
                "a node stores retained and queued messages before it acknowledges them, unless topics-save-interval is set",
            ),
        ),
        "connection" => (Broker, Lacks("Banyan opens no bridge; configure the bridge on the other broker")),

        "connection_messages"
        | "packet_buffer_size"
        | "persistence_file"
        | "persistence_location"
        | "pid_file"
        | "retain_expiry_interval"
        | "retry_interval"
        | "set_tcp_nodelay"
        | "store_clean_interval"
        | "user"
        | "websockets_headers_size"
        | "websockets_log_level" => (Broker, Irrelevant),
        _ if ["log_", "auth_opt_", "plugin_opt_", "auth_plugin_"].iter().any(|prefix| name.starts_with(prefix)) => {
            (Broker, Irrelevant)
        }

        "address"
        | "addresses"
        | "cleansession"
        | "clientid"
        | "idle_timeout"
        | "keepalive_interval"
        | "notification_topic"
        | "notifications"
        | "notifications_local_only"
        | "password"
        | "restart_timeout"
        | "round_robin"
        | "start_type"
        | "threshold"
        | "topic"
        | "try_private"
        | "username" => (Broker, Bridge),
        _ if ["bridge_", "local_", "remote_"].iter().any(|prefix| name.starts_with(prefix)) => (Broker, Bridge),

        _ => (Broker, Restricts("this option is unknown, and may restrict access")),
    }
}

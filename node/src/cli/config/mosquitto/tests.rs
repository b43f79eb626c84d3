use std::fs;

use super::{
    conf,
    translate::{Translation, translate},
};
use crate::cli::config::file;

/// Translates `main`, after which the files `included` are included.
fn translated(main: &str, included: &[(&str, &str)]) -> Translation {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for (name, text) in included {
        fs::write(folder.path().join(name), text).expect("it is written");
    }
    let path = folder.path().join("main");
    fs::write(&path, format!("{main}\ninclude_dir {}\n", folder.path().display())).expect("it is written");
    let translation = translate(&conf::read(&path).expect("it is read"));
    assert!(file::parse(&translation.to_toml(), "out").is_ok(), "{}", translation.to_toml());
    translation
}

fn ports(translation: &Translation) -> Vec<String> {
    translation.ports.iter().map(ToString::to_string).collect()
}

#[test]
fn listeners_keep_their_addresses_and_their_anonymous_access() {
    let translation = translated(
        "per_listener_settings true\r\npersistent_client_expiration 1m\nmessage_size_limit 1000\nmax_keepalive 60",
        &[
            (
                "b.conf",
                "listener 8883\nsocket_domain ipv6\nprotocol websockets\ncertfile /c\nkeyfile /k\ncafile /a b\npassword_file /p",
            ),
            (
                "A.conf",
                "listener 1884 localhost\nallow_anonymous true\nlistener 1883\npassword_file /p\nrequire_certificate false",
            ),
            ("c.conf.off", "listener 1\nallow_anonymous true"),
        ],
    );
    assert_eq!(ports(&translation), ["localhost:1884 anonymous", "*:1883", "[::]:8883 tls websocket"]);
    let text = translation.to_toml();
    for wanted in [
        "mqtt-session-expiry = \"720h\"",
        "mqtt-max-message = \"1000\"",
        "mqtt-ca-file = \"/a b\"",
        "main:4: max_keepalive",
    ] {
        assert!(text.contains(wanted), "{wanted}: {text}");
    }
    assert_eq!(ports(&translated("", &[])), ["localhost:1883 anonymous"]);
    assert_eq!(ports(&translated("port 1\npassword_file /p\nlistener 2 ::1", &[])), ["*:1", "[::1]:2"]);
}

#[test]
fn a_listener_that_would_admit_more_is_left_out() {
    let open = "per_listener_settings true\nlistener 1\npassword_file /p\nacl_file /r\nlistener 2\n";
    let lines = [
        "",
        "password_file /other",
        "password_file /p\nacl_file /other",
        "allow_anonymous true\nrequire_certificate true",
        "allow_anonymous true\nplugin /x.so",
        "allow_anonymous true\nmount_point a/",
        "allow_anonymous true\nbind_interface eth0",
        "allow_anonymous true\npsk_hint a",
        "allow_anonymous true\nuse_username_as_clientid true",
        "allow_anonymous true\ncertfile /c",
    ];
    for lines in lines {
        let translation = translated(&format!("{open}{lines}"), &[]);
        assert_eq!((ports(&translation), translation.left_out), (vec!["*:1".to_owned()], 1), "{lines}");
    }
    for line in ["clientid_prefixes a", "from_the_future 1", "acl_file /stray"] {
        let translation = translated(&format!("{open}allow_anonymous true"), &[("x.conf", line)]);
        assert_eq!(translation.left_out, 2, "{line}");
    }
}

#[test]
fn only_what_has_served_mqtt_becomes_a_port() {
    for lines in [
        "listener 2\nprotocol http_api",
        "listener 2\nprotocol false",
        "listener 2\nprotocol mqttsn\nprotocol mqtt",
        "listener 2\nsocket_domain unix",
        "listener 2 127.0.0.1\nsocket_domain ipv6",
        "listener 2 ::\nsocket_domain ipv4",
        "listener 0 /run/mqtt.sock",
        "listener 2 /run/mqtt.sock",
        "port 2\nprotocol http_api",
        "bind_address 127.0.0.1\nbind_address 0.0.0.0",
    ] {
        let translation = translated(&format!("allow_anonymous true\n{lines}\nlistener 1\nprotocol mqtt"), &[]);
        assert_eq!((ports(&translation), translation.left_out), (vec!["*:1 anonymous".to_owned()], 1), "{lines}");
    }
    for main in ["", "listener 1", "port 1\nlistener 2"] {
        let translation = translated(&format!("allow_anonymous true\n{main}"), &[("x.conf", "protocol http_api")]);
        assert!(translation.ports.is_empty() && translation.left_out > 0, "{main}");
    }
}

#[test]
fn the_password_of_a_bridge_is_not_repeated() {
    let text = translated("connection cloud\naddress a:1\nremote_password secret", &[]).to_toml();
    assert!(text.contains("opens no bridge") && !text.contains("secret"), "{text}");
}

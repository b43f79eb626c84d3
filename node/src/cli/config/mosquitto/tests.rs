use std::fs;

use super::{
    conf,
    translate::{Severity, Translation, translate},
    try_out,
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

fn left_out(translation: &Translation) -> usize {
    translation.notes.iter().filter(|(_, note)| note.contains("LEFT OUT")).count()
}

fn faults(translation: &Translation) -> String {
    let faults = translation.notes.iter().filter(|(severity, _)| *severity == Severity::Fault);
    faults.map(|(_, note)| note.as_str()).collect()
}

#[test]
fn comments_are_read_as_mosquitto_reads_them() {
    for (line, port) in [
        ("listener 1883 # devices", "*:1883"),
        ("listener 1883  #127.0.0.1", "*:1883"),
        ("listener 1883#devices", "*:1883"),
        ("listener 1883\t#devices", "*:1883"),
        ("listener 1883 127.0.0.1 # local", "127.0.0.1:1883"),
        ("listener 1883#local 127.0.0.1", "127.0.0.1:1883"),
        ("port 1883#devices", "*:1883"),
    ] {
        let translation =
            translated(&format!("{line}\nallow_anonymous true # for now\nmessage_size_limit 100#bytes"), &[]);
        assert_eq!(
            (ports(&translation), faults(&translation)),
            (vec![format!("{port} anonymous")], String::new()),
            "{line}"
        );
        assert!(translation.to_toml().contains("mqtt-max-message = \"100\""));
    }
    // With these mosquitto does not start.
    for lines in ["listener 1883 127.0.0.1#local\nallow_anonymous true", "listener 1883\nallow_anonymous true#for now"]
    {
        assert_eq!(left_out(&translated(lines, &[])), 1, "{lines}");
    }
    let translation = translated("password_file /p # users", &[]);
    assert!(translation.file("mqtt-password-file").is_some_and(|path| path.ends_with("p # users")));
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
    assert_eq!(ports(&translation), ["localhost:1884 no-password", "*:1883", "[::]:8883 tls websocket"]);
    let text = translation.to_toml();
    let authority = format!("mqtt-ca-file = {:?}", std::path::absolute("/a b").expect("it is a path"));
    for wanted in ["mqtt-session-expiry = \"720h\"", "mqtt-max-message = \"1000\"", &authority] {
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
        assert_eq!((ports(&translation), left_out(&translation)), (vec!["*:1".to_owned()], 1), "{lines}");
    }
    for line in ["clientid_prefixes a", "from_the_future 1", "acl_file /stray"] {
        let translation = translated(&format!("{open}allow_anonymous true"), &[("x.conf", line)]);
        assert_eq!(left_out(&translation), 2, "{line}");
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
        assert_eq!((ports(&translation), left_out(&translation)), (vec!["*:1 anonymous".to_owned()], 1), "{lines}");
    }
    for main in ["", "listener 1", "port 1\nlistener 2"] {
        let translation = translated(&format!("allow_anonymous true\n{main}"), &[("x.conf", "protocol http_api")]);
        assert!(translation.ports.is_empty() && left_out(&translation) > 0, "{main}");
    }
}

#[test]
fn an_option_of_a_bridge_is_a_fault_without_one() {
    assert!(faults(&translated("keepalive_interval 60", &[])).contains("mosquitto does not start"));
    assert_eq!(faults(&translated("connection cloud\naddress a:1\nkeepalive_interval 60", &[])), "");
}

#[test]
fn the_password_of_a_bridge_is_not_repeated() {
    let text = format!("{:?}", translated("connection cloud\naddress a:1\nremote_password secret", &[]));
    assert!(text.contains("opens no bridge") && !text.contains("secret"), "{text}");
}

#[test]
fn a_listener_without_a_file_of_the_others_is_exempt_from_it_or_is_a_fault() {
    let guarded = "per_listener_settings 1\nlistener 1883\npassword_file /p\nacl_file /r\nlistener 1884\n";
    for (lines, port, is_fault) in [
        ("allow_anonymous true", "*:1884 no-password no-acl", false),
        ("password_file /p", "*:1884 no-acl", false),
        ("password_file /p\nallow_anonymous true", "*:1884 anonymous no-acl", false),
        ("acl_file /r\nallow_anonymous true", "*:1884 anonymous", true),
    ] {
        let translation = translated(&format!("{guarded}{lines}"), &[]);
        assert_eq!(
            (ports(&translation), !faults(&translation).is_empty()),
            (vec!["*:1883".into(), port.into()], is_fault)
        );
    }
}

#[test]
fn only_known_values_and_ports_that_open_everywhere_are_no_fault() {
    for (line, fault) in [
        ("require_certificate 0", ""),
        ("use_username_as_clientid false", ""),
        ("retained_persistence true", ""),
        ("listener 1883 ::1", "earlier listener"),
        ("listener 1884 192.0.2.1", "has this address"),
        ("listener 443", "below 1024"),
        ("require_certificate no", "certificates"),
        ("mount_point false", "prefix"),
        ("allow_anonymous yes", "neither true nor false"),
        ("per_listener_settings True", "neither true nor false"),
        ("message_size_limit 1MB", "not understood"),
        ("persistent_client_expiration 14", "not understood"),
    ] {
        let faults = faults(&translated(&format!("listener 1883\nallow_anonymous true\n{line}"), &[]));
        assert!(faults.contains(fault) && faults.is_empty() == fault.is_empty(), "{line}: {faults}");
    }
}

#[test]
fn the_files_of_a_container_are_found_and_read_as_a_node_would() {
    let volume = tempfile::tempdir().expect("a temporary folder");
    for (path, acl, fault) in [
        ("/no-such-root/config/acl", "topic a", ""),
        ("/no-such-root/rights/acl", "topic a", ""),
        ("/no-such-root/rights/acl", "topic raed a", "would not start"),
        ("/no-such-root/rights/acl", "pattern deny a/%u", "pattern deny"),
        ("/no-such-root/rights/stray", "topic a", "would not start"),
    ] {
        let main =
            format!("listener 1883\nallow_anonymous true\ninclude_dir /no-such-root/config/conf.d\nacl_file {path}");
        let files = [
            ("config/main", &*main),
            ("config/conf.d/a.conf", ""),
            ("config/acl", "topic b"),
            ("rights/acl", acl),
            ("stray", acl),
        ];
        for (name, text) in files {
            let file = volume.path().join(name);
            fs::create_dir_all(file.parent().expect("it is in a folder")).expect("it is made");
            fs::write(file, text).expect("it is written");
        }
        let mut translation = translate(&conf::read(&volume.path().join("config/main")).expect("it is read"));
        try_out(&mut translation);
        let faults = faults(&translation);
        assert!(faults.contains(fault) && faults.is_empty() == fault.is_empty(), "{path} {acl}: {faults}");
        assert!(translation.file("mqtt-acl-file").is_some_and(|file| file.ends_with(&path["/no-such-root/".len()..])));
    }
}

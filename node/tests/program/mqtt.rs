//! The MQTT ports of real nodes, with the clients and files of mosquitto, and with a browser.

#![cfg(feature = "mqtt")]

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Command, Output},
};

use banyan_testkit::{Process, has_browser, has_tool, program, until};

use crate::{kit::webdriver::Browser, topics::said, topics_examples::example};

/// Makes `server.crt` and `server.key`, signed by a new `ca.crt`. OpenSSL before 3.2 makes it of X.509 version 1.
const CERTIFICATE: &str = "key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    openssl req -x509 $key -keyout ca.key -out ca.crt -subj /CN=authority
    openssl req $key -keyout server.key -out server.csr -subj /CN=localhost
    openssl x509 -req -in server.csr -CA ca.crt -CAkey ca.key -CAcreateserial -out server.crt";

/// A node with its log.
struct Broker {
    node: Process,
    log: PathBuf,
}

impl Broker {
    fn start(folder: &Path, name: &str, flags: &str) -> Self {
        let log = folder.join(format!("{name}.log"));
        let node = Process::spawn(folder, name, |command| {
            let file = File::create(&log).expect("it is made");
            command.args(flags.split(' ')).current_dir(folder);
            command.stdout(file.try_clone().expect("it is open")).stderr(file);
        });
        Self { node, log }
    }

    /// The first line of the log that has `words`.
    fn line(&self, words: &str) -> String {
        let find = || Some(fs::read_to_string(&self.log).ok()?.lines().find(|line| line.contains(words))?.to_owned());
        until(words, || find().is_some());
        find().expect("it was there")
    }

    fn port_after(&self, words: &str) -> String {
        let line = self.line(words);
        line.rsplit(':').next().expect("it has a port").chars().take_while(char::is_ascii_digit).collect()
    }

    /// The arguments with which a client reaches the first port, and the port for TLS.
    fn plain(&self) -> String {
        format!("-h 127.0.0.1 -p {}", self.port_after("mqtt       "))
    }

    fn tls(&self) -> String {
        format!("-h localhost -p {} --cafile ca.crt", self.port_after("listening for TLS"))
    }
}

fn sh(folder: &Path, script: &str) -> Output {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(folder).env("XDG_CONFIG_HOME", "/nonexistent").output().expect("it runs")
}

/// The output of a script that must succeed.
fn output(folder: &Path, script: &str) -> String {
    let output = sh(folder, script);
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Writes the settings for a `mosquitto.conf` to `a.toml`, with ports that the system chooses.
fn translate(folder: &Path, conf: &str) {
    fs::write(folder.join("old.conf"), conf).expect("it is written");
    let settings = output(folder, &format!("'{}' config from-mosquitto old.conf", program().display()));
    fs::write(folder.join("a.toml"), settings.replace(":1883", ":0").replace(":8883", ":0")).expect("it is written");
}

#[test]
fn a_port_has_its_own_anonymous_access_and_tls_has_its_chain_and_small_records() {
    if !["mosquitto_pub", "mosquitto_passwd", "openssl"].into_iter().all(has_tool) {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let at = folder.path();
    output(
        at,
        "new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
        $new -keyout ca.key -out ca.crt -subj /CN=root
        $new -keyout middle.key -out middle.crt -subj /CN=middle -CA ca.crt -CAkey ca.key
        $new -keyout server.key -out plain.crt -subj /CN=localhost -CA middle.crt -CAkey middle.key
        printf '\\357\\273\\277' | cat - plain.crt > server.crt
        mosquitto_passwd -c -b passwd anna pw",
    );
    translate(
        at,
        "per_listener_settings true\nlistener 1883 127.0.0.1\nallow_anonymous true\nlistener 8883 localhost
        password_file passwd\ncertfile server.crt\nkeyfile server.key\ncafile middle.crt",
    );
    let broker = Broker::start(at, "a", "--config a.toml");
    let (plain, tls) = (broker.plain(), broker.tls());
    output(at, &format!("mosquitto_pub {plain} -q 1 -r -t a -m {}", "x".repeat(3000)));
    assert!(!sh(at, &format!("mosquitto_pub {tls} -q 1 -t a -m b")).status.success());
    assert_eq!(output(at, &format!("mosquitto_sub {tls} -u anna -P pw -t a -C 1 -W 30")).len(), 3001);

    // CONNECT and SUBSCRIBE; the input ends when the value has come.
    let client = format!(
        r"{{ printf '\020\027\0\4MQTT\4\302\0\0\0\1c\0\4anna\0\2pw\202\6\0\1\0\1a\0'; timeout 30 sh -c 'until grep -qsa xxx got; do sleep 0.1; done'; }} |
        openssl s_client -quiet -no_ign_eof -nocommands -tls1_2 -maxfraglen 512 -msg -msgfile records -connect 127.0.0.1:{} > got",
        broker.port_after("listening for TLS")
    );
    output(at, &client);
    let records = fs::read_to_string(at.join("records")).expect("it is written");
    let lengths =
        records.lines().filter_map(|line| line.trim().strip_prefix("17 03 03 ")).filter(|length| length.len() == 5);
    let longest = lengths.map(|length| usize::from_str_radix(&length.replace(' ', ""), 16).expect("it is hex")).max();
    assert!(longest.is_some_and(|bytes| (512..600).contains(&bytes)), "{longest:?}");

    let mut page =
        std::net::TcpStream::connect(format!("127.0.0.1:{}", broker.port_after("mqtt       "))).expect("it listens");
    std::io::Write::write_all(&mut page, b"GET / HTTP/1.1\r\n").expect("it is open");
    broker.line("lacks the word websocket");
}

#[test]
fn the_settings_from_mosquitto_admit_its_users_with_their_rights_and_follow_its_files() {
    if !["mosquitto_pub", "mosquitto_passwd", "openssl"].into_iter().all(has_tool) {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let at = folder.path();
    output(at, &format!("{CERTIFICATE}; mosquitto_passwd -c -b passwd anna pw; mosquitto_passwd -b passwd plug pw"));
    fs::write(at.join("acl"), "user anna\ntopic #\ntopic read $SYS/#\npattern dev/%u/#\n").expect("it is written");
    let conf = "password_file passwd\nacl_file acl\nlistener 1883 127.0.0.1\nlistener 8883 127.0.0.1\ncertfile server.crt\nkeyfile server.key";
    translate(at, conf);
    let broker = Broker::start(at, "a", "--config a.toml --open");
    let (plain, tls) = (broker.plain(), broker.tls());
    broker.line("the mesh has no key");

    let publish = |how: &str| sh(at, &format!("mosquitto_pub -q 1 -r -t dev/plug/a -m on {how}")).status.success();
    assert!(!publish(&plain) && !publish(&format!("{plain} -u plug -P wrong -i guest")));
    assert!(broker.line("\"guest\" (127.0.0.1:").contains("user \"plug\""));
    assert!(publish(&format!("{tls} -u plug -P pw")) && publish(&format!("{plain} -u plug -P pw -t dev/anna/a")));
    assert_eq!(said(&broker.node, &["listen", "#", "--once"]).1, "dev/plug/a on\n");
    let health = format!("mosquitto_sub {plain} -u anna -P pw -t '$SYS/broker/uptime' -C 1 -W 30");
    assert!(output(at, &health).ends_with(" seconds\n"));
    let port = broker.port_after("listening for TLS");
    output(at, &format!("openssl s_client -tls1_2 -connect 127.0.0.1:{port} -CAfile ca.crt -verify_return_error"));

    output(at, &format!("{CERTIFICATE}; mosquitto_passwd -b passwd plug new"));
    until("the new certificate and password hold", || publish(&format!("{tls} -u plug -P new")));
    output(at, "cp passwd passwd.good");
    fs::write(at.join("passwd"), "damaged").expect("it is written");
    broker.line("passwd: line 1");
    assert!(publish(&format!("{tls} -u plug -P new")));

    // Neither a bad line of its own file nor an error in the other one keeps a removed user in.
    output(at, "echo 'topic raed a' >> acl; { grep ^anna passwd.good; echo lamp:plain; } > passwd");
    until("the removed user is refused", || !publish(&format!("{plain} -u plug -P new")));
    assert!(publish(&format!("{plain} -u anna -P pw")) && broker.line("skipped in").contains("passwd: line 2"));
}

#[test]
fn the_guide_copies_the_values_of_mosquitto_and_leaves_its_database_alone() {
    if !["mosquitto", "mosquitto_pub"].into_iter().all(has_tool) {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let at = folder.path();
    let settings = example("# /etc/banyan/default.toml, at first").replace(":1885", ":0");
    let settings: Vec<_> = settings.lines().filter(|line| !line.starts_with("key-file")).collect();
    fs::write(at.join("a.toml"), settings.join("\n")).expect("it is written");
    let broker = Broker::start(at, "a", "--config a.toml --mqtt-max-message 2000000");
    let old = format!(
        "user root\nlistener 0 {0}/old.sock\nallow_anonymous true\npersistence true\npersistence_location {0}/\n",
        at.display()
    );
    fs::write(at.join("old.conf"), old).expect("it is written");
    let publish = r"new='mosquitto_pub --unix old.sock -V 5 -r'
        timeout 50 sh -c 'until mosquitto_sub --unix old.sock -c -i away -q 1 -t queued -E; do sleep 0.1; done'
        mosquitto_pub --unix old.sock -q 1 -t queued -m unretained
        $new -t lamp -m on
        $new -q 2 -t '$foo' -m 1 -D publish content-type text/plain -D publish message-expiry-interval 5000
        head -c 1200000 /dev/zero | $new -q 1 -t large -s
        head -c 3000000 /dev/zero | $new -q 1 -t huge -s";
    output(at, &format!("timeout 60 mosquitto -c old.conf &\n{publish}\nkill $!; wait"));
    let database = fs::read(at.join("mosquitto.db")).expect("mosquitto has saved its values");
    let copy = example("# The retained messages")
        .replace("banyan ", &format!("'{}' ", program().display()))
        .replace("/var/lib/mosquitto/", "./")
        .replace("1885", &broker.port_after("mqtt       "));
    let copied = sh(at, &copy);
    assert_eq!((copied.status.code(), &copied.stdout[..]), (Some(9), &b"imported 3 of 4 retained messages\n"[..]));
    assert!(String::from_utf8_lossy(&copied.stderr).contains("\"huge\" is not imported"));
    let read = |topic: &str, format: &str| {
        output(at, &format!("mosquitto_sub {} -V 5 -q 2 -t '{topic}' -F '{format}' -C 1 -W 30", broker.plain()))
    };
    assert_eq!([read("lamp", "%p %r"), read("large", "%l")], ["on 1\n", "1200000\n"]);
    assert!(
        read("$foo", "%p %q %C %E").strip_prefix("1 2 text/plain ").is_some_and(|left| left.len() == "4999\n".len())
    );
    assert_eq!(fs::read(at.join("mosquitto.db")).ok(), Some(database));
    drop(broker);
    assert!(!sh(at, &copy).status.success(), "the command fails without a node");
}

#[test]
fn a_queue_survives_a_restart_and_a_move_and_a_standby_has_the_values() {
    if !has_tool("mosquitto_pub") {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let at = folder.path();
    let mut standby = Broker::start(at, "b", "--mqtt 127.0.0.1:0");
    let flags = format!("--mqtt 127.0.0.1:0 --bootstrap {}", standby.node.address());
    let mut first = Broker::start(at, "a", &flags);
    let recorder = "mosquitto_sub -c -i recorder -q 2 -t 'data/#' -W 30";
    output(at, &format!("{recorder} {0} -E; seq 20 | mosquitto_pub {0} -q 2 -t data/a -l", first.plain()));
    output(at, &format!("mosquitto_pub {} -q 1 -r -t met -m yes", standby.plain()));
    output(at, &format!("mosquitto_sub {} -t met -C 1 -W 30", first.plain()));
    first.node.signal("TERM");
    assert_eq!(first.node.ended(), Some(0));

    let clients = standby.node.json(&["clients"]).expect("it answers");
    let client = clients["clients"].as_array().into_iter().flatten().find(|client| client["id"] == "recorder");
    assert_eq!(client.map(|client| &client["queued"]), Some(&20.into()));
    assert!(said(&standby.node, &["clients"]).1.contains("recorder"));

    // The last node keeps the session in its file.
    standby.node.signal("TERM");
    assert_eq!(standby.node.ended(), Some(0));
    let standby = Broker::start(at, "b", "--mqtt 127.0.0.1:0");
    let first = Broker::start(at, "a", &format!("--mqtt 127.0.0.1:0 --bootstrap {}", standby.node.address()));
    output(at, &format!("mosquitto_pub {} -q 1 -r -t state -m on", first.plain()));
    until("the standby has it", || standby.node.json(&["topics"]).is_some_and(|topics| topics["stored_values"] == 2));
    assert_eq!(output(at, &format!("{recorder} {} -C 20", first.plain())), output(at, "seq 20"));
    let (code, listed, ..) = said(&first.node, &["clients", "--remove", "recorder"]);
    assert!(code == 0 && !listed.contains("recorder"), "{listed}");
    assert_eq!(said(&first.node, &["clients", "--remove", "recorder"]).0, 3);
    drop(first);
    assert_eq!(output(at, &format!("mosquitto_sub {} -t state -C 1 -W 30", standby.plain())), "on\n");
}

#[test]
fn an_abandoned_session_and_its_loss_are_listed_by_the_name_of_the_client() {
    if !has_tool("mosquitto_pub") {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let at = folder.path();
    let broker = Broker::start(at, "a", "--mqtt 127.0.0.1:0 --topics-queue 1MiB");
    let port = broker.plain();
    output(
        at,
        &format!("mosquitto_sub {port} -c -i retired -q 1 -t data -E; seq 4000 | mosquitto_pub {port} -q 1 -t data -l"),
    );
    let lists = |kind: &str| {
        let status = broker.node.json(&["status"]).expect("it answers");
        let mut problems = status["problem_list"].as_array().into_iter().flatten();
        problems.any(|problem| problem["kind"] == kind && problem["subject"] == "retired")
    };
    until("both are listed", || lists("session_gap") && lists("session_abandoned"));
    assert_eq!(said(&broker.node, &["clients", "--remove", "retired"]).0, 0);
    until("the warning ends", || !lists("session_abandoned"));
}

#[test]
fn a_page_talks_mqtt_over_websocket_with_tls_and_a_foreign_page_needs_a_password() {
    if !has_browser() || !has_tool("openssl") {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let at = folder.path();
    output(at, CERTIFICATE);
    fs::write(at.join("page.html"), "<title>MQTT</title>").expect("it is written");
    let tls = "--mqtt-tls 127.0.0.1:0 --mqtt-cert-file server.crt --mqtt-key-file server.key";
    let mut browser = Browser::open(400, 300);
    browser.accept_any_certificate();
    browser.go(&format!("file://{}/page.html", at.display()));
    // CONNACK, SUBACK and the value; or the refusal.
    let answers = ["32,2,0,0,144,3,0,1,0,49,4,0,1,97,120", "32,2,0,5"];
    for (flags, answer) in [format!("{tls} --mqtt-password p"), tls.to_owned()].iter().zip(answers) {
        let broker = Broker::start(at, "a", flags);
        assert_eq!(said(&broker.node, &["put", "a", "x", "--retain"]).0, 0);
        let script = "window.got = [];
            const socket = new WebSocket('wss://localhost:PORT/mqtt', 'mqtt');
            const packet = (first, body) => new Uint8Array([first, body.length, ...new TextEncoder().encode(body)]);
            socket.binaryType = 'arraybuffer';
            socket.onmessage = ({ data }) => got.push(...new Uint8Array(data));
            socket.onopen = () => {
                const connect = packet(0x10, '\\0\\x04MQTT\\x04\\x02\\0\\0\\0\\x01b\\0\\x01u\\0\\x01p');
                connect[9] |= 0xc0;
                [connect.slice(0, 5), connect.slice(5), packet(0x82, '\\0\\x01\\0\\x01a\\0')].forEach((part) => socket.send(part));
            };";
        browser.run(&script.replace("PORT", &broker.port_after("listening for TLS")));
        until(answer, || browser.run("return got.join()") == answer);
    }
}

//! Passwords and rights, in the files of mosquitto.

use banyan_mqtt::{Access, Acl, Exemptions, Origin, Passwords};
use mqtt_proto::{
    QoS,
    v5::{self, ConnectReasonCode as Code, DisconnectReasonCode as Reason, Packet},
};

use crate::kit::{Bench, REMOTE, connect, payloads, publish};

/// Written by `mosquitto_passwd`, with `-H sha512` for the second. Each password is its user's name and `-pw`.
pub(crate) const USERS: &str = "\
anna:$7$101$EnmvbSlu+OfkPGN2$91Um8KBMADLVvVn0lOnqvwsTd0VoHsR/chopWjHQoweXFR2iajQzdEmITxt8vG9chmcBXRXY7TxO9ipMQbQ8+g==
ben:$6$GgZ9Sb2up1+lgOP+$GXMAOdOy/uKxHHsUXixH2n/tGFyxSTj/gg9iJbUNsvR6t3qOjPuXJXNo24GXahc0RLiNogZLWJizjL+bH4MUJw==
";
const ACL: &str = "# For clients without a user.\r\ntopic read public/#\n\nuser anna\ntopic home/#\ntopic deny home/safe\n\
                   user ben\ntopic read home/with space\npattern write dev/%u/%c\n";

fn bench(anonymous: bool) -> Bench {
    let (mut bench, password) = (Bench::plain(), Some(blake3::hash(b"common")));
    let (users, acl) = (Passwords::parse(USERS).expect("it is valid"), Acl::parse(ACL).expect("it is valid"));
    bench.server.set_access(
        &mut bench.topics,
        bench.now,
        Access { password, users: Some(users), anonymous, acl: Some(acl), ..Access::default() },
    );
    bench
}

pub(crate) fn login(client: &str, user: &str, password: &str) -> v5::Connect {
    let (username, password) = (Some(user.into()), Some(password.as_bytes().to_vec().into()));
    if user.is_empty() { connect(client, 0) } else { v5::Connect { username, password, ..connect(client, 0) } }
}

#[test]
fn users_need_their_own_passwords_and_each_refusal_names_the_address() {
    for (anonymous, user, password, is_admitted) in [
        (false, "anna", "anna-pw", true),
        (false, "ben", "ben-pw", true),
        (false, "anna", "ben-pw", false),
        (false, "ben", "anna-pw", false),
        (false, "anna", "common", false),
        (false, "carl", "common", true),
        (true, "carl", "other", false),
        (false, "", "", false),
        (true, "", "", true),
    ] {
        let mut bench = bench(anonymous);
        let id = bench.accept(REMOTE);
        bench.send(id, login("a", user, password));
        bench.wait(1.0);
        let [Packet::Connack(connack)] = &bench.read(id)[..] else { panic!("CONNACK comes") };
        assert_eq!(connack.reason_code == Code::Success, is_admitted, "{user} {password}");
        let line = if is_admitted { bench.server.poll_info() } else { bench.server.poll_warning() };
        assert!(line.as_ref().is_some_and(|line| line.contains("10.0.0.7") && line.contains(user)), "{line:?}");
    }
}

#[test]
fn rights_decide_what_each_client_writes_and_reads() {
    for (client, user, topic, rights) in [
        ("c", "anna", "home/lamp", (true, true)),
        ("c", "anna", "home/safe", (false, false)),
        ("c", "anna", "public/a", (false, false)),
        ("c", "", "public/a", (false, true)),
        ("c", "ben", "home/with space", (false, true)),
        ("c", "ben", "dev/ben/c", (true, false)),
        ("c", "ben", "dev/anna/c", (false, false)),
        ("#", "ben", "dev/ben/c", (false, false)),
        ("c", "", "dev//c", (false, false)),
    ] {
        let mut bench = bench(true);
        let id = bench.open(login(client, user, &format!("{user}-pw"))).0;
        bench.send(id, publish(topic, "", 0, 0));
        let has_written = bench.topics.stats().written == 1;
        bench.subscribe(id, "#", QoS::Level0);
        bench
            .topics
            .put(bench.now, banyan_topics::Draft::new(topic.parse().expect("a topic"), "x".into()))
            .expect("it is written");
        assert_eq!((has_written, payloads(&bench.read(id)) == ["x"]), rights, "{client} {user} {topic}");
    }
}

#[test]
fn a_denying_pattern_denies_a_client_with_a_slash_only_its_own_topic() {
    let mut bench = Bench::plain();
    let access = Access { acl: Acl::parse("pattern deny dev/%c/cfg\nuser ann\ntopic #").ok(), ..Access::default() };
    bench.server.set_access(&mut bench.topics, bench.now, access);
    let id = bench.open(login("hall/plug", "ann", "any")).0;
    bench.subscribe(id, "#", QoS::Level0);
    for topic in ["dev/hall/plug/cfg", "other"] {
        bench.put(topic, topic);
    }
    assert_eq!(payloads(&bench.read(id)), ["other"]);
}

#[test]
fn a_wildcard_in_a_name_forfeits_all_patterns_and_a_slash_those_with_that_name() {
    let acl = "pattern user/%u\npattern id/%c/#\npattern all\nuser ann\ntopic own\n";
    for (client, user, granted) in [
        ("c", "ann", "user/ann id/c/d all own"),
        ("c/d", "ann", "user/ann all own"),
        ("+", "ann", "own"),
        ("c#", "ann", "own"),
        ("c", "a+", ""),
        ("c", "#", ""),
    ] {
        let mut bench = Bench::plain();
        let access = Access { acl: Acl::parse(acl).ok(), ..Access::default() };
        bench.server.set_access(&mut bench.topics, bench.now, access);
        let id = bench.open(login(client, user, "any")).0;
        bench.subscribe(id, "#", QoS::Level0);
        for topic in ["user/ann", "id/c/d", "all", "own"] {
            bench.send(id, publish(topic, "", 0, 0));
        }
        assert_eq!(bench.topics.stats().written, granted.split_whitespace().count() as u64, "{client} {user}");
        bench.read(id);
        for topic in ["user/ann", "id/c/d", "all", "own"] {
            bench.put(topic, topic);
        }
        assert_eq!(payloads(&bench.read(id)).join(" "), granted, "{client} {user}");
    }
}

#[test]
fn only_a_reader_of_a_group_s_topics_may_join_it() {
    for (user, code) in
        [("anna", v5::SubscribeReasonCode::GrantedQoS0), ("ben", v5::SubscribeReasonCode::NotAuthorized)]
    {
        let mut bench = bench(false);
        let id = bench.open(login("c", user, &format!("{user}-pw"))).0;
        let answers = bench.subscribe(id, "$share/g/home/lamp/#", QoS::Level0);
        assert!(matches!(&answers[..], [Packet::Suback(suback)] if suback.topics == [code]), "{user}: {answers:?}");
    }
}

#[test]
fn a_will_needs_the_right_too_and_a_removed_user_is_disconnected() {
    let mut bench = bench(false);
    let will = v5::LastWill::new(QoS::Level0, "home/lamp".try_into().expect("a topic"), "x".into());
    let [anna, ben] = ["anna", "ben"].map(|user| {
        bench.open(v5::Connect { last_will: Some(will.clone()), ..login(user, user, &format!("{user}-pw")) }).0
    });
    let users = Passwords::parse(USERS.lines().next().expect("it has two")).ok();
    bench.server.set_access(&mut bench.topics, bench.now, Access { users, ..Access::default() });
    assert_eq!(
        ([anna, ben].map(|id| bench.reason(id)), bench.topics.stats().written),
        ([None, Some(Reason::NotAuthorized)], 0)
    );
}

#[test]
fn a_bad_line_is_named() {
    for bad in [
        "anna",
        "anna:plain",
        "anna:$7$0$AA==$AA==",
        "anna:$7$20001$AA==$AA==",
        "anna:$6$AA==$AA==",
        "anna:$argon2id$v=19$x$y$z",
    ] {
        assert_eq!(Passwords::parse(&format!("# users\n{bad}")).map_err(|error| error.line), Err(2), "{bad}");
    }
    for bad in ["topic", "user", "topic reed a", "topic a/#/b", "topics a"] {
        assert_eq!(Acl::parse(&format!("\n{bad}")).map_err(|error| error.line), Err(2), "{bad}");
    }
}

#[test]
fn a_bad_line_beside_good_ones_is_skipped_and_its_advice_spares_them() {
    let users = Passwords::parse(&format!("lamp:plain\n{USERS}no colon")).expect("it has users");
    assert_eq!(users.skipped().iter().map(|error| error.line).collect::<Vec<_>>(), [1, 4]);
    assert!(users.skipped().iter().all(|error| !error.reason.contains("-U") && !error.reason.contains("-c")));
    let mut bench = Bench::plain();
    bench.server.set_access(&mut bench.topics, bench.now, Access { users: Some(users), ..Access::default() });
    bench.open(login("a", "ben", "ben-pw"));
    let id = bench.accept(REMOTE);
    bench.send(id, login("b", "lamp", "plain"));
    bench.wait(1.0);
    assert!(matches!(&bench.read(id)[..], [Packet::Connack(connack)] if connack.reason_code != Code::Success));
}

#[test]
fn a_port_is_exempt_from_passwords_and_from_the_acl_by_a_word_each() {
    for (no_password, no_acl) in [(false, false), (false, true), (true, false), (true, true)] {
        let origin = Origin { exemptions: Exemptions { no_password, no_acl, ..Exemptions::NONE }, ..REMOTE };
        for password in ["anna-pw", "wrong"] {
            let mut bench = bench(false);
            let id = bench.accept(origin);
            bench.send(id, login("a", "anna", password));
            let is_admitted = matches!(&bench.read(id)[..], [Packet::Connack(ack)] if ack.reason_code == Code::Success);
            assert_eq!(is_admitted, no_password || password == "anna-pw");
            if !is_admitted {
                continue;
            }
            bench.subscribe(id, "#", QoS::Level0);
            ["home/a", "home/safe", "public/a"].iter().for_each(|topic| bench.put(topic, topic));
            // A name without a checked password gives no rights of that user.
            let readable = match (no_acl, no_password) {
                (true, _) => "home/a home/safe public/a",
                (false, true) => "public/a",
                (false, false) => "home/a",
            };
            assert_eq!(payloads(&bench.read(id)).join(" "), readable);
        }
    }
}

//! When rights are checked: as a message is queued, as it is delivered, and as a will is sent.

use banyan_mqtt::{Access, Acl, Passwords};
use banyan_topics::Config;
use mqtt_proto::{Pid, QoS, v5};

use crate::{
    access::{USERS, login},
    kit::{Bench, connect, payloads},
    mesh::{Mesh, S},
};

const ALL: &str = "user anna\ntopic #\nuser ben\ntopic #";
const LAMP: &str = "user anna\ntopic home/lamp\nuser ben\ntopic home/lamp";

fn access(users: &str, acl: &str) -> Access {
    Access { users: Passwords::parse(users).ok(), acl: Acl::parse(acl).ok(), ..Access::default() }
}

fn only_ben() -> &'static str {
    USERS.lines().nth(1).expect("it has two")
}

fn lasting(client: &str, user: &str) -> v5::Connect {
    let v5::Connect { username, password, .. } = login(client, user, &format!("{user}-pw"));
    v5::Connect { username, password, ..connect(client, 1000) }
}

impl Bench {
    fn guarded(acl: &str) -> Self {
        let mut bench = Self::plain();
        bench.reload(USERS, acl);
        bench
    }

    fn reload(&mut self, users: &str, acl: &str) {
        self.server.set_access(&mut self.topics, self.now, access(users, acl));
    }

    fn restarted(mut self, acl: &str) -> Self {
        let saved = self.server.suspend(&mut self.topics, self.now).0;
        let mut next = Self::guarded(acl);
        next.server.restore(&mut next.topics, next.now, &saved).expect("it is whole");
        next
    }

    /// What a client gets when it resumes its session.
    fn resume(&mut self, client: &str, user: &str) -> Vec<String> {
        let (id, is_resumed, mut packets) = self.open(lasting(client, user));
        assert!(is_resumed);
        packets.extend(self.read(id));
        payloads(&packets)
    }
}

#[test]
fn an_absent_session_queues_only_what_its_user_may_read_at_that_time() {
    for filter in ["home/#", "$share/g/home/#"] {
        for is_restarted in [false, true] {
            let mut bench = Bench::guarded(ALL);
            bench.leave_session(lasting("a", "anna"), filter);
            if is_restarted {
                bench = bench.restarted(LAMP);
            } else {
                bench.reload(USERS, LAMP);
            }
            bench.put("home/lamp", "allowed");
            bench.put("home/safe", "forbidden");
            bench.reload(only_ben(), ALL);
            bench.put("home/lamp", "while the user is removed");
            bench.reload(USERS, ALL);
            bench.put("home/safe", "allowed by now");
            assert_eq!(bench.resume("a", "anna"), ["allowed", "allowed by now"], "{filter} {is_restarted}");
        }
    }
}

#[test]
fn a_user_is_told_if_one_with_other_rights_has_had_its_session() {
    for (acl, is_kept) in [("user anna\ntopic home/#\nuser ben\ntopic home/lamp", false), (LAMP, true)] {
        let mut bench = Bench::guarded(acl);
        bench.leave_session(lasting("a", "anna"), "home/#");
        bench.put("home/safe", "secret");
        bench.put("home/lamp", "public");
        assert_eq!(bench.resume("a", "ben"), ["public"]);
        let mut bench = bench.restarted(acl);
        assert_eq!(bench.open(lasting("a", "anna")).1, is_kept);
    }
}

#[test]
fn a_message_that_waits_for_a_slow_client_is_checked_again() {
    for filter in ["home/#", "$share/g/home/#"] {
        let mut bench = Bench::guarded(ALL);
        let mut hello = lasting("a", "anna");
        hello.properties.receive_max = Some(1);
        let id = bench.open(hello).0;
        bench.subscribe(id, filter, QoS::Level1);
        for (topic, payload) in [("home/lamp", "1"), ("home/safe", "2"), ("home/safe", "3"), ("home/lamp", "4")] {
            bench.put(topic, payload);
        }
        assert_eq!(payloads(&bench.read(id)), ["1"]);
        bench.reload(USERS, LAMP);
        bench.send(id, v5::Puback::new_success(Pid::default()));
        assert_eq!(payloads(&bench.read(id)), ["4"], "{filter}");
    }
}

#[test]
fn a_group_does_not_wait_behind_a_message_that_no_connected_member_may_read() {
    for (acl, rest) in [(LAMP, vec![]), ("user anna\ntopic home/lamp\nuser ben\ntopic #", vec!["private"])] {
        let mut bench = Bench::guarded(acl);
        bench.leave_session(lasting("a", "anna"), "$share/g/home/#");
        bench.leave_session(lasting("b", "ben"), "$share/g/home/#");
        let mut bench = bench.restarted(acl);
        let id = bench.open(lasting("a", "anna")).0;
        bench.put("home/safe", "private");
        bench.put("home/lamp", "public");
        assert_eq!(payloads(&bench.read(id)), ["public"]);
        assert_eq!(bench.resume("b", "ben"), rest);
    }
}

#[test]
fn sessions_of_version_0_2_0_stall_no_group_and_are_checked_at_delivery() {
    let acl = "user anna\ntopic jobs/public\ntopic home/b";
    let mut bench = Bench::guarded(acl);
    bench.server.restore(&mut bench.topics, bench.now, crate::saved::RELEASED).expect("it is whole");
    let id = bench.open(lasting("w1", "anna")).0;
    bench.put("jobs/private", "private");
    bench.put("jobs/public", "public");
    assert_eq!(payloads(&bench.read(id)), ["public"]);
    assert_eq!([bench.resume("w2", "anna"), bench.resume("b", "anna")], [vec![], vec!["two"]]);
}

#[test]
fn a_will_needs_the_right_of_the_moment_at_which_it_is_sent() {
    let cases = [(ALL, USERS, ALL, 1), (ALL, USERS, LAMP, 0), (LAMP, USERS, ALL, 1), (ALL, only_ben(), ALL, 0)];
    for (before, users, after, written) in cases {
        for is_delayed in [false, true] {
            let mut bench = Bench::guarded(before);
            let mut will = v5::LastWill::new(QoS::Level0, "home/safe".try_into().expect("a topic"), "open".into());
            will.properties.delay_interval = is_delayed.then_some(5);
            let id = bench.open(v5::Connect { last_will: Some(will), ..lasting("a", "anna") }).0;
            if is_delayed {
                bench.drop_connection(id);
            }
            bench.reload(users, after);
            bench.drop_connection(id);
            bench.wait(6.0);
            assert_eq!(bench.topics.stats().written, written, "{before:?} {after:?} {is_delayed}");
        }
    }
}

impl Mesh {
    fn reload(&mut self, node: usize, users: &str, acl: &str) {
        self.with(node, |own, now| own.server.set_access(&mut own.topics, now, access(users, acl)));
    }

    /// Two nodes with the rights `acl`, and at the first a device of the user anna.
    fn guarded(acl: &str) -> (Self, usize) {
        let mut mesh = Self::new(1, 2, Config::default());
        mesh.reload(0, USERS, acl);
        mesh.reload(1, USERS, acl);
        let device = mesh.add(true, &[]);
        let hello = &mut mesh.devices[device].hello;
        hello.username = Some("anna".into());
        hello.password = Some("anna-pw".into());
        mesh.send_to(device, Some(0), true);
        mesh.run(2 * S);
        (mesh, device)
    }
}

#[test]
fn the_will_of_a_lost_nodes_client_is_checked_by_the_node_that_sends_it() {
    for (users, acl, is_sent) in [
        (USERS, ALL, true),
        (USERS, LAMP, false),
        (only_ben(), ALL, false),
        (USERS, "user ben\ntopic #", false),
        (USERS, "pattern up/0\npattern deny up/%c", true),
    ] {
        let (mut mesh, device) = Mesh::guarded(ALL);
        mesh.kill(0);
        mesh.send_to(device, None, false);
        mesh.reload(1, users, acl);
        mesh.run(10 * S);
        assert_eq!(mesh.values(1)["up/0"], if is_sent { "offline" } else { "online" }, "{acl:?}");
    }
}

#[test]
fn other_nodes_know_a_will_only_while_its_own_node_permits_it() {
    for (before, after, is_sent) in [(ALL, LAMP, false), (LAMP, ALL, true)] {
        let (mut mesh, device) = Mesh::guarded(before);
        mesh.reload(0, USERS, after);
        mesh.reload(1, USERS, ALL);
        mesh.run(S);
        mesh.kill(0);
        mesh.send_to(device, None, false);
        mesh.run(10 * S);
        assert_eq!(mesh.values(1).get("up/0").is_some_and(|value| value == "offline"), is_sent);
    }
}

#[test]
fn the_session_of_a_removed_user_draws_no_message_of_a_group() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let [_, ben, writer] = [("anna", 0), ("ben", 1), ("ben", 1)].map(|(user, node)| {
        mesh.reload(node, USERS, ALL);
        let filters = if mesh.devices.len() < 2 { &[("$share/g/data/#", QoS::Level1)][..] } else { &[] };
        let device = mesh.add(true, filters);
        let hello = &mut mesh.devices[device].hello;
        let login = lasting("", user);
        hello.username = login.username;
        hello.password = login.password;
        mesh.send_to(device, Some(node), true);
        mesh.run(S);
        device
    });
    for node in [0, 1] {
        mesh.reload(node, only_ben(), ALL);
    }
    mesh.send_to(ben, None, true);
    mesh.run(2 * S);
    for number in 0..20 {
        mesh.publish(writer, "data/a", &number.to_string(), 1, false);
        mesh.run(1);
    }
    mesh.run(12 * S);
    mesh.send_to(ben, Some(1), true);
    mesh.run(3 * S);
    assert_eq!(mesh.devices[ben].payloads("data/").len(), 20);
}

//! The file of sessions: what damage and lower limits cost, and the file of version 0.2.0.

use banyan_mqtt::Limits;
use banyan_topics::Config;
use mqtt_proto::QoS;

use crate::kit::{Bench, connect, payloads};

/// Written by version 0.2.0. Client `a` has three filters and `b` has `home/#`; `one` on `home/a` and `two` on `home/b` wait for
/// both. `w1` and `w2` share `$share/g/jobs/#`.
pub(crate) const RELEASED: &[u8] = include_bytes!("sessions-0.2.0.bin");

/// The queue of a client; `None` if it has no session.
fn queue(bench: &mut Bench, client: &str) -> Option<String> {
    let (_, is_resumed, packets) = bench.open(connect(client, 1000));
    is_resumed.then(|| payloads(&packets).join(" "))
}

/// A file with the sessions `a`, `b` and `c`, each with its name as a message.
fn three_sessions() -> Vec<u8> {
    let mut bench = Bench::plain();
    for client in ["a", "b", "c"] {
        bench.leave_session(connect(client, 1000), client);
        bench.put(client, client);
    }
    bench.server.suspend(&mut bench.topics, bench.now).0
}

/// The number of the three sessions that come from `file`, and whether the file counts as whole.
fn restored(file: &[u8]) -> (usize, bool) {
    let mut bench = Bench::plain();
    let is_whole = bench.server.restore(&mut bench.topics, bench.now, file).is_ok();
    let mut count = 0;
    for client in ["a", "b", "c"] {
        if let Some(queue) = queue(&mut bench, client) {
            assert_eq!(queue, client);
            count += 1;
        }
    }
    (count, is_whole)
}

#[test]
fn a_damaged_byte_costs_one_session_and_a_cut_only_those_behind_it() {
    let file = three_sessions();
    assert_eq!(restored(&file), (3, true));
    let header = file.iter().position(|byte| *byte == b'\n').expect("it has a first line") + 1;
    let mut before_cut = 0;
    for at in header..file.len() {
        for flipped in [0x01, 0x10, 0xff] {
            let mut damaged = file.clone();
            damaged[at] ^= flipped;
            assert_eq!(restored(&damaged), (2, false), "{at} {flipped}");
        }
        let (count, is_whole) = restored(&file[..=at]);
        assert!(count >= before_cut && is_whole == (count == 3), "{at}");
        assert!(count >= 1 || at < file.len() / 2, "{at}");
        before_cut = count;
    }
}

#[test]
fn the_file_of_version_0_2_0_opens_whole() {
    let mut bench = Bench::plain();
    bench.server.restore(&mut bench.topics, bench.now, RELEASED).expect("it is whole");
    bench.put("home/c", "three");
    let queues = ["a", "b", "w1", "w2"].map(|client| queue(&mut bench, client).expect("it has a session"));
    assert_eq!(queues, ["one two three", "one two three", "", ""]);
}

#[test]
fn the_file_of_version_0_3_0_opens_whole() {
    let mut bench = Bench::plain();
    bench.server.restore(&mut bench.topics, bench.now, include_bytes!("sessions-0.3.0.bin")).expect("it is whole");
    assert_eq!(queue(&mut bench, "meter").expect("it has a session"), "count1 count2 count3");
}

#[test]
fn a_session_that_a_limit_forbids_now_costs_no_other() {
    let mut before = Bench::plain();
    before.server.restore(&mut before.topics, before.now, RELEASED).expect("it is whole");
    let rewritten = before.server.suspend(&mut before.topics, before.now).0;
    for file in [RELEASED, &rewritten] {
        let config = Config { filters: 2, ..Config::default() };
        let mut bench = Bench::new(None, Limits::default(), config);
        bench.server.restore(&mut bench.topics, bench.now, file).expect("it is whole");
        assert!(bench.server.poll_warning().is_some_and(|notice| notice.contains("\"a\" is dropped")));
        let queues = ["a", "b", "w2"].map(|client| queue(&mut bench, client));
        assert_eq!(queues, [None, Some("one two".into()), Some(String::new())]);
    }
}

#[test]
fn a_message_that_many_sessions_wait_for_is_stored_once() {
    let mut bench = Bench::plain();
    for client in 0..20 {
        let id = bench.open(connect(&client.to_string(), 1000)).0;
        bench.subscribe(id, "a", QoS::Level1);
        bench.drop_connection(id);
    }
    let payload = "x".repeat(100_000);
    bench.put("a", &payload);
    let file = bench.server.suspend(&mut bench.topics, bench.now).0;
    assert!(file.len() < 2 * payload.len());
    let mut next = Bench::plain();
    next.server.restore(&mut next.topics, next.now, &file).expect("it is whole");
    assert_eq!(queue(&mut next, "19"), Some(payload));
}

#[test]
fn the_backlog_of_a_group_outlives_a_member_that_expires_during_the_stop() {
    let mut bench = Bench::plain();
    bench.leave_session(connect("a", 5), "$share/g/jobs");
    bench.leave_session(connect("b", 1000), "$share/g/jobs");
    bench.put("jobs", "one");
    let file = bench.server.suspend(&mut bench.topics, bench.now).0;
    let mut next = Bench::plain();
    next.now.unix_us += 60_000_000;
    next.server.restore(&mut next.topics, next.now, &file).expect("it is whole");
    let (id, is_resumed, mut packets) = next.open(connect("b", 1000));
    packets.extend(next.read(id));
    assert_eq!((is_resumed, payloads(&packets), queue(&mut next, "a")), (true, vec!["one".to_owned()], None));
}

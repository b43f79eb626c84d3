//! Tests that a late subscriber gets a picture or the newest value at once, on any node, and that a source may restart.

use std::{
    io::{Read, Write},
    process::{Child, ChildStdin, Stdio},
    sync::{Arc, Mutex},
    thread,
    time::Instant,
};

use banyan_node::media::{Cutter, Piece};
use banyan_proto::relay::{Mark, epochs::YOUNG};
use banyan_testkit::{eventually, until};

use crate::kit::fleet::Fleet;

const VIDEO: &[u8] = include_bytes!("../media/keyframes.mp4");

/// A program whose output is collected.
struct Reader {
    child: Child,
    got: Arc<Mutex<Vec<u8>>>,
}

impl Reader {
    fn new(fleet: &Fleet, at: usize, line: &str) -> Self {
        let mut child = fleet.command(at, line).stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("it runs");
        let mut output = child.stdout.take().expect("it is piped");
        let got = Arc::new(Mutex::new(Vec::new()));
        let into = Arc::clone(&got);
        thread::spawn(move || {
            let mut buffer = [0; 64 * 1024];
            while let Ok(length @ 1..) = output.read(&mut buffer) {
                into.lock().expect("nobody panics").extend_from_slice(&buffer[..length]);
            }
        });
        Self { child, got }
    }

    fn expect(&self, what: &str, bytes: &[u8]) {
        eventually(what, || {
            let got = self.got.lock().expect("nobody panics");
            assert!(bytes.starts_with(&got[..got.len().min(bytes.len())]), "{what}: other bytes");
            (got.len() >= bytes.len()).then_some(())
        });
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The data that a viewer gets who joins after `pieces` were published.
fn late(pieces: &[Piece]) -> Vec<u8> {
    let newest = pieces.iter().rposition(|piece| piece.mark == Mark::Start).expect("there is a key frame");
    let header = pieces.iter().filter(|piece| piece.mark == Mark::Header);
    header.chain(&pieces[newest..]).flat_map(|piece| piece.payload.to_vec()).collect()
}

/// Waits until a subscriber of a running publication is certainly late. Nodes learn a publication's age from their parents,
/// short by the message's delay, and a relay that is still fetching a young publication does not know its newest object.
fn until_it_is_late() {
    let began = Instant::now();
    until("the publication is no longer young", || began.elapsed() > YOUNG);
}

fn publisher(fleet: &Fleet, line: &str) -> (Child, ChildStdin) {
    let mut child = fleet.command(0, line).stdin(Stdio::piped()).spawn().expect("it runs");
    let input = child.stdin.take().expect("it is piped");
    (child, input)
}

#[test]
fn viewers_who_come_late_begin_with_the_header_and_the_newest_key_frame_and_go_on_after_a_restart() {
    let fleet = Fleet::quiet(6);
    let mut cutter = Cutter::new(64 * 1024);
    cutter.push(VIDEO.into());
    let pieces: Vec<Piece> = std::iter::from_fn(|| cutter.next_piece()).collect();
    assert!(pieces.iter().filter(|piece| piece.mark == Mark::Start).count() > 2, "a sample with key frames");
    let sent: usize = pieces.iter().map(|piece| piece.payload.len()).sum();
    // The source is open: nothing says that this is all.
    let (mut camera, mut input) = publisher(&fleet, "publish cam/1");
    input.write_all(&VIDEO[..sent]).expect("it is taken");
    let early = Reader::new(&fleet, 1, "subscribe cam/1 --from oldest");
    early.expect("a viewer who wants all of it", &VIDEO[..sent]);
    until_it_is_late();
    let viewers: Vec<Reader> = (2..6).map(|at| Reader::new(&fleet, at, "subscribe cam/1")).collect();
    let shown = late(&pieces);
    viewers.iter().for_each(|viewer| viewer.expect("a viewer who comes late", &shown));
    // Killed, not ended: the camera reboots.
    camera.kill().expect("it runs");
    camera.wait().expect("it ends");
    let (mut camera, mut input) = publisher(&fleet, "publish cam/1");
    input.write_all(VIDEO).expect("it is taken");
    let all = [&shown, VIDEO].concat();
    viewers.iter().for_each(|viewer| viewer.expect("a viewer after the restart", &all));
    drop(input);
    assert!(camera.wait().expect("it ends").success());
}

#[test]
fn the_newest_value_is_there_at_once_also_after_a_relay_was_killed() {
    let mut fleet = Fleet::quiet(6);
    let (mut publisher, mut input) = publisher(&fleet, "publish weather --framing lines --mode live");
    input.write_all(b"rain\nsun\n").expect("it is taken");
    // Whoever is there before the track begins gets all of it.
    Reader::new(&fleet, 0, "subscribe weather --framing lines --from oldest").expect("both values", b"rain\nsun\n");
    until_it_is_late();
    let newest = |fleet: &Fleet, at| Reader::new(fleet, at, "subscribe weather --framing lines --from newest");
    let mut readers: Vec<Reader> = (1..6).map(|at| newest(&fleet, at)).collect();
    readers.iter().for_each(|reader| reader.expect("the newest value", b"sun\n"));
    let (_, killed) = fleet.kill_relay_of("weather");
    let left = (1..6).find(|at| format!("n{at}") != killed).expect("others are left");
    let reader = newest(&fleet, left);
    reader.expect("the newest value after the loss", b"sun\n");
    input.write_all(b"snow\n").expect("it is taken");
    readers.push(reader);
    let alive = readers.iter().enumerate().filter(|(at, _)| format!("n{}", at + 1) != killed);
    alive.for_each(|(_, reader)| reader.expect("what follows it", b"sun\nsnow\n"));
    drop(input);
    assert!(publisher.wait().expect("it ends").success());
}

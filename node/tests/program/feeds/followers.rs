//! Where a follower begins, and what it confirms.

use banyan_testkit::{Process, until};

use super::*;

#[test]
#[cfg(target_os = "linux")]
fn a_follower_that_cannot_write_ends_at_once_and_confirms_nothing() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let full = OpenOptions::new().write(true).open("/dev/full").expect("it is there");
    let mut follower = Running::start(&node, "subscribe feed --follow", full.into());
    let mut publisher = Running::start(&node, "publish feed --keep 10m --receivers 1", Stdio::null());
    publisher.input().write_all(lines(0..3).as_bytes()).expect("it is taken");
    assert_eq!(publisher.exit_code(), Some(9), "{}", publisher.said());
    assert_eq!(follower.exit_code(), Some(1), "{}", follower.said());

    let _follower = Running::subscribe(&node, "--follow");
    publish(&node, "--keep 10m --receivers 1", 3..6);
}

#[test]
fn a_follower_of_the_oldest_objects_is_owed_what_is_published_after_its_first_run() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let mut follower = Running::subscribe(&node, "--position feed.position --from oldest");
    position_of(&node, |text| text.ends_with('\n'));
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
    publish(&node, "--keep 10m", 0..5);
    drop(node);
    let node = Process::start(folder.path(), "node", &[]);
    publish(&node, "--keep 10m", 5..10);
    let mut follower = Running::subscribe(&node, "--position feed.position --from oldest");
    assert!(got_up_to(&node, 10).into_iter().eq(5..10));
    assert_eq!(follower.stop(), Some(9));
    assert!(follower.said().contains("5 objects of feed are missing"), "{}", follower.said());
}

#[test]
fn the_lag_of_a_stalled_follower_counts_every_publication_that_it_has_not_read() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let _follower = Running::start(&node, "subscribe feed --follow", Stdio::piped());
    until("the node has the subscriber", || here(&node, "subscribers") == 1);
    // The first publication is more than the pipe takes, so the follower never confirms it.
    for numbers in [0..1_000, 1_000..1_020, 1_020..1_023] {
        publish(&node, "--keep 10m", numbers);
    }
    until("the lag has the two later publications", || {
        let lag = node.json(&["tree", "feed", "--lag"]);
        lag.is_some_and(|lag| lag["members"][0]["behind_objects"].as_u64() >= Some(23))
    });
}

#[test]
fn a_follower_that_came_after_a_publication_does_not_get_it_when_it_comes_back() {
    let folder = tempfile::tempdir().expect("a folder");
    let source = Process::start(folder.path(), "source", &[]);
    let sink = join(folder.path(), "sink", &source);
    publish(&source, "--keep 10m", 0..10);
    let mut follower = Running::subscribe(&sink, "--position feed.position");
    position_of(&sink, |text| text.ends_with(":end\n"));
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
    let _follower = Running::subscribe(&sink, "--position feed.position");
    publish(&source, "--keep 10m", 10..20);
    assert!(got_up_to(&sink, 20).into_iter().eq(10..20));
}

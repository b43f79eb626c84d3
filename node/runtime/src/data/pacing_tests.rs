//! A child whose link is too slow for a live track gets only what that link carries.

use std::{sync::Arc, time::Instant};

use banyan_gossip::TrackName;
use banyan_proto::relay::{Mode, Opening, OpeningFrom, Track, TrackConfig};
use banyan_system::pace::SharedPace;
use tokio::io::AsyncReadExt;
use tokio_util::compat::TokioAsyncReadCompatExt;

use super::{
    buffer::TrackBuffer,
    feed::{Child, feed},
    feeder::Sent,
};

const EPOCH: u64 = 9;
const BYTES: usize = 200_000;

/// The seconds in which a child with this `limit` gets a backlog of [`BYTES`].
async fn fed(limit: Option<u64>) -> f64 {
    let buffer = Arc::new(TrackBuffer::new(EPOCH, Track::new_origin(TrackConfig::default(), Mode::Live)));
    let track = TrackName::new("feed").expect("valid");
    let opening = Opening { track, ticket: Some(1), epoch: EPOCH, from: OpeningFrom::Oldest, header: 0 };
    let child = Child::new(Arc::clone(&buffer), None, &opening);
    for _ in 0..BYTES / 1_000 {
        buffer.lock().publish(Instant::now(), &[0; 1_000]);
    }
    let sent = Arc::<Sent>::default();
    sent.limit(limit);
    let (up, mut down) = tokio::io::duplex(2 * BYTES);
    let feeding = tokio::spawn(feed(child, up.compat(), Arc::default(), sent, SharedPace::new(Instant::now()), true));
    let began = tokio::time::Instant::now();
    let (mut bytes, mut total) = (vec![0; BYTES], 0);
    while total < BYTES {
        let read = down.read(&mut bytes).await.expect("the stream works");
        assert!(read > 0, "the feed has ended");
        total += read;
    }
    feeding.abort();
    began.elapsed().as_secs_f64()
}

#[tokio::test(start_paused = true)]
async fn a_slow_child_is_fed_at_its_limit() {
    let seconds = fed(Some(5_000)).await;
    assert!((38.0..50.0).contains(&seconds), "{seconds} s");
    assert!(fed(None).await < 1.0);
}

#[tokio::test(start_paused = true)]
async fn an_absurd_limit_still_lets_a_packet_a_second_pass() {
    let seconds = fed(Some(1)).await;
    assert!((135.0..160.0).contains(&seconds), "{seconds} s");
}

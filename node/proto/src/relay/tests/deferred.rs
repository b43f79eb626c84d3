//! Children that have to go get what the others leave.

use super::*;

fn ids(track: &mut Track, reader: ReaderId) -> Vec<u64> {
    let (mut assembler, mut ids) = (Assembler::default(), Vec::new());
    while let Read::Frame(Frame::Chunk(chunk)) = track.read(reader) {
        ids.extend(assembler.take(&chunk).map(|(id, _)| id));
    }
    ids
}

#[test]
fn a_deferred_child_of_a_live_track_waits_while_another_one_is_behind() {
    for mode in [Mode::Live, Mode::Reliable] {
        let (mut track, mut now) = (Track::new_origin(TrackConfig::default(), mode), Instant::now());
        let [stays, goes] = [(); 2].map(|()| track.open_reader(now, ReaderKind::Child, Start::Latest).0);
        track.set_deferred(goes, true);
        track.publish(now, b"0");
        // Whoever is asked first is no matter.
        assert_eq!(ids(&mut track, goes), [0]);
        for id in 1..5 {
            now += Duration::from_millis(100);
            assert_eq!(track.publish(now, b"more"), id);
        }
        let meanwhile = ids(&mut track, goes);
        assert_eq!(meanwhile.is_empty(), mode == Mode::Live, "a publisher would wait for it");
        assert_eq!(ids(&mut track, stays), [0, 1, 2, 3, 4]);
        assert_eq!([meanwhile, ids(&mut track, goes)].concat(), [1, 2, 3, 4]);
        track.publish(now + Duration::from_secs(1), b"5");
        track.publish(now + Duration::from_secs(2), b"6");
        track.set_deferred(goes, false);
        assert_eq!(ids(&mut track, goes), [5, 6]);
    }
}

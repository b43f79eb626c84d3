//! The metrics of viewers and recordings.

use banyan_runtime::video::VideoStatus;
use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

use super::{TrackLabel, integer};

/// Maximum number of watched tracks with a label. Viewers choose the names.
const LABELS_MAX: usize = 64;

pub(super) fn register(registry: &mut Registry, video: &VideoStatus) {
    let viewers = Family::<TrackLabel, Gauge>::default();
    for (track, count) in video.viewers().into_iter().take(LABELS_MAX) {
        viewers.get_or_create(&[("track", track)]).set(integer(count));
    }
    registry.register("viewers", "Browsers and players that are watching on this node", viewers);

    let [active, failing, buffered, left_out] = [(); 4].map(|()| Family::<TrackLabel, Gauge>::default());
    let [written, gaps, missing] = [(); 3].map(|()| Family::<TrackLabel, Counter>::default());
    for recorder in video.recorders() {
        let label = [("track", recorder.track.clone())];
        active.get_or_create(&label).set(recorder.is_recording().into());
        failing.get_or_create(&label).set(recorder.trouble.is_some().into());
        buffered.get_or_create(&label).set(integer(recorder.buffered_bytes));
        left_out.get_or_create(&label).set(integer(recorder.left_out.len()));
        written.get_or_create(&label).inc_by(recorder.written_bytes);
        gaps.get_or_create(&label).inc_by(recorder.gaps);
        missing.get_or_create(&label).inc_by(recorder.missing_s);
    }
    registry.register("recording_active", "Whether the track is being recorded: 1 or 0", active);
    registry.register("recording_failing", "Whether the track cannot be recorded: 1 or 0", failing);
    registry.register("recording_buffered_bytes", "Bytes queued for writing to disk", buffered);
    registry.register("recording_left_out_streams", "Streams of the track that the recording lacks", left_out);
    registry.register("recording_written_bytes", "Bytes written to recordings", written);
    registry.register("recording_gaps", "Intervals of the track that were not recorded", gaps);
    registry.register("recording_missing_seconds", "Their length", missing);
}

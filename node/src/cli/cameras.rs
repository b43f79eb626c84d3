//! Sources that `banyan run --source` publishes by itself, for as long as the node runs.

use std::collections::BTreeSet;

use banyan_gossip::TrackName;
use banyan_video::ingest::permanent::PermanentSource;

use super::args::Secret;
use crate::client::{Failure, Outcome, source::Source};

const HINT: &str = "write \"cam/door = rtsp://HOST/PATH\" or \"cam/yard = udp://0.0.0.0:5000\"";

/// Parses settings like `cam/door = rtsp://…`. Errors never quote a setting, since it may contain a password.
pub(super) fn parse_sources(settings: &[Secret]) -> Outcome<Vec<PermanentSource>> {
    let mut tracks = BTreeSet::new();
    let mut read = |Secret(text): &Secret| {
        let (track, source) = text.split_once('=').ok_or_else(|| Failure::usage("a source has no track name", HINT))?;
        let track = TrackName::new(track.trim())
            .map_err(|_| Failure::usage("a source has no valid track name before the =", HINT))?;
        let source = Source::new(Some(&source.trim().into()), &[])
            .map_err(|failure| failure.context(&format!("the source of {track}")))?;
        let permanent = match source {
            Source::Rtsp(address) => PermanentSource::camera(track.clone(), address),
            Source::Udp(address) => PermanentSource::udp(track.clone(), address),
            _ => {
                let message = format!("the source of {track} is neither rtsp:// nor udp://");
                return Err(Failure::usage(message, "publish anything else with `banyan publish`"));
            }
        };
        if !tracks.insert(track.clone()) {
            return Err(Failure::usage(format!("{track} has two sources"), "give each source its own track"));
        }
        Ok(permanent)
    };
    settings.iter().map(&mut read).collect()
}

#[cfg(all(test, feature = "video"))]
mod tests {
    use super::*;

    fn parse_sources(settings: &[&str]) -> Result<Vec<String>, String> {
        let settings: Vec<Secret> = settings.iter().map(|text| Secret((*text).to_owned())).collect();
        let feeds = super::parse_sources(&settings).map_err(|failure| failure.view.message)?;
        Ok(feeds.iter().map(|permanent| format!("{permanent:?}")).collect())
    }

    #[test]
    fn sources_have_a_track_and_an_address() {
        let sources = ["cam/door = rtsp://a:b=c@camera/1", "cam/yard=udp://0.0.0.0:5000"];
        let feeds = parse_sources(&sources).expect("they are valid");
        assert_eq!(feeds.len(), 2);
        assert!(feeds[0].contains("cam/door") && feeds[0].contains("Rtsp(rtsp://camera)"), "{feeds:?}");
        assert!(feeds[1].contains("cam/yard") && feeds[1].contains("Udp(0.0.0.0:5000)"), "{feeds:?}");
    }

    #[test]
    fn what_is_no_source_is_refused_without_repeating_it() {
        for wrong in [
            &["rtsp://a:secret@camera/1"][..],
            &["rtsp://a:secret@camera/1?x=1"],
            &["cam = rtsp://a:secret@/1"],
            &["a..b = rtsp://a:secret@camera/1"],
            &["cam = film.ts"],
            &["cam = -"],
            &["cam = http://a:secret@camera/1"],
            &["cam = udp://secret"],
            &["cam = udp://127.0.0.1:1", "cam = udp://127.0.0.1:2"],
        ] {
            let message = parse_sources(wrong).expect_err("it is wrong");
            assert!(!message.contains("secret") || wrong[0].contains("udp://secret"), "{message}");
        }
    }
}

//! Replays the corpus of each fuzz target.

#[allow(dead_code, unused_imports, unreachable_pub, reason = "some targets have no corpus")]
#[path = "../../fuzz/src/lib.rs"]
mod targets;

use std::{fs, panic, path::Path};

type Target = fn(&[u8]);

const TARGETS: &[(&str, Target)] = &[
    ("admission", targets::admission),
    ("control", targets::control),
    ("data_frames", targets::data_frames),
    ("journal", targets::journal),
    ("manifest", targets::manifest),
    ("mdns", targets::mdns),
    ("media", targets::media),
    ("mesh", targets::mesh),
    ("remux", targets::remux),
    ("rtmp", targets::rtmp),
    ("rtsp", targets::rtsp),
    ("serve", targets::serve),
    ("streams", targets::streams),
    ("unpack", targets::unpack),
    ("viewers", targets::viewers),
    ("wire", targets::wire),
];

#[test]
fn no_input_of_the_fuzz_corpus_causes_a_panic() {
    let entries = |folder: &Path| fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    for folder in entries(&Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus")) {
        for input in entries(&folder) {
            let (_, target) =
                TARGETS.iter().find(|(name, _)| folder.ends_with(name)).expect("TARGETS lists the folder");
            let bytes = fs::read(&input).expect("a file");
            assert!(panic::catch_unwind(|| target(&bytes)).is_ok(), "{}", input.display());
        }
    }
}

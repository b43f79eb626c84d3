//! Tests of the installer. The samples were packed by 7-Zip, GNU tar, gzip, libbzip2 and xz. Each holds the file `far`,
//! whose end repeats its beginning at a distance that Deflate64 reaches but Deflate does not.

use std::{
    collections::BTreeMap,
    io::{Cursor, Write},
};

use super::*;
use crate::store::{parent, sim::SimStore, write_new};

const TAR_GZ: &[u8] = include_bytes!("samples/far.tar.gz");
const SAMPLES: [(&str, &[u8]); 6] = [
    ("deflate64.zip", include_bytes!("samples/deflate64.zip")),
    ("bzip2.zip", include_bytes!("samples/bzip2.zip")),
    ("xz.zip", include_bytes!("samples/xz.zip")),
    ("far.tgz", TAR_GZ),
    ("far.tar.bz2", include_bytes!("samples/far.tar.bz2")),
    ("far.TAR.XZ", include_bytes!("samples/far.tar.xz")),
];

fn package(files: &[(&str, &[u8])]) -> SimStore {
    let disk = SimStore::new();
    for (path, bytes) in files {
        let path = format!("p/{path}");
        create_dirs(&disk, parent(&path)).expect("makes");
        write_new(&disk, &path, bytes).expect("writes");
    }
    create_dirs(&disk, "out").expect("makes");
    disk
}

/// Installs a package, and checks that a dry run gives the same result.
fn install(files: &[(&str, &[u8])]) -> Result<Outcome, UnpackError> {
    let (disk, cancel) = (package(files), Cancel::default());
    let source = StoreSource::new(&disk, "p")?;
    let outcome = unpack_from(&disk, &source, "out", &Installer::FULL, Limits::default(), &cancel);
    let trial = list(&source, &Installer::FULL, Limits::default(), &cancel);
    let seen = |outcome: &Outcome| (outcome.files.clone(), outcome.remarks.clone());
    assert_eq!(trial.as_ref().ok().map(seen), outcome.as_ref().ok().map(seen));
    outcome
}

/// The paths that are installed, and the remarks.
fn installed(files: &[(&str, &[u8])]) -> (String, String) {
    let Outcome { files, remarks } = install(files).expect("installs");
    (files.iter().map(|file| file.path.as_str()).collect::<Vec<_>>().join(" "), remarks.join("; "))
}

fn zip_of(name: &str, options: ::zip::write::SimpleFileOptions) -> Vec<u8> {
    let mut zip = ::zip::ZipWriter::new(Cursor::new(Vec::new()));
    zip.start_file(name, options).expect("writes");
    zip.write_all(name.as_bytes()).expect("writes");
    zip.finish().expect("writes").into_inner()
}

fn zip(name: &str) -> Vec<u8> {
    zip_of(name, Default::default())
}

#[test]
fn usual_compressions_give_the_same_file() {
    let far = |sample| install(&[sample]).expect("installs").files.into_iter().find(|it| it.path.as_str() == "far");
    let first = far(SAMPLES[0]).expect("is unpacked");
    assert_eq!(first.size, 40_128);
    for sample in SAMPLES {
        assert_eq!(far(sample).as_ref(), Some(&first), "{}", sample.0);
    }
}

#[test]
fn damaged_samples_never_give_other_content() {
    let whole = install(&[SAMPLES[0]]).expect("installs").files.remove(0);
    for (name, bytes) in SAMPLES {
        for _ in 0..30 {
            let (mut bytes, at, bit) = (bytes.to_vec(), fastrand::usize(..bytes.len()), fastrand::u8(..8));
            bytes[at] ^= 1 << bit;
            let files = install(&[(name, &bytes)]).map(|outcome| outcome.files).unwrap_or_default();
            assert!(files.iter().all(|file| file.path != whole.path || *file == whole), "{name}: byte {at}, bit {bit}");
        }
    }
}

#[test]
fn archives_that_a_program_may_read_stay_in_their_places() {
    let pack = zip("stone.png");
    assert_eq!(installed(&[("game.zip", &pack), ("readme.txt", b"")]).0, "readme.txt stone.png");
    assert_eq!(installed(&[("python.zip", &pack), ("python.exe", b"")]).0, "python.exe python.zip stone.png");
    assert_eq!(installed(&[("packs/a.zip", &pack), ("src/b.tgz", TAR_GZ)]).0, "packs/a.zip src/b.tgz stone.png");
}

#[test]
fn archives_that_need_not_be_unpacked_fail_no_install() {
    let rom = zip("rom.bin");
    let (paths, remarks) = installed(&[("roms/a.zip", &rom), ("roms/b.zip", &rom), ("x.tgz", TAR_GZ)]);
    assert_eq!(paths, "far roms/a.zip roms/b.zip x.tgz");
    assert!(remarks.contains("rom.bin in roms/a.zip and rom.bin in roms/b.zip"), "{remarks}");
    let (paths, remarks) = installed(&[("bad.tar.gz", b"no archive"), ("game.7z", b""), ("x.zip", &rom)]);
    assert_eq!(paths, "bad.tar.gz game.7z rom.bin");
    assert!(remarks.contains("bad.tar.gz") && remarks.contains("game.7z stays packed"), "{remarks}");
    assert_eq!(installed(&[("run", b""), ("x.zip", &zip("x.zip"))]).0, "run x.zip");
    assert!(matches!(install(&[("x.zip", b"no archive")]), Err(UnpackError::Archive { .. })));
}

#[test]
fn version_file_says_what_is_unpacked() {
    let with = |version_file: &'static str| {
        [("data/x.tgz", TAR_GZ), ("y.zip", &b"kept"[..]), ("version.ini", version_file.as_bytes())]
    };
    assert_eq!(installed(&with("unpack = Data/*.tgz ; the maps")).0, "data/far version.ini y.zip");
    assert_eq!(installed(&with("unpack=none")).0, "data/x.tgz version.ini y.zip");
    assert!(install(&with("unpack=z.zip")).is_err_and(|error| error.to_string().contains("unpack=z.zip")));
}

/// Notes the private modes and the dates that files get.
#[derive(Default)]
struct Stamps {
    last: String,
    modes: BTreeMap<String, u32>,
    dates: BTreeMap<String, i64>,
}

impl Target for Stamps {
    fn create_dirs(&mut self, _: &str) -> Result<(), StoreError> {
        Ok(())
    }

    fn create(&mut self, path: &str, _: bool) -> Result<(), StoreError> {
        self.last = path.to_owned();
        Ok(())
    }

    fn write(&mut self, _: u64, _: &[u8]) -> Result<(), StoreError> {
        Ok(())
    }

    fn set_len(&mut self, _: u64) -> Result<(), StoreError> {
        Ok(())
    }

    fn restrict(&mut self, path: &str, mode: u32) -> Result<(), StoreError> {
        self.modes.insert(path.to_owned(), mode & 0o777);
        Ok(())
    }

    fn set_modified(&mut self, modified_ns: i64) {
        self.dates.insert(self.last.clone(), modified_ns / 1_000_000_000);
    }
}

#[test]
fn dates_and_private_modes_come_out_of_archives() {
    let date = ::zip::DateTime::from_date_and_time(2024, 3, 1, 12, 30, 10).expect("valid");
    // On Windows the writer would make an archive of DOS, which has no modes.
    let options = ::zip::write::SimpleFileOptions::default().system(::zip::System::Unix);
    let key = zip_of("key", options.unix_permissions(0o600).last_modified_time(date));
    for sample in SAMPLES {
        let (disk, mut stamps) = (package(&[sample, ("key.zip", &key)]), Stamps::default());
        let source = StoreSource::new(&disk, "p").expect("lists");
        run(&source, &mut stamps, &Installer::FULL, Limits::default(), &Cancel::default()).expect("unpacks");
        assert_eq!([stamps.dates["far"], stamps.dates["key"]], [1_000_000_000, 1_709_296_210], "{}", sample.0);
        assert_eq!(stamps.modes, [("key".to_owned(), 0o600)].into());
    }
}

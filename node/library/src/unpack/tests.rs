use std::io::{Cursor, Read, Write};

use super::*;
use crate::store::{create_dirs, parent, read_all, sim::SimStore, write_new};

const LIMITS: Limits = Limits { bytes_max: 100 << 20, entries_max: 50, ratio_max: 10 };

/// One zstd frame with a checksum, as the program `zstd` writes it.
fn zstd_of(plain: &[u8]) -> Vec<u8> {
    let mut encoder = zstd::Encoder::new(Vec::new(), 1).expect("begins");
    encoder.include_checksum(true).and_then(|()| encoder.write_all(plain)).expect("writes");
    encoder.finish().expect("ends")
}

fn unpack_with(files: &[(&str, &[u8])], limits: Limits) -> Result<SimStore, UnpackError> {
    let disk = SimStore::new();
    create_dirs(&disk, "p").expect("makes");
    for (path, bytes) in files {
        let path = format!("p/{path}");
        create_dirs(&disk, parent(&path)).expect("makes");
        write_new(&disk, &path, bytes).expect("writes");
    }
    create_dirs(&disk, "out").expect("makes");
    unpack_from(&disk, &StoreSource::new(&disk, "p")?, "out", &Archives, limits, &Cancel::default())?;
    Ok(disk)
}

fn unpacked(name: &str, archive: &[u8]) -> Result<SimStore, UnpackError> {
    unpack_with(&[(name, archive)], LIMITS)
}

fn read(disk: &SimStore, path: &str) -> Option<Vec<u8>> {
    read_all(disk, &format!("out/{path}"), 1 << 30).expect("reads")
}

fn zipped(write: impl FnOnce(&mut ::zip::ZipWriter<Cursor<Vec<u8>>>)) -> Vec<u8> {
    let mut writer = ::zip::ZipWriter::new(Cursor::new(Vec::new()));
    write(&mut writer);
    writer.finish().expect("writes").into_inner()
}

fn options() -> ::zip::write::SimpleFileOptions {
    ::zip::write::SimpleFileOptions::default()
}

fn one_in_zip(name: &str, bytes: &[u8]) -> Vec<u8> {
    zipped(|zip| {
        zip.start_file(name, options()).expect("writes");
        zip.write_all(bytes).expect("writes");
    })
}

fn header(name: &[u8], size: u64, kind: ::tar::EntryType) -> ::tar::Header {
    let mut header = ::tar::Header::new_gnu();
    header.as_gnu_mut().expect("is one").name[..name.len()].copy_from_slice(name);
    header.set_size(size);
    header.set_mode(0o644);
    header.set_entry_type(kind);
    header.set_cksum();
    header
}

fn tarred(write: impl FnOnce(&mut ::tar::Builder<Vec<u8>>)) -> Vec<u8> {
    let mut builder = ::tar::Builder::new(Vec::new());
    write(&mut builder);
    zstd_of(&builder.into_inner().expect("writes"))
}

fn one_in_tar(name: &[u8], kind: ::tar::EntryType) -> Vec<u8> {
    tarred(|tar| tar.append(&header(name, 1, kind), &b"x"[..]).expect("writes"))
}

#[test]
fn plain_files_are_copied() {
    let files: [(&str, &[u8]); 3] = [("version.ini", b"v"), ("a/b", &[1; 300_000]), ("empty", b"")];
    let disk = unpack_with(&files, LIMITS).expect("unpacks");
    for (path, bytes) in files {
        assert_eq!(read(&disk, path).as_deref(), Some(bytes));
    }
}

#[test]
fn zip_is_unpacked() {
    let long = "long/".repeat(60) + "name";
    let archive = zipped(|zip| {
        zip.add_directory("empty dir/", options()).expect("writes");
        zip.start_file("bin/run", options().unix_permissions(0o755)).expect("writes");
        zip.write_all(&[1, 2, 3].repeat(100_000)).expect("writes");
        let stored = options().compression_method(::zip::CompressionMethod::Stored);
        zip.start_file("stored ä", stored).expect("writes");
        zip.write_all(b"stored").expect("writes");
        zip.start_file("empty", options()).expect("writes");
        zip.start_file(&*long, options().large_file(true)).expect("writes");
        zip.write_all(b"wide").expect("writes");
        zip.set_comment("PK\u{5}\u{6} a comment that looks like an end").expect("short enough");
    });
    let disk = unpack_with(&[("a/x.ZIP", &archive), ("plain", b"p")], LIMITS).expect("unpacks");
    assert_eq!(read(&disk, "bin/run"), Some([1, 2, 3].repeat(100_000)));
    assert!(disk.metadata("out/bin/run").expect("looks").expect("is there").executable);
    assert_eq!(read(&disk, "stored ä").as_deref(), Some(&b"stored"[..]));
    assert_eq!(read(&disk, "empty"), Some(Vec::new()));
    assert_eq!(read(&disk, &long).as_deref(), Some(&b"wide"[..]));
    assert_eq!(read(&disk, "plain").as_deref(), Some(&b"p"[..]));
    assert!(disk.list("out/empty dir").expect("is there").is_empty());
}

#[test]
fn tar_zst_is_unpacked() {
    let long = "long/".repeat(60) + "name";
    let archive = tarred(|tar| {
        let mut run = header(b"./bin/run", 5, ::tar::EntryType::Regular);
        run.set_mode(0o755);
        run.set_cksum();
        tar.append(&run, &b"hello"[..]).expect("writes");
        tar.append(&header(b"./", 0, ::tar::EntryType::Directory), &b""[..]).expect("writes");
        tar.append(&header(b"dir/", 0, ::tar::EntryType::Directory), &b""[..]).expect("writes");
        // By the GNU way of long names, then by pax.
        tar.append_data(&mut header(b"", 600, ::tar::EntryType::Regular), &long, &[7; 600][..]).expect("writes");
        tar.append_pax_extensions([("path", &b"by/pax"[..]), ("size", b"3")]).expect("writes");
        tar.append(&header(b"ignored", 3, ::tar::EntryType::Regular), &b"pax"[..]).expect("writes");
    });
    // Two frames, one after the other.
    let both = [&zstd_of(&[])[..], &archive].concat();
    for archive in [archive, both] {
        let disk = unpacked("x.tar.zst", &archive).expect("unpacks");
        assert_eq!(read(&disk, "bin/run").as_deref(), Some(&b"hello"[..]));
        assert!(disk.metadata("out/bin/run").expect("looks").expect("is there").executable);
        assert_eq!(read(&disk, &long), Some(vec![7; 600]));
        assert_eq!(read(&disk, "by/pax").as_deref(), Some(&b"pax"[..]));
        assert!(disk.list("out/dir").expect("is there").is_empty());
    }
}

#[test]
fn folder_icons_of_macos_are_left_out() {
    let archive = zipped(|zip| {
        for name in ["game/Icon\r", "__MACOSX/game/._Icon\r", "game/run"] {
            zip.start_file(name, options()).expect("writes");
            zip.write_all(b"data").expect("writes");
        }
    });
    let disk = unpacked("a.zip", &archive).expect("unpacks");
    assert_eq!([read(&disk, "game/Icon\r"), read(&disk, "game/run")], [None, Some(b"data".to_vec())]);
}

#[test]
fn no_path_leads_out() {
    for name in ["../x", "a/../../x", "/etc/x", "a\\..\\x", "C:/x", "a/./b", "nul", ".banyan-installed", ".BANYAN/x"] {
        let zip = unpacked("x.zip", &one_in_zip(name, b"x"));
        assert!(matches!(zip, Err(UnpackError::Path(_) | UnpackError::Reserved(_))), "{name}: {zip:?}");
        let tar = unpacked("x.tar.zst", &one_in_tar(name.as_bytes(), ::tar::EntryType::Regular));
        assert!(matches!(tar, Err(UnpackError::Path(_) | UnpackError::Reserved(_))), "{name}: {tar:?}");
    }
}

#[test]
fn devices_and_links_that_lead_out_are_refused() {
    use ::tar::EntryType as T;
    for kind in [T::Char, T::Block, T::Fifo] {
        let outcome = unpacked("x.tar.zst", &one_in_tar(b"device", kind));
        assert!(matches!(outcome, Err(UnpackError::Kind(_))), "{kind:?}: {outcome:?}");
    }
    for to in ["/etc/passwd", "../x", "none"] {
        for kind in [T::Symlink, T::Link] {
            let archive = tarred(|tar| tar.append_link(&mut header(b"", 0, kind), "link", to).expect("writes"));
            let outcome = unpacked("x.tar.zst", &archive);
            assert!(matches!(outcome, Err(UnpackError::Link { .. })), "{kind:?} to {to}: {outcome:?}");
        }
        let archive = zipped(|zip| zip.add_symlink("link", to, options()).expect("writes"));
        assert!(matches!(unpacked("x.zip", &archive), Err(UnpackError::Link { .. })), "{to}");
    }
}

#[test]
fn label_is_left_out_and_links_may_lead_to_empty_folders() {
    use ::tar::EntryType as T;
    let tar = tarred(|tar| {
        for (name, kind) in [("label", T::new(b'V')), ("A/", T::Directory), ("A/Headers/", T::Directory)] {
            tar.append(&header(name.as_bytes(), 0, kind), &b""[..]).expect("writes");
        }
        for (from, to) in [("Current", "A"), ("Headers", "Current/Headers")] {
            tar.append_link(&mut header(b"", 0, T::Symlink), from, to).expect("writes");
        }
    });
    let disk = unpacked("x.tar.zst", &tar).expect("unpacks");
    let is_there = |path| disk.metadata(path).expect("looks").is_some();
    assert_eq!(["out/label", "out/Headers", "out/Current/Headers"].map(is_there), [false, true, true]);
}

#[test]
fn links_in_archives_become_copies() {
    let long = "long/".repeat(30) + "name";
    let tar = tarred(|tar| {
        let mut link = |kind, from: &str, to: &str| {
            tar.append_link(&mut header(b"", 0, kind), from, to).expect("writes");
        };
        link(::tar::EntryType::Symlink, "lib/x.so", "./x.so.1");
        link(::tar::EntryType::Symlink, "to-long", &long);
        tar.append_data(&mut header(b"", 3, ::tar::EntryType::Regular), &long, &b"far"[..]).expect("writes");
        let mut run = header(b"lib/x.so.1", 4, ::tar::EntryType::Regular);
        run.set_mode(0o755);
        run.set_cksum();
        tar.append(&run, &b"code"[..]).expect("writes");
        tar.append_link(&mut header(b"", 0, ::tar::EntryType::Link), "bin/again", "lib/x.so.1").expect("writes");
    });
    let zip = zipped(|zip| {
        zip.add_symlink("app/current", "1.0", options()).expect("writes");
        zip.start_file("app/1.0/file", options()).expect("writes");
        zip.write_all(b"here").expect("writes");
    });
    let disk = unpack_with(&[("x.tar.zst", &tar), ("x.zip", &zip)], LIMITS).expect("unpacks");
    for (path, bytes) in [("lib/x.so", "code"), ("bin/again", "code"), ("to-long", "far"), ("app/current/file", "here")]
    {
        assert_eq!(read(&disk, path).as_deref(), Some(bytes.as_bytes()), "{path}");
    }
    assert!(disk.metadata("out/lib/x.so").expect("looks").expect("is there").executable);
    let small = Limits { bytes_max: 17, ..LIMITS };
    assert!(matches!(unpack_with(&[("x.tar.zst", &tar)], small), Err(UnpackError::TooMuch(17, _))));
}

/// A file with holes: zeros but for `head` at 0 and `tail` at 5000.
fn with_holes() -> Vec<u8> {
    let mut file = vec![0; 9000];
    file[..4].copy_from_slice(b"head");
    file[5000..5004].copy_from_slice(b"tail");
    file
}

#[test]
fn sparse_files_are_expanded() {
    // What the archive says of the file, and what lies before its data.
    let pax = |keys: &[(&str, &str)], map: &[u8], name: &str| {
        let data = [map, b"headtail"].concat();
        tarred(|tar| {
            tar.append_pax_extensions(keys.iter().map(|(key, value)| (*key, value.as_bytes()))).expect("writes");
            tar.append(&header(name.as_bytes(), data.len() as u64, ::tar::EntryType::Regular), &data[..])
                .expect("writes");
            tar.append(&header(b"next", 1, ::tar::EntryType::Regular), &b"x"[..]).expect("writes");
        })
    };
    let (name, real) = (("GNU.sparse.name", "dir/holes"), ("GNU.sparse.realsize", "9000"));
    let mut map = b"3\n0\n4\n5000\n4\n9000\n0\n".to_vec();
    map.resize(512, 0);
    let one = [("GNU.sparse.major", "1"), ("GNU.sparse.minor", "0"), name, real];
    let zero_one = [("GNU.sparse.size", "9000"), ("GNU.sparse.numblocks", "2"), ("GNU.sparse.map", "0,4,5000,4"), name];
    let zero = [
        ("GNU.sparse.size", "9000"),
        ("GNU.sparse.numblocks", "2"),
        ("GNU.sparse.offset", "0"),
        ("GNU.sparse.numbytes", "4"),
        ("GNU.sparse.offset", "5000"),
        ("GNU.sparse.numbytes", "4"),
    ];
    let gnu = tarred(|tar| {
        let mut holes = header(b"dir/holes", 8, ::tar::EntryType::GNUSparse);
        let fields = holes.as_gnu_mut().expect("is one");
        for (part, (at, bytes)) in fields.sparse.iter_mut().zip([("0", "4"), ("11610", "4")]) {
            part.offset[..at.len()].copy_from_slice(at.as_bytes());
            part.numbytes[..bytes.len()].copy_from_slice(bytes.as_bytes());
        }
        fields.realsize[..5].copy_from_slice(b"21450");
        holes.set_cksum();
        tar.append(&holes, &b"headtail"[..]).expect("writes");
        tar.append(&header(b"next", 1, ::tar::EntryType::Regular), &b"x"[..]).expect("writes");
    });
    for (form, archive) in [
        ("1.0", pax(&one, &map, "GNUSparseFile.0/holes")),
        ("0.1", pax(&zero_one, b"", "GNUSparseFile.0/holes")),
        ("0.0", pax(&zero, b"", "dir/holes")),
        ("GNU", gnu),
    ] {
        let disk = unpacked("x.tar.zst", &archive).unwrap_or_else(|error| panic!("{form}: {error}"));
        assert!(read(&disk, "dir/holes") == Some(with_holes()), "{form}");
        assert_eq!(read(&disk, "next").as_deref(), Some(&b"x"[..]), "{form}");
        assert_eq!(disk.list("out").expect("lists").len(), 2, "{form}");
    }
    for unknown in [
        pax(&[("GNU.sparse.major", "2"), ("GNU.sparse.minor", "0"), name, real], &map, "x"),
        pax(&[("GNU.sparse.major", "1"), ("GNU.sparse.minor", "0"), name, real, ("GNU.sparse.new", "1")], &map, "x"),
        pax(&[("GNU.sparse.size", "9000"), ("GNU.sparse.map", "0,4,2,4"), name], b"", "x"),
        pax(&[("GNU.sparse.size", "9000"), ("GNU.sparse.map", "0,4,5000,5"), name], b"", "x"),
        pax(&[("GNU.sparse.size", "5000"), ("GNU.sparse.map", "0,4,5000,4"), name], b"", "x"),
        pax(&one, &b"999999999999999999999999\n".repeat(30)[..512], "x"),
        pax(&one, b"1\n0\n", "x"),
    ] {
        let outcome = unpacked("x.tar.zst", &unknown);
        std::assert_matches!(outcome, Err(UnpackError::Archive { .. }));
    }
}

/// An archive of one file as Windows tools write it: marked as made by DOS, with no declared code page.
fn zip_of_windows(name: &[u8], utf8_name: Option<&str>) -> Vec<u8> {
    let plain = "n".repeat(name.len());
    let mut archive = one_in_zip(&plain, b"content");
    for at in 0..archive.len() - plain.len() {
        if archive[at..].starts_with(plain.as_bytes()) {
            archive[at..at + name.len()].copy_from_slice(name);
        }
    }
    let directory = archive.windows(4).position(|four| four == b"PK\x01\x02").expect("has a directory");
    archive[directory + 5] = 0;
    archive[directory + 38..directory + 42].fill(0);
    if let Some(utf8) = utf8_name {
        let mut crc = flate2::Crc::new();
        crc.update(name);
        let sum = crc.sum().to_le_bytes();
        let bytes = (5 + utf8.len() as u16).to_le_bytes();
        let field = [&[0x75, 0x70][..], &bytes, &[1], &sum, utf8.as_bytes()].concat();
        let end = directory + 46 + name.len();
        archive.splice(end..end, field.iter().copied());
        archive[directory + 30..directory + 32].copy_from_slice(&(field.len() as u16).to_le_bytes());
        let end = archive.len() - 10;
        let bytes = u32::from_le_bytes(archive[end..end + 4].try_into().expect("four")) + field.len() as u32;
        archive[end..end + 4].copy_from_slice(&bytes.to_le_bytes());
    }
    archive
}

#[test]
fn names_of_windows_archives_are_understood() {
    for (name, utf8, expected) in [
        (&b"dir\\sub\\file"[..], None, "dir/sub/file"),
        (b"Stra\xe1e\\caf\x82", None, "Straße/café"),
        (b"\x9abung\\\x8e\x99\x9a", None, "Übung/ÄÖÜ"),
        ("schon UTF-8 ä".as_bytes(), None, "schon UTF-8 ä"),
        (b"\x8f\xe0\xa8", Some("При"), "При"),
    ] {
        let disk = unpacked("x.zip", &zip_of_windows(name, utf8)).unwrap_or_else(|error| panic!("{expected}: {error}"));
        assert_eq!(read(&disk, expected).as_deref(), Some(&b"content"[..]), "{expected}");
    }
    // Russian, in small and capital letters, and Japanese: what they mean is not known.
    for name in [&b"\x8f\xe0\xa8\xa2\xa5\xe2"[..], b"\x8c\x8e\x91\x8a\x82\x80", b"\x83e\x83X\x83g"] {
        let outcome = unpacked("x.zip", &zip_of_windows(name, None));
        std::assert_matches!(outcome, Err(UnpackError::Archive { ref reason, .. }) if reason.contains("UTF-8"));
    }
    for name in [&b"..\\x"[..], b"C:\\x", b"\\x"] {
        assert!(matches!(unpacked("x.zip", &zip_of_windows(name, None)), Err(UnpackError::Path(_))), "{name:?}");
    }
}

#[test]
fn zstd_frames_that_are_to_be_skipped_are() {
    let tar = one_in_tar(b"a", ::tar::EntryType::Regular);
    let skipped =
        |bytes: &[u8]| [&0x184d_2a5e_u32.to_le_bytes()[..], &(bytes.len() as u32).to_le_bytes(), bytes].concat();
    let archive = [&skipped(b"")[..], &skipped(&[7; 300_000]), &tar, &skipped(b"seek table")].concat();
    assert_eq!(read(&unpacked("x.tar.zst", &archive).expect("unpacks"), "a").as_deref(), Some(&b"x"[..]));
    let cut = &skipped(b"cut off")[..12];
    assert!(matches!(unpacked("x.tar.zst", cut), Err(UnpackError::Archive { .. })));
}

#[test]
fn bombs_are_stopped() {
    let zeros = vec![0; 80 << 20];
    let zip = one_in_zip("zeros", &zeros);
    assert!(matches!(unpacked("x.zip", &zip), Err(UnpackError::TooMuch(_, "bytes"))));
    let tar = tarred(|tar| {
        tar.append(&header(b"zeros", zeros.len() as u64, ::tar::EntryType::Regular), &zeros[..]).expect("writes");
    });
    assert!(matches!(unpacked("x.tar.zst", &tar), Err(UnpackError::TooMuch(_, "bytes"))));
    let small = Limits { bytes_max: 99, ..LIMITS };
    assert!(matches!(unpack_with(&[("a", &[1; 50]), ("b", &[1; 50])], small), Err(UnpackError::TooMuch(99, _))));
    let many = zipped(|zip| {
        for number in 0..51 {
            zip.start_file(format!("{number}"), options()).expect("writes");
        }
    });
    assert!(matches!(unpacked("x.zip", &many), Err(UnpackError::TooMuch(50, _))));
    let long_name = tarred(|tar| {
        let name = vec![b'x'; 100_000];
        tar.append(&header(b"././@LongLink", 100_000, ::tar::EntryType::GNULongName), &name[..]).expect("writes");
    });
    assert!(matches!(unpacked("x.tar.zst", &long_name), Err(UnpackError::Archive { .. })));
}

#[test]
fn files_that_want_one_place_are_refused_by_their_names() {
    let (tool, other) = (one_in_zip("bin/tool", b"x"), one_in_zip("bin/tool", b"y"));
    type Case<'a> = (&'a [(&'a str, &'a [u8])], &'a str);
    let cases: [Case<'_>; 6] = [
        (&[("bin/tool", &b"y"[..]), ("x.zip", &tool[..])], "the file bin/tool and bin/tool in x.zip"),
        (&[("a/x.zip", &tool[..]), ("bin/tool", &b"y"[..])], "bin/tool in a/x.zip and the file bin/tool"),
        (&[("x.zip", &tool[..]), ("y.zip", &other[..])], "bin/tool in x.zip and bin/tool in y.zip"),
        (&[("BIN/other", &b"y"[..]), ("x.zip", &tool[..])], "the file BIN/other and bin/tool in x.zip"),
        (&[("bin", &b"y"[..]), ("x.zip", &tool[..])], "the file bin and bin/tool in x.zip"),
        (&[("a.zip", &one_in_zip("bin", b"x")[..]), ("bin/tool", &b"y"[..])], "bin in a.zip and the file bin/tool"),
    ];
    for (files, expected) in cases {
        let outcome = unpack_with(files, LIMITS).map(|_| ()).expect_err(expected).to_string();
        assert_eq!(outcome, format!("{expected} want the same place: leave one of them out"));
    }
}

#[test]
fn a_binary_number_in_a_short_field_is_an_error() {
    for (place, is_good) in [(148, false), (100, true)] {
        let mut block = *header(b"name", 0, ::tar::EntryType::Regular).as_bytes();
        block[place..place + 8].copy_from_slice(&[0x80, 0, 0, 0, 0, 0, 0, 1]);
        if is_good {
            // A mode of no meaning makes no program.
            block[148..156].fill(b' ');
            let sum: u32 = block.iter().map(|byte| u32::from(*byte)).sum();
            block[148..156].copy_from_slice(format!("{sum:07o}\0").as_bytes());
        }
        let archive = zstd_of(&block);
        assert_eq!(unpacked("a.tar.zst", &archive).is_ok(), is_good, "{place}");
    }
}

#[test]
fn damaged_archives_are_errors_and_never_panic() {
    let zip = one_in_zip("a/b", &b"some content ".repeat(40));
    let tar = one_in_tar(b"a/b", ::tar::EntryType::Regular);
    for (name, archive) in [("x.zip", zip), ("x.tar.zst", tar)] {
        for at in 0..archive.len() {
            let mut bytes = archive.clone();
            bytes[at] ^= 0x41;
            // Some bits do not matter; none may panic, or put anything elsewhere.
            let _outcome = unpacked(name, &bytes);
            let cut = unpacked(name, &archive[..at]);
            assert!(cut.is_err(), "{name} cut to {at}");
        }
    }
    for bytes in [&b""[..], b"PK", &[0xff; 600]] {
        assert!(unpacked("x.zip", bytes).is_err());
    }
    assert!(unpacked("x.tar.zst", &[0xff; 600]).is_err());
    let mut zip = one_in_zip("a", &b"0123456789".repeat(9));
    let at = zip.windows(4).position(|four| four == b"PK\x01\x02").expect("has a directory") + 16;
    zip[at] ^= 1;
    assert!(matches!(unpacked("x.zip", &zip), Err(UnpackError::Archive { .. })), "a wrong sum");
}

/// A tar archive with the files `a` and `b`, which hardly compress.
fn plain_tar() -> Vec<u8> {
    let mut builder = ::tar::Builder::new(Vec::new());
    let mut rng = fastrand::Rng::with_seed(1);
    for name in [b"a", b"b"] {
        let content: Vec<u8> = std::iter::repeat_with(|| rng.u8(..)).take(1024).collect();
        builder.append(&header(name, 1024, ::tar::EntryType::Regular), &content[..]).expect("writes");
    }
    builder.into_inner().expect("writes")
}

/// Unpacks an archive of any format that is named in the version file. Returns the number of files that it gave.
fn files_in(name: &str, archive: &[u8]) -> Result<usize, UnpackError> {
    let disk = SimStore::new();
    create_dirs(&disk, "p").expect("makes");
    write_new(&disk, "p/version.ini", format!("version=1\nunpack={name}").as_bytes()).expect("writes");
    write_new(&disk, &format!("p/{name}"), archive).expect("writes");
    let limits = Limits { entries_max: 100_000, ..LIMITS };
    let files = list(&StoreSource::new(&disk, "p")?, &Installer::FULL, limits, &Cancel::default())?.files;
    Ok(files.iter().filter(|file| file.path.as_str() != "version.ini").count())
}

fn compressed_tars() -> [(&'static str, Vec<u8>); 3] {
    let plain = plain_tar();
    let (mut gzip, mut bzip2) = (Vec::new(), Vec::new());
    flate2::read::GzEncoder::new(&plain[..], flate2::Compression::fast()).read_to_end(&mut gzip).expect("packs");
    bzip2::read::BzEncoder::new(&plain[..], bzip2::Compression::fast()).read_to_end(&mut bzip2).expect("packs");
    [("x.tar.gz", gzip), ("x.tar.bz2", bzip2), ("x.tar.zst", zstd_of(&plain))]
}

#[test]
fn tar_with_a_changed_byte_a_wiped_header_or_no_content_is_refused() {
    for (name, mut archive) in compressed_tars() {
        let at = archive.len() / 3;
        archive[at] ^= 1;
        for damaged in [&archive[..], &[], &[0; 2048]] {
            assert!(files_in(name, damaged).is_err(), "{name} of {} bytes", damaged.len());
        }
    }
    let mut plain = plain_tar();
    plain[1536..2048].fill(0);
    assert!(files_in("x.tar", &plain).is_err() && files_in("x.tar", &[]).is_err());
}

#[test]
fn archives_may_be_padded_with_zeros_or_misnamed() {
    for (name, mut archive) in compressed_tars().into_iter().chain([("x.tar.gz", plain_tar())]) {
        archive.resize(10_240, 0);
        assert_eq!([name, "x.tar.xz"].map(|name| files_in(name, &archive).ok()), [Some(2); 2], "{name}");
    }
    let zip = one_in_zip("a", b"content");
    assert_eq!(files_in("x.zip", &[&zip[..], &[0; 9000]].concat()).ok(), Some(1));
    assert_eq!(files_in("x.zip", &[b"#!/bin/sh\n", &zip[..]].concat()).ok(), Some(1));
    let outer = zipped(|outer| {
        outer.start_file("inner.zip", options().compression_method(::zip::CompressionMethod::Stored)).expect("writes");
        outer.write_all(&zip).expect("writes");
    });
    assert!(
        (0..outer.len()).all(|at| files_in("x.zip", &outer[..at]).is_err()),
        "the inner archive is not taken for it"
    );
}

/// A zip archive of `count` empty files without Zip64, whose end record states `stated` entries.
fn zip_stating(count: usize, stated: u16) -> Vec<u8> {
    let (mut body, mut directory) = (Vec::new(), Vec::new());
    for name in (0..count).map(|number| format!("{}/{number}", number / 1000)) {
        let (length, offset) = ((name.len() as u16).to_le_bytes(), (body.len() as u32).to_le_bytes());
        body.extend([&b"PK\x03\x04"[..], &[0; 22], &length, &[0; 2], name.as_bytes()].concat());
        directory.extend([&b"PK\x01\x02"[..], &[0; 24], &length, &[0; 12], &offset, name.as_bytes()].concat());
    }
    let [bytes, start] = [&directory, &body].map(|part| (part.len() as u32).to_le_bytes());
    let end = [&b"PK\x05\x06"[..], &[0; 4], &stated.to_le_bytes(), &stated.to_le_bytes(), &bytes, &start, &[0; 2]];
    [body, directory, end.concat()].concat()
}

#[test]
fn zip_gives_all_its_files_or_fails_whatever_count_it_states() {
    assert_eq!(files_in("x.zip", &zip_stating(65_538, 2)).ok(), Some(65_538));
    assert_eq!([2, 3, 4].map(|stated| files_in("x.zip", &zip_stating(3, stated)).ok()), [None, Some(3), None]);
}

//! Both ends on a disk in memory, through drawn rotations, kills, full disks and power cuts.

#[cfg(unix)]
mod logrotate;
#[cfg(unix)]
mod moves;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    io::Write,
    rc::Rc,
    time::{Duration, Instant},
};

use banyan_gossip::TrackName;
use banyan_proto::relay::{OBJECT_BYTES_MAX, history::Position};
use banyan_testkit::fresh_seeds;
use fastrand::Rng;

use super::*;

#[derive(Debug, Default)]
struct Content {
    bytes: Vec<u8>,
    /// What a power cut leaves at least.
    synced: Vec<u8>,
    inode: u64,
    modified_ns: u64,
}

#[derive(Debug, Clone, Default)]
struct Disk {
    files: Rc<RefCell<BTreeMap<String, Handle>>>,
    /// The names that may not be opened.
    forbidden: Rc<RefCell<Vec<String>>>,
    clock: Rc<Cell<u64>>,
    is_full: Rc<Cell<bool>>,
}

#[derive(Debug, Clone)]
struct Handle {
    content: Rc<RefCell<Content>>,
    clock: Rc<Cell<u64>>,
    is_full: Rc<Cell<bool>>,
}

impl Folder for Disk {
    type File = Handle;

    fn open(&self, name: &str) -> io::Result<Option<Handle>> {
        if self.forbidden.borrow().iter().any(|it| it == name) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(self.files.borrow().get(name).cloned())
    }

    fn create(&self, name: &str) -> io::Result<Handle> {
        let now = self.clock.replace(self.clock.get() + 1) + 1;
        let content = Rc::new(RefCell::new(Content { inode: now, modified_ns: now, ..Content::default() }));
        let new = Handle { content, clock: Rc::clone(&self.clock), is_full: Rc::clone(&self.is_full) };
        Ok(self.files.borrow_mut().entry(name.to_owned()).or_insert(new).clone())
    }

    fn about(&self, name: &str) -> io::Result<Option<FileStat>> {
        self.files.borrow().get(name).map(File::about).transpose()
    }

    fn files(&self, path: &str) -> io::Result<Vec<String>> {
        Ok(self.files.borrow().keys().filter(|_| path.is_empty()).cloned().collect())
    }

    fn folders(&self, _: &str) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }

    fn link_target(&self, _: &str) -> io::Result<Option<String>> {
        Ok(None)
    }
}

impl File for Handle {
    fn read_at(&mut self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let content = self.content.borrow();
        let rest = content.bytes.get(offset as usize..).unwrap_or_default();
        Ok(rest[..length.min(rest.len())].to_vec())
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut content = self.content.borrow_mut();
        let is_torn = self.is_full.get() && offset as usize + bytes.len() > content.bytes.len();
        let bytes = if is_torn { &bytes[..bytes.len() / 2] } else { bytes };
        let end = offset as usize + bytes.len();
        if end > content.bytes.len() {
            content.bytes.resize(end, 0);
        }
        content.bytes[offset as usize..end].copy_from_slice(bytes);
        content.modified_ns = self.clock.replace(self.clock.get() + 1) + 1;
        if is_torn { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn cut(&mut self, length: u64) -> io::Result<()> {
        let mut content = self.content.borrow_mut();
        content.bytes.truncate(length as usize);
        content.synced.truncate(length as usize);
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let content = &mut *self.content.borrow_mut();
        content.synced.clone_from(&content.bytes);
        Ok(())
    }

    fn about(&self) -> io::Result<FileStat> {
        let content = self.content.borrow();
        let id = FileId { inode: content.inode, born_ns: 0 };
        Ok(FileStat { id, length: content.bytes.len() as u64, modified_ns: content.modified_ns })
    }

    fn set_aside(&self, _: &[u8]) -> io::Result<String> {
        Ok("copy".to_owned())
    }
}

impl Disk {
    fn file(&self, name: &str) -> Handle {
        self.create(name).expect("it is in memory")
    }

    fn append(&self, name: &str, bytes: &[u8]) {
        let mut file = self.file(name);
        file.write_at(file.about().expect("it is open").length, bytes).expect("there is room");
    }

    /// Rotates `log` as logrotate does, which syncs what it copies. Packing gives the content another inode.
    fn rotate(&self, truncates: bool, packs: bool) {
        let mut log = self.file("log");
        log.sync().expect("it is in memory");
        let mut files = self.files.borrow_mut();
        for number in (1..files.len()).rev() {
            for suffix in ["", ".gz"] {
                if let Some(file) = files.remove(&format!("log.{number}{suffix}")) {
                    files.insert(format!("log.{}{suffix}", number + 1), file);
                }
            }
        }
        if !truncates {
            files.remove("log");
        }
        if !truncates && !packs {
            files.insert("log.1".to_owned(), log);
            drop(files);
            return drop(self.file("log"));
        }
        drop(files);
        let name = if packs { "log.1.gz" } else { "log.1" };
        self.append(name, &log.read_at(0, usize::MAX).expect("it is in memory"));
        self.file(name).sync().expect("it is in memory");
        if truncates {
            log.cut(0).expect("it is in memory");
        }
        self.file("log");
    }

    /// Loses a drawn part of what was not synced of `log`. With `zeros`, the length may have been written before the blocks.
    fn cut_power(&self, rng: &mut Rng, zeros: bool) {
        let log = self.file("log");
        let content = &mut *log.content.borrow_mut();
        let kept = rng.usize(content.synced.len()..=content.bytes.len());
        if zeros && rng.bool() {
            let end = rng.usize(kept..=content.bytes.len());
            content.bytes[kept..end].fill(0);
        } else {
            content.bytes.truncate(kept);
        }
    }

    /// All files of the log, the oldest first.
    fn all(&self) -> Vec<u8> {
        let mut names: Vec<String> =
            rotated::list(self, "log").expect("is listed").into_iter().map(|it| it.name).collect();
        names.sort_by_key(|name| {
            std::cmp::Reverse(name.split('.').nth(1).and_then(|number| number.parse::<u32>().ok()))
        });
        names.push("log".to_owned());
        names.iter().flat_map(|name| self.file(name).content.borrow().bytes.clone()).collect()
    }
}

fn track() -> TrackName {
    TrackName::new("logs/app").expect("valid")
}

fn split(bytes: &[u8]) -> Vec<Vec<u8>> {
    bytes.split_inclusive(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect()
}

fn open_tail(disk: &Disk, reach: u64) -> Tail<Disk> {
    Tail::open(Instant::now(), (disk.clone(), "log"), disk.file("position"), &track(), reach, Start::default())
        .expect("it opens")
}

/// All lines that are there now. Time passes, so that no wait remains.
fn drain<D: Folder>(tail: &mut Tail<D>, now: &mut Instant) -> Vec<Vec<u8>> {
    let mut lines = Vec::new();
    loop {
        *now += Duration::from_secs(2);
        let Some(bytes) = tail.read_at_once(*now).expect("it is read") else { return lines };
        lines.extend(split(&bytes));
    }
}

fn read_history<D: Folder>(tail: &mut Tail<D>) -> (u64, Vec<Vec<u8>>) {
    let mut history = tail.history(Instant::now()).expect("it is found");
    let mut lines = Vec::new();
    while let Some(bytes) = history.read().expect("it is unchanged") {
        lines.extend(split(&bytes));
    }
    assert_eq!(lines.len() as u64, history.count);
    (history.first, lines)
}

#[test]
fn every_line_of_a_log_has_one_id_and_the_recent_ones_can_be_read_again() {
    for seed in fresh_seeds(100) {
        println!("seed {seed}");
        let mut rng = Rng::with_seed(seed);
        let (disk, mut now, reach) = (Disk::default(), Instant::now(), 1 << rng.u32(8..16));
        let truncates = rng.bool();
        disk.file("log");
        let mut tail = open_tail(&disk, reach);
        let (mut published, mut number, mut half) = (Vec::new(), 0, Vec::new());
        for _ in 0..60 {
            match rng.u8(..10) {
                0..4 => {
                    for _ in 0..rng.usize(1..8) {
                        number += 1;
                        writeln!(half, "{number} {}", "x".repeat(rng.usize(..300))).expect("it is in memory");
                    }
                    // A writer with a buffer stops anywhere, but each file gets the end of a line.
                    let first_line = half.iter().position(|byte| *byte == b'\n').expect("it has one") + 1;
                    let written = rng.usize(first_line..=half.len());
                    disk.append("log", &half[..written]);
                    half.drain(..written);
                }
                4 => {
                    // Files are told apart by their content, so each has a line of its own. One that is reopened is flushed.
                    number += 1;
                    writeln!(half, "{number} last").expect("it is in memory");
                    disk.append("log", &std::mem::take(&mut half));
                    if truncates {
                        disk.append("log", b"begun ");
                        half.extend(format!("{number} ended\n").bytes());
                    }
                    disk.rotate(truncates, rng.bool());
                }
                5 => {
                    if rng.bool() {
                        disk.cut_power(&mut rng, false);
                    }
                    tail = open_tail(&disk, reach);
                    let (first, lines) = read_history(&mut tail);
                    assert_eq!(lines, published[first as usize..]);
                    let bytes: usize = published[(first as usize).saturating_sub(1)..].iter().map(Vec::len).sum();
                    assert!(first == 0 || bytes as u64 >= reach, "the history is too short");
                }
                6 => published.extend(drain(&mut tail, &mut now)),
                _ => published.extend(split(&tail.read(now).expect("it is read").unwrap_or_default())),
            }
            assert_eq!(tail.take_warnings(), []);
        }
        disk.append("log", b"end\n");
        published.extend(drain(&mut tail, &mut now));
        assert_eq!(String::from_utf8(published.concat()), String::from_utf8(disk.all()));

        let (first, _) = read_history(&mut tail);
        {
            let taken = rng.u64(first..=published.len() as u64);
            tail.give_up(Instant::now(), taken).expect("it is noted");
            assert_eq!(drain(&mut tail, &mut now), published[taken as usize..]);
            let (first, lines) = read_history(&mut tail);
            assert_eq!(lines, published[(taken + first) as usize..]);
        }
    }
}

#[test]
fn an_output_has_each_line_once_whatever_comes_again() {
    for seed in fresh_seeds(100) {
        println!("seed {seed}");
        let mut rng = Rng::with_seed(seed);
        let disk = Disk::default();
        let line = |id: u64| format!("{id} {}\n", "x".repeat((id.wrapping_mul(seed) % 200) as usize));
        let open =
            || OutputFile::open(disk.clone(), "log", disk.file("position"), &track(), true, true).expect("it opens");
        let (mut output, mut next, mut most) = (open(), 0, 0);
        for step in (0..80).rev() {
            match if step == 0 { 0 } else { rng.u8(..10) } {
                0..5 => {
                    let end = if step == 0 { most + 1 } else { next + rng.u64(1..6) };
                    let bytes: String = (next..end).map(line).collect();
                    disk.is_full.set(step > 0 && rng.u8(..5) == 0);
                    if output.append(bytes.as_bytes(), Some(Position::new(7, end))).is_ok() {
                        next = end;
                        most = most.max(end);
                    }
                    disk.is_full.set(false);
                    if output.is_checkpoint_due() {
                        output.save_checkpoint().expect("it is noted");
                    }
                }
                5 => output.save_checkpoint().expect("it is noted"),
                6 => disk.rotate(rng.bool(), rng.bool()),
                _ => {
                    if rng.bool() {
                        disk.cut_power(&mut rng, true);
                    }
                    output = open();
                    next = output.position().and_then(|position| position.id()).unwrap_or(0);
                }
            }
        }
        assert_eq!(String::from_utf8_lossy(&disk.all()), (0..most).map(line).collect::<String>());
    }
}

#[test]
fn a_damaged_position_stops_neither_end_and_another_tracks_is_refused() {
    let (disk, mut now) = (Disk::default(), Instant::now());
    disk.append("log", b"1\n2\n3\nhalf");
    disk.append("position", b"\0\0\0");
    let mut tail = open_tail(&disk, 100);
    assert_eq!((tail.take_warnings().len(), drain(&mut tail, &mut now).len()), (1, 3));
    let other = TrackName::new("other").expect("valid");
    assert!(
        Tail::open(Instant::now(), (disk.clone(), "log"), disk.file("position"), &other, 100, Start::default())
            .is_err()
    );

    disk.append("damaged", b"nonsense");
    let mut output =
        OutputFile::open(disk.clone(), "log", disk.file("damaged"), &track(), true, true).expect("it opens");
    assert!(output.lacks_checkpoint() && output.position().is_none());
    output.append(b"2\n3\n4\n", None).expect("it is written");
    assert_eq!(disk.all(), b"1\n2\n3\nhalf\n4\n");

    disk.append("plain", b"logs/app 7:5\n");
    assert!(OutputFile::open(disk.clone(), "log", disk.file("plain"), &other, true, true).is_err());
    let output = OutputFile::open(disk.clone(), "log", disk.file("plain"), &track(), true, true).expect("it opens");
    assert_eq!(output.position(), Some(Position::new(7, 5)));
}

#[test]
fn an_output_without_a_position_skips_what_it_and_its_rotated_files_end_with() {
    for seed in fresh_seeds(100) {
        println!("seed {seed}");
        let (mut rng, disk) = (Rng::with_seed(seed), Disk::default());
        let text = |ids: std::ops::Range<u64>| ids.map(|id| format!("line {id}\n")).collect::<String>();
        let mut had = 0;
        for _ in 0..rng.usize(1..5) {
            let count = rng.u64(1..20);
            disk.append("log", text(had..had + count).as_bytes());
            had += count;
            if rng.bool() {
                disk.rotate(rng.bool(), rng.bool());
            }
        }
        let mut output =
            OutputFile::open(disk.clone(), "log", disk.file("new"), &track(), true, true).expect("it opens");
        assert!(output.lacks_checkpoint());
        let mut next = rng.u64(..=had);
        while next <= had {
            let end = next + rng.u64(..6);
            disk.is_full.set(rng.bool());
            if output.append(text(next..end).as_bytes(), Some(Position::new(7, end))).is_ok() {
                next = end;
            }
        }
        assert_eq!(String::from_utf8_lossy(&disk.all()), text(0..next));
    }
}

#[test]
fn a_file_that_is_deleted_is_told_only_if_the_log_was_not_watched() {
    for is_watched in [true, false] {
        let (disk, mut now) = (Disk::default(), Instant::now());
        disk.append("log", b"1\n");
        let mut tail = open_tail(&disk, 1 << 20);
        let mut got = drain(&mut tail, &mut now);
        for line in [b"2\n", b"3\n"] {
            disk.files.borrow_mut().remove("log");
            disk.append("log", line);
            if is_watched {
                got.extend(drain(&mut tail, &mut now));
            } else {
                now += Duration::from_secs(60);
            }
        }
        got.extend(drain(&mut tail, &mut now));
        assert_eq!((got.len(), tail.take_warnings().len()), if is_watched { (3, 0) } else { (2, 1) });
    }
}

#[test]
fn a_loss_takes_one_id_also_after_a_kill_and_a_log_that_has_ended_takes_none() {
    for goes_on in [true, false] {
        let (disk, mut now) = (Disk::default(), Instant::now());
        disk.append("log", b"1\n2\n");
        drain(&mut open_tail(&disk, 1 << 20), &mut now);
        disk.files.borrow_mut().remove("log");
        if goes_on {
            disk.append("log", b"later\n");
        }
        let mut tail = open_tail(&disk, 1 << 20);
        tail.history(now).expect("it is found");
        assert_eq!(matches!(tail.take_warnings()[..], [Warning::Loss(_)]), goes_on);
        for _ in 0..2 {
            let history = open_tail(&disk, 1 << 20).resume(now).expect("it is found");
            assert_eq!((history.first, history.count), (2 + u64::from(goes_on), 0));
        }
    }
}

#[test]
fn no_copy_of_a_damaged_position_is_overwritten() {
    let folder = tempfile::tempdir().expect("a folder");
    let (path, (log, name)) = (folder.path().join("at"), DiskFolder::of(&folder.path().join("log")).expect("a name"));
    for text in ["my notes\n", "my other notes\n"] {
        std::fs::write(&path, text).expect("it is written");
        let position = DiskFile::lock(&path).expect("it is free");
        let output = OutputFile::open(log.clone(), &name, position, &track(), true, true).expect("it opens");
        assert_eq!(std::fs::read_to_string(output.damaged_copy().expect("it is told")).expect("it is there"), text);
    }
    assert_eq!(std::fs::read_to_string(path.with_extension("damaged")).expect("it is there"), "my notes\n");
}

#[test]
fn a_log_that_is_gone_or_edited_is_told_and_later_lines_keep_their_ids() {
    let (disk, mut now) = (Disk::default(), Instant::now());
    disk.append("log", b"1\n2\n");
    drain(&mut open_tail(&disk, 1 << 20), &mut now);
    disk.files.borrow_mut().remove("log");
    disk.append("log", &[&[0; 5000][..], b"3\n", &b"long line\n".repeat(500)].concat());
    let mut tail = open_tail(&disk, 1 << 20);
    assert_eq!(drain(&mut tail, &mut now)[0], b"3\n");
    assert_eq!((tail.take_warnings().len(), read_history(&mut tail).0), (1, 2));

    disk.file("log").write_at(7000, b"\n").expect("it is written");
    let mut history = tail.history(Instant::now()).expect("it is found");
    assert_eq!(history.read().map_err(|error| error.kind()), Err(io::ErrorKind::InvalidData));
    tail.forget_history();
    assert_eq!(read_history(&mut tail), (503, Vec::new()));
}

#[test]
fn a_real_folder_is_read_through_a_packed_file_and_an_overlong_line() {
    let (folder, mut now) = (tempfile::tempdir().expect("a folder"), Instant::now());
    let path = folder.path().join("app.log");
    let open = || {
        let (log, name) = DiskFolder::of(&path).expect("it has a name");
        let position = DiskFile::lock(&folder.path().join("position")).expect("it is free");
        Tail::open(Instant::now(), (log, &name), position, &track(), 1 << 30, Start::default()).expect("it opens")
    };
    std::fs::write(&path, "1\n").expect("it is written");
    assert_eq!(drain(&mut open(), &mut now), [b"1\n"]);
    let packed = std::fs::File::create(folder.path().join("app.log.1.gz")).expect("it is written");
    let mut packed = flate2::write::GzEncoder::new(packed, flate2::Compression::fast());
    packed.write_all(b"1\n2\n").and_then(|()| packed.try_finish()).expect("it is written");
    std::fs::write(&path, [&b"3\n"[..], &vec![b'x'; OBJECT_BYTES_MAX + 1], b"\n4\n"].concat()).expect("it is written");

    let mut tail = open();
    let cut = [&vec![b'x'; CUT_LINE_BYTES][..], CUT_MARK, b"\n"].concat();
    let lines = [b"1\n".to_vec(), b"2\n".to_vec(), b"3\n".to_vec(), cut, b"4\n".to_vec()];
    assert!(drain(&mut tail, &mut now) == lines[1..]);
    assert!(read_history(&mut tail) == (0, lines.to_vec()));
    assert_eq!(tail.take_warnings().len(), 1);
}

#[test]
fn after_a_fork_an_output_gets_every_new_line_and_no_unique_one_twice() {
    for seed in fresh_seeds(100) {
        println!("seed {seed}");
        let (mut rng, mut now) = (Rng::with_seed(seed), Instant::now());
        let (source, sink) = (Disk::default(), Disk::default());
        // Empty lines stand for those that two branches may have in common by chance.
        let branch = |rng: &mut Rng, name: &str| -> Vec<Vec<u8>> {
            let count = rng.usize(..20);
            let line = |number| if rng.u8(..4) == 0 { "\n".to_owned() } else { format!("{name} {number}\n") };
            [format!("{name}\n")].into_iter().chain((0..count).map(line)).map(String::into_bytes).collect()
        };
        let common = [vec![b"\n".to_vec(); 2], branch(&mut rng, "common")].concat();
        let old = [common.clone(), branch(&mut rng, "old")].concat();
        let new = [common.clone(), branch(&mut rng, "new")].concat();

        source.append("log", &common.concat());
        let mut tail = open_tail(&source, 1 << 20);
        tail.begin(Publication { epoch: 7, began_ms: 0 }).expect("it is noted");
        drain(&mut tail, &mut now);
        if rng.bool() {
            source.rotate(rng.bool(), rng.bool());
        }
        source.append("log", &new[common.len()..].concat());
        drain(&mut tail, &mut now);
        let confirmed = rng.usize(..=common.len());
        tail.give_up(Instant::now(), confirmed as u64).expect("it is noted");
        let mut tail = open_tail(&source, 1 << 20);
        assert_eq!(tail.repeats(), Some(Position::new(7, confirmed as u64)));

        // The durable subscriber has read on past the reused ids, and may have been killed with lines after its position.
        let had: Vec<_> = old.iter().chain(new.iter().skip(old.len()).take(rng.usize(..9))).cloned().collect();
        let noted = rng.usize(confirmed.max(3)..=had.len());
        let open =
            || OutputFile::open(sink.clone(), "log", sink.file("position"), &track(), true, true).expect("it opens");
        let mut output = open();
        output.append(&had[..noted].concat(), Some(Position::new(7, noted as u64))).expect("it is written");
        output.save_checkpoint().expect("it is noted");
        if rng.bool() {
            sink.rotate(false, rng.bool());
        }
        output.append(&had[noted..].concat(), None).expect("it is written");
        let mut output = open();
        let mut overlap = output.overlap((noted - confirmed) as u64).expect("it is read").expect("it has lines");
        for (id, line) in (0..).zip(drain(&mut tail, &mut now)) {
            if !overlap.has(id, line.trim_ascii_end()) {
                output.append(&line, Some(Position::new(8, id + 1))).expect("it is written");
            }
        }
        let missing = (common.len()..new.len()).filter(|id| had.get(*id) != Some(&new[*id]) || new[*id] == b"\n");
        let expected: Vec<_> = had.iter().cloned().chain(missing.map(|id| new[id].clone())).collect();
        assert_eq!(String::from_utf8(sink.all()), String::from_utf8(expected.concat()));
    }
}

#[test]
fn a_publication_that_is_given_up_goes_back_only_as_far_as_its_files_exist() {
    let (disk, mut now) = (Disk::default(), Instant::now());
    disk.append("log", b"1\n");
    let mut tail = open_tail(&disk, 1 << 20);
    tail.begin(Publication { epoch: 7, began_ms: 0 }).expect("it is noted");
    for line in [b"2\n", b"3\n"] {
        drain(&mut tail, &mut now);
        disk.rotate(false, false);
        disk.append("log", line);
    }
    drain(&mut tail, &mut now);
    disk.files.borrow_mut().remove("log.2");
    tail.give_up(Instant::now(), 0).expect("it is noted");
    assert_eq!(tail.repeats(), Some(Position::new(7, 1)));
    assert_eq!(drain(&mut tail, &mut now), [b"2\n", b"3\n"]);
}

#[test]
fn a_position_without_a_digest_opens_and_a_digest_outlasts_a_restart() {
    let disk = Disk::default();
    disk.append("log", b"1\n");
    let (inode, end) = (disk.file("log").about().expect("it is open").id.inode, Fingerprint::new(2, b"1\n"));
    let (mut notes, _) =
        checkpoint_file::CheckpointFile::open::<()>(disk.file("position"), &track()).expect("it opens");
    notes.save(&serde_json::json!({ "position": "7:1", "inode": inode, "end": end })).expect("it is noted");
    let open = || OutputFile::open(disk.clone(), "log", disk.file("position"), &track(), true, true).expect("it opens");
    let mut output = open();
    assert_eq!((output.position(), output.digest()), (Some(Position::new(7, 1)), None));
    let digest = "7:1:2:345".parse().expect("valid");
    output.append(b"2\n", Some(Position::new(7, 2))).expect("it is written");
    output.set_digest(digest);
    output.save_checkpoint().expect("it is noted");
    assert_eq!((open().digest(), disk.all()), (Some(digest), b"1\n2\n".to_vec()));
}

#[test]
fn a_steady_log_is_synced_in_batches_and_a_quiet_one_at_once() {
    let (disk, start) = (Disk::default(), Instant::now());
    disk.file("log");
    let mut tail = open_tail(&disk, 1 << 20);
    let (mut batches, mut lines) = (0, 0);
    for tick in 0..20 * 60 {
        disk.append("log", format!("{tick}\n").as_bytes());
        let read = tail.read(start + Duration::from_millis(50) * tick).expect("it is read");
        assert!(tick > 0 || read.is_some());
        if let Some(bytes) = read {
            // What is given out survives a power cut.
            assert!(disk.file("log").content.borrow().synced.ends_with(&bytes));
            batches += 1;
            lines += split(&bytes).len();
        }
    }
    // A batch costs two syncs.
    assert!(2 * batches <= 90 && lines > 20 * 58, "{batches} batches, {lines} lines");
}

#[test]
fn a_line_for_a_renamed_or_deleted_file_still_comes() {
    for packs in [false, true] {
        let (disk, mut now) = (Disk::default(), Instant::now());
        disk.append("log", b"1\n");
        let (mut worker, mut tail) = (disk.file("log"), open_tail(&disk, 1 << 20));
        disk.append("log", b"2\n");
        let mut got = drain(&mut tail, &mut now);
        disk.rotate(false, packs);
        disk.append("log", b"3\n");
        got.extend(drain(&mut tail, &mut now));
        worker.write_at(4, b"late\n").expect("it is written");
        got.extend(drain(&mut tail, &mut now));
        let mut tail = open_tail(&disk, 1 << 20);
        disk.append("log", b"4\n");
        got.extend(drain(&mut tail, &mut now));
        assert_eq!((got.concat(), tail.take_warnings()), (b"1\n2\n3\nlate\n4\n".to_vec(), Vec::new()));
    }
}

#[test]
fn a_late_line_that_was_compressed_unread_comes_after_any_number_of_restarts() {
    let (disk, mut now) = (Disk::default(), Instant::now());
    disk.append("log", b"0\n1\n");
    let mut tail = open_tail(&disk, 1 << 20);
    disk.rotate(false, false);
    disk.append("log", b"2\n");
    assert_eq!(drain(&mut tail, &mut now).concat(), b"0\n1\n2\n");
    disk.files.borrow_mut().remove("log.1");
    disk.append("log.1.gz", b"0\n1\nlate\n");
    // A publisher without a subscriber saves what it has found, and reads nothing.
    open_tail(&disk, 1 << 20).history(now).expect("it is read");
    assert_eq!(drain(&mut open_tail(&disk, 1 << 20), &mut now).concat(), b"late\n");
}

#[test]
fn a_position_of_version_0_4_goes_on_without_loss_or_repetition() {
    let (disk, mut now) = (Disk::default(), Instant::now());
    let mut stretches = Vec::new();
    disk.append("log", b"before the first run\n");
    for (text, read) in [(&b"1\n2\n"[..], 4), (b"3\n4\n", 2)] {
        disk.rotate(false, true);
        disk.append("log", text);
        let (inode, head, end) = (
            disk.file("log").content.borrow().inode,
            Fingerprint::new(2, &text[..2]),
            Fingerprint::new(read, &text[..read as usize]),
        );
        stretches.push(serde_json::json!({ "lines": read / 2, "inode": inode, "head": head, "start": 0, "end": end, "joins": false }));
    }
    let FileStat { id, modified_ns, .. } = disk.file("log").about().expect("it is open");
    let (mut notes, _) =
        checkpoint_file::CheckpointFile::open::<()>(disk.file("position"), &track()).expect("it opens");
    let publication = Publication { epoch: 7, began_ms: 1 };
    let former = serde_json::json!({ "publication": publication, "next": 3, "inode": id.inode, "modified_ns": modified_ns, "stretches": stretches });
    notes.save(&former).expect("it is noted");
    for line in [b"5\n", b"6\n"] {
        disk.rotate(false, true);
        disk.append("log", line);
    }
    let mut tail = open_tail(&disk, 1 << 20);
    assert_eq!((tail.publication(), tail.next_id()), (Some(publication), 3));
    assert_eq!((drain(&mut tail, &mut now).concat(), tail.take_warnings()), (b"4\n5\n6\n".to_vec(), Vec::new()));
    assert_eq!(read_history(&mut open_tail(&disk, 1 << 20)), (0, split(b"1\n2\n3\n4\n5\n6\n")));
}

#[test]
fn a_torn_attachment_leaves_the_position_before() {
    let disk = Disk::default();
    let open = || {
        checkpoint_file::CheckpointFile::open::<BTreeMap<String, u8>>(disk.file("position"), &track())
            .expect("it opens")
    };
    let (mut notes, _) = open();
    for number in 1..=3 {
        let attachment = [vec![0; 20_000], vec![number]].concat();
        notes.save_with(&BTreeMap::from([("n", number)]), attachment).expect("it is noted");
    }
    assert_eq!(open().0.attachment().last(), Some(&3));
    disk.file("position").write_at(3 * 8192, b"torn").expect("it is written");
    let (notes, checkpoint_file::Found::Checkpoint(note)) = open() else { panic!("it is lost") };
    assert_eq!((note["n"], notes.attachment().last()), (2, Some(&2)));
}

#[test]
fn a_new_file_that_may_not_be_read_is_told_once_and_read_when_it_may() {
    let (disk, mut now) = (Disk::default(), Instant::now());
    disk.append("log-20270101", b"earlier\n");
    disk.append("log", b"1\n");
    disk.forbidden.replace(vec!["log-20270101".to_owned(), "log-20270102".to_owned()]);
    let mut tail = open_tail(&disk, 1 << 20);
    assert_eq!((drain(&mut tail, &mut now).len(), tail.take_warnings().len()), (1, 0));
    disk.append("log-20270102", b"2\n");
    for told in [1, 0] {
        assert_eq!((drain(&mut tail, &mut now).len(), tail.take_warnings().len()), (0, told));
    }
    disk.forbidden.borrow_mut().pop();
    assert_eq!(drain(&mut tail, &mut now), [b"2\n"]);
}

#[test]
fn a_log_that_is_replaced_by_an_edited_version_is_told() {
    let (disk, mut now) = (Disk::default(), Instant::now());
    let text = |first: u32| (first..500).map(|number| format!("{number}\n")).collect::<String>();
    disk.append("log", text(0).as_bytes());
    let mut tail = open_tail(&disk, 1 << 20);
    drain(&mut tail, &mut now);
    disk.files.borrow_mut().remove("log");
    disk.append("log", text(400).as_bytes());
    assert_eq!((drain(&mut tail, &mut now).len(), tail.take_warnings().len()), (100, 1));
}

#[test]
fn files_that_are_named_by_date_are_one_log_and_may_expire() {
    let (disk, mut now) = (Disk::default(), Instant::now());
    let name = |day: u32| format!("log-2027010{day}");
    let write = |day: u32| disk.append(&name(day), format!("{day} a\n{day} b\n").as_bytes());
    (1..=3).for_each(write);
    let start = Start { with_rotated: true, ..Start::default() };
    let mut tail =
        Tail::open(now, (disk.clone(), "log"), disk.file("position"), &track(), 1 << 20, start).expect("it opens");
    assert_eq!(drain(&mut tail, &mut now).len(), 6);
    disk.append("log-20270102.gz", b"2 a\n2 b\n");
    disk.files.borrow_mut().retain(|it, _| *it != name(1) && *it != name(2));
    assert_eq!((drain(&mut tail, &mut now).len(), tail.take_warnings()), (0, Vec::new()));
    disk.files.borrow_mut().remove("log-20270102.gz");
    write(4);
    let mut tail = open_tail(&disk, 1 << 20);
    assert_eq!((drain(&mut tail, &mut now).concat(), tail.take_warnings()), (b"4 a\n4 b\n".to_vec(), Vec::new()));
}

#[test]
fn several_unread_files_are_read_from_the_oldest_however_they_are_named() {
    let schemes = [
        ["log.3", "log.2", "log.1"],
        ["log.1", "log.2", "log.3"],
        ["log-20270131", "log-20270201", "log-20270202"],
        ["log-31-01-2027", "log-01-02-2027", "log-02-02-2027"],
        ["log.31.01.2027", "log.01.02.2027", "log.02.02.2027"],
    ];
    for names in schemes {
        let (disk, mut now) = (Disk::default(), Instant::now());
        disk.append("log", b"first\n");
        drain(&mut open_tail(&disk, 1000), &mut now);
        for name in names {
            disk.append("log", format!("{name}\n").as_bytes());
            let file = disk.files.borrow_mut().remove("log").expect("it was written");
            disk.files.borrow_mut().insert(name.to_owned(), file);
        }
        disk.append("log", b"last\n");
        let lines = drain(&mut open_tail(&disk, 1000), &mut now);
        assert_eq!(lines, split(format!("{}\nlast\n", names.join("\n")).as_bytes()), "{names:?}");
    }
}

#[test]
fn a_log_that_was_read_and_then_deleted_is_not_missed_after_a_restart() {
    let (disk, mut now) = (Disk::default(), Instant::now());
    disk.append("log", b"1\n2\n");
    let mut tail = open_tail(&disk, 1 << 20);
    assert_eq!(drain(&mut tail, &mut now).len(), 2);
    disk.files.borrow_mut().remove("log");
    drain(&mut tail, &mut now);
    let mut tail = open_tail(&disk, 1 << 20);
    assert_eq!((drain(&mut tail, &mut now), tail.take_warnings()), (Vec::new(), Vec::new()));
}

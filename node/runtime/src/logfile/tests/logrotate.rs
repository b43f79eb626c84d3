//! A log on the real disk, rotated by the real logrotate in drawn ways.

use std::{
    collections::BTreeSet,
    fs::{self, OpenOptions},
    io::Write,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use banyan_testkit::{fresh_seeds, has_tool, seeds};
use fastrand::Rng;

use super::{drain, read_history, split, track};
use crate::logfile::{DiskFile, DiskFolder, Start, Tail, Warning};

const HEADER: &str = "time,text\n";

/// A program that logs numbered lines, and logrotate's settings for it.
struct Program {
    root: PathBuf,
    settings: Vec<&'static str>,
    has_header: bool,
    file: fs::File,
    /// The file that a slow worker still has open.
    former: Option<fs::File>,
    written: u64,
    /// The numbers of the lines that slow workers have written.
    late: BTreeSet<u64>,
    headers: usize,
    rotations: u32,
}

impl Program {
    fn start(root: &Path, rng: &mut Rng, is_quiet: bool) -> Self {
        for folder in ["var/app/old", "var/archive/app", "links"] {
            fs::create_dir_all(root.join(folder)).expect("it is writable");
        }
        let choices: [&[&str]; 6] = [
            &["create", "create", "nocreate", "copytruncate", "copytruncate"],
            &["nocompress", "compress", "compress\ndelaycompress"],
            &["", "", "extension .log"],
            &["", "", "dateext"],
            &["", "", "olddir old", "olddir ../archive/app"],
            &["rotate 99", "rotate 99", "rotate 2"],
        ];
        let settings = choices.map(|choice| choice[rng.usize(..choice.len())]).to_vec();
        let (root, file) = (root.to_owned(), open(&root.join("var/app/app.log")));
        let mut program = Self {
            root,
            settings,
            has_header: rng.bool() || is_quiet,
            file,
            former: None,
            written: 0,
            late: BTreeSet::new(),
            headers: 0,
            rotations: 0,
        };
        program.begin_file();
        program
    }

    fn log(&self) -> PathBuf {
        self.root.join("var/app/app.log")
    }

    fn has(&self, setting: &str) -> bool {
        self.settings.contains(&setting)
    }

    fn begin_file(&mut self) {
        if self.has_header {
            self.file.write_all(HEADER.as_bytes()).expect("it is written");
            self.headers += 1;
        }
    }

    fn lines(&mut self, rng: &mut Rng) -> String {
        let first = self.written;
        self.written += rng.u64(1..20);
        (first..self.written).map(|number| format!("{number},{}\n", "x".repeat(rng.usize(..200)))).collect()
    }

    fn write(&mut self, rng: &mut Rng) {
        let lines = self.lines(rng);
        self.file.write_all(lines.as_bytes()).expect("it is written");
    }

    /// Returns whether there was a slow worker.
    fn write_late(&mut self, rng: &mut Rng) -> bool {
        let Some(mut former) = self.former.take() else { return false };
        let first = self.written;
        former.write_all(self.lines(rng).as_bytes()).expect("it is written");
        self.late.extend(first..self.written);
        self.former = Some(former);
        true
    }

    fn rotate(&mut self) {
        self.rotations += 1;
        let settings = self.settings.join("\n");
        // Every rotation is on a day of its own.
        let date = format!("dateformat -20270{}", 100 + self.rotations);
        let text = format!("{} {{\n{settings}\n{date}\n}}\n", self.log().display());
        fs::write(self.root.join("rotate.conf"), text).expect("it is written");
        let mut logrotate = Command::new("logrotate");
        let ran =
            logrotate.args(["-f", "-s", "state", "rotate.conf"]).current_dir(&self.root).output().expect("it runs");
        assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
        if !self.has("copytruncate") {
            let file = open(&self.log());
            let former = std::mem::replace(&mut self.file, file);
            self.former = if self.has("compress") { None } else { Some(former) };
        }
        self.begin_file();
    }

    /// Puts all files back from a backup, which gives them other inodes.
    fn restore(&mut self) {
        let script = "cp -a var backup && rm -r var && mv backup var";
        assert!(Command::new("sh").args(["-c", script]).current_dir(&self.root).status().expect("it runs").success());
        (self.file, self.former) = (open(&self.log()), None);
    }
}

fn open(path: &Path) -> fs::File {
    OpenOptions::new().append(true).create(true).open(path).expect("it opens")
}

#[test]
fn every_line_comes_once_or_its_file_is_gone_and_that_is_told() {
    if has_tool("logrotate") {
        for seed in fresh_seeds(12) {
            rotate_and_check(seed, false);
        }
    }
}

#[test]
fn files_that_have_only_the_header_are_told_apart() {
    if has_tool("logrotate") {
        for seed in fresh_seeds(6) {
            rotate_and_check(seed, true);
        }
        // In these, a later file with the same content appears while a known one loses its inode.
        for seed in seeds([7_004_030, 7_005_034, 8_000_109, 8_000_464, 8_000_629, 8_100_677]) {
            rotate_and_check(seed, false);
        }
    }
}

/// A quiet program always writes a header. It leaves many files with nothing else, or with a slow worker's lines.
fn rotate_and_check(seed: u64, is_quiet: bool) {
    let (mut rng, mut now) = (Rng::with_seed(seed), Instant::now());
    let root = tempfile::tempdir().expect("a folder");
    let mut program = Program::start(root.path(), &mut rng, is_quiet);
    for _ in 0..rng.usize(..3) {
        program.write(&mut rng);
        program.rotate();
    }
    let (earlier, earlier_headers) = (program.written, program.headers.saturating_sub(1));
    program.former = None;
    program.write(&mut rng);
    let mut path = program.log();
    if rng.u8(..3) == 0 {
        path = root.path().join("links/current.log");
        std::os::unix::fs::symlink(program.log(), &path).expect("it is made");
    }
    let start = || {
        let (folder, name) = DiskFolder::of(&path).expect("it has a name");
        let position = DiskFile::lock(&root.path().join("position")).expect("it is free");
        Tail::open(Instant::now(), (folder, &name), position, &track(), 1 << 30, Start::default()).expect("it opens")
    };
    let mut story = format!("seed {seed}, {:?}, {}:", program.settings, path.display());
    let (mut tail, mut got, mut warnings) = (Some(start()), Vec::new(), Vec::new());
    // The rotations since the log was last read to its end, and the most that there have been.
    let (mut unread, mut unread_most, mut has_late) = (0, 0, false);
    for step in (0..40).rev() {
        let event = if step == 0 { 11 } else { rng.u8(..14) };
        story += &format!(" {event}");
        match (event, &mut tail) {
            (0..2, _) if is_quiet => has_late |= program.write_late(&mut rng),
            (0..4, _) => program.write(&mut rng),
            (4, _) => has_late |= program.write_late(&mut rng),
            (5..8, _) => {
                program.rotate();
                unread += 1;
                unread_most = unread_most.max(unread);
            }
            (8, Some(running)) => {
                // Some lines stay in memory, where a kill loses them.
                got.extend(split(&running.read(now).expect("it is read").unwrap_or_default()));
                warnings.extend(running.take_warnings());
            }
            (8, None) => program.restore(),
            (9, _) => tail = None,
            // A copy that outlives its original unseen passes for the original.
            (10, _) if !program.has("rotate 2") => {
                let folder = root.path().join("var/app");
                let name = ["app.log.bak", "app-10.0.0.7.log", "app-error.log"][rng.usize(..3)];
                let copy = fs::read(program.log()).expect("it is read");
                let text = if name.ends_with(".bak") { copy } else { format!("{HEADER}0,other\n").into_bytes() };
                fs::write(folder.join(name), text).expect("it is written");
            }
            _ => {
                let tail = tail.get_or_insert_with(start);
                got.extend(drain(tail, &mut now));
                warnings.extend(tail.take_warnings());
                // Nothing tells an empty log from the next one, so the file before it must last.
                unread = u32::from(program.log().metadata().expect("it is there").len() <= HEADER.len() as u64);
                if rng.u8(..4) == 0 {
                    let (first, lines) = read_history(tail);
                    assert!(lines == got[first as usize..] && (first == 0 || program.has("rotate 2")), "{story}");
                }
            }
        }
        // No process is so quick that it sees a log for only one of two rotations.
        if (5..8).contains(&event) && unread > 1 {
            now += Duration::from_secs(10);
        }
    }
    let number = |line: &Vec<u8>| String::from_utf8_lossy(line).split(',').next()?.parse::<u64>().ok();
    let numbers: Vec<u64> = got.iter().filter_map(number).collect();
    let distinct: BTreeSet<u64> = numbers.iter().copied().collect();
    assert_eq!(distinct.len(), numbers.len(), "lines came twice: {story}");
    assert!(distinct.iter().all(|line| *line >= earlier), "earlier lines came: {story}");
    assert!(has_late || numbers.is_sorted(), "lines are out of order: {story}");
    let missing = program.written - earlier - numbers.len() as u64;
    let headers = (got.len() - numbers.len(), program.headers - earlier_headers);
    // A late line is in a file that one rotation less can delete.
    if program.has("rotate 2") && unread_most + u32::from(has_late) > 2 {
        // Nothing shows that a file had a late line if it is deleted before anybody looks.
        let is_whole = (earlier..program.written).all(|line| distinct.contains(&line) || program.late.contains(&line));
        let is_told = warnings.iter().any(|warning| matches!(warning, Warning::Loss(_)));
        assert!(is_whole || is_told, "lines are lost in silence: {story}");
    } else {
        assert_eq!((missing, warnings), (0, Vec::new()), "{story}");
        // After a truncation, a copy that has only the header cannot be told from a copy of the log's beginning.
        assert!(headers.0 == headers.1 || headers.0 < headers.1 && program.has("copytruncate"), "{headers:?}: {story}");
    }
}

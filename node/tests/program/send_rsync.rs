//! `banyan send` beside the real `rsync -aH`, with and without `--delete`, on drawn trees with drawn changes at both ends,
//! repeats, dry runs and kills. Two nodes send in turn. With root, some folders are a group's, and every second seed has a disk with little room.

#![expect(clippy::disallowed_methods, reason = "it polls with a deadline")]

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs,
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt, PermissionsExt, chown, symlink},
    },
    path::{Path, PathBuf},
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

use banyan_testkit::{LIMIT, Process, has_tool, is_root, seeds, until};
use fastrand::Rng;

use crate::{
    send_dry_runs::{come_true, summary},
    send_room::{STUDENTS, SmallDisk},
    sending::{Lab, ended},
};

/// Few, so that paths meet again as another kind. Some are kept by packages, and some no package may have.
const NAMES: [&[u8]; 12] = [
    b"a",
    b"b",
    b"B",
    b"c.log",
    b"cache",
    b"local",
    b"version.ini",
    b"aux.c",
    b"x:y z.",
    b".hidden",
    "\u{939}\u{93f}".as_bytes(),
    if cfg!(target_os = "linux") { b"caf\xe9" } else { b"cafe" },
];
const PATTERNS: [&str; 8] = ["*.log", "cache/", "/a", "b/*", "**/B", "[ab]/cache", "a/**/b", "local/***"];
/// The beginning of everything that the receiver's user writes.
const USERS: &[u8] = b"user";
/// The bit by which a folder gives its group to what is made in it.
const SET_GROUP_ID: u32 = 0o2000;
const ROUNDS: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Content {
    Folder,
    /// Its first bytes, and its hash.
    File(Vec<u8>, blake3::Hash),
    Link(PathBuf),
}

#[derive(Debug, Clone)]
struct Entry {
    content: Content,
    mode: u32,
    modified: (i64, i64),
    inode: u64,
    group: u32,
}

/// Everything in a folder, by path. The empty path is the folder.
type Tree = BTreeMap<PathBuf, Entry>;

impl Content {
    fn is_users(&self) -> bool {
        match self {
            Self::Folder => false,
            Self::File(start, _) => start.starts_with(USERS),
            Self::Link(text) => text.as_os_str().as_bytes().starts_with(USERS),
        }
    }
}

fn read_tree(top: &Path) -> Tree {
    let (mut tree, mut rest) = (Tree::new(), vec![PathBuf::new()]);
    while let Some(path) = rest.pop() {
        let place = top.join(&path);
        let Ok(found) = place.symlink_metadata() else { continue };
        let content = if found.is_dir() {
            rest.extend(fs::read_dir(&place).expect("lists").map(|entry| path.join(entry.expect("lists").file_name())));
            Content::Folder
        } else if found.is_symlink() {
            Content::Link(fs::read_link(&place).expect("reads"))
        } else {
            let bytes = fs::read(&place).expect("reads");
            Content::File(bytes.iter().take(16).copied().collect(), blake3::hash(&bytes))
        };
        let modified = (found.mtime(), found.mtime_nsec());
        tree.insert(
            path,
            Entry { content, mode: found.mode() & !SET_GROUP_ID, modified, inode: found.ino(), group: found.gid() },
        );
    }
    tree
}

/// Makes one drawn change below `top`. A change that the disk refuses is left out.
fn change(rng: &mut Rng, top: &Path, mark: &[u8]) {
    let tree = read_tree(top);
    let pick = |rng: &mut Rng, is: fn(&Content) -> bool| {
        let fitting: Vec<&PathBuf> = tree.keys().filter(|path| is(&tree[*path].content)).collect();
        rng.choice(fitting).map(|path| top.join(path))
    };
    let Some(folder) = pick(rng, |content| *content == Content::Folder) else { return };
    let place = folder.join(OsStr::from_bytes(NAMES[rng.usize(..NAMES.len())]));
    let file = pick(rng, |content| matches!(content, Content::File(..)));
    let text = [mark, rng.u64(..).to_string().as_bytes()].concat();
    let clear = |place: &Path| drop(fs::remove_file(place).or_else(|_| fs::remove_dir_all(place)));
    let set_mode = |place: &Path, mode: u32| {
        fs::set_permissions(place, fs::Permissions::from_mode(mode | (place.metadata()?.mode() & SET_GROUP_ID)))
    };
    let _ = match (rng.u8(..22), file) {
        (0..=2, _) => {
            clear(&place);
            fs::create_dir(&place).and_then(|()| fs::write(place.join("a"), text))
        }
        (3, _) => {
            clear(&place);
            symlink(OsStr::from_bytes(&text), place)
        }
        (4, Some(file)) if mark != USERS => fs::hard_link(file, place),
        (5, Some(file)) => fs::File::options().write(true).open(file).and_then(|file| file.write_all_at(&text, 0)),
        (6, Some(file)) => set_mode(&file, [0o600, 0o755, 0o444, 0o666, 0o400, 0o710][rng.usize(..6)]),
        (7, _) if folder != top => {
            set_mode(&folder, [0o700, 0o775, 0o1777, 0o555][rng.usize(..3 + usize::from(is_root()))])
        }
        (8, Some(file)) => {
            let date = std::time::UNIX_EPOCH + Duration::from_nanos(rng.u64(..1 << 60));
            fs::File::open(file).and_then(|file| file.set_modified(date))
        }
        (9, Some(file)) => fs::remove_file(file),
        (10, _) if folder != top => fs::remove_dir_all(folder),
        (11, Some(file)) if mark != USERS => fs::rename(file, place),
        (12, _) if mark != USERS => fs::create_dir(place),
        (13, _) => {
            clear(&place);
            // More than one piece, most of it a hole.
            fs::write(&place, &text).and_then(|()| {
                fs::File::options().write(true).open(place)?.write_all_at(&text, rng.u64(1 << 20..3 << 19))
            })
        }
        (14, Some(file)) => write_keeping_size_and_date(&file, &text),
        (15..=17, file) if mark != USERS => {
            // Large enough to be short of room for.
            let mut bytes = vec![0; rng.usize(50_000..200_000)];
            rng.fill(&mut bytes);
            bytes[..text.len()].copy_from_slice(&text);
            let place = if rng.bool() { file.unwrap_or(place) } else { place };
            clear(&place);
            fs::write(place, bytes)
        }
        (18, _) if mark != USERS && folder != top => fs::rename(folder, top.join(place.file_name().expect("has one"))),
        _ => {
            clear(&place);
            fs::write(place, if mark != USERS && rng.u8(..4) == 0 { &[][..] } else { &text })
        }
    };
}

/// Writes as much of `text` into the file at `place` as that has room for, unless it is empty.
fn write_keeping_size_and_date(place: &Path, text: &[u8]) -> std::io::Result<()> {
    let file = fs::File::options().write(true).open(place)?;
    let found = file.metadata()?;
    file.write_all_at(&text[..text.len().min(found.len() as usize)], 0)?;
    file.set_modified(found.modified()?)
}

/// Runs rsync, and returns whether it has done everything.
fn rsync(flags: &[&str], from: &Path, to: &Path) -> bool {
    let mut command = Command::new("rsync");
    command.args(["-aH", "--modify-window=-1"]).args(flags).arg(from.join("")).arg(to);
    command.output().expect("rsync is installed").status.success()
}

/// One folder over several transfers.
struct Case<'a> {
    lab: &'a Lab,
    pc: &'a mut Option<Process>,
    colleague: &'a Process,
    disk: Option<&'a SmallDisk>,
    /// Whether the library's folder gives its files a group.
    is_groups: bool,
    rng: Rng,
    name: String,
    /// The paths at the receiver that are the user's although they have no content of the user's.
    foreign: BTreeSet<PathBuf>,
}

impl Case<'_> {
    fn run(&mut self) {
        let (source, there) = (self.lab.at(&self.name), self.lab.at("pc.lib").join(&self.name));
        fs::create_dir(&source).expect("makes");
        for _ in 0..self.rng.u8(..20) {
            change(&mut self.rng, &source, b"sent");
        }
        let adopts = self.rng.u8(..4) == 0 && source.join("version.ini").symlink_metadata().is_err();
        // The copy of rsync has the source's group.
        self.is_groups = self.rng.bool() && !adopts && is_root();
        if self.is_groups {
            chown(self.lab.at("pc.lib"), None, Some(STUDENTS)).expect("gives it");
        }
        self.lab.set_mode("pc.lib", if self.is_groups { 0o2755 } else { 0o755 });
        if adopts {
            assert!(rsync(&[], &source, &there));
            self.foreign.extend(read_tree(&there).into_keys());
        }
        for round in 0..ROUNDS {
            if self.rng.u8(..5) > 0 {
                for _ in 0..self.rng.u8(..8) {
                    change(&mut self.rng, &source, b"sent");
                }
            }
            let before = read_tree(&there);
            for _ in 0..self.rng.u8(..4) {
                change(&mut self.rng, &there, USERS);
            }
            // A version file of the user's may turn the folder into a package.
            if there.join("version.ini").is_file() && !before.contains_key(Path::new("version.ini")) {
                fs::remove_file(there.join("version.ini")).expect("removes");
            }
            self.foreign.extend(read_tree(&there).into_keys().filter(|path| !before.contains_key(path)));
            self.round(round, adopts && round == 0, (&source, &there));
        }
    }

    fn round(&mut self, round: usize, adopts: bool, (source, there): (&Path, &Path)) {
        let mut excludes = Vec::new();
        while self.rng.u8(..4) == 0 {
            excludes.extend(["--exclude", PATTERNS[self.rng.usize(..PATTERNS.len())]]);
        }
        let (deletes, overwrites) = (self.rng.bool(), self.rng.u8(..5) == 0);
        let is_exact = deletes && self.rng.u8(..3) == 0;
        let mut flags = excludes.clone();
        flags.extend(deletes.then_some(if is_exact { "--exact" } else { "--delete" }));
        flags.extend(overwrites.then_some("--overwrite"));
        flags.extend(adopts.then_some("--adopt"));
        let case = format!("{} round {round} {flags:?}", self.name);

        let before = read_tree(there);
        let [fresh, updated] = ["fresh", "updated"].map(|kind| self.lab.at(&format!("{}.{round}.{kind}", self.name)));
        assert!(rsync(&excludes, source, &fresh) && (before.is_empty() || rsync(&[], there, &updated)), "{case}");
        // It fails where excluded files are in the way of another kind.
        let is_updated =
            rsync(&[&excludes[..], &[if deletes { "--delete" } else { "--force" }]].concat(), source, &updated);
        let fresh = read_tree(&fresh);
        // The manual's difference: an empty source deletes nothing.
        if deletes && fresh.values().all(|entry| entry.content == Content::Folder) {
            let (code, text) = self.lab.send(&[&[self.name.as_str()], &flags[..]].concat());
            assert!(code == Some(2) && text.contains("has no files"), "{case}: {text}");
            assert!(read_tree(there).keys().eq(before.keys()), "{case}");
            return;
        }
        self.send(&flags, &case);
        let after = read_tree(there);

        let mut inodes = BTreeMap::new();
        let mut originals = BTreeMap::new();
        for (path, sent) in &fresh {
            let found = after.get(path).unwrap_or_else(|| panic!("{case}: {path:?} is missing"));
            let outline = |it: &Entry| (it.content.clone(), it.mode, it.modified);
            assert_eq!(outline(found), outline(sent), "{case}: {path:?}");
            assert!(!self.is_groups || found.group == STUDENTS, "{case}: {path:?} has another group");
            let are_linked_alike = *inodes.entry(sent.inode).or_insert(found.inode) == found.inode
                && *originals.entry(found.inode).or_insert(sent.inode) == sent.inode;
            assert!(are_linked_alike, "{case}: {path:?} has other hard links");
        }
        let attic = read_tree(&self.lab.at("pc.lib/.banyan/old").join(&self.name));
        for (path, entry) in before.iter().filter(|(_, entry)| entry.content.is_users()) {
            let is_kept = after.values().chain(attic.values()).any(|found| found.content == entry.content);
            assert!(
                is_kept || is_exact || (overwrites && fresh.contains_key(path)),
                "{case}: the user's {path:?} is lost"
            );
        }
        // Without `--delete`, even what is in the way of another kind is kept.
        for (path, entry) in before.iter().filter(|(_, entry)| !deletes && entry.content != Content::Folder) {
            let is_replaced = fresh.get(path).is_some_and(|sent| sent.content != Content::Folder);
            let is_kept = after.values().chain(attic.values()).any(|found| found.content == entry.content);
            assert!(is_replaced || is_kept, "{case}: {path:?} is lost");
        }
        // The differences of the manual: what is the user's stays, and so do old copies and the folders of both.
        let updated = read_tree(&updated);
        if is_exact && is_updated {
            assert_eq!(after.keys().collect::<Vec<_>>(), updated.keys().collect::<Vec<_>>(), "{case}");
        }
        for (path, found) in after.iter().rev().filter(|(path, _)| !fresh.contains_key(*path)) {
            let is_old_copy = path.to_string_lossy().contains(".old");
            if found.content.is_users() || is_old_copy || self.foreign.contains(path) || updated.contains_key(path) {
                let is_own = found.content == Content::Folder || is_old_copy || found.content.is_users();
                self.foreign.extend(path.ancestors().skip(usize::from(!is_own)).map(Path::to_owned));
            } else {
                assert!(!is_updated, "{case}: {path:?} is left");
            }
        }
        for (path, kept) in updated.iter().filter(|(path, _)| is_updated && !fresh.contains_key(*path)) {
            assert_eq!(after.get(path).map(|found| &found.content), Some(&kept.content), "{case}: {path:?}");
        }
    }

    /// Sends until that succeeds. The receiver may be killed meanwhile: at a drawn time, or once it has committed. A dry
    /// run may come first, and must say what the transfer says.
    fn send(&mut self, flags: &[&str], case: &str) {
        let mut words = [&[self.name.as_str()], flags].concat();
        let sender = if self.rng.bool() { &self.lab.desk } else { self.colleague };
        let mut tight = self.disk.filter(|_| self.rng.u8(..4) > 0);
        if let Some(disk) = tight {
            disk.fill(self.rng.u64(..500_000));
        }
        if self.rng.u8(..8) == 0 {
            let mut child = self.lab.command(&words).env("BANYAN_SOCKET", &sender.socket).spawn().expect("it starts");
            let work = self.lab.at("pc.lib/.banyan/get");
            let awaited = ["manifest", "attributes", "plan"][self.rng.usize(..3)];
            let has_come =
                || fs::read_dir(&work).into_iter().flatten().flatten().any(|it| it.path().join(awaited).exists());
            let deadline = Instant::now() + LIMIT;
            while !has_come() && Instant::now() < deadline && child.try_wait().expect("it is ours").is_none() {
                sleep(Duration::from_micros(200));
            }
            sleep(Duration::from_micros(self.rng.u64(..3000)));
            *self.pc = None;
            *self.pc = Some(self.lab.start("pc"));
            let has_arrived = ended(child).0 == Some(0);
            tight.take().inspect(|disk| disk.empty());
            for node in [&self.lab.desk, self.colleague] {
                until("the receiver is back", || self.lab.send_from(node, &["hello"]).0 == Some(0));
            }
            if has_arrived {
                return;
            }
        }
        let has_dry_run = self.rng.u8(..3) == 0;
        loop {
            let dry = has_dry_run.then(|| self.lab.send_from(sender, &[&words[..], &["--dry-run"]].concat()));
            let (code, text) = self.lab.send_from(sender, &words);
            let is_full = text.contains("MB of room") || text.contains("no space left");
            if let Some(disk) = tight.take_if(|_| is_full) {
                println!("{case}: it does not fit: {text}");
                disk.empty();
                continue;
            }
            if let Some((dry_code, dry)) = dry {
                assert_eq!((dry_code, come_true(&dry)), (code, summary(&text)), "{case}: {dry}");
            }
            if text.contains("has little in common") && !words.contains(&"--adopt") {
                words.push("--adopt");
                continue;
            }
            assert_eq!(code, Some(0), "{case}: {text}");
            tight.inspect(|disk| disk.empty());
            return;
        }
    }
}

#[test]
fn folder_ends_as_rsync_leaves_it_but_for_the_users_files() {
    if !has_tool("rsync") {
        return;
    }
    for has_small_disk in [false, true] {
        let seeds: Vec<u64> = seeds(0..4).filter(|seed| (seed % 2 == 1) == has_small_disk).collect();
        for seeds in seeds.chunks(10) {
            let lab = Lab::new();
            let disk = if has_small_disk { SmallDisk::mount(&lab.at("pc.lib")) } else { None };
            let mut pc = Some(lab.taker("pc"));
            let colleague = lab.colleague("pc");
            for seed in seeds {
                let mut case = Case {
                    lab: &lab,
                    pc: &mut pc,
                    colleague: &colleague,
                    disk: disk.as_ref(),
                    is_groups: false,
                    rng: Rng::with_seed(*seed),
                    name: format!("seed-{seed}"),
                    foreign: BTreeSet::new(),
                };
                println!("BANYAN_SEEDS={seed}");
                case.run();
            }
        }
    }
}

//! A receiver with a drawn disk. Room is short, files cannot be written, users work in the received folder, and the node is killed.

use fastrand::Rng;

use crate::{
    batches::SpaceNeed,
    changes::Changes,
    transaction::received::{Effects, Unfetched},
    transfer::receiver_state::{
        ATTEMPTS_MAX, AfterAttempt, BeforePlan, DiskSpace, PausedDownload, ReceiverState, SpaceDemand, Work,
    },
};

#[derive(Debug, Clone, PartialEq, Eq)]
struct File {
    old_bytes: u64,
    new_bytes: u64,
    is_new: bool,
    is_writable: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Disk {
    files: Vec<File>,
    /// The bytes that the source has lost.
    lost: Option<u64>,
    free: u64,
}

impl Disk {
    fn draw(rng: &mut Rng) -> Self {
        let mut files = Vec::new();
        for _ in 0..rng.u8(1..8) {
            let (old_bytes, new_bytes) = (rng.u64(..10), rng.u64(1..10));
            files.push(File { old_bytes, new_bytes, is_new: rng.u8(..5) == 0, is_writable: rng.u8(..20) > 0 });
        }
        Self { files, lost: rng.bool().then_some(rng.u64(..15)), free: rng.u64(..30) }
    }

    fn needs(&self, unfetched: &Unfetched) -> Vec<SpaceNeed> {
        let mut needs = Vec::new();
        for (file, it) in self.files.iter().enumerate() {
            if !unfetched.found.contains(file) && !unfetched.deferred.contains(&file) {
                needs.push(SpaceNeed { file, bytes: it.new_bytes, frees: it.old_bytes });
            }
        }
        needs
    }
}

#[test]
fn reception_ends_never_overfills_the_disk_and_changes_nothing_if_it_cannot_fit() {
    for seed in super::seeds() {
        let mut rng = Rng::with_seed(seed);
        let mut disk = Disk::draw(&mut rng);
        let (before, margin) = (disk.clone(), rng.u64(..4));
        let mut reception = ReceiverState::default();
        let (mut overtaken, mut changed, mut attempts) = (0, 0, 0);
        loop {
            attempts += 1;
            assert!(attempts < 200, "seed {seed}: it does not end");
            if rng.u8(..10) == 0 {
                (reception, overtaken, changed) = (ReceiverState::default(), 0, 0);
            }
            assert!(changed == 0 || reception.open(PausedDownload::Nowhere) == BeforePlan::Plan, "seed {seed}");
            let mut unfetched = Unfetched::default();
            for file in (0..disk.files.len()).filter(|file| disk.files[*file].is_new) {
                unfetched.found.insert(file);
            }
            let whole = disk.files.iter().map(|it| it.new_bytes).sum();
            let room = DiskSpace { free: disk.free, margin, whole, slack: 0, is_resumed: false };
            let work =
                reception.plan(&mut unfetched, room, |it| SpaceDemand { needs: disk.needs(it), removed: disk.lost });
            if let Work::NoRoom(..) = work {
                // A file that was not replaced has not freed its room.
                assert!(disk == before || disk.files.iter().any(|it| !it.is_writable), "seed {seed}: {disk:?}");
                break;
            }
            overtaken = if rng.u8(..4) == 0 { overtaken + 1 } else { 0 };
            let sequel = if overtaken > 0 {
                reception.handle_conflict()
            } else if work == Work::RemoveInAdvance {
                disk.free += disk.lost.take().expect("there is something to remove");
                reception.handle_cleared(Changes::default())
            } else {
                let needs = disk.needs(&unfetched);
                assert!(needs.iter().map(|need| need.bytes).sum::<u64>() <= disk.free, "seed {seed}: it is full");
                let mut effects = Effects::default();
                for need in needs {
                    if disk.files[need.file].is_writable {
                        disk.files[need.file].is_new = true;
                        disk.free = disk.free - need.bytes + need.frees;
                        effects.changes.changed += 1;
                    }
                }
                changed += effects.changes.changed;
                reception.handle_committed(&unfetched, 0..disk.files.len(), effects)
            };
            assert_eq!(sequel == AfterAttempt::GiveUp, overtaken == ATTEMPTS_MAX, "seed {seed}");
            if sequel == AfterAttempt::Done {
                assert!(disk.files.iter().all(|it| it.is_new || !it.is_writable), "seed {seed}: {disk:?}");
                assert_eq!(reception.take_effects().changes.changed, changed, "seed {seed}");
            }
            if sequel != AfterAttempt::Again {
                break;
            }
        }
    }
}

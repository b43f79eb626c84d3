//! What an update by a sending removes, keeps and refuses.

use super::*;
use crate::{
    attributes::Attributes,
    changes::{Changes, Doubt, Refusal, Removal, Terms},
    store::sim::{Fault, Keep, What},
};

/// A sending whose files hold their own paths.
fn sending(paths: &[&str]) -> Origin {
    let files = paths.iter().map(|path| ((*path).to_owned(), path.as_bytes().to_vec()));
    Origin::of(files.chain([("version.ini".to_owned(), b"name=p\nversion=sent-by-abcdefgh\n".to_vec())]).collect())
}

/// Pushes `origin` from the source with the number `source`.
fn send(
    library: &Arc<Library<SimStore>>,
    origin: &Origin,
    removal: Removal,
    source: u64,
) -> Result<Result<Changes, Refusal>, TransactionError> {
    let files = origin.manifest.files().iter().map(|_| None);
    let attributes = Attributes::of_sending(files, std::iter::empty(), true);
    let mut download = fetch(library, origin, &mut Vec::new())?;
    download.set_attributes(&attributes.with_terms(Terms { removal, source, serial: 0 }).into_pushed())?;
    let approval = match library.review("p", &origin.manifest)? {
        Ok(approval) => approval,
        Err(refusal) => {
            drop(download);
            return library.abandon("p").map(|()| Err(refusal));
        }
    };
    let changes = approval.changes();
    download.approve(approval);
    download.commit(None, &Cancel::default()).map(|()| Ok(changes))
}

fn holds(disk: &SimStore, paths: &[&str]) -> Vec<bool> {
    paths.iter().map(|path| disk.metadata(&format!("p/{path}")).expect("looks").is_some()).collect()
}

#[test]
fn leftovers_stay_until_they_are_deleted_and_users_files_stay_for_good() {
    let disk = SimStore::new();
    let library = open(&disk);
    let send = |paths: &[&str], removal, source| send(&library, &sending(paths), removal, source).expect("works");
    send(&["a", "d/b", "d/c", "e/f"], Removal::Guarded, 1).expect("is taken");
    write(&disk, "p/d/mine", b"mine");
    assert_eq!(send(&[], Removal::Guarded, 1), Err(Refusal { files: 4, doubt: Doubt::Empty }));
    assert_eq!(send(&["a", "d/b", "d/c"], Removal::Guarded, 2), Err(Refusal { files: 1, doubt: Doubt::OtherSource }));
    assert_eq!(send(&[], Removal::Never, 1), Ok(Changes { kept: 4, ..Changes::default() }));
    assert_eq!(send(&["a", "x"], Removal::Guarded, 1), Ok(Changes { added: 1, kept: 3, ..Changes::default() }));
    assert_eq!(holds(&disk, &["a", "a.old", "d/b", "d/c", "e/f"]), [true, false, true, true, true]);
    write(&disk, "p/d/c", b"d/C");
    assert_eq!(send(&["x"], Removal::Allowed, 1).map(|changes| changes.removed), Ok(3));
    assert_eq!(holds(&disk, &["a", "d/b", "e", "d/c", "d/mine", "x"]), [false, false, false, true, true, true]);
}

#[test]
fn crash_at_any_step_removes_exactly_what_the_commit_would() {
    let base = SimStore::new();
    for (paths, removal) in [(&["left/over", "a"][..], Removal::Guarded), (&["a", "d/b"], Removal::Never)] {
        send(&open(&base), &sending(paths), removal, 1).expect("works").expect("is taken");
    }
    write(&base, "p/mine", b"mine");
    base.settle();
    let (next, paths) = (sending(&["a", "new"]), ["mine", "a", "left/over", "d/b", "new"]);
    for (removal, after) in [
        (Removal::Never, [true, true, true, true, true]),
        (Removal::Guarded, [true, true, true, false, true]),
        (Removal::Allowed, [true, true, false, false, true]),
    ] {
        for at in 0.. {
            let disk = base.fork();
            let library = open(&disk);
            disk.plan(Fault { at: disk.operations() + at, what: What::StopAfter });
            let is_done = send(&library, &next, removal, 1).is_ok();
            for keep in [Keep::None, Keep::All, Keep::Random(at)] {
                let disk = disk.lose_power(keep);
                let is_new = open(&disk).owned("p").expect("looks") == Some(next.id());
                let expected = if is_new { after } else { [true, true, true, true, false] };
                assert_eq!(holds(&disk, &paths), expected, "{removal:?} {at} {keep:?}");
                assert!(is_new || !is_done, "{removal:?} {at} {keep:?}");
            }
            if is_done {
                break;
            }
        }
    }
}

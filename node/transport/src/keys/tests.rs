//! Tests of the key files, through restarts of a node's store.

use std::fs;

use banyan_gossip::MeshName;
use banyan_proto::admission::{Invite, InviteId, MeshKey};
use banyan_system::platform::files::testing::is_private;
use banyan_testkit::seeds;
use tempfile::TempDir;

use super::*;
use crate::host::Authenticator;

const INVITE: Invite = Invite { secret: [255; 32], expires_ms: u64::MAX, uses: 10_000 };

fn key(byte: u8) -> MeshKey {
    MeshKey::from_bytes([byte; 32])
}

fn ring(keys: &[u8]) -> Keyring {
    Keyring::new(keys.iter().copied().map(key)).expect("few keys")
}

/// The files of one user.
struct Home(TempDir);

impl Home {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("temporary directory"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Starts the node with the data directory `name`, of which `lab` is the default one.
    fn try_start(&self, name: &str, setting: KeySetting, has_had_peers: bool) -> Result<Authenticator, LoadError> {
        fs::create_dir_all(self.path(name)).expect("created");
        let user_key = UserKey::in_folder(self.0.path().to_owned(), MeshName::new("lab").expect("a name"));
        let mut store = KeyStore::new(Some(self.path(name)), setting, user_key);
        Ok(Authenticator::new(store.load(has_had_peers)?, store))
    }

    fn start(&self, setting: KeySetting) -> Authenticator {
        self.try_start("node", setting, true).expect("it starts")
    }

    /// Starts a new node without settings.
    fn start_new(&self, name: &str) -> Authenticator {
        let authenticator = self.try_start(name, KeySetting::Unset, false).expect("it starts");
        assert_eq!(authenticator.adopt_user_key(true), Ok(true));
        authenticator
    }

    fn write_own(&self, content: &[u8]) {
        fs::create_dir_all(self.path("node")).expect("created");
        write_private(&self.path("node/mesh.key"), content).expect("written");
    }
}

fn keys_of(authenticator: &Authenticator) -> Vec<MeshKey> {
    authenticator.keyring().keys().to_vec()
}

fn rotate(authenticator: &Authenticator, new: MeshKey) {
    let old = keys_of(authenticator)[0].fingerprint();
    authenticator.change(|keyring| keyring.install(new.clone())).expect("room");
    authenticator.change(|keyring| keyring.select(new.fingerprint())).expect("accepted");
    authenticator.change(|keyring| keyring.remove(old)).expect("not in use");
}

#[test]
fn a_keyring_comes_back_and_only_its_owner_can_read_it() {
    let home = Home::new();
    assert!(home.try_start("node", KeySetting::File(home.path("missing")), false).is_err());
    let authenticator = home.start(KeySetting::Keys(ring(&[1, 2])));
    authenticator.change(|keyring| keyring.select(key(2).fingerprint())).expect("accepted");
    authenticator.change(|keyring| keyring.invite([1; 8], INVITE, 0)).expect("room");
    assert_eq!(*home.start(KeySetting::Unset).keyring(), *authenticator.keyring());
    for name in ["node/mesh.key", "node/invites"] {
        assert!(is_private(&home.path(name)), "{name}");
    }
}

#[test]
fn a_key_file_may_have_been_saved_on_windows() {
    let home = Home::new();
    let text = format!("\u{feff}{}", ring(&[1]).to_text().replace('\n', "\r\n"));
    let wide = text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    for content in [text.as_bytes(), &wide] {
        home.write_own(content);
        assert_eq!(keys_of(&home.start(KeySetting::Unset)), [key(1)]);
    }
}

#[test]
fn a_broken_file_is_refused_with_its_line() {
    let (home, good) = (Home::new(), key(1).to_text());
    for (content, reason) in [
        (String::new(), "holds no key"),
        ("# nothing\n".to_owned(), "holds no key"),
        (format!("{good} # the key\n\nbnykx\n"), "line 3"),
        (format!("{good}\n{good}\n"), "line 2"),
        ("x".repeat(70_000), "over 64 KiB"),
    ] {
        home.write_own(content.as_bytes());
        let error = home.try_start("node", KeySetting::Open, false).expect_err(reason);
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[test]
fn a_changed_key_file_is_taken_up_and_a_missing_or_broken_one_changes_nothing() {
    let home = Home::new();
    let path = home.path("given.key");
    save_keys(&path, &ring(&[1])).expect("written");
    let authenticator = home.start(KeySetting::File(path.clone()));
    authenticator.change(|keyring| keyring.install(key(9))).expect("room");
    authenticator.change(|keyring| keyring.invite([1; 8], INVITE, 0)).expect("room");
    assert_eq!(load_keys(&path), Ok(ring(&[1, 9])), "a writable file is kept up to date");
    assert_eq!(authenticator.reload(), Ok(false));

    save_keys(&path, &ring(&[1, 9, 2])).expect("written");
    assert_eq!(authenticator.reload(), Ok(true));
    write_private(&path, b"broken").expect("written");
    assert!(authenticator.reload().is_err());
    fs::remove_file(&path).expect("removed");
    assert_eq!(authenticator.reload(), Ok(false));
    assert_eq!(authenticator.keyring().invites().len(), 1);
    for authenticator in [authenticator, home.start(KeySetting::Unset)] {
        assert_eq!(keys_of(&authenticator), ring(&[1, 9, 2]).keys());
    }
}

#[test]
fn the_settings_replace_the_keys_only_when_they_change() {
    let home = Home::new();
    let start = |keys: &[u8]| home.start(KeySetting::Keys(ring(keys)));
    start(&[1]).change(|keyring| keyring.install(key(2))).expect("room");
    assert_eq!(keys_of(&start(&[1])), [key(1), key(2)]);
    assert_eq!(keys_of(&home.start(KeySetting::Unset)), [key(1), key(2)]);
    assert_eq!(keys_of(&start(&[1])), [key(1), key(2)], "a start without the setting is no change");
    assert_eq!(keys_of(&start(&[3])), [key(3)]);
    assert_eq!(load_keys(&home.path("node/mesh.key.replaced")), Ok(ring(&[1, 2])));
    assert_eq!(keys_of(&start(&[1])), [key(1)], "a wrong setting can be undone");
}

#[test]
fn no_order_of_settings_and_commands_opens_a_node_or_brings_a_removed_key_back() {
    for seed in seeds(0..20) {
        let (home, mut rng) = (Home::new(), fastrand::Rng::with_seed(seed));
        let (file, mut removed) = (home.path("given.key"), Vec::new());
        let mut authenticator = home.start(KeySetting::Keys(ring(&[0])));
        for _ in 0..40 {
            let (one, mut some) = (key(rng.u8(..4)), vec![0, 1, 2, 3]);
            rng.shuffle(&mut some);
            some.truncate(rng.usize(1..4));
            match rng.u8(..8) {
                0 if authenticator.change(|keyring| keyring.install(one.clone())).is_ok() => {
                    removed.retain(|key| *key != one)
                }
                1 => drop(authenticator.change(|keyring| keyring.select(one.fingerprint()))),
                2 if authenticator.change(|keyring| keyring.remove(one.fingerprint())).is_ok() => removed.push(one),
                3 => authenticator = home.start(KeySetting::Keys(ring(&some))),
                4 => {
                    save_keys(&file, &ring(&some)).expect("written");
                    authenticator = home.start(KeySetting::File(file.clone()));
                }
                5 => {
                    save_keys(&file, &ring(&some)).expect("written");
                    authenticator.reload().expect("it is read");
                }
                6 => authenticator = home.try_start("node", KeySetting::Open, false).unwrap_or(authenticator),
                _ => {
                    let before = keys_of(&authenticator);
                    authenticator = home.start(KeySetting::Unset);
                    assert_eq!(keys_of(&authenticator), before);
                }
            }
            let keys = keys_of(&authenticator);
            assert!(!keys.is_empty() && !keys.iter().any(|key| removed.contains(key)), "{keys:?}, {removed:?}");
        }
    }
}

#[test]
fn open_takes_away_only_a_generated_key_that_no_peer_has_seen() {
    let home = Home::new();
    home.start_new("node");
    assert!(matches!(home.try_start("node", KeySetting::Open, true), Err(LoadError::Private(_))));
    let authenticator = home.try_start("node", KeySetting::Open, false).expect("it starts");
    assert_eq!(keys_of(&authenticator), []);
    authenticator.change(|keyring| keyring.install(key(1))).expect("room");
    assert_eq!(keys_of(&home.start(KeySetting::Open)), [key(1)], "the setting has not changed");
}

#[test]
fn a_users_nodes_share_one_key_and_follow_the_default_node() {
    let home = Home::new();
    let keyless = home.try_start("keyless", KeySetting::Unset, false).expect("it starts");
    assert_eq!(keyless.adopt_user_key(false), Ok(false));
    let authenticators: Vec<Authenticator> = std::thread::scope(|scope| {
        let home = &home;
        let starting: Vec<_> = (0..8).map(|n| scope.spawn(move || home.start_new(&n.to_string()))).collect();
        starting.into_iter().map(|thread| thread.join().expect("it starts")).collect()
    });
    assert!(
        authenticators
            .iter()
            .all(|authenticator| keys_of(authenticator) == keys_of(&authenticators[0])
                && authenticator.is_key_generated())
    );
    assert_ne!(keys_of(&Home::new().start_new("node")), keys_of(&authenticators[0]));
    assert!(is_private(&home.path("lab.key")));

    rotate(&authenticators[0], key(1));
    assert_eq!(keys_of(&home.start_new("later")), [key(1)], "no new node gets a removed key");
    home.try_start("lab", KeySetting::Keys(ring(&[2])), false).expect("it starts");
    assert_eq!(keys_of(&home.start_new("last")), [key(2)]);
}

#[test]
fn no_new_node_gets_a_key_that_an_edit_has_removed() {
    for is_running in [false, true] {
        let home = Home::new();
        let (generated, path) = (keys_of(&home.start_new("node")).remove(0), home.path("given.key"));
        save_keys(&path, &Keyring::new([generated, key(2)]).expect("few keys")).expect("written");
        let authenticator = home.start(KeySetting::File(path.clone()));
        save_keys(&path, &ring(&[2])).expect("written");
        if is_running {
            assert_eq!(authenticator.reload(), Ok(true));
        } else {
            home.start(KeySetting::File(path));
        }
        assert_eq!(keys_of(&home.start_new("later")), [key(2)]);
    }
}

#[test]
fn a_node_that_moves_to_another_mesh_leaves_a_shared_key_file_alone() {
    let home = Home::new();
    let path = home.path("shared.key");
    save_keys(&path, &ring(&[1])).expect("written");
    let replace = |keyring: &mut Keyring| {
        *keyring = ring(&[2]);
        Ok::<_, KeyFileError>(())
    };
    home.start(KeySetting::File(path.clone())).change(replace).expect("saved");
    assert_eq!(load_keys(&path), Ok(ring(&[1])));
    assert_eq!(keys_of(&home.start(KeySetting::File(path))), [key(2)]);
}

#[test]
fn an_edited_key_file_ends_invitations_for_good_unless_keys_were_only_added() {
    for (edited, kept) in [(&[1, 2][..], 1), (&[1, 3, 2], 1), (&[2, 1], 0), (&[1], 0), (&[3], 0)] {
        for is_running in [false, true] {
            let home = Home::new();
            home.write_own(ring(&[1, 2]).to_text().as_bytes());
            let mut authenticator = home.start(KeySetting::Unset);
            authenticator.change(|keyring| keyring.invite([1; 8], INVITE, 0)).expect("room");
            home.write_own(ring(edited).to_text().as_bytes());
            if is_running {
                authenticator.reload().expect("it is read");
            } else {
                authenticator = home.start(KeySetting::Unset);
            }
            assert_eq!(authenticator.keyring().invites().len(), kept, "{edited:?}");
            if kept == 0 {
                home.write_own(ring(&[1, 2]).to_text().as_bytes());
                assert!(home.start(KeySetting::Unset).keyring().invites().is_empty(), "{edited:?} was undone");
            }
        }
    }
}

#[test]
fn invitations_of_an_older_version_hold_until_the_next_change() {
    let home = Home::new();
    home.write_own(ring(&[1]).to_text().as_bytes());
    let older: Vec<(InviteId, Invite)> = vec![([1; 8], INVITE)];
    write_private(&home.path("node/invites"), &serde_json::to_vec(&older).expect("JSON")).expect("written");
    assert_eq!(home.start(KeySetting::Unset).keyring().invited([1; 8], 0), Some(&INVITE));
    home.write_own(ring(&[2]).to_text().as_bytes());
    assert!(home.start(KeySetting::Unset).keyring().invites().is_empty());
}

#[test]
fn the_largest_keyring_is_read_again() {
    let home = Home::new();
    let authenticator = home.start(KeySetting::Keys(ring(&[1, 2, 3, 4, 5, 6, 7, 8])));
    let id = |number| [255, 255, 255, 255, 255, 255, 255, number];
    authenticator
        .change(|keyring| (0..=255).try_for_each(|number| keyring.invite(id(number), INVITE, 0)))
        .expect("room");
    assert_eq!(*home.start(KeySetting::Unset).keyring(), *authenticator.keyring());
}

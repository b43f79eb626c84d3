//! Settings as users meet them: `config check` against `run`, keys from every place, and what the log says.

use std::{
    fs::{self, File},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
    process::{Command, Output},
};

use banyan_testkit::{Process, banyan, has_root, until};

use crate::kit::bounded;

/// Runs a command that should end by itself. One that keeps running ends with 124.
fn ended(command: Command) -> Output {
    bounded(&command).output().expect("it runs")
}

/// `banyan run` on files of its own, with something that keeps it from starting.
fn run(folder: &Path) -> Command {
    let mut command = banyan(&["run", "--no-mdns"]);
    command.arg("--data-dir").arg(folder.join("data")).arg("--socket").arg(folder.join("socket"));
    command
}

fn new_key(file: &Path) -> String {
    assert!(banyan(&["key", "new"]).arg(file).status().expect("it runs").success());
    fs::read_to_string(file).expect("it is there")
}

#[test]
fn a_file_is_valid_if_a_node_starts_with_it() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("c.toml");
    let many = |count: usize, value: &str| vec![format!("\"{value}\""); count].join(",").replace('#', "1");
    let tags = |count: usize| (0..count).map(|tag| format!("\"k{tag}=v\"")).collect::<Vec<_>>().join(",");
    let nowhere = folder.path().join("nowhere");
    for text in [
        "bootstrap = [\"machine a\"]".to_owned(),
        "listen = [\"4001\"]".to_owned(),
        "log = \"loud\"".to_owned(),
        format!("rule = [{}]", many(65, "c/#: publish=all")),
        format!("tag = [{}]", tags(17)),
        format!("library = [\"{}\"]", nowhere.display()),
        format!("key-file = \"{}\"", nowhere.display()),
    ] {
        fs::write(&file, &text).expect("it is written");
        let mut check = banyan(&["config", "check"]);
        check.arg(&file);
        let mut node = run(folder.path());
        node.arg("--config").arg(&file);
        let (check, node) = (ended(check), ended(node));
        assert!(check.status.code().is_some_and(|code| code != 0), "{text}");
        assert_eq!(check.status.code(), node.status.code(), "{text}");
        let error = String::from_utf8_lossy(&check.stderr).into_owned();
        assert!(error.contains("c.toml"), "{error}");
    }
    let text = format!("library-accept = \"all\"\nlog = \"Warning\"\nlabel = \"\"\ntag = [{}]", tags(16));
    fs::write(&file, text).expect("it is written");
    assert!(banyan(&["config", "check"]).arg(&file).status().expect("it runs").success());
    Process::spawn(folder.path(), "a", |command| {
        command.arg("--config").arg(&file);
    });
}

#[test]
fn a_key_is_the_same_from_a_variable_a_file_a_volume_and_a_credential() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("mesh.key");
    let text = new_key(&file);
    // As a secret volume and a systemd credential have it: read-only, and of the group.
    fs::set_permissions(&file, fs::Permissions::from_mode(0o440)).expect("changed");
    let keys = |name: &str, describe: &dyn Fn(&mut Command)| {
        let node = Process::spawn(folder.path(), name, |command| describe(command));
        let shown = node.json(&["key", "list"]).expect("it answers");
        shown["keys"][0]["key"].as_str().expect("it has a key").to_owned()
    };
    let path = file.to_str().expect("it is text");
    let variable = |name: &'static str, value: &str| {
        let value = value.to_owned();
        move |command: &mut Command| {
            command.env(name, &value);
        }
    };
    let from_variable = keys("a", &variable("BANYAN_KEY", &text));
    if has_root("own a key file that others can read") {
        assert_eq!(keys("b", &variable("BANYAN_KEY_FILE", path)), from_variable);
        let credentials = folder.path().to_str().expect("it is text");
        assert_eq!(keys("c", &variable("CREDENTIALS_DIRECTORY", credentials)), from_variable);
    }
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("changed");
    assert_eq!(keys("d", &variable("BANYAN_KEY_FILE", path)), from_variable);
}

#[test]
fn a_credential_that_cannot_be_read_is_not_taken_for_none() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("mesh.key");
    new_key(&file);
    let mut command = run(folder.path());
    // A file where the folder should be is as unreadable as somebody else's folder, for root, too.
    command.env("CREDENTIALS_DIRECTORY", &file);
    let output = ended(command);
    assert!(!output.status.success(), "it would be open to everybody");
    assert!(String::from_utf8_lossy(&output.stderr).contains("mesh.key"));
}

#[test]
fn no_message_holds_a_secret() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let text = new_key(&folder.path().join("mesh.key"));
    let key = text.lines().find(|line| line.starts_with("bnyk")).expect("a key");
    let token = format!("bnyi{}", &key[4..]);
    let cut = &key[1..];
    let with = |words: &[&str], variables: &[(&str, &str)]| {
        let mut command = run(folder.path());
        command.args(words).envs(variables.iter().copied());
        ended(command)
    };
    let mut install = banyan(&["key", "install", key]);
    install.arg("--socket").arg(folder.path().join("socket"));
    for output in [
        with(&[], &[("BANYAN_KEY", &format!("{key}x"))]),
        with(&[], &[("BANYAN_KEY", cut)]),
        with(&[], &[("BANYAN_JOIN", &token)]),
        with(&[], &[("BANYAN_KEY_FILE", key)]),
        with(&["--join", &token], &[]),
        with(&["--key-file", key], &[]),
        with(&["--log", key], &[]),
        with(&["--join", "x", &token], &[]),
        ended(install),
    ] {
        let said = String::from_utf8_lossy(&output.stderr).into_owned() + &String::from_utf8_lossy(&output.stdout);
        assert!(output.status.code().is_some_and(|code| code != 0 && code != 124), "{said}");
        assert!(said.starts_with("error: ") && !said.contains(&cut[4..]), "{said}");
    }
}

#[test]
fn the_journal_gets_levels_and_misspelt_variables_are_named() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("log");
    let log = File::create(&path).expect("it is writable");
    let about = log.metadata().expect("it is there");
    let node = Process::spawn(folder.path(), "a", |command| {
        command.env("JOURNAL_STREAM", format!("{}:{}", about.dev(), about.ino()));
        command.env("BANYAN_LISTNE", "x").env("BANYAN_SERVICE_HOST", "10.0.0.1").stderr(log);
    });
    let written = || fs::read_to_string(&path).expect("it is there");
    until("the variable is named", || written().contains("did you mean BANYAN_LISTEN?"));
    drop(node);
    let text = written();
    assert!(text.lines().all(|line| line.starts_with("<4>") || line.starts_with("<6>")), "{text}");
    assert!(text.lines().any(|line| line.starts_with("<4>") && line.contains("BANYAN_LISTNE")), "{text}");
    assert!(!text.contains("BANYAN_SERVICE_HOST"), "{text}");
}

#[test]
fn a_file_with_a_secret_is_written_and_read_only_as_a_private_one() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("settings.toml");
    let set_mode = |mode| fs::set_permissions(&file, fs::Permissions::from_mode(mode)).expect("it is ours");
    for words in [&["config", "init"][..], &["config", "init", "--force"]] {
        assert!(banyan(words).arg(&file).output().expect("it runs").status.success());
        assert_eq!(fs::metadata(&file).expect("it is there").mode() & 0o777, 0o600, "{words:?}");
        set_mode(0o644);
    }
    let check = || banyan(&["config", "check"]).arg(&file).output().expect("it runs");
    for (line, is_secret) in [
        ("http-password = 'hunter2'", true),
        ("mqtt-password = 'hunter2'", true),
        ("share-key = 'hunter2'", true),
        ("source = ['a = rtsp://admin:hunter2@camera.invalid/1']", true),
        ("source = ['a = rtsp://camera.invalid/user=admin&password=hunter2']", true),
        ("source = ['a = rtsp://camera.invalid/overpass?channel=1']", false),
        ("http-password = ''", false),
    ] {
        fs::write(&file, line).expect("it is written");
        set_mode(0o600);
        assert!(check().status.success(), "{line}");
        set_mode(0o644);
        assert_eq!(check().status.success(), !is_secret, "{line}");
        if is_secret {
            let mut node = run(folder.path());
            node.arg("--config").arg(&file);
            let output = ended(node);
            let said = String::from_utf8_lossy(&output.stderr);
            assert!(
                output.status.code() == Some(2) && said.contains("chmod 600") && !said.contains("hunter2"),
                "{said}"
            );
        }
    }
}

#[test]
#[cfg(target_os = "linux")]
fn the_process_list_shows_no_secret_of_a_node() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let text = new_key(&folder.path().join("mesh.key"));
    let key = text.lines().find(|line| line.starts_with("bnyk")).expect("a key");
    let first = Process::start(folder.path(), "a", &["--key", key, "--share-key=hunter2"]);
    let invitation = first.json(&["invite", "--uses", "9"]).expect("it invites");
    let token = invitation["token"].as_str().expect("it has a token");
    let second = Process::start(folder.path(), "b", &["--join", token]);
    assert!(second.run(&["wait", "peers=1"]).status.success());
    for node in [&first, &second] {
        let line = fs::read_to_string(format!("/proc/{}/cmdline", node.child.id())).expect("it runs");
        assert!(
            line.contains("--label") && [key, token, "hunter2"].iter().all(|secret| !line.contains(secret)),
            "{line}"
        );
    }
}

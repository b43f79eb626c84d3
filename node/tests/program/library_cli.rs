//! `banyan library` as users run it, against real nodes.

use std::{
    fs,
    path::Path,
    process::{Output, Stdio},
};

use banyan_testkit::{
    LIMIT,
    asynchronous::{eventually, until},
    banyan,
};
use serde_json::Value;
use tempfile::TempDir;
use tokio::{process::Command, time::timeout};

use crate::kit::served::Served;

/// Makes a package: its version file last, as whoever copies one by hand should.
fn package(root: &Path, folder: &str, version: &str, bytes: usize) {
    let folder = root.join(folder);
    fs::create_dir_all(folder.join("data")).expect("makes it");
    fs::write(folder.join("data/big"), vec![version.len() as u8; bytes]).expect("writes");
    fs::write(folder.join("read me"), version).expect("writes");
    fs::write(folder.join("version.ini"), format!("name=Big Tools\nversion={version}\n")).expect("writes");
}

/// Two nodes: the first shares `Big Tools` 1.0, the second shares an empty folder.
struct Pair {
    folder: TempDir,
    source: Served,
    here: Served,
}

impl Pair {
    async fn start() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let (from, to) = (folder.path().join("from"), folder.path().join("to"));
        fs::create_dir(&to).expect("makes it");
        package(&from, "tools", "1.0", 3 << 20);
        let source = Served::start_with(|builder| builder.library(from)).await;
        let first = async || source.node.status().await.expect("it runs").addresses.into_iter().next();
        let address = eventually("the node listens", first).await;
        let here = Served::start_with(|builder| builder.library(to).bootstrap(address)).await;
        Self { folder, source, here }
    }

    async fn run(&self, line: &[&str]) -> Output {
        let mut command = Command::from(banyan(&[]));
        command.arg("library").args(line).env("BANYAN_SOCKET", &self.here.path);
        command.stdin(Stdio::null()).kill_on_drop(true);
        timeout(LIMIT, command.output()).await.expect("it ends in time").expect("it starts")
    }

    /// The output of a command that succeeds.
    async fn prints(&self, line: &[&str]) -> String {
        let output = self.run(line).await;
        assert!(output.status.success(), "{line:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("it is text")
    }

    async fn json(&self, line: &[&str]) -> Value {
        let text = self.prints(&[line, &["--format", "json"]].concat()).await;
        serde_json::from_str::<Value>(&text).expect("one document")["data"].take()
    }

    /// Checks how a command fails: its exit code and the code of its error.
    async fn fails(&self, line: &[&str], exit: i32, code: &str) {
        let output = self.run(&[line, &["--format", "json"]].concat()).await;
        let error: Value = serde_json::from_slice(&output.stderr).unwrap_or_default();
        assert_eq!(output.status.code(), Some(exit), "{line:?}: {error}");
        assert_eq!(error["data"]["code"], code, "{line:?}: {error}");
        assert!(error["data"]["hint"].is_string(), "{line:?}: {error}");
    }

    /// Waits until the mesh is known to have a version of the package.
    async fn wait_for(&self, version: &str) {
        until("the catalog arrives", async || {
            let library = self.json(&["list"]).await;
            let versions = library["titles"][0]["versions"].as_array().cloned().unwrap_or_default();
            versions.iter().any(|found| found["version"] == version && found["peers"] != Value::Array(vec![]))
        })
        .await;
    }

    async fn stop(self) {
        self.here.stop().await;
        self.source.stop().await;
    }
}

#[tokio::test]
async fn package_is_fetched_installed_updated_and_removed() {
    let pair = Pair::start().await;
    pair.wait_for("1.0").await;
    let text = pair.prints(&[]).await;
    assert!(text.contains("Big Tools  1.0      3.0 MiB  1      -"), "{text}");
    let text = pair.prints(&["list", "tool"]).await;
    assert!(text.starts_with("NAME       VERSION  PACKAGE") && text.contains("Big Tools"), "{text}");

    let text = pair.prints(&["get", "Big Tools"]).await;
    assert!(text.starts_with("fetched Big Tools 1.0 in "), "{text}");
    let shown = pair.json(&["show", "Big Tools@1.0"]).await;
    assert_eq!((&shown["here"], &shown["files"]), (&"complete".into(), &3.into()));
    let path = shown["path"].as_str().expect("it is here").to_owned();
    assert_eq!(fs::read(format!("{path}/data/big")).expect("reads"), vec![3; 3 << 20]);
    let id = shown["package"].as_str().expect("an id")[..8].to_owned();

    let job = pair.json(&["verify", &id]).await;
    assert_eq!((&job["kind"], &job["state"]), (&"verify".into(), &"done".into()));
    pair.fails(&["uninstall", "Big Tools"], 7, "not_installed").await;
    let text = pair.prints(&["install", "Big Tools"]).await;
    assert!(text.starts_with("installed Big Tools 1.0 in "), "{text}");
    assert_eq!(fs::read_to_string(format!("{path}/local/read me")).expect("reads"), "1.0");

    package(&pair.folder.path().join("from"), "tools", "1.1", 2 << 20);
    pair.wait_for("1.1").await;
    let text = pair.prints(&["update", "Big Tools"]).await;
    assert!(text.starts_with("updated to Big Tools 1.1 in "), "{text}");
    assert_eq!(fs::read_to_string(format!("{path}/local/read me")).expect("reads"), "1.1");

    fs::write(format!("{path}/local/save"), "mine").expect("writes");
    assert!(pair.prints(&["uninstall", "Big Tools"]).await.contains("kept your local/save"));
    pair.prints(&["install", "Big Tools"]).await;
    assert!(pair.prints(&["uninstall", "Big Tools", "--purge"]).await.contains("with your local/save"));
    assert!(!Path::new(&format!("{path}/local")).exists());
    pair.prints(&["remove", "Big Tools"]).await;
    assert!(!Path::new(&path).exists());
    let jobs = pair.json(&["jobs"]).await;
    let kinds: Vec<&str> =
        jobs["jobs"].as_array().expect("a list").iter().filter_map(|job| job["kind"].as_str()).collect();
    assert_eq!(kinds.first(), Some(&"remove"), "the newest first: {kinds:?}");
    pair.stop().await;
}

#[tokio::test]
async fn what_cannot_be_done_is_said_with_its_exit_code() {
    let pair = Pair::start().await;
    pair.wait_for("1.0").await;
    pair.fails(&["show", "nothing"], 3, "not_found").await;
    pair.fails(&["get", "Big Tools@7"], 3, "not_found").await;
    pair.fails(&["jobs", "999"], 3, "not_found").await;
    pair.fails(&["cancel", "999"], 3, "not_found").await;
    pair.fails(&["explain", "999"], 3, "not_found").await;
    pair.fails(&["add", "/nonexistent/library"], 2, "bad_root").await;
    pair.fails(&["remove-root", "/nonexistent/library"], 3, "not_found").await;
    pair.stop().await;
}

#[tokio::test]
async fn detached_job_goes_on_and_is_shown() {
    let pair = Pair::start().await;
    pair.wait_for("1.0").await;
    let job = pair.json(&["get", "Big Tools", "--install", "--detach"]).await;
    let id = job["id"].to_string();
    let job = eventually("the job ends", async || {
        let job = pair.json(&["jobs", &id]).await;
        assert!(matches!(job["state"].as_str(), Some("running" | "waiting" | "done")), "{job}");
        (job["state"] == "done").then_some(job)
    })
    .await;
    assert_eq!(job["bytes"], job["bytes_total"]);
    let explained = pair.json(&["explain", &id]).await;
    assert_eq!((explained["id"].to_string(), &explained["why"]), (id.clone(), &"done".into()));
    assert_eq!(pair.json(&["show", "Big Tools"]).await["here"], "installed");
    pair.stop().await;
}

#[tokio::test]
async fn roots_come_and_go_while_the_node_runs() {
    let pair = Pair::start().await;
    let other = pair.folder.path().join("other");
    package(&other, "more", "9", 1000);
    let path = other.to_str().expect("it is text");
    pair.prints(&["add", path]).await;
    until("it is found", async || pair.run(&["show", "Big Tools@9"]).await.status.success()).await;
    let library = pair.json(&["remove-root", path]).await;
    assert_eq!(library["roots"].as_array().map(Vec::len), Some(1), "{library}");
    assert!(other.join("more/version.ini").exists(), "nothing is touched");
    pair.stop().await;
}

#[tokio::test]
async fn folder_without_a_version_file_is_shared_when_its_owner_says_so() {
    let pair = Pair::start().await;
    let (root, folder) = (pair.folder.path().join("to"), pair.folder.path().join("to/A song"));
    fs::create_dir(&folder).expect("makes it");
    fs::write(folder.join("song.ogg"), "la").expect("writes");
    fs::write(root.join("notes"), "no folder").expect("writes");
    let library = async |wanted: &str| {
        eventually(wanted, async || {
            Some(pair.json(&["list"]).await).filter(|library| library.to_string().contains(wanted))
        })
        .await
    };
    let seen = library("unshared").await;
    assert_eq!(seen["roots"][0]["unshared"], serde_json::json!(["A song"]), "{seen}");
    let path = folder.to_str().expect("it is text");
    pair.prints(&["make", path]).await;
    let seen = library("\"name\":\"A song\"").await;
    assert!(seen["roots"][0]["unshared"].is_null(), "{seen}");
    let version_file = fs::read_to_string(folder.join("version.ini")).expect("it is there");
    assert_eq!(version_file, "name=A song\nversion=1\n");
    assert_eq!(pair.json(&["show", "A song"]).await["made_here"], true);
    for other in [path, "/nonexistent/song", "/", root.join("notes").to_str().expect("it is text")] {
        pair.fails(&["make", other], 3, "not_found").await;
    }
    assert_eq!(fs::read_to_string(folder.join("version.ini")).expect("it is there"), version_file);
    pair.stop().await;
}

#[tokio::test]
async fn node_without_a_library_says_how_to_get_one() {
    let served = Served::start().await;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let run = async |args: &[&str]| {
        let mut command = Command::from(banyan(&[]));
        command.arg("library").args(args).env("BANYAN_SOCKET", &served.path).stdin(Stdio::null());
        let output = timeout(LIMIT, command.output()).await.expect("it ends in time").expect("it starts");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (code, stderr) = run(&["list"]).await;
    assert_eq!(code, Some(3), "{stderr}");
    assert!(stderr.contains("no library") && stderr.contains("banyan library add DIR"), "{stderr}");
    assert!(served.node.library().is_none());
    let (code, stderr) = run(&["add", folder.path().to_str().expect("it is text")]).await;
    assert_eq!(code, Some(0), "{stderr}");
    assert_eq!(run(&["list"]).await.0, Some(0));
    assert!(served.node.library().is_some());
    served.stop().await;
}

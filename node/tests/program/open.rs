//! The page that `banyan open` opens: who may use it, and a package that is got by clicks.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    os::unix::{fs::PermissionsExt, net::UnixStream},
    path::Path,
};

use banyan_testkit::{Process, banyan, has_browser, until};
use serde_json::{Value, json};

use crate::kit::{served::Served, webdriver::Browser};

/// Sends a request and reads status, head and body of the answer.
fn ask(mut stream: impl Read + Write, line: &str, headers: &[(&str, &str)], body: &str) -> (u16, String, String) {
    let mut request = format!("{line} HTTP/1.1\r\nconnection: close\r\ncontent-length: {}\r\n", body.len());
    headers.iter().for_each(|(name, value)| request += &format!("{name}: {value}\r\n"));
    stream.write_all(format!("{request}\r\n{body}").as_bytes()).expect("it is taken");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("it is text");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    (status, head.to_ascii_lowercase(), body.to_owned())
}

fn data(body: &str) -> Value {
    serde_json::from_str::<Value>(body).unwrap_or_else(|error| panic!("{error}: {body}"))["data"].take()
}

/// Opens the page of a node, and says where it is and which ticket is good.
fn open(socket: &Path, uid: Option<u32>) -> (String, String) {
    let unix = UnixStream::connect(socket).expect("the node listens");
    let (status, _, body) = ask(unix, "POST /v1/open", &[("host", "banyan")], &json!({ "uid": uid }).to_string());
    assert_eq!(status, 200, "{body}");
    let url = data(&body)["url"].as_str().expect("an address").to_owned();
    let (address, ticket) = url.strip_prefix("http://").and_then(|rest| rest.split_once("/#")).expect("a ticket");
    (address.to_owned(), ticket.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn page_changes_things_for_its_own_script_alone() {
    let served = Served::start().await;
    let socket = served.path.clone();
    tokio::task::spawn_blocking(move || check_guards(&socket)).await.expect("it holds");
    served.stop().await;
}

fn check_guards(socket: &Path) {
    let (address, ticket) = open(socket, None);
    assert!(address.starts_with("127.0.0.1:"), "{address}");
    let send = |line: &str, headers: &[(&str, &str)], body: &str| {
        let stream = TcpStream::connect(&address).expect("it listens");
        let (status, head, body) = ask(stream, line, headers, body);
        (status, head, data(&body))
    };
    let (host, origin) = (("host", &*address), format!("http://{address}"));
    let (origin, json) = (("origin", &*origin), ("content-type", "application/json"));
    let enter = |ticket: &str| send("POST /session", &[host, origin, json], &json!({ "ticket": ticket }).to_string());
    assert_eq!(enter("wrong").0, 401);
    let (status, _, session) = enter(&ticket);
    assert_eq!(status, 200, "{session}");
    assert_eq!(enter(&ticket).0, 401, "a ticket is good once");
    let token = format!("Bearer {}", session["token"].as_str().expect("a token"));
    let token = ("authorization", &*token);

    let folder = tempfile::tempdir().expect("a folder");
    let place = folder.path().join("games");
    let share = json!({ "path": place, "create": true }).to_string();
    let (evil, plain) = ("http://evil.example", ("content-type", "text/plain"));
    for (line, headers, wanted) in [
        ("POST /v1/library/roots", vec![host, origin, json], (401, "denied")),
        ("POST /v1/library/roots", vec![host, origin, json, ("authorization", "Bearer x")], (401, "denied")),
        ("POST /v1/library/roots", vec![host, ("origin", evil), json, token], (403, "foreign_origin")),
        ("POST /v1/library/roots", vec![host, json, token], (403, "foreign_origin")),
        (
            "POST /v1/library/roots",
            vec![("host", "evil.example"), ("origin", evil), json, token],
            (403, "foreign_host"),
        ),
        ("POST /v1/library/roots", vec![host, origin, plain, token], (415, "invalid_argument")),
        ("GET /v1/library/roots", vec![host, token], (405, "method_not_allowed")),
        ("GET /v1/library/get", vec![host, token], (405, "method_not_allowed")),
        ("GET /v1/library", vec![host], (401, "denied")),
        ("POST /v1/leave", vec![host, origin, json, token], (403, "socket_only")),
        ("POST /v1/open", vec![host, origin, json, token], (403, "socket_only")),
        ("POST /", vec![host, origin, json, token], (405, "method_not_allowed")),
        ("OPTIONS /v1/library/roots", vec![host, origin, json, token], (405, "method_not_allowed")),
    ] {
        let (status, head, error) = send(line, &headers, &share);
        assert_eq!((status, error["code"].as_str().unwrap_or_default()), wanted, "{line} {headers:?}");
        assert!(!head.contains("access-control-allow") && !head.contains("set-cookie"), "{head}");
        assert!(error["hint"].is_string(), "{error}");
    }
    assert!(!place.exists(), "nothing was changed");
    let (status, _, library) = send("POST /v1/library/roots", &[host, origin, json, token], &share);
    assert_eq!((status, library["roots"].as_array().map(Vec::len)), (200, Some(1)), "{library}");
    assert!(place.is_dir());

    // Another browser gets a ticket of its own, for the same page.
    let (again, other) = open(socket, None);
    assert_eq!(again, address);
    assert_ne!(other, ticket);
    assert_eq!(enter(&other).0, 200);
}

/// The test connects as a different user than the one that the page was opened for.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn other_users_of_the_machine_are_refused() {
    let served = Served::start().await;
    let socket = served.path.clone();
    let refused = tokio::task::spawn_blocking(move || {
        let (address, _) = open(&socket, Some(4_000_000_000));
        let mut stream = TcpStream::connect(&address).expect("it listens");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("it is text");
        answer
    });
    let refused = refused.await.expect("it answers");
    assert!(refused.starts_with("HTTP/1.1 403 ") && refused.ends_with("who ran `banyan open` alone"), "{refused}");
    served.stop().await;
}

#[test]
fn command_starts_a_browser_or_says_what_to_do() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "a", &[]);
    let run = |socket: &Path, words: &[&str], browser: &str| {
        let mut command = banyan(&[&["open"], words].concat());
        for name in ["DISPLAY", "WAYLAND_DISPLAY"] {
            command.env_remove(name);
        }
        let output = command.arg("--socket").arg(socket).env("BROWSER", browser).output().expect("it runs");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.code(), text(&output.stdout), text(&output.stderr))
    };
    let (seen, browser) = (folder.path().join("seen"), folder.path().join("browser"));
    fs::write(&browser, format!("#!/bin/sh\necho \"$1\" > {}\n", seen.display())).expect("writes");
    fs::set_permissions(&browser, fs::Permissions::from_mode(0o755)).expect("it is ours");
    let browser = browser.to_str().expect("it is text");
    let (code, url, said) = run(&node.socket, &[], browser);
    assert_eq!((code, &*said), (Some(0), ""));
    assert!(url.starts_with("http://127.0.0.1:") && url.contains("/#"), "{url}");
    assert_eq!(fs::read_to_string(&seen).expect("the browser was started"), url);

    fs::remove_file(&seen).expect("it is there");
    let (code, url, said) = run(&node.socket, &["--print"], browser);
    assert!(code == Some(0) && url.starts_with("http://") && said.is_empty() && !seen.exists(), "{said}");
    for none in ["", "/nonexistent/browser", "false"] {
        let (code, url, said) = run(&node.socket, &[], none);
        assert!(code == Some(0) && url.starts_with("http://") && said.contains("ssh -L "), "{none}: {said}");
    }
    let (code, _, said) = run(&folder.path().join("nobody.sock"), &[], browser);
    assert!(code == Some(4) && said.contains("`banyan run`"), "{said}");
}

/// The name of a package is somebody else's text.
const NAME: &str = "<i>Film</i> & more";
const BYTES: usize = 256 << 20;

/// Clicks on a button of the package's card once it is there.
fn click(browser: &mut Browser, action: &str) {
    until(&format!("a button to {action}"), || {
        let script = format!(
            "const button = document.querySelector('.title button[data-action={action}]');
            if (!button || button.hidden) return false;
            button.focus(); button.click(); return true"
        );
        browser.run(&script) == true
    });
}

fn shows(browser: &mut Browser, selector: &str, wanted: &str) {
    until(&format!("{wanted:?} in {selector}"), || {
        let text = browser.run(&format!("return document.querySelector('{selector}')?.innerText ?? ''"));
        text.as_str().is_some_and(|text| text.replace('\u{a0}', " ").contains(wanted))
    });
}

#[test]
fn package_is_got_installed_and_removed_by_clicks() {
    if !has_browser() {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let (shared, here) = (folder.path().join("shared"), folder.path().join("here"));
    fs::create_dir_all(shared.join("film")).expect("makes");
    let content: Vec<u8> = (0..BYTES as u64 / 8).flat_map(u64::to_le_bytes).collect();
    fs::write(shared.join("film/film.mkv"), &content).expect("writes");
    fs::write(shared.join("film/version.ini"), format!("name={NAME}\nversion=1.0\n")).expect("writes");
    let a = Process::start(folder.path(), "anna", &["--library", shared.to_str().expect("it is text")]);
    let log = fs::File::create(folder.path().join("log")).expect("makes");
    let b = Process::spawn(folder.path(), "ben", |command| {
        command.args(["--bootstrap", &a.address(), "--log", "trace"]).stderr(log);
    });
    let opened = b.run(&["open", "--print"]);
    let url = String::from_utf8(opened.stdout).expect("it is text").trim().to_owned();
    let mut browser = Browser::open(1000, 900);
    browser.go(&url);

    // The first thing to choose is where it goes.
    until("a folder to choose", || browser.run("return !document.getElementById('first').hidden") == true);
    assert_eq!(browser.run("return location.hash"), "", "the ticket does not stay in the address");
    let path = json!(here);
    browser.run(&format!(
        "document.getElementById('first-path').value = {path};
        document.querySelector('#first-form button').click()"
    ));
    shows(&mut browser, ".title .name", NAME);
    shows(&mut browser, ".title .who", "anna has it");

    click(&mut browser, "get");
    // The source stands still in the middle, so that there is time to look.
    until("a part has come", || {
        let unix = UnixStream::connect(&b.socket).expect("it listens");
        let jobs = data(&ask(unix, "GET /v1/library/jobs", &[("host", "banyan")], "").2);
        jobs["jobs"][0]["bytes"].as_u64().is_some_and(|bytes| bytes > 0)
    });
    a.signal("STOP");
    shows(&mut browser, ".job .name", &format!("Getting {NAME} 1.0"));
    shows(&mut browser, ".job .facts", "of 268 MB");
    let looked = browser.run(
        "return [document.querySelector('.job progress').value, document.activeElement.dataset.action, document.title]",
    );
    let covered = browser.run("return scroller.getBoundingClientRect().bottom - now.getBoundingClientRect().top > 0.5");
    browser.shoot("open-during");
    a.signal("CONT");
    assert!(looked[0].as_f64().is_some_and(|percent| (0.0..100.0).contains(&percent)), "{looked}");
    assert_eq!(covered, false, "the jobs cover the list");
    assert_eq!(looked[1], "cancel", "the focus goes on where a button is gone");
    assert!(looked[2].as_str().is_some_and(|title| title.contains(" % · ")), "{looked}");

    shows(&mut browser, ".title .state", "Here");
    shows(&mut browser, "#said", "is here");
    shows(&mut browser, ".title .where", here.to_str().expect("it is text"));
    let place = browser.run("return document.querySelector('.title .where').textContent");
    let place = Path::new(place.as_str().expect("a path")).to_owned();
    assert!(fs::read(place.join("film.mkv")).expect("it is there") == content);
    click(&mut browser, "install");
    shows(&mut browser, ".title .state", "Installed");
    assert!(place.join("local/film.mkv").is_file());
    fs::write(place.join("local/save"), "mine").expect("it is written");
    click(&mut browser, "uninstall");
    shows(&mut browser, "#ask", "Files saved");
    browser.run("document.getElementById('ask-yes').click()");
    shows(&mut browser, ".title .state", "Here");
    assert!(!place.join("local/film.mkv").exists() && place.join("local/save").is_file());
    fs::remove_file(place.join("local/save")).expect("it is there");
    click(&mut browser, "remove");
    browser.run("document.getElementById('ask-no').click()");
    click(&mut browser, "remove");
    shows(&mut browser, "#ask", "You can get it again");
    browser.run("document.getElementById('ask-yes').click()");
    until("it is gone", || !place.exists());
    click(&mut browser, "get");
    click(&mut browser, "cancel");
    shows(&mut browser, ".job .name", "was cancelled");

    // A folder of one's own is shared by its path, and then what is in it.
    let own = folder.path().join("own");
    fs::create_dir_all(own.join("Song")).expect("makes");
    fs::write(own.join("Song/song.ogg"), "la").expect("writes");
    let path = json!(format!("file://{}", own.display()));
    browser.run(&format!(
        "document.getElementById('share-path').value = {path};
        document.querySelector('#share-form button').click()"
    ));
    until("a folder to share", || {
        browser.run("const one = document.querySelector('.unshared button'); one?.click(); return Boolean(one)") == true
    });
    until("the other has heard of it", || {
        a.json(&["library"]).is_some_and(|library| library["titles"].to_string().contains("\"Song\""))
    });
    assert_eq!(fs::read_to_string(own.join("Song/version.ini")).expect("it is there"), "name=Song\nversion=1\n");

    let missing = json!(folder.path().join("missing"));
    browser.run(&format!(
        "document.getElementById('share-path').value = {missing};
        document.querySelector('#share-form button').click()"
    ));
    shows(&mut browser, "#share-error", "No such file or directory");
    browser.size(390, 1500);
    assert_eq!(
        browser.run("return scroller.scrollWidth - scroller.clientWidth"),
        0,
        "something sticks out on a telephone"
    );
    browser.shoot("open-narrow");
    let errors = browser.errors();
    assert!(errors.is_empty(), "{errors:?}");

    let token = browser.run("return localStorage.getItem('banyan-token')");
    let log = fs::read_to_string(folder.path().join("log")).expect("it is text");
    assert!(log.contains("the page of the library is open"), "{log}");
    for secret in [token.as_str().expect("a token"), url.split_once('#').expect("a ticket").1] {
        assert!(!log.contains(secret), "it is in the log");
    }
}

//! The node's page in a headless Chromium against a real mesh, in which nodes are killed.

use banyan_testkit::{eventually, has_browser, until};
use serde_json::json;

use crate::kit::{
    fleet::Fleet,
    webdriver::{Browser, decoded},
};

/// Everyone in the tree: `[{peer, parent, loose}]`.
const TREE: &str = "return [...document.querySelectorAll('.node:not(.gone)')].map((node) => ({
    peer: node.dataset.peer, parent: node.dataset.parent, loose: node.classList.contains('loose') }))";
const EVENTS: &str = "return document.getElementById('events').textContent";

/// Two seconds of a fragmented MP4, in base 64.
const RECORD: &str = "return new Promise((done) => {
    const canvas = document.createElement('canvas');
    const pen = canvas.getContext('2d');
    let count = 0;
    const drawing = setInterval(() => pen.fillText(`${count += 1}`, 9 * (count % 30), 9 * (count % 17)), 40);
    const recorder = new MediaRecorder(canvas.captureStream(25), { mimeType: 'video/mp4;codecs=vp9' });
    const parts = [];
    recorder.ondataavailable = ({ data }) => parts.push(data);
    recorder.onstop = () => {
        clearInterval(drawing);
        const reader = new FileReader();
        reader.onload = () => done(reader.result.split(',')[1]);
        reader.readAsDataURL(new Blob(parts));
    };
    // A busy machine needs seconds to start the encoder.
    recorder.onstart = () => setTimeout(() => recorder.stop(), 2000);
    recorder.start(500);
})";

/// Shows 1,000 lines at once. Returns how often their height was measured, and whether the view then shows the last one.
const BACKLOG: &str = "return (async () => {
    const { Watch } = await import(new URL('watch.js', document.querySelector('script[type=module]').src));
    const screen = document.body.appendChild(document.createElement('div'));
    const take = new Watch({ screen }).text();
    const text = screen.firstChild;
    Object.assign(text.style, { height: '100px', overflow: 'auto' });
    let measured = 0;
    const height = () => Reflect.get(Element.prototype, 'scrollHeight', text);
    Object.defineProperty(text, 'scrollHeight', { get: () => { measured += 1; return height(); } });
    for (let line = 0; line < 1000; line += 1) take(new TextEncoder().encode(`line ${line}`));
    await new Promise(requestAnimationFrame);
    return [measured, text.scrollTop > 0 && height() - text.scrollTop - text.clientHeight < 2];
})()";

#[test]
fn a_backlog_of_lines_is_measured_once_and_not_for_each_line() {
    if !has_browser() {
        return;
    }
    let fleet = Fleet::quiet(1);
    let mut browser = Browser::open(1280, 1000);
    browser.go(&fleet.page());
    // Once before the lines, and once to scroll.
    assert_eq!(browser.run(BACKLOG), json!([2, true]));
}

#[test]
fn page_shows_the_tree_and_how_it_repairs() {
    if !has_browser() {
        return;
    }
    let mut fleet = Fleet::start(12);
    let mut browser = Browser::open(1280, 1000);
    browser.go(&fleet.page());
    let tree = |browser: &mut Browser| browser.run(TREE).as_array().expect("a list").clone();
    eventually("all peers in the tree", || (tree(&mut browser).len() == 12).then_some(()));
    eventually("all peers in the table", || {
        (browser.run("return document.querySelectorAll('#peers tr').length") == 11).then_some(())
    });
    eventually("a rate", || {
        let rates = browser.run("return document.querySelector('.chart .now').textContent");
        (rates.as_str()?.ends_with("bit/s") && rates != "0 bit/s").then_some(())
    });
    let slots = browser.run("return document.querySelector('#peers tr').children[2].textContent");
    assert!(slots.as_str().and_then(|text| text.split_once('/')).is_some(), "used/total: {slots}");
    browser.shoot("page-before");

    let (relay, label) = fleet.kill_relay();
    eventually("the relay gone from the tree", || {
        tree(&mut browser).iter().all(|node| node["peer"] != relay.as_str()).then_some(())
    });
    browser.shoot("page-during");
    eventually("all others attached elsewhere", || {
        let nodes = tree(&mut browser);
        let well = |node: &serde_json::Value| node["parent"] != relay.as_str() && node["loose"] == false;
        (nodes.len() == 11 && nodes.iter().all(well)).then_some(())
    });
    eventually("the loss in the feed", || {
        browser.run(EVENTS).as_str()?.contains(&format!("{label} is gone")).then_some(())
    });
    browser.shoot("page-after");

    // By keyboard: from the origin to its first child.
    let keys = "const tree = document.getElementById('svg'); tree.focus();
        for (const key of ['Home', 'ArrowDown']) tree.dispatchEvent(new KeyboardEvent('keydown', { key, bubbles: true }));
        return document.getElementById('picked').textContent";
    let picked = browser.run(keys);
    assert!(picked.as_str().is_some_and(|text| text.contains("depth 1") && text.contains("n0 → ")), "{picked}");

    // A track of lines is text; it is watched as such.
    browser.run("document.getElementById('watch').click()");
    eventually("lines of the track", || {
        let screen = browser.run("return document.getElementById('screen').textContent");
        screen.as_str()?.contains("one line of the stream").then_some(())
    });
    browser.run("document.getElementById('player-close').click()");

    let video = browser.run(RECORD);
    let video = decoded(video.as_str().expect("base 64"));
    fleet.publish("video", &video);
    eventually("the video among the tracks", || {
        browser.run("return Boolean(document.querySelector('[data-track=video]'))").as_bool()?.then_some(())
    });
    browser.run("document.querySelector('[data-track=video]').click()");
    eventually("the video can be watched", || {
        browser
            .run("const watch = document.getElementById('watch'); watch.click(); return !watch.disabled")
            .as_bool()?
            .then_some(())
    });
    eventually("the video plays", || {
        browser.run("return (document.querySelector('video')?.currentTime ?? 0) > 0.5").as_bool()?.then_some(())
    });
    browser.run("document.getElementById('player-close').click()");

    // MPEG-TS, which the node puts into MP4, on the page for viewers.
    fleet.publish("film", include_bytes!("../media/h264-aac.ts"));
    let page = fleet.page();
    browser.go(&format!("{page}watch/film"));
    eventually("the film plays", || {
        let pictures = "return document.querySelector('video')?.getVideoPlaybackQuality().totalVideoFrames ?? 0";
        browser.run(pictures).as_u64().filter(|pictures| *pictures > 0)
    });
    // What browsers read by themselves.
    let samples: [(&str, &[u8]); 3] = [
        ("matroska", include_bytes!("../media/h264-aac.mkv")),
        ("ogg", include_bytes!("../media/opus.ogg")),
        ("wav", include_bytes!("../media/pcm24.wav")),
    ];
    for (track, sample) in samples {
        fleet.publish(track, sample);
        browser.go(&format!("{page}watch/{track}"));
        eventually(track, || {
            browser
                .run("return document.querySelector('video')?.readyState >= HTMLMediaElement.HAVE_CURRENT_DATA")
                .as_bool()?
                .then_some(())
        });
    }
    let mut cameras = ["cam/2", "cam/3", "cam/4"].map(|track| fleet.begin(track, &video));
    browser.go(&format!("{page}watch"));
    eventually("small pictures of what is on, in turns", || {
        let seen = "return [...document.querySelectorAll('#tracks li')].map((item) => [item.querySelector('a > span').textContent,
            Boolean(item.querySelector('canvas') ?? item.querySelector('video')?.videoWidth)])";
        let seen = browser.run(seen);
        ["cam/2", "cam/3", "cam/4"]
            .iter()
            .all(|name| seen.as_array().is_some_and(|all| all.contains(&json!([name, true]))))
            .then_some(())
    });
    browser.shoot("page-list");
    for camera in &mut cameras {
        drop(camera.stdin.take());
        assert!(camera.wait().expect("it ends").success());
    }
    browser.go(&page);

    browser.size(390, 1500);
    let overflow = browser.run("return document.documentElement.scrollWidth");
    assert_eq!(overflow, 390, "nothing sticks out on a telephone");
    browser.shoot("page-narrow");
    let errors = browser.errors();
    assert!(errors.is_empty(), "{errors:?}");
}

#[test]
fn page_shows_what_has_happened_before_it_was_opened() {
    if !has_browser() {
        return;
    }
    let mut fleet = Fleet::quiet(5);
    fleet.kill(&[2, 3, 4]);
    let problems = |fleet: &Fleet| fleet.view(0, "status").unwrap_or_default()["problem_list"].to_string();
    until("the node reports the loss", || problems(&fleet).contains("partitioned"));
    let mut browser = Browser::open(1280, 800);
    let mut shows = |page: Option<&str>, what: &str, wanted: &[&str]| {
        if let Some(page) = page {
            browser.go(page);
        }
        // Times of day become `TIME`, also with the date that they have after midnight.
        let script = format!(
            r"return [...document.querySelectorAll('{what}')].map((it) => it.textContent).join('|')
                .replace(/([A-Z][a-z]+ \d+ )?\d\d:\d\d:\d\d/g, 'TIME')"
        );
        until(&format!("{wanted:?} in {what}"), || {
            browser.run(&script).as_str().is_some_and(|text| wanted.iter().all(|part| text.contains(part)))
        });
    };
    shows(Some(&fleet.page()), "#problems", &["3 of 4 peers were lost at once: n2, n3, n4", "since TIME"]);
    shows(None, "#peers tr:first-child td", &["n2|dead|||TIME|"]);
    shows(None, "#events li", &["TIMEn4 joined", "TIMEn4 is gone", "TIMEerror: 3 of 4 peers"]);
    let status = fleet.command(1, "status --format json").output().expect("it runs");
    let status: serde_json::Value = serde_json::from_slice(&status.stdout).expect("it is JSON");
    shows(None, "#facts", &[status["data"]["key"].as_str().expect("a fingerprint")]);

    assert!(fleet.command(1, "forget n2 n3").output().expect("it runs").status.success());
    until("the problem has ended", || !problems(&fleet).contains("partitioned"));
    shows(Some(&fleet.page()), "#events li", &["TIMEerror: 3 of 4 peers", "TIMEresolved after"]);
    shows(None, "#peers tr:first-child td", &["n4|dead"]);
    let errors = browser.errors();
    assert!(errors.is_empty(), "{errors:?}");
}

/// Draws a chain of 100 nodes, every seventh with a leaf, and counts the names, those that overlap, and those that stick out.
const CHAIN: &str = "return import('./page/tree.js').then(async ({ Tree }) => {
    const canvas = document.getElementById('svg').cloneNode();
    document.querySelector('.tracks').append(canvas);
    const node = (id, parent, depth) => ({ peer_id: id, label: `machine-${id}`, parent, depth, attached: true, role: depth ? 'relay' : 'origin' });
    const nodes = Array.from({ length: 100 }, (_, at) => node(`${at}`, at ? `${at - 1}` : null, at));
    for (let at = 0; at < 100; at += 7) nodes.push(node(`${at}a`, `${at}`, at + 1));
    new Tree(canvas, document.createElement('div')).show({ track: 'chain', origin: '0', nodes }, '0', { sites: [], links: [] });
    for (const _ of [1, 2, 3]) await new Promise(requestAnimationFrame);
    const boxes = [...canvas.querySelectorAll('.node text')].filter((it) => it.textContent).map((it) => it.getBoundingClientRect());
    const touch = (a, b) => a !== b && a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
    const all = canvas.getBoundingClientRect();
    const sticksOut = (it) => it.left < all.left || it.right > all.right || it.top < all.top || it.bottom > all.bottom;
    canvas.remove();
    return [boxes.length, boxes.filter((a) => boxes.some((b) => touch(a, b))).length, boxes.filter(sticksOut).length];
})";

#[test]
fn every_name_of_a_long_chain_is_readable() {
    if !has_browser() {
        return;
    }
    let fleet = Fleet::quiet(1);
    let mut browser = Browser::open(1280, 1000);
    browser.go(&fleet.page());
    for width in [1280, 390] {
        browser.size(width, 1000);
        assert_eq!(browser.run(CHAIN), json!([115, 0, 0]), "at a width of {width}");
    }
}

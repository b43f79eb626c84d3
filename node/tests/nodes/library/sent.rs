//! Tests of what a receiver does with things that are sent.

use std::{fs, path::Path};

use super::nodes::{Mortal, Shared, folders, package, select, tree};

fn text(path: impl AsRef<Path>) -> String {
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.as_ref().display()))
}

#[tokio::test(flavor = "multi_thread")]
async fn package_and_two_senders_things_of_one_name_stay_apart() {
    let [a, b, c, mine] = folders();
    package(a.path(), "game", "1", 1000);
    let host = Shared::start(a.path(), None).await;
    let (guest, friend) = (Mortal::accepting(b.path(), &host).await, Shared::start(c.path(), Some(&host)).await);
    let node = &guest.shared;
    node.sees("game", "1", 1).await;
    node.done(node.library().install(&select("game")).await).await;
    let installed = tree(&b.path().join("game"));
    for (time, sender, map) in [(1, &friend, "first"), (2, &host, "host's"), (3, &friend, "second")] {
        fs::write(mine.path().join("map"), map).expect("writes");
        assert_eq!(sender.send_dated(mine.path(), ("game", time), node).await.state, "done");
    }
    assert_eq!(tree(&b.path().join("game")), installed);
    assert_eq!([text(b.path().join("game (2)/map")), text(b.path().join("game (3)/map"))], ["second", "host's"]);

    // The bare name still means the author's package.
    package(a.path(), "game", "2", 1000);
    node.sees("game", "2", 1).await;
    assert_eq!(node.done(node.library().update("game").await).await.version.as_deref(), Some("2"));
    assert_eq!(node.library().view().await.expect("it runs").titles.len(), 3);
    node.done(node.library().remove(&select("game")).await).await;
    assert!(node.library().remove(&select("game")).await.is_err());
    node.done(node.library().get(&select("game"), false).await).await;
    assert_eq!([text(b.path().join("game/data/small")), text(b.path().join("game (2)/map"))], ["2", "second"]);
    guest.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_sent_arrives_exactly_and_goes_round_the_receivers_folders() {
    let [a, b, mine] = folders();
    let host = Shared::start(a.path(), None).await;
    let guest = Mortal::accepting(b.path(), &host).await;
    let at = |path: &str| b.path().join(path);
    fs::create_dir(at("work")).expect("makes");
    fs::write(at("work/notes"), "mine").expect("writes");
    fs::write(mine.path().join("proxy.conf"), "on").expect("writes");
    let send = async |time| assert_eq!(host.send_dated(mine.path(), ("work", time), &guest.shared).await.state, "done");
    send(1).await;
    fs::write(at("work (2)/proxy.conf"), "off").expect("writes");
    send(2).await;
    assert_eq!([text(at("work (2)/proxy.conf")), text(at("work (2)/proxy.conf.old"))], ["on", "off"]);

    fs::rename(at("work (2)"), at("week 1")).expect("renames");
    let kept = tree(&at("week 1"));
    fs::write(mine.path().join("proxy.conf"), "new").expect("writes");
    send(3).await;
    assert_eq!((text(at("work (2)/proxy.conf")), tree(&at("week 1"))), ("new".to_owned(), kept));
    assert_eq!(tree(&at("work")).len(), 1);
    guest.kill().await;
}

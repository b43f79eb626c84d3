//! Library folders are remembered, and may come late, go, or be emptied by hand.

use std::{fs, path::Path};

use banyan_node::{Node, views::library::RootView};
use banyan_testkit::{asynchronous::eventually, listen_address};

use super::nodes::{Shared, folders, package, same, select};

async fn start(data_dir: &Path, library: Option<&Path>) -> Result<Shared, banyan_node::BuildError> {
    let builder = Node::builder().mdns(false).listen(listen_address()).data_dir(data_dir);
    let node = library.into_iter().fold(builder, |builder, folder| builder.library(folder)).start().await?;
    Ok(Shared { node, folder: data_dir.to_owned() })
}

async fn roots(node: &Shared) -> Vec<RootView> {
    node.library().view().await.expect("it runs").roots
}

#[tokio::test(flavor = "multi_thread")]
async fn added_folder_is_shared_after_a_restart_until_it_is_removed() {
    let [state, disk] = folders();
    let (games, away) = (disk.path().join("games"), disk.path().join("away"));
    package(&games, "game", "1", 1000);
    let node = start(state.path(), None).await.expect("it starts");
    for _ in 0..2 {
        node.node.share(&games).await.expect("it is shared");
    }
    node.node.shutdown().await;

    fs::rename(&games, &away).expect("moves");
    let node = start(state.path(), None).await.expect("it starts without the folder");
    assert!(matches!(&roots(&node).await[..], [root] if root.problems.len() == 1));
    fs::rename(&away, &games).expect("moves");
    node.has("game", "1", Some("complete")).await;
    node.library().remove_root(&games).await.expect("it is shared");
    node.node.shutdown().await;
    assert!(start(state.path(), None).await.expect("it starts").node.library().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn folder_of_the_settings_may_come_late_if_it_has_been_there_before() {
    let [state, media] = folders();
    let games = media.path().join("disk/games");
    assert!(start(state.path(), Some(&games)).await.is_err(), "the path may be mistyped");
    fs::create_dir_all(&games).expect("makes");
    start(state.path(), Some(&games)).await.expect("it starts").node.shutdown().await;
    fs::remove_dir_all(media.path().join("disk")).expect("removes");
    Node::builder().data_dir(state.path()).library(&games).check().expect("a node can start");
    let node = start(state.path(), Some(&games)).await.expect("it starts without the folder");
    package(&games, "game", "1", 1000);
    node.has("game", "1", Some("complete")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn downloads_follow_a_folder_that_is_emptied_goes_or_is_replaced() {
    let [a, b] = folders();
    package(a.path(), "game", "1", 1000);
    let library = b.path().join("library");
    fs::create_dir(&library).expect("makes");
    let host = Shared::start(a.path(), None).await;
    let guest = Shared::start(&library, Some(&host)).await;
    guest.sees("game", "1", 1).await;
    let get = async || guest.ended(guest.library().get(&select("game"), false).await.expect("it begins")).await;
    let arrives = async || {
        assert_eq!(get().await.error, None);
        assert!(same(&a.path().join("game"), &library.join("game")));
    };
    arrives().await;
    for emptied in [&["game"][..], &["game", ".banyan"]] {
        emptied.iter().for_each(|dir| fs::remove_dir_all(library.join(dir)).expect("removes"));
        arrives().await;
    }

    fs::rename(&library, b.path().join("unplugged")).expect("moves");
    host.sees("game", "1", 0).await;
    guest.has("game", "1", None).await;
    assert_eq!(get().await.error.map(|error| error.code).as_deref(), Some("bad_root"));
    package(&library, "other", "1", 1000);
    arrives().await;
    host.sees("other", "1", 1).await;
    eventually("all is well", async || roots(&guest).await[0].problems.is_empty().then_some(())).await;
}

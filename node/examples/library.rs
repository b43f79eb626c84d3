//! Two nodes in one program: one shares a package, the other fetches and installs it.
//!
//! `cargo run -p banyan-node --example library`

use std::{fs, time::Duration};

use banyan_node::{Node, Selector};
use tokio::time::sleep;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (theirs, ours) = (tempfile::tempdir()?, tempfile::tempdir()?);
    // A package is a folder with a `version.ini`.
    let package = theirs.path().join("greeting");
    fs::create_dir(&package)?;
    fs::write(package.join("hello.txt"), "hello from another node")?;
    fs::write(package.join("version.ini"), "version=1")?;

    let builder = || Node::builder().mdns(false).listen("/ip4/127.0.0.1/tcp/0");
    let source = builder().library(theirs.path()).start().await?;
    let node = builder().library(ours.path()).bootstrap(source.addresses().await?.swap_remove(0)).start().await?;

    let library = node.library().ok_or("the node shares no folder")?;
    while library.view().await?.titles.is_empty() {
        sleep(Duration::from_millis(50)).await;
    }
    let mut job = library.get(&Selector::from("greeting"), true).await?;
    while job.state == "running" {
        sleep(Duration::from_millis(50)).await;
        job = library.job(job.id).await?;
    }
    println!("{}: {}", job.state, fs::read_to_string(ours.path().join("greeting/local/hello.txt"))?);
    node.shutdown().await;
    source.shutdown().await;
    Ok(())
}

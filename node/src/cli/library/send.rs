//! `banyan send`: sends a file or folder to other nodes.
//!
//! The command builds a package in an outbox, which is a temporary library folder. It asks the node to share that folder
//! and to push the package, and then removes the folder.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use hyper::Method;
use tokio::time::sleep;

use super::{args::checked_targets, outbox::Outbox, wait};
use crate::{
    cli::{
        args::{Format, Show},
        client::Client,
        exit::{Exit, Failure, Outcome},
        render::library::deliveries,
        show::{client, items, print, print_view},
        signals::Signals,
    },
    views::{
        View,
        library::{JobView, LibraryView, RootRequest, StartRequest},
    },
};

/// The polling interval while the node scans the outbox.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Send {
    /// What to send
    #[arg(value_name = "FILE|DIR")]
    path: PathBuf,
    /// To whom: all, label=GLOB, or the id of a peer
    #[arg(long, value_name = "TARGETS", default_value = "all", value_parser = checked_targets)]
    to: String,
    #[command(flatten)]
    show: Show,
}

const EXAMPLES: &str = "EXAMPLES:
  banyan run --library ~/library --library-accept all      on the nodes that are to get it
  banyan send disk.img                                     to every node
  banyan send slides/ --to 'label=room-*'";

pub(crate) async fn send(Send { path, to, show }: Send) -> Outcome {
    let (client, mut signals) = (client(&show)?, Signals::listen()?);
    let outbox = Outbox::of(&path)?;
    let root = RootRequest { path: outbox.root().to_owned() };
    let _: LibraryView = client.send(Method::POST, "/v1/library/roots", Some(&root)).await?;
    let mut begun = None;
    let push = async {
        wait_until_hashed(&client, &outbox).await?;
        let request = StartRequest { package: outbox.selector(), install: None, to: Some(to), activate_when: None };
        let job: JobView = client.send(Method::POST, "/v1/library/push", Some(&request)).await?;
        begun = Some(job.id);
        wait::follow(&client, job, show.format).await
    };
    let ended = tokio::select! {
        biased;
        () = signals.next() => Err(Failure::new(Exit::Partial, "the sending was interrupted", "send it again")),
        ended = push => ended,
    };
    // Clean-up is best effort: a node that misses these requests drops the outbox once its folder is gone.
    if let Some(id) = begun.filter(|_| ended.is_err()) {
        let _ = client.send::<JobView>(Method::POST, &format!("/v1/library/jobs/{id}/cancel"), None::<&()>).await;
    }
    let _ = client.send::<LibraryView>(Method::DELETE, "/v1/library/roots", Some(&root)).await;
    let job = ended?;
    match show.format {
        Format::Jsonl => print(&items(JobView::SCHEMA, std::slice::from_ref(&job)))?,
        format => {
            print_view(format, job.clone(), |style, job| deliveries(style, job, |folder| outbox.place_in(folder)))?
        }
    }
    if job.state == "done" {
        return Ok(());
    }
    let have = job.sources.iter().filter(|target| target.state.starts_with("done")).count();
    let hint = "a node takes it if it runs with --library DIR --library-accept all; --to leaves nodes out";
    Err(Failure::new(Exit::Partial, format!("{have} of {} nodes have {}", job.sources.len(), job.name), hint))
}

/// Waits until the node has hashed the package in the outbox.
async fn wait_until_hashed(client: &Client, outbox: &Outbox) -> Outcome {
    let (path, title) = (outbox.root().display().to_string(), outbox.title());
    loop {
        let library: LibraryView = client.view("/v1/library").await?;
        let root = library.roots.iter().find(|root| root.path == path);
        let root =
            root.ok_or_else(|| Failure::internal("the node has dropped what was to be sent", "send it again"))?;
        let mut versions = library.titles.iter().filter(|it| it.name == title.name).flat_map(|it| &it.versions);
        if root.packages == 1 && versions.any(|it| it.version == title.version && it.here.is_some()) {
            return Ok(());
        }
        if let Some(problem) = root.problems.first().filter(|_| root.packages == 0 && !root.scanning) {
            return Err(Failure::usage(
                format!("it cannot be sent: {problem}"),
                "change that, or send it as an archive",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

//! `banyan transfers`: lists the standing transfers (which also reach the nodes that come later), and withdraws one.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use hyper::Method;
use tokio::time::sleep;

use crate::{
    cli::{
        args::Show,
        render::library::transfers as render,
        show::{items, print_view},
        watch::{Read, read},
    },
    client::{Exit, Failure, Outcome, percent_encode},
    views::{
        View,
        transfers::{TransferView, TransfersView, WithdrawRequest},
    },
};

/// The route that lists the standing transfers.
const ROUTE: &str = "/v1/library/transfers";
/// How long `withdraw --delete` waits for the nodes that are online, and the interval at which it asks them.
const DELETE_TIME: (Duration, Duration) = (Duration::from_secs(120), Duration::from_millis(250));

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, after_help = EXAMPLES)]
pub(crate) struct Transfers {
    #[command(subcommand)]
    action: Option<Action>,
    /// Show every node of the transfer with this path or name
    name: Option<String>,
    #[command(flatten)]
    read: Read,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// End a standing transfer, so that no further node fetches it
    Withdraw(Withdraw),
}

#[derive(Debug, Args)]
struct Withdraw {
    /// The path or name of the transfer
    name: String,
    /// Also delete its files on all nodes, including those that come back later. Files that were created or edited on
    /// a node are kept
    #[arg(long)]
    delete: bool,
    #[command(flatten)]
    show: Show,
}

const EXAMPLES: &str = "EXAMPLES:
  banyan send model --into hub --to tag:gpu --standing      makes one
  banyan transfers
  banyan transfers hub/model --watch
  banyan transfers withdraw hub/model --delete";

pub(crate) async fn transfers(args: Transfers) -> Outcome {
    let lines = |view: &TransfersView| items(TransferView::SCHEMA, &view.transfers);
    match (args.action, args.name) {
        (Some(Action::Withdraw(args)), _) => withdraw(args).await,
        (None, Some(name)) => read(&args.read, &route_of(&name), render::in_full, lines).await,
        (None, None) => read(&args.read, ROUTE, render::overview, lines).await,
    }
}

fn route_of(name: &str) -> String {
    format!("{ROUTE}/{}", percent_encode(name))
}

async fn withdraw(Withdraw { name, delete, show }: Withdraw) -> Outcome {
    let (client, started) = (show.at.client()?, Instant::now());
    let request = WithdrawRequest { name, delete };
    let mut view: TransfersView = client.send(Method::POST, "/v1/library/withdraw", &request).await?;
    while count(&view, &["deleting"]) > 0 && started.elapsed() < DELETE_TIME.0 {
        sleep(DELETE_TIME.1).await;
        view = client.view(&route_of(&request.name)).await?;
    }
    let open = count(&view, &["deleting", "failed", "refused", "unknown"]);
    print_view(show.format, view, render::in_full)?;
    if open > 0 {
        let nodes = if open == 1 { "1 node has".to_owned() } else { format!("{open} nodes have") };
        let hint = format!("`banyan transfers {}` shows when they have", request.name);
        return Err(Failure::new(Exit::Partial, format!("{nodes} not carried out the withdrawal"), hint));
    }
    Ok(())
}

/// The number of nodes that are in one of `states` with a withdrawal.
fn count(view: &TransfersView, states: &[&str]) -> usize {
    let withdrawn = view.transfers.iter().filter(|transfer| transfer.state == "withdrawn");
    withdrawn.flat_map(|transfer| &transfer.nodes).filter(|node| states.contains(&&*node.state)).count()
}

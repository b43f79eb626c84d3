//! `banyan forget`: tells the mesh that machines are gone for good.

use banyan_proto::views::forgetting::{ForgetRequest, ForgottenPeers};
use hyper::Method;

use super::{
    args::Show,
    render::{short, style::Style, table::pairs},
    show::print_view,
};
use crate::{client::Outcome, views::peers::PeerName};

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// A peer that is dead or has left: its label, its id, or a unique start or end of its id
    #[arg(required = true, value_name = "PEER", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    peers: Vec<String>,
    #[command(flatten)]
    show: Show,
}

const EXAMPLES: &str = "EXAMPLES:
  banyan forget node-7                            no node waits for it or reports it any more
  banyan forget node-7 node-8 --format json

A forgotten machine joins again if it returns. To lock it out, change the key: see `banyan key`.

EXIT CODES:
  3 no such peer is known, 7 the peer is running";

pub(crate) async fn forget(Args { peers, show }: Args) -> Outcome {
    let forgotten = show.at.client()?.send(Method::POST, "/v1/forget", &ForgetRequest { peers }).await?;
    print_view(show.format, forgotten, text)
}

fn text(style: Style, forgotten: &ForgottenPeers) -> String {
    let mut lines = Vec::new();
    for PeerName { peer_id, label } in &forgotten.peers {
        let id = short(peer_id);
        lines.push(("forgot", label.as_ref().map_or_else(|| id.to_string(), |label| format!("{label} ({id})"))));
    }
    pairs(style, &lines)
}

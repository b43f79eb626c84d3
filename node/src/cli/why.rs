//! `banyan why`: explains the state of a peer, or this node's position in a track's tree.

use super::{
    lag, render,
    show::{context, json_line, sites},
    watch::{Read, read_with},
};
use crate::{
    client::{Client, Outcome, percent_encode},
    views::why::Why,
};

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// A track, or a peer's label, its id, or the beginning or end of its id; write peer:NAME or track:NAME if the name
    /// is ambiguous
    #[arg(value_name = "PEER|TRACK")]
    what: String,
    #[command(flatten)]
    read: Read,
}

const EXAMPLES: &str = "EXAMPLES:
  banyan why cam/front                            why this parent was chosen, and the alternatives
  banyan why kitchen                              a peer's details, and why it is linked or not
  banyan why peer:cam
  banyan why cam/front --format json | jq '.data.candidates[] | select(.verdict == \"refused\")'
VERDICTS:
  parent, open (may be asked), doubtful (its parent may be lost), refused, unreachable, lost, unusable,
  unwilling, silent, full, too_deep, not_attached, other_publication, below (a descendant)";

pub(crate) async fn why(args: Args) -> Outcome {
    let path = format!("/v1/why/{}", percent_encode(&args.what));
    let more = async |client: &Client| {
        Ok((context(client).await?, sites(client, None).await?, lag::explanation(client, &path).await?))
    };
    let table =
        |style, why: &Why, (context, sites, lag): &(_, _, String)| render::why::why(style, why, context, sites) + lag;
    read_with(&args.read, &path, more, table, json_line).await
}

//! `banyan repairs`: lists how this node replaced lost parents.

use super::{
    render,
    show::items,
    watch::{Read, read_part},
};
use crate::{client::Outcome, views::repairs::Repairs};

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    #[command(flatten)]
    read: Read,
    /// Show only the last N repairs [default: all stored repairs, at most 1000]
    #[arg(long, value_name = "N")]
    last: Option<usize>,
}

const EXAMPLES: &str = "EXAMPLES:
  banyan repairs
  banyan repairs --last 10
  banyan repairs --format jsonl | jq -c 'select(.data.gap_ms > 200).data'
COLUMNS:
  SILENT    how long the old parent had been silent when the failure was detected
  ATTACHED  time from detection until the stream from the new parent was open
  PAUSE     time between the last object before the failure and the first after it
  REPLAYED  objects that the new parent resent from its buffer";

pub(crate) async fn repairs(args: Args) -> Outcome {
    let last = |repairs: &mut Repairs| {
        let first = repairs.repairs.len().saturating_sub(args.last.unwrap_or(usize::MAX));
        repairs.repairs.drain(..first);
    };
    let lines = |repairs: &Repairs| items("banyan.repair/v1", &repairs.repairs);
    read_part(&args.read, "/v1/repairs", last, render::repairs::repairs, lines).await
}

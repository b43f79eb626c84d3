//! `banyan share`: opens the page on which a browser shares a screen, a window or a camera.

use banyan_gossip::TrackName;
use clap::Args;

use super::{args::NodeSelector, open::open_page};
use crate::client::Outcome;

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ShareArgs {
    /// The track that viewers open [default: screen/ and this node's label]
    track: Option<TrackName>,
    #[command(flatten)]
    at: NodeSelector,
    /// Print the URL instead of opening a browser
    #[arg(long)]
    print: bool,
}

/// Prints the URL of the page, and opens it in a browser.
pub(crate) async fn share(ShareArgs { track, at, print }: ShareArgs) -> Outcome {
    let query = track.map(|track| format!("?track={track}")).unwrap_or_default();
    open_page(&at, "/v1/share", &query, print).await
}

const EXAMPLES: &str = "EXAMPLES:
  banyan share                                    choose a screen, a window or a camera in a browser
  banyan share room/12                            the same, as the track room/12
  banyan share --print                            print the address, for a browser of your choice

The page shows the address and a QR code for viewers. They need a node that runs with --http 0.0.0.0:7070.
The address opens this lesson alone, unless that node has --anonymous http.
The printed address is a secret, and works in one browser.";

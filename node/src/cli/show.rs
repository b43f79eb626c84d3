//! `banyan status`, `tracks`, `tree`, `events`: the commands that show a node's state.

use std::io::{self, Write};

use banyan_api::query;
use banyan_gossip::TrackName;
use banyan_system::text::printable_json;
use clap::{Args, ValueEnum};
use serde::Serialize;

use super::{
    args::{Format, NodeSelector, Show},
    render::{self, Labels, clock::Clock, graph, style::Style, why::Context},
    uplink,
    watch::{Read, read, read_with},
};
use crate::{
    Since,
    client::{Client, Failure, Outcome, cannot_print, events},
    views::{Envelope, Event, OffloadView, Peers, Status, Tracks, TreeView, View, lag::Lag, sites::Sites},
};

#[derive(Debug, Args)]
#[command(after_help = TREE_EXAMPLES)]
pub(crate) struct Tree {
    /// The track
    pub(crate) track: TrackName,
    /// Instead of the tree, show how much each node forwards
    #[arg(long)]
    pub(crate) offload: bool,
    /// Instead of the tree, list how far each member lags behind
    #[arg(long, conflicts_with = "offload")]
    pub(crate) lag: bool,
    #[command(flatten)]
    pub(crate) at: NodeSelector,
    /// The output format
    #[arg(long, default_value = "table")]
    pub(crate) format: TreeFormat,
    /// Refresh every second: redraw on a terminal, otherwise print when something changes
    #[arg(long)]
    pub(crate) watch: bool,
}

/// [`Format`], and graphs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum TreeFormat {
    /// Human-readable text
    Table,
    /// One JSON document
    Json,
    /// One JSON object per line
    Jsonl,
    /// For Graphviz
    Dot,
    /// For Mermaid
    Mermaid,
}

impl TreeFormat {
    /// The equivalent `Format`. `None` for the graph formats.
    pub(crate) const fn plain(self) -> Option<Format> {
        match self {
            Self::Table => Some(Format::Table),
            Self::Json => Some(Format::Json),
            Self::Jsonl => Some(Format::Jsonl),
            Self::Dot | Self::Mermaid => None,
        }
    }
}

#[derive(Debug, Args)]
#[command(after_help = EVENTS_EXAMPLES)]
pub(crate) struct Events {
    #[command(flatten)]
    pub(crate) show: Show,
    /// Start with past events: after this sequence number, from this long ago, or all stored events
    #[arg(long, value_name = "SEQ|30s|10m|2h|all", value_parser = query::parse_since)]
    pub(crate) since: Option<Since>,
    /// Exit after the past events instead of waiting for more
    #[arg(long, requires = "since")]
    pub(crate) no_follow: bool,
}

const TREE_EXAMPLES: &str = "EXAMPLES:
  banyan tree cam/front
  banyan tree cam/front --format dot | dot -Tsvg > tree.svg
  banyan tree cam/front --format json | jq '.data.nodes[] | select(.attached | not)'
  banyan tree logs/app --lag --format json | jq '.data.members[] | select(.holds_up)'
  banyan tree cam/front --watch";

const EVENTS_EXAMPLES: &str = "EXAMPLES:
  banyan events
  banyan events --since 10m --no-follow
  banyan events --since 4711
  banyan events --format jsonl | jq -c 'select(.data.event == \"repaired\").data'";

pub(crate) async fn status(args: Read) -> Outcome {
    args.show.at.client()?.expect_running().await?;
    let loads = async |client: &Client| {
        Ok(uplink::loads(client, None).await? + &render::sites::sites(Style::of_stdout(), &sites(client, None).await?))
    };
    let table = |style, status: &Status, loads: &String| render::views::status(style, status) + loads;
    read_with(&args, "/v1/status", loads, table, json_line).await
}

/// Fetches the sites of the mesh, or of `track`. The result is empty if the track is gone.
pub(super) async fn sites(client: &Client, track: Option<&str>) -> Outcome<Sites> {
    client.view_or_default(&track.map_or("/v1/sites".to_owned(), |track| format!("/v1/tracks/{track}/sites"))).await
}

/// The labels of a node and of its peers.
pub(super) async fn labels(client: &Client) -> Outcome<Labels> {
    Ok(context(client).await?.labels)
}

/// The labels and slots of a node's peers, and its clock.
pub(super) async fn context(client: &Client) -> Outcome<Context> {
    let own: Status = client.view("/v1/status").await?;
    let clock = Clock::of_node(own.uptime_s);
    let Peers { peers, .. } = client.view("/v1/peers").await?;
    let labels = Labels::of(peers.iter().map(|peer| (&peer.peer_id, &peer.label)).chain([(&own.peer_id, &own.label)]));
    let slots = peers.into_iter().map(|peer| (peer.peer_id, render::slots(peer.slots_free, peer.capacity))).collect();
    Ok(Context { labels, slots, clock, link: own.link })
}

pub(crate) async fn tracks(args: Read) -> Outcome {
    let lines = |tracks: &Tracks| items("banyan.track/v1", &tracks.tracks);
    read_with(&args, "/v1/tracks", labels, render::views::tracks, lines).await
}

pub(crate) async fn tree(args: Tree) -> Outcome {
    let Tree { track, offload, lag, at, format, watch } = args;
    let path = format!("/v1/tracks/{track}/{}", if offload { "offload" } else { "tree" });
    let Some(plain) = format.plain() else {
        if offload || lag || watch {
            let hint = "leave out --offload, --lag and --watch";
            return Err(Failure::usage("a graph shows only a snapshot of the tree", hint));
        }
        let tree: TreeView = at.client()?.view(&path).await?;
        return print(&if format == TreeFormat::Dot { graph::dot(&tree) } else { graph::mermaid(&tree) });
    };
    let args = Read { show: Show { at, format: plain }, watch };
    if offload {
        let lines = |offload: &OffloadView| items("banyan.offload_peer/v1", &offload.peers);
        return read(&args, &path, render::offload::offload, lines).await;
    }
    if lag {
        let lines = |lag: &Lag| items("banyan.member_lag/v1", &lag.members);
        return read(&args, &super::lag::path(track.as_str()), render::lag::members, lines).await;
    }
    let lines = |tree: &TreeView| items("banyan.tree_node/v1", &tree.nodes);
    let load = async |client: &Client| {
        let lag = super::lag::lag(client, track.as_str()).await?;
        Ok((uplink::loads(client, Some(&track)).await?, sites(client, Some(track.as_str())).await?, lag))
    };
    let table = |style, tree: &TreeView, (load, sites, lag): &(String, Sites, Lag)| {
        render::tree::tree(style, tree, sites, lag)
            + &render::lag::holdups(style, lag)
            + load
            + &render::sites::sites(style, sites)
    };
    read_with(&args, &path, load, table, lines).await
}

pub(crate) async fn events(args: Events) -> Outcome {
    let client = args.show.at.client()?;
    let mut events = events::Events::open_since(&client, args.since.unwrap_or_default(), !args.no_follow).await?;
    let style = Style::of_stdout();
    let mut text = if args.show.format == Format::Table { Some(context(&client).await?) } else { None };
    while let Some(event) = events.next().await? {
        match &mut text {
            Some(Context { labels, clock, .. }) => {
                if let Event::PeerJoined { peer_id, label: Some(label) } = &event.event {
                    labels.add(peer_id, label);
                }
                let line = render::events::event(&event, labels, clock);
                print(&style.whole_line(render::style::Paint::Plain, line))?;
            }
            None => print(&(json(&event.enveloped()) + "\n"))?,
        }
    }
    Ok(())
}

/// Prints `view` in `format`. `table` renders the human-readable form.
pub(super) fn print_view<T: View>(format: Format, view: T, table: impl FnOnce(Style, &T) -> String) -> Outcome {
    match format {
        Format::Table => print(&table(Style::of_stdout(), &view)),
        Format::Json => print(&document(view)),
        Format::Jsonl => print(&json_line(&view)),
    }
}

/// Formats `view` as one pretty-printed JSON document.
pub(crate) fn document(view: impl View) -> String {
    printable_json(&serde_json::to_string_pretty(&view.enveloped()).expect("views have text keys and finite numbers"))
        + "\n"
}

/// Formats `view` as one line of JSON.
pub(crate) fn json_line<T: View>(view: &T) -> String {
    items(T::SCHEMA, std::slice::from_ref(view))
}

/// Formats `items` as JSON lines, each in an envelope that names `schema`.
pub(crate) fn items<T: Serialize>(schema: &str, items: &[T]) -> String {
    items.iter().map(|data| json(&Envelope { schema: schema.to_owned(), data }) + "\n").collect()
}

fn json(value: &impl Serialize) -> String {
    printable_json(&serde_json::to_string(value).expect("views have text keys and finite numbers"))
}

/// Prints `text` on standard output. Exits quietly on a broken pipe.
pub(crate) fn print(text: &str) -> Outcome {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => std::process::exit(0),
        Err(error) => Err(cannot_print(&error)),
    }
}

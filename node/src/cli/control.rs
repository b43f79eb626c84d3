//! `banyan leave`, `capacity`, `tags`, `event`, `join`, `log`: the commands that change a running node.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use clap::{Args, Subcommand};
use hyper::Method;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    args::Show,
    render::{short, style::Style, table::pairs},
    show::print_view,
};
use crate::{
    client::{Failure, Outcome},
    views::{
        View,
        control::{Capacity, CapacityRequest, JoinRequest, Joined, Left, Log, Tags, TagsRequest, TellRequest, Told},
    },
};

#[derive(Debug, Args)]
#[command(after_help = CAPACITY_EXAMPLES)]
pub(crate) struct CapacityArgs {
    /// The maximum number of children to relay to, across all tracks; 0 never relays
    slots: u16,
    #[command(flatten)]
    show: Show,
}

#[derive(Debug, Subcommand)]
#[command(after_help = TAGS_EXAMPLES)]
pub(crate) enum TagsAction {
    /// Add these tags to the node, or change them
    #[command(after_help = TAGS_EXAMPLES)]
    Set {
        /// KEY=VALUE
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = parse_tag)]
        tags: Vec<(String, String)>,
        #[command(flatten)]
        show: Show,
    },
    /// Remove these tags
    #[command(after_help = TAGS_EXAMPLES)]
    Unset {
        /// KEY
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
        #[command(flatten)]
        show: Show,
    },
}

#[derive(Debug, Subcommand)]
#[command(after_help = EVENT_EXAMPLES)]
pub(crate) enum EventAction {
    /// Broadcast an event, which each node reports once
    #[command(after_help = EVENT_EXAMPLES)]
    Send {
        /// The event's name: 1 to 64 bytes
        name: String,
        /// The event's payload: at most 512 bytes
        #[arg(default_value = "", hide_default_value = true)]
        payload: String,
        #[command(flatten)]
        show: Show,
    },
}

#[derive(Debug, Args)]
#[command(after_help = JOIN_EXAMPLES)]
pub(crate) struct JoinArgs {
    /// An invitation from `banyan invite`, or the address of a node that has the same key: host:port or a multiaddr
    #[arg(value_name = "INVITATION|ADDR")]
    address: String,
    #[command(flatten)]
    show: Show,
}

#[derive(Debug, Subcommand)]
#[command(after_help = LOG_EXAMPLES)]
pub(crate) enum LogAction {
    /// Change the running node's log level or filter; the change is not saved
    #[command(after_help = LOG_EXAMPLES)]
    Level {
        /// error, warn, info, debug, trace, or target=level,…
        filter: String,
        #[command(flatten)]
        show: Show,
    },
}

pub(crate) async fn leave(show: Show) -> Outcome {
    // The node's services stop first, and its handover alone can take most of the usual timeout.
    let left: Left = show.at.client()?.post("/v1/leave", Bytes::new(), Duration::from_secs(30)).await?;
    print_view(show.format, left, |_, left| format!("{} has left the mesh\n", short(&left.peer_id)))
}

pub(crate) async fn capacity(args: CapacityArgs) -> Outcome {
    let request = CapacityRequest { capacity: args.slots };
    send(&args.show, Method::PUT, "/v1/capacity", &request, |capacity: &Capacity| {
        format!("{} slots used", super::render::slots(capacity.slots_free, capacity.capacity))
    })
    .await
}

pub(crate) async fn tags(action: TagsAction) -> Outcome {
    let (request, show) = match action {
        TagsAction::Set { tags, show } => (TagsRequest { set: tags.into_iter().collect(), unset: Vec::new() }, show),
        TagsAction::Unset { keys, show } => (TagsRequest { set: BTreeMap::new(), unset: keys }, show),
    };
    send(&show, Method::POST, "/v1/tags", &request, |tags: &Tags| {
        let tags: Vec<_> = tags.tags.iter().map(|(key, value)| (key.as_str(), value.clone())).collect();
        if tags.is_empty() { "no tags".to_owned() } else { pairs(Style::of_stdout(), &tags).trim_end().to_owned() }
    })
    .await
}

pub(crate) async fn event(action: EventAction) -> Outcome {
    let EventAction::Send { name, payload, show } = action;
    let request = TellRequest { name, payload };
    send(&show, Method::POST, "/v1/events", &request, |told: &Told| format!("sent as event {}", told.id)).await
}

pub(crate) async fn join(args: JoinArgs) -> Outcome {
    if let Some((scheme, _)) = args.address.split_once("://") {
        let hint =
            "nodes connect on their own port: give HOST:22692, or an address from `banyan status` on that machine";
        let mut failure = Failure::usage(format!("{scheme}:// is not the address of a node"), hint);
        failure.view.code = "invalid_argument".to_owned();
        return Err(failure);
    }
    let request = if crate::admission::Token::resembles(&args.address) {
        JoinRequest { address: None, invitation: Some(super::key::invitation(&args.address)?.to_string()) }
    } else {
        JoinRequest { address: Some(args.address), invitation: None }
    };
    send(&args.show, Method::POST, "/v1/join", &request, |joined: &Joined| format!("joined through {}", joined.peer_id))
        .await
}

pub(crate) async fn log(action: LogAction) -> Outcome {
    let LogAction::Level { filter, show } = action;
    send(&show, Method::PUT, "/v1/log", &Log { filter }, |log: &Log| format!("logs {}", log.filter)).await
}

/// Sends a request and prints the answer: as a sentence, or as JSON.
async fn send<T: View + DeserializeOwned>(
    show: &Show,
    method: Method,
    path: &str,
    request: &impl Serialize,
    sentence: impl FnOnce(&T) -> String,
) -> Outcome {
    let answer: T = show.at.client()?.send(method, path, request).await?;
    print_view(show.format, answer, |_, answer| sentence(answer) + "\n")
}

/// Parses and validates a tag of the form `KEY=VALUE`.
pub(crate) fn parse_tag(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("a tag is KEY=VALUE, as in site=berlin")?;
    let tags = BTreeMap::from([(key.to_owned(), value.to_owned())]);
    banyan_runtime::core::check_tags(&tags).map_err(|error| error.to_string())?;
    Ok((key.to_owned(), value.to_owned()))
}

pub(super) const LEAVE_EXAMPLES: &str = "EXAMPLES:
  banyan leave                                    hand over the children, and shut down gracefully
  banyan leave --mesh lab";

const CAPACITY_EXAMPLES: &str = "EXAMPLES:
  banyan capacity 4                               relay to at most four nodes until the node stops
  banyan capacity 0                               stop relaying; children look for other parents";

const TAGS_EXAMPLES: &str = "EXAMPLES:
  banyan tags set site=berlin rack=7              everybody sees them in `banyan peers --format json`
  banyan tags unset rack";

const EVENT_EXAMPLES: &str = "EXAMPLES:
  banyan event send deploy v2                     broadcast to every node
  banyan events --format jsonl | jq -r 'select(.data.event == \"user\").data.payload'";

const JOIN_EXAMPLES: &str = "EXAMPLES:
  banyan join INVITATION                          take the key of that mesh, and leave any other
  banyan join machine-a:4001
  banyan join /ip4/10.0.0.7/udp/4001/quic-v1";

const LOG_EXAMPLES: &str = "EXAMPLES:
  banyan log level debug
  banyan log level warn,banyan_node::net=trace";

//! `banyan clients`: lists this node's MQTT clients, or ends a session.

use banyan_api::clients::{ClientView, ClientsView};
use clap::Args;
use hyper::Method;

use crate::{
    cli::{
        render::table::table,
        show::items,
        watch::{Read, read},
    },
    client::{Outcome, percent_encode},
    views::View,
};

pub(in crate::cli) const EXAMPLES: &str = "EXAMPLES:
  banyan clients
  banyan clients --watch
  banyan clients --remove old-dashboard           end a session, and drop its queue";

#[derive(Debug, Args)]
pub(crate) struct Clients {
    /// First remove the sessions with these client ids, and drop their queues
    #[arg(long, value_name = "ID", num_args = 1.., value_parser = clap::builder::NonEmptyStringValueParser::new())]
    remove: Vec<String>,
    #[command(flatten)]
    read: Read,
}

pub(in crate::cli) async fn list(Clients { remove, read: args }: Clients) -> Outcome {
    for id in remove {
        let path = format!("/v1/clients/{}", percent_encode(&id));
        args.show.at.client()?.call::<ClientsView>(Method::DELETE, &path).await?;
    }
    let render = |style, view: &ClientsView| {
        if view.clients.is_empty() {
            return "no MQTT clients on this node\n".to_owned();
        }
        let headings = ["CLIENT", "STATE", "FOR", "USER", "ADDRESS", "BY", "MQTT", "SESSION", "FILTERS", "QUEUED"];
        table(style, &headings, view.clients.iter().map(row))
    };
    read(&args, "/v1/status/clients", render, |view| items(ClientView::SCHEMA, &view.clients)).await
}

fn row(client: &ClientView) -> Vec<String> {
    // Clients choose their names, which may hold control characters.
    let shown = |text: Option<&String>| text.map_or_else(|| "-".to_owned(), |text| text.escape_debug().collect());
    let since = match client.since_s {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    };
    vec![
        shown(Some(&client.id)),
        if client.connected { "connected" } else { "away" }.to_owned(),
        since,
        shown(client.user.as_ref()),
        shown(client.address.as_ref()),
        shown(client.transport.as_ref()),
        shown(client.version.as_ref()),
        if client.lasting { "lasting" } else { "clean" }.to_owned(),
        client.subscriptions.to_string(),
        client.queued.to_string(),
    ]
}

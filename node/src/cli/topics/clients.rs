//! `banyan clients`.

use crate::{
    api::clients::{ClientView, ClientsView},
    cli::{
        exit::Outcome,
        render::table::table,
        show::items,
        watch::{Read, read},
    },
    views::View,
};

pub(in crate::cli) const EXAMPLES: &str = "EXAMPLES:
  banyan clients
  banyan clients --watch";

pub(in crate::cli) async fn list(args: Read) -> Outcome {
    let render = |style, view: &ClientsView| {
        if view.clients.is_empty() {
            return "no MQTT clients on this node\n".to_owned();
        }
        let rows: Vec<_> = view.clients.iter().map(row).collect();
        table(
            style,
            &["CLIENT", "STATE", "FOR", "USER", "ADDRESS", "BY", "MQTT", "SESSION", "FILTERS", "QUEUED"],
            &rows,
        )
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

//! The banner that `banyan run` prints when the node has started.

use std::{
    io::{self, IsTerminal, Write},
    net::SocketAddr,
    path::Path,
    time::Duration,
};

use banyan_api::socket;
use tokio::time::{Instant, sleep, timeout};

use super::args::Run;
use crate::{Node, cli::render::views::mesh_key, views::Status};

/// How long the banner waits for the listeners' addresses, and then for standard output.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);
/// The listeners report their addresses one by one, and nothing marks the last. The list counts as whole after this much silence.
const ADDRESS_SILENCE: Duration = Duration::from_millis(50);
/// The lifetime and the number of uses of the invitation in the banner of a new mesh.
const INVITATION_TIME: Duration = Duration::from_hours(1);
const INVITATION_USES: u32 = 1000;

/// Prints a banner with the node's identity, its addresses and example commands. `ports` holds the addresses of the HTTP,
/// metrics and MQTT listeners.
pub(super) async fn print_banner(node: &Node, args: &Run, socket: &Path, ports: [Option<SocketAddr>; 3]) {
    let deadline = Instant::now() + ADDRESS_TIMEOUT;
    let mut before = Vec::new();
    let status = loop {
        let Ok(status) = node.status().await else { return };
        if !before.is_empty() && status.addresses == before || Instant::now() >= deadline {
            break status;
        }
        before = status.addresses;
        sleep(ADDRESS_SILENCE).await;
    };
    let default = socket == socket::default_path(&args.at.mesh) && args.at.mesh.as_str() == "default";
    let banner = banner(&status, socket, ports, default) + &how_to_join(node, &status);
    // Write on a blocking thread and ignore errors, so that a closed or stalled standard output cannot block the node.
    let writing = banyan_system::spawn_blocking(move || io::stdout().write_all(banner.as_bytes()));
    let _ = timeout(ADDRESS_TIMEOUT, writing).await;
}

/// Tells the user of a new mesh how to add machines. Only a terminal gets an invitation, since others may read a log.
fn how_to_join(node: &Node, status: &Status) -> String {
    let admission = node.admission();
    if !admission.is_new_mesh() {
        return String::new();
    }
    if io::stdout().is_terminal() {
        match admission.invite(node.peer_id(), status.addresses.clone(), INVITATION_TIME, INVITATION_USES) {
            Ok(token) => {
                return format!(
                    "The mesh is private. Within an hour, add other machines by starting their nodes with\n  \
                     --join {token}\nLater, `banyan invite` prints a new invitation.\n\n"
                );
            }
            Err(error) => tracing::warn!("no invitation can be created: {error}"),
        }
    }
    "The mesh is private. `banyan invite` prints an invitation for another machine.\n\n".to_owned()
}

fn banner(status: &Status, socket: &Path, [page, metrics, mqtt]: [Option<SocketAddr>; 3], default: bool) -> String {
    let at = if default { String::new() } else { format!(" --socket {}", socket.display()) };
    let label = status.label.as_ref().map(|label| format!(" as {label}")).unwrap_or_default();
    let mut addresses = status.addresses.join("\n           ");
    if addresses.is_empty() {
        addresses.push_str("nowhere yet");
    }
    let page = page.map(|address| format!("page       http://{address}/\n")).unwrap_or_default();
    let metrics = metrics.map(|address| format!("metrics    http://{address}/metrics\n")).unwrap_or_default();
    let mqtt = mqtt.map(|address| format!("mqtt       {address}\n")).unwrap_or_default();
    format!(
        "banyan {}, in mesh {}{label}\n\
         peer       {}\n\
         key        {}\n\
         listens on {addresses}\n\
         socket     {}\n\
         {page}{metrics}{mqtt}\n\
         try, here and on another machine:\n  \
           while date; do sleep 1; done | banyan publish demo/clock --framing lines{at}\n  \
           banyan subscribe demo/clock{at}\n  \
           banyan tree demo/clock{at}\n  \
           banyan open{at}\n\n",
        status.version,
        status.mesh,
        status.peer_id,
        mesh_key(&status.key),
        socket.display(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn banner_names_the_socket_where_it_is_not_the_usual_one() {
        let status = Status {
            peer_id: "12D3KooWx".to_owned(),
            label: Some("h1".to_owned()),
            mesh: "lab".to_owned(),
            version: "1.2.3".to_owned(),
            addresses: vec!["/ip4/10.0.0.1/tcp/1".to_owned(), "/ip4/10.0.0.1/tcp/2".to_owned()],
            key: "open".to_owned(),
            ..Status::default()
        };
        let text = banner(&status, Path::new("/x.sock"), [None; 3], false);
        assert!(text.contains("banyan tree demo/clock --socket /x.sock\n"), "{text}");
        assert!(
            text.starts_with(
                "banyan 1.2.3, in mesh lab as h1\npeer       12D3KooWx\nkey        none: the mesh is open"
            ),
            "{text}"
        );
        assert!(!banner(&status, Path::new("/x.sock"), [None; 3], true).contains("--socket"));
    }
}

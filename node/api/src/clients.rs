//! The list of this node's MQTT clients, and the removal of their sessions.

use axum::{extract::State, http::Uri, response::Response};
#[cfg(feature = "mqtt")]
use banyan_broker::port::Port;
use banyan_proto::views::View;
use banyan_runtime::Node;
use serde::{Deserialize, Serialize};

use super::{
    Shared,
    error::ApiError,
    json_view,
    query::{self, NoQuery},
    topics::name_in,
};

/// `GET /v1/status/clients`: the MQTT sessions on this node, in the order of their ids.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientsView {
    /// The sessions.
    pub clients: Vec<ClientView>,
}

/// One MQTT session. The optional fields are `null` while its client is away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientView {
    /// The client id.
    pub id: String,
    /// Whether the client is connected.
    pub connected: bool,
    /// Seconds since the client connected or disconnected.
    pub since_s: u64,
    /// The user name that the client gave.
    pub user: Option<String>,
    /// Where the client connects from.
    pub address: Option<String>,
    /// How the client is connected.
    pub transport: Option<String>,
    /// The version of MQTT that the client speaks.
    pub version: Option<String>,
    /// Whether the session outlives its connection.
    pub lasting: bool,
    /// The number of subscriptions.
    pub subscriptions: usize,
    /// Messages that wait, or are not acknowledged yet.
    pub queued: usize,
}

impl View for ClientsView {
    const SCHEMA: &'static str = "banyan.clients/v1";
}

impl View for ClientView {
    const SCHEMA: &'static str = "banyan.client/v1";
}

pub(super) async fn list(State(shared): State<Shared>, _: NoQuery) -> Result<Response, ApiError> {
    Ok(json_view(ClientsView { clients: sessions(&shared.node) }))
}

/// `DELETE /v1/clients/{id}`: ends a session, and answers with those that are left.
pub(super) async fn remove(State(shared): State<Shared>, uri: Uri) -> Result<Response, ApiError> {
    query::expect_none(&uri)?;
    // A client id may be longer than other names, and have control characters.
    let id = name_in(&uri, "/v1/clients/")?;
    if !remove_session(&shared.node, &id) {
        let message = format!("this node has no session of client {}", query::quoted(&id));
        return Err(ApiError::not_found(message, "`banyan clients` lists the sessions on each node"));
    }
    Ok(json_view(ClientsView { clients: sessions(&shared.node) }))
}

/// The number of connected clients.
#[cfg(feature = "mqtt")]
pub(super) fn connected(node: &Node) -> usize {
    Port::all(node.hub()).iter().map(|port| port.clients()).sum()
}

#[cfg(not(feature = "mqtt"))]
pub(super) const fn connected(_: &Node) -> usize {
    0
}

#[cfg(feature = "mqtt")]
fn remove_session(node: &Node, id: &str) -> bool {
    Port::all(node.hub()).iter().any(|port| port.with(|server, topics, now| server.remove_session(topics, now, id)))
}

#[cfg(not(feature = "mqtt"))]
const fn remove_session(_: &Node, _: &str) -> bool {
    false
}

#[cfg(feature = "mqtt")]
fn sessions(node: &Node) -> Vec<ClientView> {
    let ports = Port::all(node.hub());
    let all =
        ports.iter().flat_map(|port| port.with(|server, topics, now| server.sessions(topics, now).collect::<Vec<_>>()));
    all.map(|session| ClientView {
        id: session.id.to_string(),
        connected: session.connection.is_some(),
        since_s: session.since.as_secs(),
        user: session.user.map(|user| user.chars().take(256).collect()),
        address: session.connection.map(|(address, ..)| address.to_string()),
        transport: session.connection.map(|(_, transport, _)| transport.to_owned()),
        version: session.connection.map(|(.., version)| version.to_owned()),
        lasting: session.is_persistent,
        subscriptions: session.subscriptions,
        queued: session.queued,
    })
    .collect()
}

#[cfg(not(feature = "mqtt"))]
const fn sessions(_: &Node) -> Vec<ClientView> {
    Vec::new()
}

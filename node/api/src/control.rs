//! Routes that change the node: capacity, tags, user events, joining, leaving, forgetting, logging.

use std::{
    fmt,
    sync::{Arc, RwLock},
};

use axum::{
    Extension, Router,
    body::Body,
    extract::State,
    http::StatusCode,
    response::Response,
    routing::{get, post, put},
};
use banyan_proto::{
    mesh::VERDICTS_MAX,
    views::{
        control::{
            Capacity, CapacityRequest, Config, JoinRequest, Joined, Left, Log, Tags, TagsRequest, TellRequest, Told,
        },
        forgetting::{ForgetRequest, ForgottenPeers},
    },
};
use banyan_runtime::ForgetError;
use tokio_util::sync::CancellationToken;

use super::{Shared, body::read, error::ApiError, json_view, not_allowed, query::NoQuery};

/// A callback that replaces the log filter, or returns why the filter is invalid.
pub type LogControl = Arc<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

/// The hooks through which the API reads and changes the program that hosts the node.
#[derive(Clone, Default)]
pub struct Controls {
    /// The callback that replaces the log filter.
    pub log: Option<LogControl>,
    /// The node's current settings.
    pub config: Option<Arc<RwLock<Config>>>,
}

impl fmt::Debug for Controls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Controls").field("config", &self.config).finish_non_exhaustive()
    }
}

/// Lets `POST /v1/leave` stop the whole program as a signal does, so that its services end before its node.
#[derive(Debug, Clone, Default)]
pub struct Leaving {
    /// Cancelled by the request.
    pub asked: CancellationToken,
    /// Cancelled by the program when its node has left.
    pub done: CancellationToken,
}

/// The routes of this module. `POST /v1/events` is registered in the parent module, together with `GET /v1/events`.
pub(super) fn routes() -> Router<Shared> {
    Router::new()
        .route("/v1/capacity", put(capacity).fallback(async || not_allowed("PUT")))
        .route("/v1/tags", post(tags).fallback(async || not_allowed("POST")))
        .route("/v1/join", post(join).fallback(async || not_allowed("POST")))
        .route("/v1/leave", post(leave).fallback(async || not_allowed("POST")))
        .route("/v1/forget", post(forget).fallback(async || not_allowed("POST")))
        .route("/v1/log", put(log).fallback(async || not_allowed("PUT")))
        .route("/v1/config", get(config))
}

type Answer = Result<Response, ApiError>;

async fn capacity(State(shared): State<Shared>, _: NoQuery, body: Body) -> Answer {
    let CapacityRequest { capacity } = read(body, r#"{"capacity":4}"#).await?;
    shared.node.set_capacity(capacity).await?;
    let status = shared.node.status().await?;
    Ok(json_view(Capacity { capacity: status.capacity, slots_free: status.slots_free }))
}

async fn tags(State(shared): State<Shared>, _: NoQuery, body: Body) -> Answer {
    let TagsRequest { set, unset } = read(body, r#"{"set":{"site":"berlin"},"unset":["rack"]}"#).await?;
    Ok(json_view(Tags { tags: shared.node.change_tags(set, unset).await? }))
}

/// `POST /v1/events`.
pub(super) async fn tell(State(shared): State<Shared>, _: NoQuery, body: Body) -> Answer {
    let TellRequest { name, payload } = read(body, r#"{"name":"deploy","payload":"v2"}"#).await?;
    Ok(json_view(Told { id: shared.node.tell(name, payload).await? }))
}

async fn join(State(shared): State<Shared>, _: NoQuery, body: Body) -> Answer {
    const HINT: &str = r#"send {"invitation":"INVITATION"} or {"address":"machine-a:4001"}"#;
    let peer = match read(body, r#"{"address":"machine-a:4001"}"#).await? {
        JoinRequest { address: Some(address), invitation: None } => shared.node.join(&address).await?,
        JoinRequest { address: None, invitation: Some(text) } => {
            let unreadable = |error| ApiError::bad_argument(format!("{error}"), "copy all of the invitation");
            shared.node.join_invited(&text.parse::<banyan_proto::admission::Token>().map_err(unreadable)?).await?
        }
        JoinRequest { .. } => return Err(ApiError::bad_argument("a node joins by an invitation or an address", HINT)),
    };
    Ok(json_view(Joined { peer_id: peer.to_string() }))
}

async fn leave(State(shared): State<Shared>, program: Option<Extension<Leaving>>, _: NoQuery) -> Answer {
    if let Some(Extension(leaving)) = program {
        leaving.asked.cancel();
        leaving.done.cancelled().await;
    }
    shared.node.leave().await?;
    Ok(json_view(Left { peer_id: shared.node.peer_id().to_string() }))
}

async fn forget(State(shared): State<Shared>, _: NoQuery, body: Body) -> Answer {
    let ForgetRequest { peers } = read(body, r#"{"peers":["node-7"]}"#).await?;
    if !(1..=VERDICTS_MAX).contains(&peers.len()) {
        let message = format!("a request names 1 to {VERDICTS_MAX} peers");
        return Err(ApiError::bad_argument(message, "list the peers with `banyan peers --state dead`"));
    }
    let peers = shared.node.forget(&peers).await.map_err(|error| match error {
        ForgetError::Running(_) => {
            let hint = "stop that node first; to lock it out, change the mesh key";
            ApiError::new(StatusCode::CONFLICT, "conflict", error.to_string(), hint)
        }
        ForgetError::Node(error) => error.into(),
    })?;
    Ok(json_view(ForgottenPeers { peers }))
}

async fn log(State(shared): State<Shared>, _: NoQuery, body: Body) -> Answer {
    let set = shared.controls.log.ok_or_else(|| not_configurable("what is logged"))?;
    let log: Log = read(body, r#"{"filter":"debug"}"#).await?;
    let hint = "write debug, or warn,banyan_node=debug";
    set(&log.filter).map_err(|message| ApiError::bad_argument(message, hint))?;
    Ok(json_view(log))
}

async fn config(State(shared): State<Shared>, _: NoQuery) -> Answer {
    let config = shared.controls.config.ok_or_else(|| not_configurable("the configuration"))?;
    let config = config.read().expect("nobody panics while writing it").clone();
    Ok(json_view(config))
}

fn not_configurable(what: &str) -> ApiError {
    let message = format!("{what} is controlled by the program that embeds this node");
    ApiError::new(StatusCode::CONFLICT, "not_configurable", message, "use a node that was started with `banyan run`")
}

//! `GET /livez`, `/readyz?min_peers=N`: health checks for monitoring.

use std::time::{Duration, Instant};

use axum::{
    extract::State,
    http::{StatusCode, Uri},
    response::Response,
};
use banyan_proto::views::Health;
use banyan_runtime::core::readiness::Readiness;
use tokio::time::timeout;

use super::{
    Shared,
    error::ApiError,
    json_view,
    query::{self, NoQuery},
};

/// The timeout for the node's main loop to respond to a health check.
const LOOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Liveness check: succeeds if the node's main loop responds in time.
pub(super) async fn livez(State(shared): State<Shared>, _: NoQuery) -> Result<Response, ApiError> {
    Ok(json_view(probe(&shared).await?.0))
}

/// Readiness check: succeeds if the node is listening, is not leaving, and at least `min_peers` peers are alive.
pub(super) async fn readyz(State(shared): State<Shared>, uri: Uri) -> Result<Response, ApiError> {
    let min_peers = query::min_peers(&uri)?;
    let (health, readiness) = probe(&shared).await?;
    if let Some(reason) = readiness.unready() {
        return Err(not_ready(reason.to_owned(), "wait a moment, then check the node's log"));
    }
    if readiness.alive() < min_peers {
        let message = format!("{} live peers are known, {min_peers} are required", readiness.alive());
        return Err(not_ready(
            message,
            "see `banyan peers`; do the nodes have the same key, and a --bootstrap address or multicast?",
        ));
    }
    Ok(json_view(health))
}

async fn probe(shared: &Shared) -> Result<(Health, Readiness), ApiError> {
    let asked = Instant::now();
    // The main loop serves this request, so any response proves that the loop is running.
    let readiness = timeout(LOOP_TIMEOUT, shared.node.readiness()).await.map_err(|_| stuck_error())??;
    let turn_ms = (asked.elapsed().as_secs_f64() * 1e6).round() / 1e3;
    let status = &readiness.status;
    Ok((Health { turn_ms, peers: status.peers, listening: !status.addresses.is_empty() }, readiness))
}

fn stuck_error() -> ApiError {
    let hint = "is the machine overloaded? if not, restart the node and report this";
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "stuck", "the main loop has not responded within 1 s", hint)
}

fn not_ready(message: String, hint: &str) -> ApiError {
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "not_ready", message, hint)
}

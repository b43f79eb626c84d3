//! Routes that explain the node's state: `/v1/problems`, `/v1/repairs`, `/v1/sites`, `/v1/why/…`, `/v1/peers/…`.

use axum::{
    Router,
    extract::State,
    http::Uri,
    response::Response,
    routing::{delete, get},
};
use banyan_proto::views::{log::LogLines, problems::ProblemList};

use super::{
    Shared,
    error::ApiError,
    json_view, not_allowed,
    query::{self, NoQuery, name_after},
    wait,
};
use crate::logs;

pub(super) fn routes() -> Router<Shared> {
    Router::new()
        .route("/v1/repairs", get(repairs))
        .route("/v1/sites", get(sites))
        .route("/v1/why/{*what}", get(why))
        .route("/v1/peers/{peer}", get(peer))
        .route("/v1/peers/{peer}/ping", get(ping))
        .route("/v1/wait/{condition}", get(wait::wait))
        .route("/v1/problems", get(problems))
        .route("/v1/problems/{kind}", delete(dismiss).fallback(async || not_allowed("DELETE")))
        .route("/v1/doctor", get(doctor))
        .route("/v1/log/lines", get(log_lines))
}

async fn repairs(State(shared): State<Shared>, _: NoQuery) -> Result<Response, ApiError> {
    Ok(json_view(shared.node.repairs().await?))
}

async fn sites(State(shared): State<Shared>, _: NoQuery) -> Result<Response, ApiError> {
    Ok(json_view(shared.node.sites(None).await?))
}

async fn why(State(shared): State<Shared>, uri: Uri) -> Result<Response, ApiError> {
    query::expect_none(&uri)?;
    Ok(json_view(shared.node.why(&name_after(&uri, "/v1/why/")?).await?))
}

async fn peer(State(shared): State<Shared>, uri: Uri) -> Result<Response, ApiError> {
    query::expect_none(&uri)?;
    Ok(json_view(shared.node.peer_detail(&name_after(&uri, "/v1/peers/")?).await?))
}

async fn ping(State(shared): State<Shared>, uri: Uri) -> Result<Response, ApiError> {
    query::expect_none(&uri)?;
    let name = name_after(&uri, "/v1/peers/")?;
    Ok(json_view(shared.node.ping(name.strip_suffix("/ping").unwrap_or(&name)).await?))
}

async fn problems(State(shared): State<Shared>, _: NoQuery) -> Result<Response, ApiError> {
    let problems = shared.node.problems();
    Ok(json_view(ProblemList { problems: problems.list(), ended: problems.ended() }))
}

async fn dismiss(State(shared): State<Shared>, uri: Uri) -> Result<Response, ApiError> {
    let kind = uri.path().trim_start_matches("/v1/problems/");
    let problems = shared.node.dismiss(kind, query::subject(&uri)?.as_deref()).await?;
    if problems.is_empty() {
        let hint = "`banyan status` shows the kind of each problem";
        return Err(ApiError::not_found("no such problem is listed", hint));
    }
    Ok(json_view(ProblemList { problems, ended: Vec::new() }))
}

async fn doctor(State(shared): State<Shared>, _: NoQuery) -> Result<Response, ApiError> {
    Ok(json_view(shared.node.checkup().await?))
}

async fn log_lines(_: NoQuery) -> Result<Response, ApiError> {
    Ok(json_view(LogLines { lines: logs::lines() }))
}

//! `/v1/questions/…` and `/v1/answers/…`: sending requests to other nodes, and replying to theirs.

use std::time::Instant;

use axum::{
    Extension, Router,
    body::Body,
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
    routing::{get, post},
};
use banyan_proto::{
    ms,
    views::{
        peers::PeerName,
        topics::{AnswerView, Payload, QuestionView, Replied},
    },
};
use banyan_runtime::topics::AskOptions;
use banyan_topics::Outcome;
use futures::stream;

use super::{
    Shared,
    access::Right,
    body,
    error::ApiError,
    json_view, not_allowed, query,
    topics::{arguments, invalid, json_line, json_lines_response, name_in, parse_duration, parse_flag, payload_view},
};

pub(super) fn routes() -> Router<Shared> {
    Router::new()
        .route("/v1/questions/{*name}", get(stream_requests).post(ask).fallback(async || not_allowed("GET, POST")))
        .route("/v1/answers/{id}", post(reply).fallback(async || not_allowed("POST")))
}

async fn ask(
    State(shared): State<Shared>,
    Extension(right): Extension<Right>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let (name, mut options) = (name_in(&uri, "/v1/questions/")?, AskOptions::default());
    for (key, value) in arguments(&uri)? {
        options = match &*key {
            "to" => options.to(value.parse().unwrap_or_else(|never| match never {})),
            "timeout" => options.timeout(parse_duration(&key, &value)?),
            _ => return Err(query::unknown_parameter(&key, "to and timeout")),
        };
    }
    right.check_request_name(&name)?;
    let payload = body::payload(body).await?;
    let asked = Instant::now();
    let answers = shared.node.ask_peers(&name, payload, options).await?;
    let views = stream::unfold(answers, move |mut answers| async move {
        let answer = answers.next().await?;
        let (content, reason) = match &answer.outcome {
            Outcome::Answered(payload) => (payload_view(payload), None),
            Outcome::Failed(reason) => (Payload::default(), Some(reason.clone())),
            _ => (Payload::default(), None),
        };
        let view = AnswerView {
            node: PeerName { peer_id: answer.peer.to_string(), label: answers.label(&answer.peer).map(str::to_owned) },
            outcome: answer.outcome.as_str().to_owned(),
            content,
            reason,
            elapsed_ms: ms(asked.elapsed()),
            remaining: answers.remaining(),
        };
        Some((json_line(view), answers))
    });
    Ok(json_lines_response(&shared, &headers, views))
}

async fn stream_requests(
    State(shared): State<Shared>,
    Extension(right): Extension<Right>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    query::expect_none(&uri)?;
    let name = name_in(&uri, "/v1/questions/")?;
    right.check_request_name(&name)?;
    let responder = shared.node.answer(&name)?;
    let views = stream::unfold(responder, async |mut responder| {
        let question = responder.next().await?;
        let view = QuestionView {
            id: question.id,
            from: question.from.to_string(),
            content: payload_view(&question.payload),
            timeout_ms: u64::try_from(question.timeout.as_millis()).unwrap_or(u64::MAX),
        };
        Some((json_line(view), responder))
    });
    Ok(json_lines_response(&shared, &headers, views))
}

async fn reply(
    State(shared): State<Shared>,
    Extension(right): Extension<Right>,
    uri: Uri,
    body: Body,
) -> Result<Response, ApiError> {
    let id = name_in(&uri, "/v1/answers/")?;
    let (id, mut failed) = (id.parse().map_err(|_| invalid("id", &id, "the id of the request's line"))?, false);
    for (key, value) in arguments(&uri)? {
        failed = if key == "failed" {
            parse_flag(&key, &value)?
        } else {
            return Err(query::unknown_parameter(&key, "failed"));
        };
    }
    let payload = body::payload(body).await;
    shared.node.hub().with(|topics, now| -> Result<(), ApiError> {
        if let Some(name) = topics.name_of_question(id) {
            right.check_request_name(name.as_str())?;
        }
        match &payload {
            Ok(reason) if failed => topics.reply(now, id, Err(&String::from_utf8_lossy(reason)))?,
            Ok(payload) => topics.reply(now, id, Ok(payload.clone()))?,
            // Report the failure at once, so that the asking node does not wait for its timeout.
            Err(error) => topics.reply(now, id, Err(&error.view.message))?,
        }
        Ok(())
    })?;
    payload.map(|_| json_view(Replied { id }))
}

//! Writing to topics: one message as the body of a request, or a batch of them as JSON.

use std::time::Duration;

use axum::{
    Extension,
    body::Body,
    extract::State,
    http::{HeaderMap, Method, StatusCode, Uri},
    response::Response,
};
use banyan_proto::views::topics::{Batch, BatchRequest, NewMessage, Written};
use banyan_runtime::{
    Node,
    topics::{Marks, PutOptions, Receipts},
};
use bytes::Bytes;
use data_encoding::BASE64;
use tokio::time::{Instant, timeout_at};

use super::{
    Shared,
    access::Right,
    body,
    error::ApiError,
    json_view, query, streaming,
    topics::{Ids, Labels, arguments, invalid, name_in, parse_duration, parse_flag},
};

/// The default timeout for other nodes to acknowledge a written message.
const RECEIPTS_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of messages in a batch. A node can wait for the receipts of 1,024.
const BATCH_MESSAGES_MAX: usize = 1000;
/// The largest body of a batch, in bytes. JSON may write a byte of the largest message as six.
const BATCH_BYTES_MAX: usize = 8 * banyan_topics::PAYLOAD_BYTES_MAX;

/// The messages of one request.
struct Writing {
    node: Node,
    right: Right,
    /// The number of other nodes that must confirm each message, and the time that they have.
    wait: usize,
    time_limit: Duration,
    ids: Ids,
    written: Vec<Written>,
    receipts: Vec<Receipts>,
    marks: Marks,
}

/// `POST` and `DELETE /v1/topics/{topic}`.
pub(super) async fn write(
    State(shared): State<Shared>,
    Extension(right): Extension<Right>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let topic = name_in(&uri, "/v1/topics/")?;
    let removes = method == Method::DELETE;
    let mut retain = removes;
    let mut writing = Writing::new(shared.node, right);
    for (key, value) in arguments(&uri)? {
        match &*key {
            "retain" if !removes => retain = parse_flag(&key, &value)?,
            _ => writing.set(&key, &value, if removes { "wait and timeout" } else { "retain, wait and timeout" })?,
        }
    }
    let payload = if removes { Bytes::new() } else { body::payload(body).await? };
    let answer = async move {
        writing.put(topic, payload, retain).await?;
        writing.commit().await?;
        writing.confirm().await?;
        Ok::<_, ApiError>(json_view(writing.written.remove(0)))
    };
    Ok(streaming::with_heartbeats(&headers, answer).await)
}

/// `POST /v1/topics`. The answer begins only after the whole body, so the client need not read while it writes. The first
/// message that is refused ends the batch; `written` in the error's details counts those before it.
pub(super) async fn write_batch(
    State(shared): State<Shared>,
    Extension(right): Extension<Right>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let mut writing = Writing::new(shared.node, right);
    for (key, value) in arguments(&uri)? {
        writing.set(&key, &value, "wait and timeout")?;
    }
    let body = body::collect(body, BATCH_BYTES_MAX, too_large).await?;
    let BatchRequest { messages } = body::parse(&body, r#"{"messages":[{"topic":"a/b","payload":"21.5"}]}"#)?;
    if messages.len() > BATCH_MESSAGES_MAX {
        return Err(too_large());
    }
    let answer = async move {
        let refusal = writing.put_all(messages).await;
        // The messages before a refused one count as written, so they must be stored too.
        let mut result = writing.commit().await.and(refusal);
        if result.is_ok() {
            result = writing.confirm().await;
        }
        if let Err(mut error) = result {
            error.view.details.insert("written".to_owned(), writing.written.len().to_string());
            return Err(error);
        }
        Ok(json_view(Batch { written: writing.written }))
    };
    Ok(streaming::with_heartbeats(&headers, answer).await)
}

fn too_large() -> ApiError {
    let message = "a batch has at most 1000 messages, within 8 MiB";
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", message, "nothing is written; send several batches")
}

impl Writing {
    fn new(node: Node, right: Right) -> Self {
        Self {
            node,
            right,
            wait: 0,
            time_limit: RECEIPTS_TIMEOUT,
            ids: Ids::default(),
            written: Vec::new(),
            receipts: Vec::new(),
            marks: Marks::default(),
        }
    }

    /// Takes a query parameter. `known` lists those of the route.
    fn set(&mut self, key: &str, value: &str, known: &str) -> Result<(), ApiError> {
        match key {
            "wait" => self.wait = value.parse().map_err(|_| invalid(key, value, "wait=2, for two other nodes"))?,
            "timeout" => self.time_limit = parse_duration(key, value)?,
            _ => return Err(query::unknown_parameter(key, known)),
        }
        Ok(())
    }

    async fn put_all(&mut self, messages: Vec<NewMessage>) -> Result<(), ApiError> {
        for NewMessage { topic, payload, payload_base64, retain } in messages {
            let payload = match (payload, payload_base64) {
                (text, None) => text.unwrap_or_default().into_bytes(),
                (None, Some(encoded)) => BASE64
                    .decode(encoded.as_bytes())
                    .map_err(|_| invalid("payload_base64", &encoded, "standard Base64, with its padding"))?,
                (Some(_), Some(_)) => {
                    return Err(ApiError::bad_argument("a message has payload and payload_base64", "leave one out"));
                }
            };
            self.put(topic, payload.into(), retain).await?;
        }
        Ok(())
    }

    async fn put(&mut self, topic: String, payload: Bytes, retain: bool) -> Result<(), ApiError> {
        self.right.check_topic(&topic)?;
        let options = PutOptions::default().retain(retain);
        let id = self.node.hub().write(&topic, payload, options, self.wait > 0, &mut self.marks)?;
        if self.wait > 0 {
            self.receipts.push(self.node.hub().receipts(id));
        }
        self.written.push(Written { topic, id: self.ids.text(id), receipts: Vec::new() });
        // A long batch must not starve the tasks that send its messages.
        tokio::task::coop::consume_budget().await;
        Ok(())
    }

    /// Waits for the disk, once for all messages. If that fails, none counts as written.
    async fn commit(&mut self) -> Result<(), ApiError> {
        if let Err(error) = self.node.hub().commit(self.marks).await {
            self.written.clear();
            return Err(error.into());
        }
        Ok(())
    }

    /// Waits for the receipts of all messages. Fails with the first that has too few.
    async fn confirm(&mut self) -> Result<(), ApiError> {
        let deadline = Instant::now() + self.time_limit;
        let mut labels = Labels::default();
        for (written, receipts) in self.written.iter_mut().zip(&mut self.receipts) {
            while written.receipts.len() < self.wait {
                let Ok(Some(peer)) = timeout_at(deadline, receipts.next()).await else {
                    return Err(unconfirmed(written, self.wait));
                };
                written.receipts.push(labels.name(&self.node, peer).await);
            }
        }
        Ok(())
    }
}

fn unconfirmed(Written { id, receipts, .. }: &Written, wait: usize) -> ApiError {
    let names: Vec<&str> = receipts.iter().map(|name| name.label.as_deref().unwrap_or(&name.peer_id)).collect();
    let who = if names.is_empty() { String::new() } else { format!(": {}", names.join(", ")) };
    let message =
        format!("the message is written, but only {} of {wait} other nodes have confirmed it{who}", names.len());
    let hint = "only nodes with a matching listener confirm; nodes that are away get the message when they return";
    let mut error = ApiError::new(StatusCode::BAD_GATEWAY, "partial", message, hint);
    let ids: Vec<&str> = receipts.iter().map(|name| &*name.peer_id).collect();
    error.view.details.extend([("id".to_owned(), id.clone()), ("receipts".to_owned(), ids.join(","))]);
    error
}

//! The bodies of requests: small JSON documents, and the payloads of messages.

use std::time::Duration;

use axum::{body::Body, http::StatusCode};
use banyan_topics::TopicError;
use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::error::ApiError;

/// Largest body of a request, in bytes.
const BODY_BYTES_MAX: usize = 64 * 1024;
/// The time allowed for sending a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads a JSON body. `example` is shown in the error if the body is invalid.
pub(super) async fn read<T: DeserializeOwned>(body: Body, example: &str) -> Result<T, ApiError> {
    let too_large = || {
        let message = "the body of the request is larger than 65536 bytes";
        ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", message, "send one small JSON document")
    };
    parse(&collect(body, BODY_BYTES_MAX, too_large).await?, example)
}

/// Parses a JSON body. `example` is shown in the error if it is invalid.
pub(super) fn parse<T: DeserializeOwned>(body: &[u8], example: &str) -> Result<T, ApiError> {
    serde_json::from_slice(body).map_err(|error| {
        let message = format!("the body of the request is not understood: {error}");
        ApiError::bad_argument(message, &format!("send JSON, for example {example}"))
    })
}

/// Reads the payload of a message, a request or a reply.
pub(super) async fn payload(body: Body) -> Result<Bytes, ApiError> {
    collect(body, banyan_topics::PAYLOAD_BYTES_MAX, || TopicError::TooLarge.into()).await
}

/// Reads a body of at most `bytes_max` bytes.
pub(super) async fn collect(body: Body, bytes_max: usize, too_large: fn() -> ApiError) -> Result<Bytes, ApiError> {
    let body = timeout(BODY_TIMEOUT, Limited::new(body, bytes_max).collect()).await.map_err(|_| {
        let message = "the body of the request did not come within 10 s";
        ApiError::new(StatusCode::REQUEST_TIMEOUT, "timeout", message, "send it at once")
    })?;
    body.map(|body| body.to_bytes()).map_err(|error| {
        if error.is::<LengthLimitError>() {
            too_large()
        } else {
            ApiError::bad_argument(format!("the body of the request broke off: {error}"), "send the complete body")
        }
    })
}

#[cfg(test)]
mod tests {
    use banyan_proto::views::library::StartRequest;

    use super::*;

    #[tokio::test]
    async fn bodies_are_small_documents_of_known_fields() {
        async fn start(body: impl Into<Body>) -> Result<StartRequest, String> {
            read(body.into(), "{}").await.map_err(|error| error.view.code)
        }
        let whole = start(r#"{"package":"a","install":true}"#).await.expect("it is valid");
        assert_eq!((whole.package.as_str(), whole.install), ("a", Some(true)));
        for body in ["", "{}", "[]", r#"{"package":1}"#, r#"{"package":"a","fly":true}"#, "\u{0}"] {
            assert_eq!(start(body).await.map(|_| ()), Err("invalid_argument".to_owned()), "{body}");
        }
        let long = |bytes: usize| format!(r#"{{"package":"{}"}}"#, "x".repeat(bytes - r#"{"package":""}"#.len()));
        assert!(start(long(BODY_BYTES_MAX)).await.is_ok());
        assert_eq!(start(long(BODY_BYTES_MAX + 1)).await.map(|_| ()), Err("body_too_large".to_owned()));
    }
}

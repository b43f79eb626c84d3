//! `POST /v1/library/send`: begins a transfer of a file or folder that the node reads itself.

use std::time::Duration;

use axum::{body::Body, extract::State, http::HeaderMap, response::Response};
use banyan_files::library::{Library, LibraryError, Links, Listing, Order};
use banyan_library::{Excludes, NameRules, Removal, TransferOptions};
use banyan_proto::views::{
    library::JobView,
    sending::{LinkTreatment, SendRequest},
};
use banyan_system::spawn_blocking;

use super::{
    RATE_MIN,
    listing::{self, ListError},
    targets::{Targets, parts},
};
use crate::{Shared, body, error::ApiError, json_view, query::NoQuery, streaming};

/// Answers when the files are hashed and the job has begun. Until then, a disconnect cancels the transfer.
pub(crate) async fn send(
    State(shared): State<Shared>,
    _: NoQuery,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: SendRequest = body::read(body, r#"{"path":"/srv/model","to":["tag:gpu"]}"#).await?;
    check(&request)?;
    let library = shared.node.sender();
    Ok(streaming::with_heartbeats(&headers, async move { begin(&library, request).await.map(json_view) }).await)
}

fn check(request: &SendRequest) -> Result<(), ApiError> {
    let has_offer = request.keep_offering_ms.is_some();
    let (message, hint) = if !request.path.is_absolute() {
        ("the path is not absolute", "the node does not know your working directory")
    } else if request.name.as_deref().is_some_and(|name| listing::parse_name(name).is_err()) {
        ("name is not the name of one file or folder", "use into for the parent folders")
    } else if request.rate.is_some_and(|rate| rate < RATE_MIN) {
        ("the rate is below 65536 bytes a second", "choose a higher one")
    } else if request.timeout_ms == Some(0) || request.keep_offering_ms == Some(0) {
        ("a time is zero", "leave it out")
    } else if has_offer && (request.standing || request.dry_run) {
        ("keep_offering_ms does not go with standing or dry_run", "leave one of them out")
    } else if request.exact && request.delete == Some(false) {
        ("an exact transfer deletes files", "leave out exact or delete")
    } else {
        return Ok(());
    };
    Err(ApiError::bad_argument(message, hint))
}

async fn begin(library: &Library, request: SendRequest) -> Result<JobView, ApiError> {
    let links = listing::links(request.links == LinkTreatment::Copy, request.links == LinkTreatment::CopyUnsafe);
    let order = blocking(move || order(request, links)).await?;
    let with_links = order.listing.has_links().then(|| order.clone());
    Ok(match (library.send(order, None).await, with_links) {
        (Err(LibraryError::NoLinks), Some(order)) => {
            library.send(blocking(move || Ok(with_copies(order, links))).await?, None).await?
        }
        (begun, _) => begun?,
    })
}

async fn blocking(work: impl FnOnce() -> Result<Order, ApiError> + Send + 'static) -> Result<Order, ApiError> {
    spawn_blocking(work).await.map_err(|error| ApiError::internal(error.to_string(), "see the node's log"))?
}

/// Lists the source, and makes the order for it. Blocks.
fn order(request: SendRequest, links: Links) -> Result<Order, ApiError> {
    let SendRequest { path, into, name, adopt, overwrite, exact, rate, dry_run, expect, standing, .. } = request;
    let to = choices(&request.to)?;
    // The patterns are for the content, as with `banyan send DIR/`.
    let own_name = path.file_name().unwrap_or_default().to_string_lossy();
    let excludes =
        Excludes::try_from(request.exclude).and_then(|all| all.within(&own_name, path.is_dir(), NameRules::None));
    let excludes =
        excludes.map_err(|error| ApiError::bad_argument(error.to_string(), "use wildcards"))?.unwrap_or_default();
    let listing = listing::list(&path, name.as_deref(), (links, &excludes))?;
    Ok(Order {
        listing,
        to,
        timeout: request.timeout_ms.map(Duration::from_millis),
        keep_offering: request.keep_offering_ms.map(Duration::from_millis),
        rate,
        detach: false,
        can_copy_links: true,
        removal: if exact || request.delete == Some(true) { Removal::Allowed } else { Removal::Never },
        serial: fastrand::u32(..),
        options: TransferOptions {
            into,
            adopt,
            overwrite: overwrite || exact,
            exact,
            excludes,
            ..TransferOptions::default()
        },
        dry_run,
        expect,
        standing,
        declaration: None,
    })
}

fn choices(words: &[String]) -> Result<Vec<String>, ApiError> {
    let mut targets = Targets::default();
    for part in words.iter().flat_map(|word| parts(word)) {
        targets.add_part(part).map_err(|refusal| ApiError::bad_argument(refusal.message, refusal.hint))?;
    }
    let choices = targets.into_choices();
    if choices.is_empty() {
        return Err(ApiError::bad_argument("to names no node", "leave it out to send to all"));
    }
    Ok(choices)
}

/// `order` for receivers of which some cannot hold links. A folder that cannot be copied goes only to the others. Blocks.
fn with_copies(order: Order, links: Links) -> Order {
    let Listing { source, name, .. } = &order.listing;
    let copied = Listing::of(source.clone(), name.clone(), (links.without_list(), &order.options.excludes));
    Order { listing: copied.unwrap_or(order.listing), can_copy_links: false, ..order }
}

impl From<ListError> for ApiError {
    fn from(ListError { is_missing, message, hint }: ListError) -> Self {
        if is_missing {
            let hint = "the node reads the path itself, and a service may see other files than you; `banyan send` reads for it";
            return Self::not_found(message, hint);
        }
        Self::bad_argument(message, hint)
    }
}

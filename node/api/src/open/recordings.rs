//! Playing a recording on the library's page. These routes exist only on that page's port, and need its token.
//!
//! | route | answer |
//! |---|---|
//! | `GET /v1/library/recordings/{package}` | what the version file says of its length and its gaps |
//! | `GET /v1/library/recordings/{package}/index` | its [index](banyan_video::record::index::Index) |
//! | `GET /v1/library/recordings/{package}/bytes?from=&to=` | a part of its file |

use std::{fmt::Display, io::Read, path::PathBuf};

use axum::{
    Router,
    extract::{self, State},
    http::Uri,
    response::Response,
    routing::get,
};
use banyan_proto::views::View;
use banyan_runtime::Node;
use banyan_video::record::VERSION_FILE;
use serde::Serialize;

use super::super::{
    error::ApiError,
    json_view,
    recording_file::{self, on_disk, open},
};

/// Maximum number of bytes read from a version file. That of a recording is shorter.
const VERSION_FILE_BYTES_MAX: u64 = 1024;

/// The fields are missing for a recording that version 0.2.0 stored.
#[derive(Debug, Serialize)]
struct About {
    length_s: Option<u64>,
    missing_s: Option<u64>,
}

impl View for About {
    const SCHEMA: &'static str = "banyan.recording/v1";
}

type Package = extract::Path<String>;

pub(super) fn routes(node: Node) -> Router {
    Router::new()
        .route("/v1/library/recordings/{package}", get(about))
        .route("/v1/library/recordings/{package}/index", get(index))
        .route("/v1/library/recordings/{package}/bytes", get(bytes))
        .with_state(node)
}

async fn about(State(node): State<Node>, package: Package) -> Result<Response, ApiError> {
    let file = file_of(&node, &package).await?;
    let version_file = on_disk(move || {
        let mut text = String::new();
        open(&file.with_file_name(VERSION_FILE))?.take(VERSION_FILE_BYTES_MAX).read_to_string(&mut text)?;
        open(&file).map(|_| text)
    });
    let version_file = version_file.await.map_err(unplayable)?;
    let field = |key| version_file.lines().find_map(|line| line.strip_prefix(key)?.parse().ok());
    Ok(json_view(About { length_s: field("length_s="), missing_s: field("missing_s=") }))
}

async fn index(State(node): State<Node>, package: Package) -> Result<Response, ApiError> {
    let file = file_of(&node, &package).await?;
    Ok(json_view(recording_file::index(file, 0).await.map_err(unplayable)?))
}

async fn bytes(State(node): State<Node>, package: Package, uri: Uri) -> Result<Response, ApiError> {
    let range = recording_file::range_of(&uri)?;
    recording_file::part(file_of(&node, &package).await?, range).await.map_err(unplayable)
}

/// The path of the MP4 file that has the name of `package`.
async fn file_of(node: &Node, package: &str) -> Result<PathBuf, ApiError> {
    let library = node.library().ok_or_else(|| unplayable("the node has no library"))?;
    let package = library.package(&package.into()).await?;
    // The lesson's title follows the first word. A peer has chosen the name, so it must not lead out of the folder.
    let name = package.name.split(' ').next().unwrap_or_default();
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let (Some(folder), true) = (package.path, is_plain) else { return Err(unplayable("it is not here")) };
    Ok(PathBuf::from(folder).join(format!("{name}.mp4")))
}

fn unplayable(why: impl Display) -> ApiError {
    let message = format!("this package has no recording that can be played: {why}");
    ApiError::not_found(message, "get the package again")
}

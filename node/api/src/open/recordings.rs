//! Playing a recording on the library's page. These routes exist only on that page's port, and need its token.
//!
//! | route | answer |
//! |---|---|
//! | `GET /v1/library/recordings/{package}` | what the sentinel says of its length and its gaps |
//! | `GET /v1/library/recordings/{package}/index` | its [`Index`] |
//! | `GET /v1/library/recordings/{package}/bytes?from=&to=` | a part of its file |

use std::{
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
};

use axum::{
    Router,
    extract::{self, State},
    http::{StatusCode, Uri},
    response::{IntoResponse, Response},
    routing::get,
};
use banyan_proto::views::View;
use banyan_runtime::Node;
use banyan_system::{platform::files::open_plain, spawn_blocking};
use banyan_video::record::{SENTINEL, index::Index};
use serde::Serialize;

use super::super::{error::ApiError, json_view, live::query_value};

/// The largest part of a file in one response, in bytes.
const PART_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The bytes of a sentinel that are read. That of a recording is shorter.
const SENTINEL_BYTES_MAX: u64 = 1024;

/// The fields are missing for a recording of version 0.2.0.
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
    let sentinel = read(&node, &package, |file| {
        let mut text = String::new();
        open(&file.with_file_name(SENTINEL))?.take(SENTINEL_BYTES_MAX).read_to_string(&mut text)?;
        open(file).map(|_| text)
    });
    let sentinel = sentinel.await?;
    let field = |key| sentinel.lines().find_map(|line| line.strip_prefix(key)?.parse().ok());
    Ok(json_view(About { length_s: field("length_s="), missing_s: field("missing_s=") }))
}

async fn index(State(node): State<Node>, package: Package) -> Result<Response, ApiError> {
    Ok(json_view(read(&node, &package, |file| Index::read(&mut open(file)?)).await?))
}

async fn bytes(State(node): State<Node>, package: Package, uri: Uri) -> Result<Response, ApiError> {
    let [Some(from), Some(to)] = ["from", "to"].map(|name| query_value(&uri, name)?.parse::<u64>().ok()) else {
        return Err(ApiError::bad_argument("from or to is missing, or no number", "write ?from=0&to=1000"));
    };
    let Some(length @ ..=PART_BYTES_MAX) = to.checked_sub(from) else {
        return Err(ApiError::bad_argument("a part has 0 to 4 MiB", "ask for several parts"));
    };
    let part = read(&node, &package, move |file| {
        let (mut file, mut part) = (open(file)?, vec![0; length as usize]);
        file.seek(SeekFrom::Start(from))?;
        file.read_exact(&mut part).map(|()| part)
    });
    Ok(part.await?.into_response())
}

/// Runs `work` with the path of the MP4 file that is named as `package` is.
async fn read<T: Send + 'static>(
    node: &Node,
    package: &str,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, ApiError> {
    let unplayable = |why: String| {
        let message = format!("this package has no recording that can be played: {why}");
        ApiError::new(StatusCode::NOT_FOUND, "not_found", message, "get the package again")
    };
    let library = node.library().ok_or_else(|| unplayable("the node has no library".to_owned()))?;
    let package = library.package(&package.into()).await?;
    // The lesson's title follows the first word. A peer has chosen the name, so it must not lead out of the folder.
    let name = package.name.split(' ').next().unwrap_or_default();
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let (Some(folder), true) = (package.path, is_plain) else { return Err(unplayable("it is not here".to_owned())) };
    let file = PathBuf::from(folder).join(format!("{name}.mp4"));
    let done = spawn_blocking(move || work(&file)).await.unwrap_or_else(|error| Err(io::Error::other(error)));
    done.map_err(|error| unplayable(error.to_string()))
}

/// Opens a regular file, and follows no link that a package may hold.
fn open(path: &Path) -> io::Result<File> {
    if !fs::symlink_metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    open_plain(path)
}

//! This node's own recordings, for the viewers' page.
//!
//! | route | answer |
//! |---|---|
//! | `GET /recordings` | the tracks that have recordings |
//! | `GET /live/{track}.recordings` | the recordings of a track |
//! | `GET /live/{track}.recordings?name=&after=` | the index of one, from the offset `after` on |
//! | `GET /live/{track}.recordings?name=&from=&to=` | a part of its file |
//!
//! A track's recordings lie below `/live/`, so the same checks admit a request to them and to the live track. A guest is admitted
//! to one publication, and gets only the recordings of that. A name is looked up in the node's list, and never becomes a path.

use std::fmt::Display;

use axum::{extract::State, http::Uri, response::Response};
use banyan_gossip::TrackName;
use banyan_proto::views::View;
use banyan_runtime::{Node, video::Recording};
use banyan_video::record::index::Index;
use serde::Serialize;

use super::{
    super::{Shared, error::ApiError, json_view, recording_file},
    guests::Guest,
    query_value,
};

#[derive(Debug, Serialize)]
struct Tracks {
    tracks: Vec<String>,
}

/// The oldest first.
#[derive(Debug, Serialize)]
struct Listing {
    recordings: Vec<Listed>,
}

#[derive(Debug, Serialize)]
struct Listed {
    name: String,
    title: Option<String>,
    length_s: Option<u64>,
    is_open: bool,
}

/// The index of a file that may still grow.
#[derive(Debug, Serialize)]
struct OpenIndex {
    #[serde(flatten)]
    index: Index,
    is_open: bool,
}

impl View for Tracks {
    const SCHEMA: &'static str = "banyan.recorded_tracks/v1";
}

impl View for Listing {
    const SCHEMA: &'static str = "banyan.recordings/v1";
}

impl View for OpenIndex {
    const SCHEMA: &'static str = Index::SCHEMA;
}

pub(super) async fn tracks(State(shared): State<Shared>) -> Result<Response, ApiError> {
    Ok(json_view(Tracks { tracks: shared.node.recorded_tracks().await? }))
}

/// Answers a request for the recordings of `track`.
pub(super) async fn answer(
    node: &Node,
    track: &TrackName,
    guest: Option<Guest>,
    uri: &Uri,
) -> Result<Response, ApiError> {
    let all = node.recordings(track).await?;
    let mut shown = all.iter().filter(|recording| guest.is_none_or(|guest| guest.epoch == recording.epoch));
    let Some(name) = query_value(uri, "name") else { return list(shown.cloned().collect()).await };
    let Some(Recording { file, is_open, .. }) = shown.find(|recording| recording.name == name).cloned() else {
        return Err(unplayable("this node does not have it"));
    };
    let Some(after) = query_value(uri, "after") else {
        return recording_file::part(file, recording_file::range_of(uri)?).await.map_err(unplayable);
    };
    let after = after.parse().map_err(|_| ApiError::bad_argument("after is no number", "write ?after=0"))?;
    Ok(json_view(OpenIndex { index: recording_file::index(file, after).await.map_err(unplayable)?, is_open }))
}

async fn list(mut recordings: Vec<Recording>) -> Result<Response, ApiError> {
    // Somebody may have deleted or renamed one since the recorder has looked. Most tracks have none, and need no thread.
    if !recordings.is_empty() {
        let present = recording_file::on_disk(move || {
            recordings.retain(|recording| recording.file.is_file());
            Ok(recordings)
        });
        recordings = present.await.map_err(unplayable)?;
    }
    let listed = |Recording { name, title, length_s, is_open, .. }| Listed { name, title, length_s, is_open };
    Ok(json_view(Listing { recordings: recordings.into_iter().map(listed).collect() }))
}

fn unplayable(why: impl Display) -> ApiError {
    let message = format!("this recording cannot be played: {why}");
    ApiError::not_found(message, "it may have been deleted; choose another")
}

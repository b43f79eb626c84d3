//! The table of all routes.

use banyan_proto::views::{
    control::{CapacityRequest, JoinRequest, Log, TagsRequest, TellRequest},
    keys::{InstallRequest, InviteRequest},
    library::{RootRequest, ShareRequest, StartRequest},
    open::OpenRequest,
    schemas::schema_of,
};
use schemars::SchemaGenerator;
use serde_json::Value;

use super::metrics;

/// The request body of a route.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Body {
    None,
    /// A JSON document.
    Json(fn(&mut SchemaGenerator) -> Value),
    /// The payload of a track, a message, a question or an answer.
    Bytes,
}

/// The response of a route.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Answer {
    /// A JSON view with the given schema name.
    View(&'static str),
    /// Server-sent events, each with a view of this schema name.
    Events(&'static str),
    /// JSON lines, each with a view of this schema name.
    Lines(&'static str),
    /// The payload of a track.
    Bytes,
    /// A body with the given content type.
    Other(&'static str),
}

use Answer::{Events, Lines, Other, View};
use Body::{Json, None as Nothing};

/// A route: method, path, summary, query parameters (each a name and a description), request body, response.
pub(crate) type Route =
    (&'static str, &'static str, &'static str, &'static [(&'static str, &'static str)], Body, Answer);

const FRAMING: (&str, &str) = ("framing", "bytes, lines or length: what an object is");
const WAIT: (&str, &str) = ("wait", "answer when this many other nodes have the message; else with the error partial");
const RECEIPTS_TIMEOUT: (&str, &str) = ("timeout", "how long to wait for them: 10s unless it is given");

pub(crate) const ROUTES: &[Route] = &[
    ("get", "/v1/status", "This node at a glance", &[], Nothing, View("banyan.status/v1")),
    ("get", "/v1/peers", "Who is in the mesh", &[], Nothing, View("banyan.peers/v1")),
    ("get", "/v1/tracks", "What is published and followed", &[], Nothing, View("banyan.tracks/v1")),
    ("get", "/v1/tracks/{track}/tree", "The relay tree of a track", &[], Nothing, View("banyan.tree/v1")),
    ("get", "/v1/tracks/{track}/offload", "Who forwards how much", &[], Nothing, View("banyan.offload/v1")),
    ("get", "/v1/tracks/{track}/lag", "How far each member is behind", &[], Nothing, View("banyan.lag/v1")),
    ("get", "/v1/sites", "The sites and the links between them", &[], Nothing, View("banyan.sites/v1")),
    ("get", "/v1/tracks/{track}/sites", "The sites and links of one track", &[], Nothing, View("banyan.sites/v1")),
    (
        "put",
        "/v1/tracks/{track}/publish",
        "Publishes the body as a track, which ends with it",
        &[
            FRAMING,
            ("mode", "live or reliable"),
            ("integrity", "signed or none"),
            ("object_size", "largest object of bytes framing, in bytes"),
            ("receivers", "wait for so many nodes with a subscriber, and in the end until each has all"),
            ("timeout", "how long to wait for them to come: 30s unless it is given"),
            ("keep", "how much the members keep for followers that come back: 10m, 100MB"),
            ("reconnect", "true: the answer begins at once with the header banyan-epoch, and the client may resume"),
            ("resume", "the epoch to continue after the node's restart"),
            ("replay", "with resume, the objects at the beginning of the body that were sent before: FIRST_ID:COUNT"),
            ("age", "with resume, the time since the publication began"),
        ],
        Body::Bytes,
        View("banyan.published/v1"),
    ),
    (
        "get",
        "/v1/tracks/{track}/subscribe",
        "Writes a track as the body; how it ended is in the trailers banyan-end and banyan-missing",
        &[
            FRAMING,
            ("from", "latest, newest, oldest or an object id"),
            ("timeout", "end when no object came for so long: 5 or 5s, 500ms, 2m"),
        ],
        Nothing,
        Answer::Bytes,
    ),
    (
        "get",
        "/v1/tracks/{track}/follow",
        "Writes the objects of all publications of a track as records, with notices of gaps and positions between them",
        &[
            ("from", "latest, newest, oldest or an object id"),
            ("position", "where an earlier follower stopped: EPOCH:ID"),
        ],
        Nothing,
        Answer::Bytes,
    ),
    (
        "get",
        "/v1/events",
        "What happens",
        &[
            ("since", "an event's number, or how long ago: 10m, or all"),
            ("follow", "false: end with what has happened"),
        ],
        Nothing,
        Events("banyan.event/v1"),
    ),
    ("get", "/v1/peers/{peer}", "What is known of a peer", &[], Nothing, View("banyan.peer_detail/v1")),
    ("get", "/v1/peers/{peer}/ping", "Measures a round trip to a peer", &[], Nothing, View("banyan.ping/v1")),
    (
        "get",
        "/v1/wait/{condition}",
        "Answers when something is so: ready, peers=N, track=T or receivers=N@T",
        &[("timeout", "answer after so long at the latest: 5 or 5s, 500ms, 2m")],
        Nothing,
        View("banyan.waited/v1"),
    ),
    ("get", "/livez", "Whether the main loop turns", &[], Nothing, View("banyan.health/v1")),
    (
        "get",
        "/readyz",
        "Whether the node listens and knows enough others",
        &[("min_peers", "so many other live peers at least")],
        Nothing,
        View("banyan.health/v1"),
    ),
    ("get", "/metrics", "Figures for Prometheus", &[], Nothing, Other(metrics::MEDIA_TYPE)),
    ("get", "/v1/doctor", "What is wrong with the node, and what to do", &[], Nothing, View("banyan.checkup/v1")),
    ("get", "/v1/log/lines", "The last lines of the log", &[], Nothing, View("banyan.log_lines/v1")),
    ("get", "/v1/why/{what}", "Why a peer or a track is as it is", &[], Nothing, View("banyan.why/v1")),
    ("get", "/v1/repairs", "How this node found other parents", &[], Nothing, View("banyan.repairs/v1")),
    (
        "post",
        "/v1/events",
        "Tells every node of the mesh, each once",
        &[],
        Json(schema_of::<TellRequest>),
        View("banyan.told/v1"),
    ),
    (
        "put",
        "/v1/capacity",
        "Offers another number of slots",
        &[],
        Json(schema_of::<CapacityRequest>),
        View("banyan.capacity/v1"),
    ),
    (
        "post",
        "/v1/tags",
        "Changes what the node says of itself",
        &[],
        Json(schema_of::<TagsRequest>),
        View("banyan.tags/v1"),
    ),
    ("post", "/v1/join", "Joins by an address", &[], Json(schema_of::<JoinRequest>), View("banyan.joined/v1")),
    ("post", "/v1/leave", "Says goodbye and ends the node", &[], Nothing, View("banyan.left/v1")),
    ("put", "/v1/log", "Logs by another filter", &[], Json(schema_of::<Log>), View("banyan.log/v1")),
    ("get", "/v1/config", "The settings, and where each comes from", &[], Nothing, View("banyan.config/v1")),
    ("get", "/v1/openapi.json", "This document", &[], Nothing, Other("application/json")),
    ("get", "/v1/keys", "Which mesh keys are accepted", &[], Nothing, View("banyan.keys/v1")),
    ("post", "/v1/keys", "Accepts one more key", &[], Json(schema_of::<InstallRequest>), View("banyan.keys/v1")),
    ("post", "/v1/keys/{fingerprint}/use", "Uses an accepted key", &[], Nothing, View("banyan.keys/v1")),
    ("delete", "/v1/keys/{fingerprint}", "No longer accepts a key", &[], Nothing, View("banyan.keys/v1")),
    (
        "post",
        "/v1/invitations",
        "Invites other nodes into the mesh",
        &[],
        Json(schema_of::<InviteRequest>),
        View("banyan.invitation/v1"),
    ),
    (
        "post",
        "/v1/open",
        "Opens the page of the library to a browser of this machine's user",
        &[],
        Json(schema_of::<OpenRequest>),
        View("banyan.opened/v1"),
    ),
    (
        "post",
        "/v1/share",
        "Opens the page for sharing a screen to a browser of this machine's user",
        &[],
        Json(schema_of::<OpenRequest>),
        View("banyan.opened/v1"),
    ),
    ("get", "/live/{track}.mp4", "Plays a track as fragmented MP4", &[], Nothing, Other("video/mp4")),
    ("get", "/live/{track}.ts", "Plays a track as MPEG-TS", &[], Nothing, Other("video/mp2t")),
    ("get", "/live/{track}.webm", "Plays a track that is WebM or Matroska", &[], Nothing, Other("video/webm")),
    ("get", "/live/{track}.m3u8", "Plays a track by HLS", &[], Nothing, Other("application/vnd.apple.mpegurl")),
    ("get", "/segments/{track}/{file}", "A part of a track that its HLS names", &[], Nothing, Other("video/*")),
    ("get", "/watch", "A page that lists what is on", &[], Nothing, Other("text/html")),
    ("get", "/watch/{track}", "A page that plays a track", &[], Nothing, Other("text/html")),
    (
        "post",
        "/v1/topics/{topic}",
        "Writes the body to a topic",
        &[("retain", "true: keep it as the last value"), WAIT, RECEIPTS_TIMEOUT],
        Body::Bytes,
        View("banyan.written/v1"),
    ),
    (
        "delete",
        "/v1/topics/{topic}",
        "Removes the last value of a topic",
        &[WAIT, RECEIPTS_TIMEOUT],
        Nothing,
        View("banyan.written/v1"),
    ),
    (
        "get",
        "/v1/topics",
        "Last values and messages of topics",
        &[
            ("filter", "topics, with + for one level and a last # (%23) for any number; may be repeated"),
            ("since", "begin with the messages of so long ago: 30s, 10m"),
            ("once", "true: end after the line synced"),
            (
                "lost",
                "true: only a line synced, with the writers that were lost within since and are not back; a running listener may lack their messages, and has no gap yet",
            ),
        ],
        Nothing,
        Lines("banyan.heard/v1"),
    ),
    (
        "post",
        "/v1/questions/{name}",
        "Asks nodes the body; a line for each node",
        &[
            ("to", "all, a label, label=GLOB, tag:KEY, tag:KEY=VALUE or a peer id; may be repeated"),
            ("timeout", "how long the nodes have to answer: 5s unless it is given, at most 1h"),
        ],
        Body::Bytes,
        Lines("banyan.answer/v1"),
    ),
    ("get", "/v1/questions/{name}", "Takes the questions of this name", &[], Nothing, Lines("banyan.question/v1")),
    (
        "post",
        "/v1/answers/{id}",
        "Answers a question with the body",
        &[("failed", "true: the body says why there is no answer")],
        Body::Bytes,
        View("banyan.replied/v1"),
    ),
    ("get", "/v1/status/topics", "Counters of topics and questions", &[], Nothing, View("banyan.topics/v1")),
    ("get", "/v1/status/clients", "The MQTT clients of this node", &[], Nothing, Other("application/json")),
    ("delete", "/v1/clients/{id}", "Ends the session of an MQTT client", &[], Nothing, Other("application/json")),
    ("get", "/v1/library", "What the mesh has", &[], Nothing, View("banyan.library/v1")),
    ("get", "/v1/library/packages/{package}", "One package", &[], Nothing, View("banyan.package/v1")),
    ("get", "/v1/library/jobs", "What is being done", &[], Nothing, View("banyan.jobs/v1")),
    ("get", "/v1/library/jobs/{id}", "One job", &[], Nothing, View("banyan.job/v1")),
    ("get", "/v1/library/jobs/{id}/explain", "Why a job is not faster", &[], Nothing, View("banyan.explanation/v1")),
    ("post", "/v1/library/jobs/{id}/cancel", "Stops a job", &[], Nothing, View("banyan.job/v1")),
    ("post", "/v1/library/get", "Fetches a package", &[], START_JOB_BODY, View("banyan.job/v1")),
    ("post", "/v1/library/install", "Unpacks a package", &[], START_JOB_BODY, View("banyan.job/v1")),
    (
        "post",
        "/v1/library/update",
        "Brings a package to the newest version",
        &[],
        START_JOB_BODY,
        View("banyan.job/v1"),
    ),
    ("post", "/v1/library/uninstall", "Removes what was unpacked", &[], START_JOB_BODY, View("banyan.job/v1")),
    ("post", "/v1/library/remove", "Removes a package from the disk", &[], START_JOB_BODY, View("banyan.job/v1")),
    ("post", "/v1/library/verify", "Reads a package again", &[], START_JOB_BODY, View("banyan.job/v1")),
    ("post", "/v1/library/push", "Pushes a package to other nodes", &[], START_JOB_BODY, View("banyan.job/v1")),
    (
        "post",
        "/v1/send",
        "Sends a file or folder. Only for `banyan send` of the same version",
        &[],
        Body::Bytes,
        Answer::Bytes,
    ),
    ("post", "/v1/library/roots", "Shares a folder", &[], SHARE_BODY, View("banyan.library/v1")),
    ("post", "/v1/library/make", "Makes a folder in a shared one a package", &[], ROOT_BODY, View("banyan.library/v1")),
    ("delete", "/v1/library/roots", "No longer shares a folder", &[], ROOT_BODY, View("banyan.library/v1")),
];

const START_JOB_BODY: Body = Json(schema_of::<StartRequest>);
const ROOT_BODY: Body = Json(schema_of::<RootRequest>);
const SHARE_BODY: Body = Json(schema_of::<ShareRequest>);

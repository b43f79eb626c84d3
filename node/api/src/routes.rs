//! The table of all routes: what each takes and answers, and where it is open.
//!
//! A route answers only the node's owner, on the socket, unless its entry says more. [`access`](super::access) enforces that, and
//! [`openapi`](super::openapi) describes the routes.

use banyan_proto::views::{
    control::{CapacityRequest, JoinRequest, Log, TagsRequest, TellRequest},
    forgetting::ForgetRequest,
    keys::{InstallRequest, InviteRequest},
    library::{RootRequest, ShareRequest, StartRequest},
    open::OpenRequest,
    schemas::schema_of,
    sending::SendRequest,
    topics::BatchRequest,
    transfers::WithdrawRequest,
};
use schemars::SchemaGenerator;
use serde_json::Value;

use super::{access::Right, metrics};

/// The request body of a route.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Body {
    None,
    /// A JSON document.
    Json(fn(&mut SchemaGenerator) -> Value),
    /// The payload of a track, a message, a request or a reply.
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
use Body::Json;

/// Whether the HTTP port shows a route to clients without a token. It gives them only `GET` and `HEAD`.
#[derive(Debug, Clone, Copy)]
pub(crate) enum HttpPort {
    Closed,
    /// Unless the port is anonymous.
    Guarded,
    Open,
}

/// One method at one path.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Route {
    pub(crate) method: &'static str,
    /// `{name}` stands for one segment of a path, and `{*name}` for one or more.
    pub(crate) path: &'static str,
    /// `None` leaves the route out of the OpenAPI document.
    pub(crate) summary: Option<&'static str>,
    /// The query parameters, each a name and a description.
    pub(crate) query: &'static [(&'static str, &'static str)],
    pub(crate) body: Body,
    pub(crate) answer: Answer,
    /// The schema of the server-sent events that a client can ask for instead.
    pub(crate) events: Option<&'static str>,
    /// The least right that a member of the socket's group, or a token, needs.
    pub(crate) right: Right,
    pub(crate) http_port: HttpPort,
    /// Whether the page of `banyan open` may use the route with its token.
    pub(crate) is_for_library_page: bool,
}

impl Route {
    const fn new(method: &'static str, path: &'static str, summary: Option<&'static str>, answer: Answer) -> Self {
        Self {
            method,
            path,
            summary,
            query: &[],
            body: Body::None,
            answer,
            events: None,
            right: Right::Administer,
            http_port: HttpPort::Closed,
            is_for_library_page: false,
        }
    }

    const fn query(self, query: &'static [(&'static str, &'static str)]) -> Self {
        Self { query, ..self }
    }

    const fn body(self, body: Body) -> Self {
        Self { body, ..self }
    }

    const fn or_events(self, schema: &'static str) -> Self {
        Self { events: Some(schema), ..self }
    }

    const fn needs(self, right: Right) -> Self {
        Self { right, ..self }
    }

    /// Shows the route on the HTTP port. Whoever may read sees it too.
    const fn on_http_port(self) -> Self {
        Self { http_port: HttpPort::Open, right: Right::Read, ..self }
    }

    const fn on_guarded_http_port(self) -> Self {
        Self { http_port: HttpPort::Guarded, ..self }
    }

    /// A view of the library: the HTTP port and the library's page show it, but the socket's group and tokens have no
    /// right to it.
    const fn library_view(self) -> Self {
        Self { http_port: HttpPort::Open, is_for_library_page: true, ..self }
    }

    const fn for_library_page(self) -> Self {
        Self { is_for_library_page: true, ..self }
    }
}

const fn get(path: &'static str, summary: &'static str, answer: Answer) -> Route {
    Route::new("get", path, Some(summary), answer)
}

const fn put(path: &'static str, summary: &'static str, answer: Answer) -> Route {
    Route::new("put", path, Some(summary), answer)
}

const fn post(path: &'static str, summary: &'static str, answer: Answer) -> Route {
    Route::new("post", path, Some(summary), answer)
}

const fn delete(path: &'static str, summary: &'static str, answer: Answer) -> Route {
    Route::new("delete", path, Some(summary), answer)
}

/// A `GET` route that is not part of the documented API.
const fn undescribed(path: &'static str) -> Route {
    Route::new("get", path, None, Answer::Bytes)
}

const WAIT: (&str, &str) =
    ("wait", "respond when this many other nodes have the message; otherwise fail with the error partial");
const RECEIPTS_TIMEOUT: (&str, &str) = ("timeout", "how long to wait for them; the default is 10s");
const LOST: (&str, &str) = (
    "lost",
    "true: send only a synced line, listing the writers that were lost within since and have not returned; a \
     running listener may be missing their messages without having seen a gap",
);

pub(crate) const ROUTES: &[Route] = &[
    get("/v1/status", "The state of this node", View("banyan.status/v1")).on_http_port().for_library_page(),
    get("/v1/peers", "The other nodes in the mesh", View("banyan.peers/v1")).on_http_port().for_library_page(),
    get("/v1/tracks", "The tracks in the mesh", View("banyan.tracks/v1")).on_http_port(),
    get("/v1/tracks/{*track}/tree", "The relay tree of a track", View("banyan.tree/v1")).on_http_port(),
    get("/v1/tracks/{*track}/offload", "How much each node forwards", View("banyan.offload/v1")).on_http_port(),
    get("/v1/tracks/{*track}/lag", "How far each member is behind", View("banyan.lag/v1")).on_http_port(),
    get("/v1/sites", "The sites and the links between them", View("banyan.sites/v1")).on_http_port(),
    get("/v1/tracks/{*track}/sites", "The sites and links of one track", View("banyan.sites/v1")).on_http_port(),
    put(
        "/v1/tracks/{*track}/publish",
        "Publishes the request body as a track, which ends when the body ends",
        View("banyan.published/v1"),
    )
    .query(&[
        ("framing", "how the body is split into objects: bytes, lines or length"),
        (
            "source_framing",
            "the framing that subscribers restore, if it is not that of the body: bytes, lines, length or none",
        ),
        ("mode", "live or reliable; the default is reliable, and live for audio and video"),
        ("integrity", "signed or none"),
        ("object_size", "largest object of bytes framing, in bytes"),
        (
            "receivers",
            "wait for this many nodes with a subscriber, and at the end wait until each has received everything",
        ),
        ("timeout", "how long to wait for the receivers to appear; the default is 30s"),
        ("keep", "retention: how much the members keep for subscribers that reconnect: 10m, 100MB"),
        (
            "reconnect",
            "true: the response begins at once with the header banyan-epoch, which identifies the publication, and \
             the client may resume",
        ),
        (
            "stored",
            "true: like reconnect, but the client has its objects on disk, so it may also resume after its own \
             restart. After the error taken_over, the request header banyan-repeats: EPOCH:ID gives the old epoch \
             and the id of the first object that the new publication repeats",
        ),
        ("resume", "the epoch to continue after the node's restart"),
        ("replay", "with resume, the objects at the beginning of the body that were sent before: FIRST_ID:COUNT"),
        ("age", "with resume, the time since the publication began"),
        (
            "parts",
            "true: for proxies. This request has no body. Its response has the header banyan-upload, and consists of \
             JSON lines: banyan.accepted/v1, then the result or an error. Further requests send the body in parts",
        ),
        (
            "upload",
            "the value of banyan-upload: the body, of at most 1 MiB, is a part of that upload, and the response is \
             banyan.upload/v1. Only offset and end go with it",
        ),
        ("offset", "with upload, the number of bytes before this part"),
        ("end", "with upload, marks the last part: complete, paused or interrupted"),
    ])
    .body(Body::Bytes)
    .needs(Right::Use),
    get(
        "/v1/tracks/{*track}/subscribe",
        "Streams a track as the response body; the trailers banyan-end and banyan-missing report how it ended",
        Answer::Bytes,
    )
    .query(&[
        ("framing", "how objects are delimited: bytes, lines or length; the default is as they were published"),
        ("passive", "true: skip objects instead of holding up the publisher, and do not count as a receiver"),
        ("from", "latest, newest, oldest or an object id"),
        ("timeout", "end when no object has arrived for this long: 5 or 5s, 500ms, 2m"),
    ])
    .on_http_port(),
    get(
        "/v1/tracks/{*track}/follow",
        "Writes the objects of all publications of a track as records, \
         with notices of gaps and positions between them",
        Answer::Bytes,
    )
    .query(&[
        ("from", "latest, newest, oldest or an object id"),
        ("position", "the offset at which an earlier subscriber stopped: EPOCH:ID"),
    ])
    .or_events("banyan.object/v1")
    .on_http_port(),
    post(
        "/v1/tracks/{*track}/follow",
        "Like GET, for a durable subscriber, which the publisher's node remembers by name. \
         The request header banyan-digest: EPOCH:FIRST:NEXT:HASH continues the digest of earlier requests",
        Answer::Bytes,
    )
    .query(&[
        ("from", "latest, newest, oldest or an object id"),
        ("position", "the offset at which an earlier subscriber stopped: EPOCH:ID"),
        ("name", "the durable subscriber's name; the default is the node's name"),
        ("below", "true, and no other parameter: names the tracks below this prefix, and follows those that the body asks for"),
    ])
    .needs(Right::Use),
    post(
        "/v1/tracks/{*track}/pause",
        "Pauses a stored publication, and reports what its durable subscribers are missing",
        View("banyan.lag/v1"),
    )
    .query(&[("epoch", "the publication"), ("objects", "how many objects its publisher has")])
    .needs(Right::Use),
    post(
        "/v1/tracks/{*track}/problem",
        "Reports a problem with a feed's files for as long as the response is being read",
        Answer::Bytes,
    )
    .query(&[
        ("kind", "feed_stuck or log_missing; or feed_mishap or lines_missing, which are answered at once and stay"),
        ("text", "what is wrong"),
        ("remedy", "what to do"),
    ])
    .needs(Right::Use),
    get("/v1/events", "What happens", Events("banyan.event/v1"))
        .query(&[
            ("since", "an event's number, or how long ago: 10m, or all"),
            ("follow", "false: end after the past events"),
        ])
        .on_http_port(),
    get("/v1/peers/{peer}", "The details of a peer", View("banyan.peer_detail/v1")).on_http_port(),
    // Not on the HTTP port, since it sends traffic to the peer.
    get("/v1/peers/{peer}/ping", "Measures a round trip to a peer", View("banyan.ping/v1")),
    get(
        "/v1/wait/{condition}",
        "Responds when a condition is met: ready, peers=N, track=T, receivers=N@T or transfer=NAME",
        View("banyan.waited/v1"),
    )
    .query(&[("timeout", "respond after this time at the latest: 5 or 5s, 500ms, 2m")])
    .needs(Right::Read),
    get("/livez", "Liveness: whether the main loop is running", View("banyan.health/v1")).on_http_port(),
    get("/readyz", "Readiness: whether the node is listening and has enough peers", View("banyan.health/v1"))
        .query(&[("min_peers", "the minimum number of other live peers")])
        .on_http_port(),
    get("/metrics", "Prometheus metrics", Other(metrics::MEDIA_TYPE)).on_http_port(),
    get("/v1/problems", "The node's problems", View("banyan.problems/v1")).on_http_port(),
    delete("/v1/problems/{kind}", "Dismisses the problems of a kind, and lists them", View("banyan.problems/v1"))
        .query(&[("subject", "only the problem with this subject")]),
    get("/v1/doctor", "Runs the node's diagnostic checks, and suggests remedies", View("banyan.checkup/v1")),
    get("/v1/log/lines", "The last lines of the log", View("banyan.log_lines/v1")),
    get("/v1/why/{*what}", "Explains the state of a peer or a track", View("banyan.why/v1")).on_http_port(),
    get("/v1/repairs", "This node's recoveries from a lost parent", View("banyan.repairs/v1")).on_http_port(),
    post("/v1/events", "Broadcasts an event, which each node reports once", View("banyan.told/v1"))
        .body(Json(schema_of::<TellRequest>)),
    put("/v1/capacity", "Changes the number of slots", View("banyan.capacity/v1"))
        .body(Json(schema_of::<CapacityRequest>)),
    post("/v1/tags", "Sets or removes the node's tags", View("banyan.tags/v1")).body(Json(schema_of::<TagsRequest>)),
    post("/v1/join", "Joins a mesh by an invitation, or connects to a node by its address", View("banyan.joined/v1"))
        .body(Json(schema_of::<JoinRequest>)),
    post("/v1/leave", "Leaves the mesh and shuts the node down gracefully", View("banyan.left/v1")),
    post("/v1/forget", "Tells all nodes that peers are gone for good", View("banyan.forgotten/v1"))
        .body(Json(schema_of::<ForgetRequest>)),
    put("/v1/log", "Changes the log filter", View("banyan.log/v1")).body(Json(schema_of::<Log>)),
    get("/v1/config", "The settings, and where each comes from", View("banyan.config/v1")),
    get("/v1/openapi.json", "This document", Other("application/json")).needs(Right::Read),
    get("/v1/keys", "Which mesh keys are accepted", View("banyan.keys/v1")),
    post("/v1/keys", "Adds an accepted key", View("banyan.keys/v1")).body(Json(schema_of::<InstallRequest>)),
    post("/v1/keys/{fingerprint}/use", "Switches to another accepted key", View("banyan.keys/v1")),
    delete(
        "/v1/keys/{fingerprint}",
        "No longer accepts a key, and ends the connections and invitations that depend on it",
        View("banyan.keys/v1"),
    ),
    post("/v1/invitations", "Invites other nodes into the mesh", View("banyan.invitation/v1"))
        .body(Json(schema_of::<InviteRequest>)),
    get("/v1/invitations", "Which invitations of this node can still be used", View("banyan.invitations/v1")),
    delete("/v1/invitations", "Revokes all invitations of this node", View("banyan.invitations/v1")),
    delete("/v1/invitations/{id}", "Revokes an invitation", View("banyan.invitations/v1")),
    post("/v1/open", "Opens the library's web UI for a browser of this machine's user", View("banyan.opened/v1"))
        .body(Json(schema_of::<OpenRequest>)),
    post(
        "/v1/share",
        "Opens the page for sharing a screen to a browser of this machine's user",
        View("banyan.opened/v1"),
    )
    .body(Json(schema_of::<OpenRequest>)),
    get("/live/{*track}.mp4", "Plays a track as fragmented MP4", Other("video/mp4")).on_http_port(),
    get("/live/{*track}.ts", "Plays a track as MPEG-TS", Other("video/mp2t")).on_http_port(),
    get("/live/{*track}.webm", "Plays a track that is WebM or Matroska", Other("video/webm")).on_http_port(),
    get("/live/{*track}.m3u8", "Plays a track by HLS", Other("application/vnd.apple.mpegurl")).on_http_port(),
    get("/segments/{*track}/{file}", "An HLS segment of a track", Other("video/*")).on_http_port(),
    get("/watch", "A page that lists the live streams", Other("text/html")).on_http_port(),
    get("/watch/{*track}", "A page that plays a track", Other("text/html")).on_http_port(),
    post("/v1/topics", "Publishes a batch of messages in order", View("banyan.batch/v1"))
        .query(&[WAIT, RECEIPTS_TIMEOUT])
        .body(Json(schema_of::<BatchRequest>))
        .needs(Right::Use),
    post("/v1/topics/{*topic}", "Writes the body to a topic", View("banyan.written/v1"))
        .query(&[("retain", "true: store it as the retained message"), WAIT, RECEIPTS_TIMEOUT])
        .body(Body::Bytes)
        .needs(Right::Use),
    delete("/v1/topics/{*topic}", "Removes the retained message of a topic", View("banyan.written/v1"))
        .query(&[WAIT, RECEIPTS_TIMEOUT])
        .needs(Right::Use),
    get("/v1/topics", "Subscribes to topics: retained messages, then new messages", Lines("banyan.heard/v1"))
        .query(&[
            ("filter", "topics, with + for one level and a last # (%23) for any number; may be repeated"),
            ("since", "first replay the messages from this long ago: 30s, 10m"),
            ("position", "resume after the server-sent event with this id"),
            ("once", "true: end after the line synced"),
            LOST,
        ])
        .or_events("banyan.heard/v1")
        .needs(Right::Read),
    post(
        "/v1/questions/{*name}",
        "Sends the body as a request to other nodes (scatter-gather); returns a line for each node",
        Lines("banyan.answer/v1"),
    )
    .query(&[
        ("to", "all, a label, label=GLOB, tag:KEY, tag:KEY=VALUE or a peer id; may be repeated"),
        ("timeout", "how long to wait for replies; the default is 5s, and the maximum 1h"),
    ])
    .body(Body::Bytes)
    .needs(Right::Use),
    get("/v1/questions/{*name}", "Receives the requests with this name", Lines("banyan.question/v1")).needs(Right::Use),
    post("/v1/answers/{id}", "Replies to a request with the body", View("banyan.replied/v1"))
        .query(&[("failed", "true: the body says why there is no answer")])
        .body(Body::Bytes)
        .needs(Right::Use),
    get("/v1/status/topics", "Counters of topics and requests", View("banyan.topics/v1")).on_http_port(),
    // A client id is all that another client needs to take over a session.
    get("/v1/status/clients", "The MQTT clients of this node", Other("application/json")).on_guarded_http_port(),
    delete("/v1/clients/{id}", "Ends the session of an MQTT client", Other("application/json")),
    get("/v1/library", "The packages in the mesh", View("banyan.library/v1"))
        .library_view(),
    get("/v1/library/packages/{*package}", "One package", View("banyan.package/v1"))
        .library_view(),
    get("/v1/library/jobs", "The library's jobs", View("banyan.jobs/v1"))
        .library_view(),
    get("/v1/library/jobs/{id}", "One job", View("banyan.job/v1"))
        .library_view(),
    get("/v1/library/jobs/{id}/explain", "Explains what limits the speed of a job", View("banyan.explanation/v1"))
        .library_view(),
    post("/v1/library/jobs/{id}/cancel", "Stops a job", View("banyan.job/v1")).for_library_page(),
    post("/v1/library/get", "Fetches a package", View("banyan.job/v1")).body(START_JOB_BODY).for_library_page(),
    post("/v1/library/install", "Unpacks a package", View("banyan.job/v1")).body(START_JOB_BODY).for_library_page(),
    post("/v1/library/update", "Updates a package to the newest version", View("banyan.job/v1"))
        .body(START_JOB_BODY)
        .for_library_page(),
    post("/v1/library/uninstall", "Removes a package's installed files", View("banyan.job/v1"))
        .body(START_JOB_BODY)
        .for_library_page(),
    post("/v1/library/remove", "Removes a package from the disk", View("banyan.job/v1"))
        .body(START_JOB_BODY)
        .for_library_page(),
    post("/v1/library/verify", "Verifies a package against its hashes", View("banyan.job/v1"))
        .body(START_JOB_BODY)
        .for_library_page(),
    post("/v1/library/push", "Pushes a package to other nodes", View("banyan.job/v1")).body(START_JOB_BODY),
    get("/v1/library/transfers", "The standing transfers, and who lacks each", View("banyan.transfers/v1")),
    get("/v1/library/transfers/{*name}", "One standing transfer, with all its nodes", View("banyan.transfers/v1")),
    post("/v1/library/withdraw", "Ends a standing transfer", View("banyan.transfers/v1"))
        .body(Json(schema_of::<WithdrawRequest>)),
    post("/v1/library/send", "Sends a file or folder that the node can read to other nodes", View("banyan.job/v1"))
        .body(Json(schema_of::<SendRequest>)),
    post("/v1/send", "Sends a file or folder. Only for `banyan send` of the same version", Answer::Bytes)
        .body(Body::Bytes),
    post("/v1/library/roots", "Shares a folder", View("banyan.library/v1")).body(SHARE_BODY).for_library_page(),
    post("/v1/library/make", "Turns a sub-folder of a shared folder into a package", View("banyan.library/v1"))
        .body(ROOT_BODY)
        .for_library_page(),
    delete("/v1/library/roots", "Stops sharing a folder", View("banyan.library/v1")).body(ROOT_BODY).for_library_page(),
    // Routes that only the web pages and players use.
    undescribed("/").on_http_port(),
    undescribed("/page/{file}").on_http_port(),
    undescribed("/live/{*track}.seats").on_http_port(),
    undescribed("/live/{*track}.recordings").on_http_port(),
    undescribed("/recordings").on_http_port(),
    // The track ".", which clients remove from a path.
    undescribed("/segments/{file}").on_http_port(),
    undescribed("/v1/library/recordings/{package}").for_library_page(),
    undescribed("/v1/library/recordings/{package}/index").for_library_page(),
    undescribed("/v1/library/recordings/{package}/bytes").for_library_page(),
];

const START_JOB_BODY: Body = Json(schema_of::<StartRequest>);
const ROOT_BODY: Body = Json(schema_of::<RootRequest>);
const SHARE_BODY: Body = Json(schema_of::<ShareRequest>);

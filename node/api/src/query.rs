//! Parsing the query parameters of requests.

use std::{fmt::Display, str::FromStr, time::Duration};

use axum::{
    extract::{FromRequestParts, Query},
    http::{HeaderMap, HeaderName, Uri, request::Parts},
};
use banyan_gossip::Label;
use banyan_proto::{
    mesh::RECEIVERS_MAX,
    relay::{Integrity, Mode, OBJECT_BYTES_MAX, history::Keep},
};
use banyan_runtime::{FollowFrom, Since, Start};
use banyan_system::text;

use super::{
    error::ApiError,
    framing::Framing,
    uploads::{ENDS, Part},
};

/// The maximum `timeout` that a client may request: one year.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86400);

/// The age of a resumed publication whose client gives none: older than any subscription that waits for a beginning.
const RESUMED_AGE: Duration = TIMEOUT_MAX;
/// The greatest id at which a publication is resumed. It leaves room for all further objects.
const ID_MAX: u64 = 1 << 62;

/// Longest name of a peer or track in a path, in bytes.
const NAME_BYTES_MAX: usize = 512;

/// The query parameters of a publish request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Publish {
    pub(super) framing: Framing,
    /// The framing that the publication carries. It differs from `framing` if the client has split its source itself.
    pub(super) source_framing: Option<Framing>,
    pub(super) mode: Mode,
    /// Whether the body's first bytes may still make the mode live, because the client has named none.
    pub(super) detects_mode: bool,
    pub(super) integrity: Integrity,
    /// The maximum object size for `bytes` framing, if given.
    pub(super) object_bytes: Option<usize>,
    /// The number of receivers to wait for; `timeout` limits that wait.
    pub(super) receivers: Option<usize>,
    pub(super) timeout: Option<Duration>,
    pub(super) keep: Option<Keep>,
    /// Whether the client continues the publication on the next node.
    pub(super) reconnect: bool,
    pub(super) resume: Option<Resume>,
    /// Whether the body comes in [parts](super::uploads).
    pub(super) in_parts: bool,
}

/// The publication that a request continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Resume {
    /// The publication's number.
    pub(super) epoch: u64,
    /// The time since the publication began.
    pub(super) age: Duration,
    /// The objects at the beginning of the body that earlier nodes received: `(first id, count)` of each range, ascending.
    pub(super) ranges: Vec<(u64, u64)>,
}

impl Resume {
    /// The id of the body's first object.
    pub(super) fn first(&self) -> u64 {
        self.ranges.first().map_or(0, |(first, _)| *first)
    }

    /// The id of the first object after the replay.
    pub(super) fn end(&self) -> u64 {
        self.ranges.last().map_or(0, |(first, count)| first + count)
    }
}

/// The query parameters of a subscribe request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Subscribe {
    pub(super) from: Option<Start>,
    /// `None` for the framing of the publication's source.
    pub(super) framing: Option<Framing>,
    /// Whether the subscriber would rather skip objects than hold up a publisher.
    pub(super) is_passive: bool,
    /// Ends the subscription after this long without an object.
    pub(super) timeout: Option<Duration>,
}

/// Parses the arguments of a publication.
pub(super) fn publish(uri: &Uri) -> Result<Publish, ApiError> {
    let mut publish = Publish::default();
    let mut epoch = None;
    let mut ranges = None;
    let mut age = RESUMED_AGE;
    let mut is_stored = false;
    let mut mode = None;
    let mut source_framing = None;
    for (key, value) in pairs(uri)? {
        match key.as_str() {
            "framing" => publish.framing = framing(&value)?,
            "source_framing" if value == "none" => source_framing = Some(None),
            "source_framing" => source_framing = Some(Some(framing(&value)?)),
            "mode" => {
                mode = Some(parse_mode(&value).map_err(|error| invalid_value(error, "mode=live or mode=reliable"))?);
            }
            "integrity" => {
                publish.integrity = parse_integrity(&value)
                    .map_err(|error| invalid_value(error, "integrity=signed or integrity=none"))?;
            }
            "object_size" => {
                publish.object_bytes = Some(
                    parse_object_size(&value)
                        .map_err(|error| invalid_value(error, "object_size=65536, for example"))?,
                );
            }
            "receivers" => {
                publish.receivers = Some(parse_receivers(&value).map_err(|error| invalid_value(error, "receivers=3"))?)
            }
            "timeout" => publish.timeout = Some(timeout_value(&value)?),
            "keep" => publish.keep = Some(parse_keep(&value).map_err(|error| invalid_value(error, "keep=10m"))?),
            "reconnect" => {
                publish.reconnect = value.to_ascii_lowercase().parse().map_err(|_| not_boolean(&key, &value))?
            }
            "stored" => is_stored = value.parse().map_err(|_| not_boolean(&key, &value))?,
            "parts" => publish.in_parts = value.parse().map_err(|_| not_boolean(&key, &value))?,
            "resume" => epoch = Some(typed(&value, "an epoch", "the banyan-epoch of the answer")?),
            "replay" => {
                let wrong = || invalid_value(format!("{} is not a replay", quoted(&value)), "replay=FIRST_ID:COUNT");
                ranges = Some(parse_ranges(&value).ok_or_else(wrong)?);
            }
            "age" => age = parse_timeout(&value).map_err(|error| invalid_value(error, "age=90s"))?,
            _ => {
                let known = "framing, source_framing, mode, integrity, object_size, receivers, timeout, keep, \
                    reconnect, stored, parts, resume, replay and age";
                return Err(unknown_parameter(&key, known));
            }
        }
    }
    publish.source_framing = source_framing.unwrap_or(Some(publish.framing));
    publish.mode = mode.unwrap_or_default();
    // The client of an upload may wait for the publication's beginning before it sends anything.
    publish.detects_mode =
        mode.is_none() && publish.framing == Framing::Bytes && publish.receivers.is_none() && !publish.in_parts;
    publish.resume = match (epoch, ranges) {
        (Some(epoch), Some(ranges)) => Some(Resume { epoch, age, ranges }),
        (None, None) => None,
        _ => {
            return Err(ApiError::bad_argument("resume and replay belong together", "write resume=EPOCH&replay=0:100"));
        }
    };
    if is_stored {
        publish.keep = Some(publish.keep.unwrap_or(Keep::OF_STORE).stored());
    }
    publish.reconnect |= publish.resume.is_some() || is_stored;
    if publish.reconnect {
        check_reconnect(&publish)?;
    }
    Ok(publish)
}

/// Parses the arguments of a request to the route `publish` that only carries a part of a body. `None` for any other request.
pub(super) fn part(uri: &Uri) -> Result<Option<Part>, ApiError> {
    let pairs = pairs(uri)?;
    let Some((_, upload)) = pairs.iter().find(|(key, _)| key == "upload") else { return Ok(None) };
    let (mut offset, mut end) = (None, None);
    for (key, value) in &pairs {
        match key.as_str() {
            "upload" => {}
            "offset" => offset = value.parse().ok(),
            "end" => {
                let wrong =
                    || invalid_value(format!("{} is not an end", quoted(value)), "end=complete, paused or interrupted");
                end = Some(ENDS.into_iter().find(|end| end == value).ok_or_else(wrong)?);
            }
            _ => return Err(unknown_parameter(key, "upload, offset and end")),
        }
    }
    let offset = offset.ok_or_else(|| invalid_value("a part needs its offset in bytes".to_owned(), "offset=0"))?;
    Ok(Some(Part { upload: upload.clone(), offset, end }))
}

fn check_reconnect(publish: &Publish) -> Result<(), ApiError> {
    if publish.framing == Framing::Bytes {
        let message = "with reconnect, a replay must produce the same objects, which bytes framing cannot guarantee";
        return Err(ApiError::bad_argument(message, "write framing=lines or framing=length"));
    }
    if publish.integrity == Integrity::Signed || publish.receivers.is_some() {
        let message = "a publication that is signed, or counts its receivers, cannot be resumed";
        return Err(ApiError::bad_argument(message, "leave out reconnect, or integrity and receivers"));
    }
    Ok(())
}

/// Parses `FIRST:COUNT`, or two such ranges with a comma: a header, and the objects after a gap.
fn parse_ranges(text: &str) -> Option<Vec<(u64, u64)>> {
    let mut ranges = Vec::new();
    let mut end = 0;
    for range in text.splitn(2, ',') {
        let (first, count) = range.split_once(':')?;
        let first: u64 = first.parse().ok()?;
        let count: u64 = count.parse().ok()?;
        if first < end || count == 0 && text.contains(',') {
            return None;
        }
        end = first.checked_add(count).filter(|end| *end <= ID_MAX)?;
        ranges.push((first, count));
    }
    Some(ranges)
}

/// Parses where a durable subscriber begins, and its name if it `may_have_name`. A position overrides `from`.
pub(super) fn follow(uri: &Uri, may_have_name: bool) -> Result<(FollowFrom, Option<Label>), ApiError> {
    let mut name = None;
    let mut from = Start::default();
    let mut position = None;
    for (key, value) in pairs(uri)? {
        match key.as_str() {
            "from" => from = parse_from(&value).map_err(|error| invalid_value(error, "from=latest or from=oldest"))?,
            "position" => position = Some(typed(&value, "a position", "position=EPOCH:ID")?),
            "name" if may_have_name => name = Some(Label::new(&value)?),
            _ => return Err(unknown_parameter(&key, "from and position, and with POST also name")),
        }
    }
    Ok((position.map_or(FollowFrom::Start(from), FollowFrom::Position), name))
}

/// Parses a header, if present.
pub(super) fn header<T: FromStr<Err: Display>>(headers: &HeaderMap, name: &HeaderName) -> Result<Option<T>, ApiError> {
    let Some(value) = headers.get(name) else { return Ok(None) };
    match value.to_str().unwrap_or_default().parse() {
        Ok(value) => Ok(Some(value)),
        Err(error) => Err(ApiError::bad_argument(format!("the header {name} is invalid: {error}"), "leave it out")),
    }
}

/// Parses how much of a track is kept: a time (`10m`) or a size (`100MB`, `64MiB`), with its unit.
pub fn parse_keep(text: &str) -> Result<Keep, String> {
    let wrong = || {
        format!(
            "{} is not a valid retention: give a duration or size with a unit, such as 10m, 2h, 100MB or 64MiB",
            quoted(text)
        )
    };
    if !text.trim_end().ends_with(|last: char| last.is_ascii_alphabetic()) {
        return Err(wrong());
    }
    if let Some(time) = text::duration(text) {
        return if time.as_millis() == 0 || time > TIMEOUT_MAX { Err(wrong()) } else { Ok(Keep::for_time(time)) };
    }
    let mut bytes = text::bytes(text);
    for (unit, factor) in [("kB", 1e3), ("KB", 1e3), ("MB", 1e6), ("GB", 1e9)] {
        if let Some(Ok(number)) = text.trim().strip_suffix(unit).map(|number| number.trim().parse::<f64>()) {
            bytes = (number * factor < 1e18).then_some((number * factor) as u64);
        }
    }
    bytes.filter(|bytes| *bytes > 0).map(Keep::for_bytes).ok_or_else(wrong)
}

/// Parses the arguments of a subscription.
pub(super) fn subscribe(uri: &Uri) -> Result<Subscribe, ApiError> {
    let mut subscribe = Subscribe { from: None, framing: None, is_passive: false, timeout: None };
    for (key, value) in pairs(uri)? {
        match key.as_str() {
            "framing" => subscribe.framing = Some(framing(&value)?),
            "passive" => subscribe.is_passive = value.parse().map_err(|_| not_boolean(&key, &value))?,
            "from" => {
                let wrong = |error| invalid_value(error, "from=latest, from=newest, from=oldest or from=42");
                subscribe.from = Some(parse_from(&value).map_err(wrong)?);
            }
            "timeout" => subscribe.timeout = Some(timeout_value(&value)?),
            _ => return Err(unknown_parameter(&key, "from, framing, passive and timeout")),
        }
    }
    Ok(subscribe)
}

/// Which events to stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Events {
    pub(super) since: Since,
    /// Whether to stream future events too.
    pub(super) follow: bool,
}

/// Parses the parameters of an event stream. A reconnecting client's `Last-Event-ID` header takes precedence over the
/// query.
pub(super) fn events(uri: &Uri, headers: &HeaderMap) -> Result<Events, ApiError> {
    let mut events = Events { since: Since::Now, follow: true };
    for (key, value) in pairs(uri)? {
        match key.as_str() {
            "since" => {
                events.since = parse_since(&value).map_err(|error| invalid_value(error, "since=42 or since=10m"))?
            }
            "follow" => {
                events.follow = value
                    .to_ascii_lowercase()
                    .parse()
                    .map_err(|_| invalid_value(format!("follow is no {}", quoted(&value)), "follow=false"))?;
            }
            _ => return Err(unknown_parameter(&key, "since and follow")),
        }
    }
    let last = headers.get("last-event-id").and_then(|id| id.to_str().ok()).and_then(|id| id.parse().ok());
    events.since = last.map_or(events.since, Since::After);
    Ok(events)
}

/// Parses where an event stream starts: after an event number (`90`), a time ago (`30s`, `10m`, `2h`, `1d`), or `all`.
pub fn parse_since(text: &str) -> Result<Since, String> {
    let wrong = || {
        format!(
            "{} is not a valid start: expected an event's number, a duration such as 30s, 10m, 2h or 1d, or all",
            quoted(text)
        )
    };
    if text == "all" {
        return Ok(Since::Oldest);
    }
    match text.bytes().all(|byte| byte.is_ascii_digit()) {
        true => text.parse().map(Since::After).map_err(|_| wrong()),
        false => text::duration(text).map(Since::Ago).ok_or_else(wrong),
    }
}

/// Parses the parameter `timeout`, if present.
pub(super) fn timeout(uri: &Uri) -> Result<Option<Duration>, ApiError> {
    only(uri, "timeout", timeout_value)
}

/// Parses the parameter `min_peers`, which defaults to 0.
pub(super) fn min_peers(uri: &Uri) -> Result<usize, ApiError> {
    let peers = only(uri, "min_peers", |value| typed(value, "a number of peers", "min_peers=3"))?;
    Ok(peers.unwrap_or(0))
}

/// Parses the parameter `subject`, if present.
pub(super) fn subject(uri: &Uri) -> Result<Option<String>, ApiError> {
    only(uri, "subject", |value| Ok(value.to_owned()))
}

/// Parses a query that may have the parameter `name`, and no other.
fn only<T>(uri: &Uri, name: &str, parse: fn(&str) -> Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    let mut found = None;
    for (key, value) in pairs(uri)? {
        if key != name {
            return Err(unknown_parameter(&key, name));
        }
        found = Some(parse(&value)?);
    }
    Ok(found)
}

/// The values of a query that has all of `keys`, and no others.
pub(super) fn all_of<const N: usize>(uri: &Uri, keys: [&str; N]) -> Result<[String; N], ApiError> {
    let mut values = keys.map(|_| String::new());
    for (key, value) in pairs(uri)? {
        match keys.iter().position(|known| *known == key) {
            Some(index) => values[index] = value,
            None => return Err(unknown_parameter(&key, &keys.join(", "))),
        }
    }
    match values.iter().position(String::is_empty) {
        Some(index) => Err(invalid_value(format!("{} is missing", keys[index]), &keys.join(", "))),
        None => Ok(values),
    }
}

/// Rejects a request that has any query parameter.
pub(super) fn expect_none(uri: &Uri) -> Result<(), ApiError> {
    match pairs(uri)?.first() {
        Some((key, _)) => Err(unknown_parameter(key, "none")),
        None => Ok(()),
    }
}

/// An extractor that rejects a request with any query parameter.
pub(super) struct NoQuery;

impl<S: Sync> FromRequestParts<S> for NoQuery {
    type Rejection = ApiError;

    async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Self, ApiError> {
        expect_none(&request.uri).map(|()| Self)
    }
}

fn pairs(uri: &Uri) -> Result<Vec<(String, String)>, ApiError> {
    let Query(pairs) = Query::try_from_uri(uri)
        .map_err(|_| ApiError::bad_argument("the query cannot be read", "write it as name=value&name=value"))?;
    Ok(pairs)
}

fn framing(value: &str) -> Result<Framing, ApiError> {
    value
        .parse()
        .map_err(|error: super::framing::UnknownFraming| invalid_value(error.to_string(), "framing=lines, for example"))
}

fn timeout_value(value: &str) -> Result<Duration, ApiError> {
    parse_timeout(value).map_err(|error| invalid_value(error, "timeout=5, for five seconds"))
}

/// Parses a `value` that has to be `what`, such as "a position".
fn typed<T: FromStr>(value: &str, what: &str, example: &str) -> Result<T, ApiError> {
    value.parse().map_err(|_| invalid_value(format!("{} is not {what}", quoted(value)), example))
}

fn not_boolean(key: &str, value: &str) -> ApiError {
    invalid_value(format!("{key} is no {}", quoted(value)), &format!("{key}=true"))
}

fn invalid_value(message: String, example: &str) -> ApiError {
    ApiError::bad_argument(message, &format!("write {example}"))
}

pub(super) fn unknown_parameter(key: &str, known: &str) -> ApiError {
    ApiError::bad_argument(format!("unknown argument {}", quoted(key)), &format!("this route takes {known}"))
}

/// Where a subscription starts: `latest`, `newest`, `oldest` or an object id.
pub fn parse_from(text: &str) -> Result<Start, String> {
    match text {
        "latest" => Ok(Start::Latest),
        "newest" => Ok(Start::Newest),
        "oldest" => Ok(Start::Oldest),
        _ => match text.parse() {
            Ok(id) => Ok(Start::Id(id)),
            Err(_) => {
                Err(format!("{} is not a valid start: expected latest, newest, oldest or an object id", quoted(text)))
            }
        },
    }
}

/// `live` or `reliable`.
pub fn parse_mode(text: &str) -> Result<Mode, String> {
    match text {
        "live" => Ok(Mode::Live),
        "reliable" => Ok(Mode::Reliable),
        _ => Err(format!("unknown mode {}: expected live or reliable", quoted(text))),
    }
}

/// `signed` or `none`.
pub fn parse_integrity(text: &str) -> Result<Integrity, String> {
    match text {
        "signed" => Ok(Integrity::Signed),
        "none" => Ok(Integrity::None),
        _ => Err(format!("unknown integrity {}: expected signed or none", quoted(text))),
    }
}

/// A number of bytes from 1 to [`OBJECT_BYTES_MAX`]: `65536`, `64KiB`, `1M`.
pub fn parse_object_size(text: &str) -> Result<usize, String> {
    let size = text::bytes(text).and_then(|size| usize::try_from(size).ok());
    size.filter(|size| (1..=OBJECT_BYTES_MAX).contains(size)).ok_or_else(|| {
        format!(
            "{} is not a valid object size: expected 1 to {OBJECT_BYTES_MAX} bytes, such as 65536 or 64KiB",
            quoted(text)
        )
    })
}

/// Parses a number of receivers, from 1 to `RECEIVERS_MAX`.
pub fn parse_receivers(text: &str) -> Result<usize, String> {
    let count = text.parse().ok().filter(|count| (1..=RECEIVERS_MAX).contains(count));
    count.ok_or_else(|| format!("{} is not a valid number of receivers: expected 1 to {RECEIVERS_MAX}", quoted(text)))
}

/// Parses a positive timeout: `5` (seconds), `10s`, `500ms`, `2m`.
pub fn parse_timeout(text: &str) -> Result<Duration, String> {
    let time = text::duration(text).filter(|time| !time.is_zero() && *time <= TIMEOUT_MAX);
    time.ok_or_else(|| {
        format!(
            "{} is not a valid timeout: expected a duration above 0 and up to a year, such as 5, 10s, 500ms or 2m",
            quoted(text)
        )
    })
}

/// Quotes untrusted text for a message, shortened and on one line.
pub(super) fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(64).collect::<String>())
}

/// Percent-decodes a part of a path.
pub(super) fn decode(raw: &str) -> Result<String, ApiError> {
    text::percent_decode(raw).ok_or_else(|| ApiError::bad_encoding(raw))
}

/// The percent-decoded part of the path that follows the prefix `beginning`.
pub(super) fn name_after(uri: &Uri, beginning: &str) -> Result<String, ApiError> {
    let raw = uri.path().strip_prefix(beginning).ok_or_else(|| ApiError::unknown_route(uri.path()))?;
    let name = decode(raw)?;
    if name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        return Err(ApiError::bad_argument("the name is too long or holds control characters", "write a short name"));
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uri(query: &str) -> Uri {
        format!("/v1/tracks/a/x?{query}").parse().expect("it is a URI")
    }

    #[test]
    fn arguments_have_defaults() {
        let (mode, integrity) = (Mode::Reliable, Integrity::None);
        let source_framing = Some(Framing::Bytes);
        let expected = Publish {
            framing: Framing::Bytes,
            source_framing,
            mode,
            detects_mode: true,
            integrity,
            ..Publish::default()
        };
        assert_eq!(publish(&"/v1/tracks/a/publish".parse().expect("it is a URI")), Ok(expected));
        let expected = Subscribe { from: None, framing: None, is_passive: false, timeout: None };
        assert_eq!(subscribe(&uri("")), Ok(expected));
    }

    #[test]
    fn arguments_are_understood() {
        let (mode, integrity) = (Mode::Reliable, Integrity::Signed);
        let expected = Publish {
            framing: Framing::Lines,
            source_framing: Some(Framing::Lines),
            mode,
            integrity,
            object_bytes: Some(1),
            ..Publish::default()
        };
        assert_eq!(publish(&uri("framing=lines&mode=reliable&integrity=signed&object_size=1")), Ok(expected));
        let expected = Subscribe {
            from: Some(Start::Id(7)),
            framing: Some(Framing::Length),
            is_passive: false,
            timeout: Some(Duration::from_millis(1500)),
        };
        for timeout in ["1.5", "1500ms", "1.5s"] {
            let query = format!("from=7&framing=length&timeout={timeout}");
            assert_eq!(subscribe(&uri(&query)).as_ref(), Ok(&expected), "{timeout}");
        }
        assert_eq!(publish(&uri("object_size=64KiB")).map(|publish| publish.object_bytes), Ok(Some(65536)));
    }

    #[test]
    fn a_small_m_keeps_minutes_and_a_capital_one_bytes() {
        assert_eq!(parse_keep("10m"), Ok(Keep::for_time(Duration::from_secs(600))));
        for (text, bytes) in [("10M", 10 << 20), ("10MiB", 10 << 20), ("10MB", 10_000_000), ("1.5 GB", 1_500_000_000)] {
            assert_eq!(parse_keep(text), Ok(Keep::for_bytes(bytes)), "{text}");
        }
    }

    #[test]
    fn nonsense_is_refused_with_a_hint() {
        let published = [
            "framing=Lines",
            "mode=x",
            "integrity=some",
            "object_size=0",
            "object_size=16777217",
            "object_size=-1",
            "frming=x",
            "receivers=0",
            "receivers=4097",
            "keep=10",
            "keep=0s",
            "keep=-1MB",
            "keep=NaNMB",
            "keep=soon",
            "reconnect=true",
            "reconnect=true&framing=lines&integrity=signed",
            "reconnect=true&framing=lines&receivers=2",
            "framing=lines&resume=7",
            "framing=lines&resume=7&replay=5:2,6:1",
            "framing=lines&resume=7&replay=18446744073709551615:1",
        ];
        let subscribed =
            ["from=yesterday", "from=-1", "timeout=0", "timeout=NaN", "timeout=inf", "timeout=", "mode=live"];
        let errors = published.map(|query| publish(&uri(query)).map(|_| ()).expect_err(query)).into_iter();
        let errors = errors.chain(subscribed.map(|query| subscribe(&uri(query)).map(|_| ()).expect_err(query)));
        for error in errors {
            assert_eq!((error.status.as_u16(), error.view.code.as_str()), (400, "invalid_argument"));
            assert!(error.view.hint.is_some_and(|hint| !hint.is_empty()), "{}", error.view.message);
            assert!(!error.view.message.contains('\n'));
        }
        assert!(expect_none(&uri("x=1")).is_err());
        for query in ["since=yesterday", "since=-1", "since=1w", "since=99999999999999999d", "follow=maybe", "from=1"] {
            let error = events(&uri(query), &HeaderMap::new()).expect_err(query);
            assert_eq!(error.view.code, "invalid_argument", "{query}");
        }
    }

    #[test]
    fn events_start_where_the_client_wants_or_where_it_was() {
        let parsed = |query: &str, last: Option<&'static str>| {
            let headers = last.map(|last| ("last-event-id".parse().expect("a name"), last.parse().expect("a value")));
            events(&uri(query), &headers.into_iter().collect()).expect("it is valid")
        };
        assert_eq!(parsed("", None), Events { since: Since::Now, follow: true });
        assert_eq!(parsed("since=7&follow=false", None), Events { since: Since::After(7), follow: false });
        assert_eq!(parsed("since=2h", None).since, Since::Ago(Duration::from_secs(7_200)));
        assert_eq!(parsed("since=all", None).since, Since::Oldest);
        assert_eq!(parsed("since=2h", Some("9")).since, Since::After(9));
    }
}

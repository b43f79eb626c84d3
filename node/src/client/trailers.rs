//! Maps the HTTP trailers that end a subscription to an exit code.

use banyan_api::subscribe::{BROKEN_TRAILER, END_TRAILER, MISSING_TRAILER, SKIPPED_TRAILER};
use hyper::{HeaderMap, header::HeaderName};

use super::{Exit, Failure, Outcome};

/// How many objects were missing, as the trailers say.
pub(crate) fn missing_objects(trailers: &HeaderMap) -> u64 {
    count(trailers, MISSING_TRAILER)
}

fn count(trailers: &HeaderMap, name: HeaderName) -> u64 {
    trailers.get(name).and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or_default()
}

/// How many objects the subscription has missed at the start of the track, unless that counts as an error.
pub(crate) fn late_start(trailers: &HeaderMap) -> u64 {
    if missing_objects(trailers) == 0 { count(trailers, SKIPPED_TRAILER) } else { 0 }
}

/// The outcome of a subscription according to its trailers.
pub(crate) fn subscription_outcome(trailers: &HeaderMap) -> Outcome {
    let missing = missing_objects(trailers);
    let end = trailers.get(END_TRAILER).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let broken = count(trailers, BROKEN_TRAILER);
    let real = missing.saturating_sub(broken);
    let and_missing = match real {
        0 => String::new(),
        1 => "; an object is missing".to_owned(),
        _ => format!("; {real} objects are missing"),
    };
    let partial = |message: &str, hint: &str| Err(Failure::new(Exit::Partial, format!("{message}{and_missing}"), hint));
    match end {
        "complete" if missing == 0 => Ok(()),
        "complete" if count(trailers, SKIPPED_TRAILER) > 0 => partial(
            "the track began before this subscription, which lacks its beginning",
            "subscribe first; `banyan publish --receivers N` waits for that",
        ),
        "complete" if broken > 0 => partial(
            "a publication of the track broke off before its end",
            "the output has that partial publication, followed by the next one",
        ),
        "complete" => partial(
            "the track is incomplete",
            "a live track skips objects when a link or reader is too slow; publish with --mode reliable to apply \
             backpressure instead",
        ),
        "origin-lost" => {
            let hint = "the output is incomplete; subscribe again when the track is republished";
            Err(Failure::new(Exit::Partial, "the publisher was interrupted or lost before the end of the track", hint))
        }
        "too-slow" => partial("this subscriber held up a reliable track and was cut off", "read faster"),
        "shutdown" => partial("the node shut down before the track ended", "start it again with `banyan run`"),
        "timeout" if missing > 0 => partial("no object arrived in time", "wait longer with --timeout"),
        "timeout" => Err(nothing_came()),
        _ => Err(Failure::incompatible("the node did not say how the track ended")),
    }
}

/// The failure for an expired `--timeout`.
pub(crate) fn nothing_came() -> Failure {
    Failure::new(Exit::Timeout, "no object arrived in time", "is the track being published? see `banyan tracks`")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exit(end: &'static str, missing: u64) -> u8 {
        let end = (END_TRAILER, hyper::header::HeaderValue::from_static(end));
        let trailers = HeaderMap::from_iter([end, (MISSING_TRAILER, missing.into())]);
        subscription_outcome(&trailers).map_or_else(|failure| failure.exit as u8, |()| 0)
    }

    #[test]
    fn exit_code_tells_how_the_track_ended() {
        assert_eq!(exit("complete", 0), 0);
        assert_eq!(exit("complete", 3), 9);
        assert_eq!(exit("origin-lost", 0), 9);
        assert_eq!(exit("too-slow", 0), 9);
        assert_eq!(exit("shutdown", 0), 9);
        assert_eq!(exit("timeout", 0), 6);
        assert_eq!(exit("timeout", 1), 9);
        assert_eq!(subscription_outcome(&HeaderMap::new()).map_err(|failure| failure.exit as u8), Err(1));
    }
}

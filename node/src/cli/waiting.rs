//! The hints that `banyan subscribe` prints while it waits for its first data: nobody publishes the track, or its tree has no
//! place for this node.

use std::time::Duration;

use banyan_gossip::sort;

use crate::{client::Client, views::Track};

/// How long to wait for the first data before printing the hint.
const HINT_DELAY: Duration = Duration::from_secs(1);
/// How much longer to wait before saying that the tree has no place. A tree takes seconds to form, or to widen.
const NO_PLACE_DELAY: Duration = Duration::from_secs(4);
/// Maximum number of names suggested.
const NAMES_MAX: usize = 5;

/// Prints the hints on standard error, unless the future is dropped first.
pub(super) async fn print_hint(client: Client, track: String) {
    tokio::time::sleep(HINT_DELAY).await;
    // Ignore errors: the subscription itself reports any problem with the node.
    if let Ok(tracks) = client.known_tracks().await
        && let Some(text) = hint_text(&track, &tracks.tracks)
    {
        eprintln!("{text}");
        return super::hints::check_track(&client, &track).await;
    }
    tokio::time::sleep(NO_PLACE_DELAY).await;
    if let Ok(tracks) = client.known_tracks().await
        && let Some(known) = tracks.tracks.iter().find(|known| known.track == track && known.state == "live")
        && let Some(here) = &known.here
        && let Some(reason) = here.state.strip_prefix("seeking: ")
    {
        eprintln!("waiting for a place in the tree of {track}: {reason}");
    }
}

/// The text of the hint. `None` if the track is published and merely idle.
fn hint_text(track: &str, known: &[Track]) -> Option<String> {
    let is_live = |known: &&Track| known.state == "live";
    if known.iter().filter(is_live).any(|known| known.track == track) {
        return None;
    }
    let mut near: Vec<(usize, &str)> = known
        .iter()
        .filter(is_live)
        .filter_map(|known| Some((typo_distance(track, &known.track)?, &*known.track)))
        .collect();
    let prefix = format!("{track}/");
    if known.iter().filter(is_live).any(|known| known.track.starts_with(&prefix)) {
        near.push((1, &prefix));
    }
    sort::ascending(&mut near);
    let names: Vec<&str> = near.into_iter().take(NAMES_MAX).map(|(_, name)| name).collect();
    let meant = if names.is_empty() { String::new() } else { format!("; did you mean {}?", names.join(" or ")) };
    Some(format!("waiting for {track}, which nobody publishes yet{meant}"))
}

/// The edit distance between two names. `None` if it is too large for a typo.
fn typo_distance(one: &str, other: &str) -> Option<usize> {
    let (one, other) = (one.to_lowercase(), other.to_lowercase());
    // A missing prefix counts as one edit: "front" for "cam/front".
    let part = |long: &str, short: &str| long.strip_suffix(short).is_some_and(|rest| rest.ends_with('/'));
    if part(&one, &other) || part(&other, &one) {
        return Some(1);
    }
    let edits = strsim::osa_distance(&one, &other);
    (edits <= one.chars().count().max(other.chars().count()) / 4 + 1).then_some(edits)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn track(name: &str, state: &str) -> Track {
        let (track, state) = (name.to_owned(), state.to_owned());
        Track { track, origin: None, epoch: 1, state, members: 1, here: None }
    }

    #[test]
    fn who_waits_for_a_misspelt_track_is_told_those_that_are_published_and_like_it() {
        let known = [track("cam/front", "live"), track("cam/back", "live"), track("cam/fornt", "waiting")];
        let said = |name: &str| hint_text(name, &known);
        assert_eq!(
            said("cam/fornt").as_deref(),
            Some("waiting for cam/fornt, which nobody publishes yet; did you mean cam/front?")
        );
        assert!(said("Cam/Front").is_some_and(|text| text.ends_with("did you mean cam/front?")));
        assert!(said("front").is_some_and(|text| text.ends_with("did you mean cam/front?")));
        assert!(said("cam").is_some_and(|text| text.ends_with("did you mean cam/?")));
        assert!(said("sensors/1").is_some_and(|text| text.ends_with("publishes yet")));
        assert_eq!(said("cam/front"), None);
    }
}

//! Guest invitations: codes that open one *lesson* (a screen share) on ports with a password, and nothing else.
//!
//! An invitation is a random code that belongs to a running share. The sharing node [vouches](vouch) for it: it answers a request
//! with its publication's epoch and a hash of the code. A port that is shown a code asks the track's publisher once, and then
//! admits the code to that one publication. So the nodes need no common secret, nothing is stored, and nothing has to expire.
//!
//! An *epoch* is the number of a publication, which grows when the publisher restarts.

use std::{
    collections::BTreeMap,
    fmt, io,
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_gossip::{PeerId, TrackName};
use banyan_runtime::{
    Node,
    topics::{AskOptions, Target},
};
use banyan_system::{lock, logging, random};
use banyan_topics::Outcome;
use serde::{Deserialize, Serialize};
use tokio::{sync::OnceCell, time::Instant};

/// The letters of a code. They are all on the first keyboard of a phone, and none looks like a digit.
const ALPHABET: &[u8] = b"abcdefghjkmnpqrstuvwxyz";
/// The length of a code: 54 bits.
const LETTERS: usize = 12;
const GROUP_LETTERS: usize = 4;
const HASH_CONTEXT: &str = "banyan 2026 invitation to a lesson";
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// A publisher that has not vouched is not asked again for this long, however many invalid codes arrive.
const ASK_PAUSE: Duration = Duration::from_millis(500);

/// An invitation, written as `kqmt-rtxa-pwde`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Code([u8; LETTERS]);

impl Code {
    /// A new code.
    pub fn draw() -> io::Result<Self> {
        let bytes = random()?;
        let (pairs, _) = bytes.as_chunks::<2>();
        Ok(Self(std::array::from_fn(|at| ALPHABET[usize::from(u16::from_le_bytes(pairs[at])) % ALPHABET.len()])))
    }

    /// Reads a code as somebody has typed it: in any case, with or without its hyphens.
    pub fn parse(text: &str) -> Option<Self> {
        let letters: Vec<u8> = text.to_ascii_lowercase().bytes().filter(|byte| *byte != b'-').collect();
        let letters: [u8; LETTERS] = letters.try_into().ok()?;
        letters.iter().all(|letter| ALPHABET.contains(letter)).then_some(Self(letters))
    }

    fn hash(self) -> [u8; 32] {
        blake3::derive_key(HASH_CONTEXT, &self.0)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups: Vec<_> = self.0.chunks(GROUP_LETTERS).map(String::from_utf8_lossy).collect();
        f.write_str(&groups.join("-"))
    }
}

impl fmt::Debug for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Code(…)")
    }
}

/// What the publisher of a lesson answers.
#[derive(Debug, Serialize, Deserialize)]
struct Voucher {
    epoch: u64,
    hash: [u8; 32],
}

fn request_name(track: &TrackName) -> String {
    format!("banyan/lesson/{track}")
}

/// Tells all who ask that `code` opens the publication `epoch` of `track`, until the future is dropped.
pub(crate) async fn vouch(node: Node, track: TrackName, epoch: u64, code: Code) {
    let mut responder = match node.answer(&request_name(&track)) {
        Ok(responder) => responder,
        Err(error) => {
            return logging::warn!(%track, %error, "the invitation to this lesson opens no port");
        }
    };
    let voucher = serde_json::to_vec(&Voucher { epoch, hash: code.hash() }).expect("it has no maps");
    while let Some(request) = responder.next().await {
        // The requester may have given up.
        let _ = responder.reply(&request, voucher.clone());
    }
}

/// A port's cache of the invitations to running tracks.
#[derive(Debug, Default)]
pub struct Invitations(Mutex<BTreeMap<TrackName, Arc<Inquiry>>>);

/// One request to a publisher. All HTTP requests that come meanwhile wait for the same answer.
#[derive(Debug)]
struct Inquiry {
    epoch: u64,
    begun: Instant,
    hash: OnceCell<Option<blake3::Hash>>,
}

impl Inquiry {
    fn has_failed(&self) -> bool {
        self.hash.get() == Some(&None) && self.begun.elapsed() >= ASK_PAUSE
    }
}

impl Invitations {
    /// The publication of `track` that `code` opens; `None` unless its lesson is running.
    pub async fn check(&self, node: &Node, track: &TrackName, code: Code) -> Option<u64> {
        let mut live = node.known_tracks().await.ok()?.tracks;
        live.retain(|known| known.state == "live");
        let known = live.iter().find(|known| known.track == track.as_str())?;
        let (epoch, origin) = (known.epoch, known.origin.as_ref()?.parse().ok()?);
        let inquiry = {
            let mut inquiries = lock(&self.0);
            inquiries.retain(|track, inquiry| {
                let is_on = live.iter().any(|known| known.track == track.as_str() && known.epoch == inquiry.epoch);
                is_on && !inquiry.has_failed()
            });
            let entry = inquiries.entry(track.clone());
            Arc::clone(
                entry.or_insert_with(|| Arc::new(Inquiry { epoch, begun: Instant::now(), hash: OnceCell::new() })),
            )
        };
        let hash = (*inquiry.hash.get_or_init(|| ask(node, origin, track, epoch)).await)?;
        // Hashes are compared in constant time.
        (hash == code.hash()).then_some(epoch)
    }
}

/// The hash of the code for which `origin` vouches.
async fn ask(node: &Node, origin: PeerId, track: &TrackName, epoch: u64) -> Option<blake3::Hash> {
    let options = AskOptions::default().timeout(ASK_TIMEOUT).to(Target::Peer(origin));
    let mut answers = node.ask_peers(&request_name(track), "", options).await.ok()?;
    let Outcome::Answered(answer) = answers.next().await?.outcome else { return None };
    let voucher: Voucher = serde_json::from_slice(&answer).ok()?;
    (voucher.epoch == epoch).then(|| voucher.hash.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_is_read_however_it_is_typed() {
        let code = Code::draw().expect("there is randomness");
        let text = code.to_string();
        assert_eq!(text.split('-').map(str::len).collect::<Vec<_>>(), [4; 3]);
        for typed in [text.clone(), text.to_uppercase(), text.replace('-', "")] {
            assert_eq!(Code::parse(&typed), Some(code), "{typed}");
        }
        for wrong in ["", &text[1..], &format!("{text}a"), "aaaa-aaaa-aaa1", "aaaa-aaaa-aaä"] {
            assert_eq!(Code::parse(wrong), None, "{wrong}");
        }
        assert_ne!(Code::draw().ok(), Some(code));
    }
}

//! The resume token of a topics listener, sent as the id of its server-sent events.
//!
//! Writers have no common order, and a sequence number for each would make every id as long as the list of writers. So a token
//! is a *time* before which the listener has received everything, plus the last message of each writer that has arrived since. A
//! listener that reconnects reads the logs from that time on, and drops the duplicates.
//!
//! Its text is `TIME`, then `v` if the listener has received the last values, then `_WRITER-EPOCH-NUMBER` for each such writer,
//! then `_WRITER-EPOCH` for each writer whose crash the listener was told of since.
//!
//! A *writer* is a node that publishes messages. Its *epoch* numbers its runs, and grows when it restarts. *Last values* are
//! retained messages.

use std::{collections::BTreeMap, fmt, str::FromStr};

use banyan_gossip::PeerId;
use banyan_topics::MessageId;

/// The token's time trails the clock by one to two times this margin. That is more than a node needs to notice a lost writer.
pub(super) const MARGIN_MS: u64 = 15_000;
/// While a writer is unreachable, the time stands still, but not for so long that the other writers' logs no longer reach back to
/// it.
const WAIT_MS_MAX: u64 = 300_000;
/// Maximum number of writers. A listener reads 256 at a time; beyond this the quietest is forgotten, and may be delivered twice.
const WRITERS_MAX: usize = 512;

/// A listener's position. Times are Unix milliseconds on the clock of its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ResumeToken {
    pub(super) since_ms: u64,
    pub(super) has_values: bool,
    received: BTreeMap<u64, Last>,
    /// For each writer the last epoch whose end was reported as a gap. The number is not used.
    reported_gaps: BTreeMap<u64, Last>,
    /// Since when no writer has been lost or late.
    in_sync_since_ms: Option<u64>,
}

/// The last message of one writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Last {
    epoch: u64,
    number: u64,
    /// When the listener got it; `None` if that was on an earlier connection.
    at_ms: Option<u64>,
}

/// The first 48 bits of a writer's public key.
fn key(writer: &PeerId) -> u64 {
    writer.key_bytes()[..6].iter().fold(0, |key, byte| key << 8 | u64::from(*byte))
}

impl ResumeToken {
    /// The position of a listener that wants the messages from `since_ms` on.
    pub(super) const fn new(since_ms: u64) -> Self {
        Self {
            since_ms,
            has_values: false,
            received: BTreeMap::new(),
            reported_gaps: BTreeMap::new(),
            in_sync_since_ms: None,
        }
    }

    /// Whether the listener has recently received a message of `writer`.
    pub(super) fn knows(&self, writer: &PeerId) -> bool {
        self.received.contains_key(&key(writer))
    }

    /// Whether the listener has received this message, or a later one of its writer.
    pub(super) fn has(&self, id: MessageId) -> bool {
        self.received.get(&key(&id.writer)).is_some_and(|last| (id.epoch, id.number) <= (last.epoch, last.number))
    }

    /// Whether the listener has received the message before this one.
    pub(super) fn reaches(&self, id: MessageId) -> bool {
        self.received
            .get(&key(&id.writer))
            .is_some_and(|last| (id.epoch, id.number) <= (last.epoch, last.number.saturating_add(1)))
    }

    /// Notes that the listener gets a message.
    pub(super) fn record(&mut self, id: MessageId, now_ms: u64) {
        self.received.insert(key(&id.writer), Last { epoch: id.epoch, number: id.number, at_ms: Some(now_ms) });
        if self.received.len() > WRITERS_MAX
            && let Some((&quietest, _)) = self.received.iter().min_by_key(|(_, last)| last.at_ms)
        {
            self.received.remove(&quietest);
        }
    }

    /// Whether the listener has received a message of this epoch, or of a later one.
    pub(super) fn has_read(&self, writer: &PeerId, epoch: u64) -> bool {
        self.received.get(&key(writer)).is_some_and(|last| epoch <= last.epoch)
    }

    /// Whether the listener was told of the gap at the end of this epoch.
    pub(super) fn has_reported_gap(&self, writer: &PeerId, epoch: u64) -> bool {
        self.reported_gaps.get(&key(writer)).is_some_and(|last| epoch <= last.epoch)
    }

    /// Notes that the listener gets the gap at the end of an epoch. Beyond the limit of writers it may get that twice.
    pub(super) fn record_gap(&mut self, writer: &PeerId, epoch: u64, now_ms: u64) {
        if self.reported_gaps.len() < WRITERS_MAX && !self.has_reported_gap(writer, epoch) {
            self.reported_gaps.insert(key(writer), Last { epoch, number: 0, at_ms: Some(now_ms) });
        }
    }

    /// Advances the time, for a listener that has received all that has arrived. `is_in_sync` means that no writer is
    /// lost or late.
    pub(super) fn advance(&mut self, now_ms: u64, is_in_sync: bool) {
        match self.in_sync_since_ms {
            _ if !is_in_sync => self.in_sync_since_ms = None,
            Some(since_ms) if now_ms < since_ms + MARGIN_MS => {}
            since_ms => {
                self.since_ms = since_ms.unwrap_or(self.since_ms);
                self.in_sync_since_ms = Some(now_ms);
            }
        }
        self.since_ms = self.since_ms.max(now_ms.saturating_sub(WAIT_MS_MAX));
        // A writer finds the time in its log only as exactly as the nodes know each other's clocks, hence the margin.
        let since_ms = self.since_ms;
        for writers in [&mut self.received, &mut self.reported_gaps] {
            writers.retain(|_, last| *last.at_ms.get_or_insert(now_ms) + MARGIN_MS > since_ms);
        }
    }
}

impl fmt::Display for ResumeToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.since_ms, if self.has_values { "v" } else { "" })?;
        for (writer, last) in &self.received {
            write!(f, "_{writer:x}-{:x}-{:x}", last.epoch, last.number)?;
        }
        for (writer, last) in &self.reported_gaps {
            write!(f, "_{writer:x}-{:x}", last.epoch)?;
        }
        Ok(())
    }
}

impl FromStr for ResumeToken {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut parts = text.split('_');
        let time = parts.next().ok_or(())?;
        let mut token = Self::new(time.strip_suffix('v').unwrap_or(time).parse().map_err(drop)?);
        token.has_values = time.ends_with('v');
        for part in parts {
            let numbers: Vec<_> = part.splitn(3, '-').map(|number| u64::from_str_radix(number, 16)).collect();
            match numbers[..] {
                [Ok(writer), Ok(epoch), Ok(number)] => {
                    token.received.insert(writer, Last { epoch, number, at_ms: None })
                }
                [Ok(writer), Ok(epoch)] => token.reported_gaps.insert(writer, Last { epoch, number: 0, at_ms: None }),
                _ => return Err(()),
            };
        }
        if token.received.len().max(token.reported_gaps.len()) > WRITERS_MAX { Err(()) } else { Ok(token) }
    }
}

#[cfg(test)]
mod tests {
    use banyan_topics::{Draft, Message, Topic};

    use super::*;

    fn id(writer: u8, number: u64) -> MessageId {
        let mut id = Message::unlogged(Draft::new(Topic::new("a").expect("valid"), "".into())).id();
        (id.writer, id.number) = (PeerId::from_key_bytes([writer; 32]), number);
        id
    }

    #[test]
    fn a_listener_that_comes_back_gets_exactly_what_it_has_not_had() {
        for seed in banyan_testkit::fresh_seeds(1) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut token = ResumeToken::new(0);
            // Each message with its time, and whether the listener has had it. Writer 0 is cut off now and then.
            let mut written: Vec<(MessageId, u64, bool)> = Vec::new();
            let mut cut = 0..0;
            for second in 0..600 {
                let now_ms = second * 1000;
                if second >= cut.end && rng.u8(..60) == 0 {
                    cut = second..second + rng.u64(..100);
                }
                written.push((id(rng.u8(..20), second), now_ms, false));
                for (message, _, has) in &mut written {
                    let is_cut_off = cut.contains(&second) && key(&message.writer) == 0;
                    if !*has && !is_cut_off {
                        token.record(*message, now_ms);
                        *has = true;
                    }
                }
                // A cut is noticed 5 s late.
                token.advance(now_ms, !cut.contains(&second) || second < cut.start + 5);
                let back: ResumeToken = token.to_string().parse().expect("it is read back");
                for (message, at_ms, has) in &written {
                    assert_eq!(*at_ms >= back.since_ms && !back.has(*message), !has, "seed {seed}, second {second}");
                }
            }
            for second in 600..700 {
                token.advance(second * 1000, true);
            }
            assert!(token.received.is_empty() && token.since_ms > 600_000, "seed {seed}: {token}");
        }
    }

    #[test]
    fn other_texts_are_no_tokens() {
        let crowd: String = (0..=WRITERS_MAX).map(|writer| format!("_{writer:x}-1-1")).collect();
        for text in ["", "v", "7:3", "7_", "7_a", "7_a-b-c-d", "7vv", &format!("7{crowd}")] {
            assert_eq!(text.parse::<ResumeToken>(), Err(()), "{text}");
        }
    }
}

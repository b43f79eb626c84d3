//! Looks for a standing queue at this node's link, by empty probes to other peers than the children that are held up.
//!
//! Such a queue delays every echo. The test takes three samples and a few packets, where a packet train takes half a second of
//! a slow link. A link whose buffer holds only a few packets shows no queue.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::{Context, train::TRAIN_NONCE_BIT};
use crate::mesh::{Control, Link, message::Probe};

/// The rounds of a test, one for each traffic sample. A key frame fills a link for a shorter time.
const ROUNDS: usize = 3;
/// The peers that are asked in a round. One of them may have a queue of its own.
const PEERS: usize = 2;
/// An echo that takes this much longer than on an idle link has met a queue. A busy processor delays it less.
const QUEUED: Duration = Duration::from_millis(8);
/// How long a finding holds. No other test begins meanwhile.
const HOLDS_FOR: Duration = Duration::from_millis(600);

/// The running test, or the finding of the last one.
#[derive(Debug, Default)]
pub(super) struct Echoes {
    rounds: Vec<Round>,
    /// Whether the last test has found a queue, and until when that holds.
    finding: Option<(bool, Instant)>,
}

#[derive(Debug)]
struct Round {
    nonce: u64,
    sent: Instant,
    /// The peers that have answered, each with whether its echo has met a queue.
    answers: Vec<(PeerId, bool)>,
}

impl Echoes {
    pub(super) fn show_queue(&self, now: Instant) -> bool {
        self.finding.is_some_and(|(has_queue, until)| has_queue && now < until)
    }

    /// Called for each traffic sample, with the children that are `held_up`. Returns the probes to send.
    pub(super) fn step(&mut self, now: Instant, cx: &mut Context<'_>, held_up: &[PeerId]) -> Vec<(PeerId, Control)> {
        if self.rounds.len() == ROUNDS {
            self.finding = Some((self.have_all_queued(), now + HOLDS_FOR));
        }
        if held_up.is_empty() || self.finding.is_some_and(|(_, until)| now < until) {
            self.rounds.clear();
            return Vec::new();
        }
        let others: Vec<PeerId> =
            cx.linked().filter(|peer| !held_up.contains(peer) && !cx.paths.seems_far(peer)).collect();
        let nonce = TRAIN_NONCE_BIT | cx.rng.u64(..);
        self.rounds.push(Round { nonce, sent: now, answers: Vec::new() });
        let peers = cx.rng.choose_multiple(others, PEERS).into_iter();
        peers.map(|peer| (peer, Control::Probe(Probe { nonce, reach: false, padding: Vec::new() }))).collect()
    }

    pub(super) fn on_answer(&mut self, now: Instant, cx: &Context<'_>, from: PeerId, nonce: u64) {
        let idle_rtt = cx.links.link(&from).and_then(Link::least_rtt).unwrap_or_default();
        self.note_answer(now, from, nonce, idle_rtt);
    }

    fn note_answer(&mut self, now: Instant, from: PeerId, nonce: u64, idle_rtt: Duration) {
        if let Some(round) = self.rounds.iter_mut().find(|round| round.nonce == nonce)
            && round.answers.iter().all(|(peer, _)| *peer != from)
        {
            round.answers.push((from, now >= round.sent + idle_rtt + QUEUED));
        }
    }

    fn have_all_queued(&self) -> bool {
        let mut answers = self.rounds.iter().flat_map(|round| &round.answers);
        // Without answers, the peers or this node may stand still.
        answers.clone().count() > 1 && answers.all(|(_, has_queued)| *has_queued)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::tests::peer, *};

    /// Whether there is a queue if, in each round, the peers answer after so many milliseconds.
    fn has_queue(rounds: [[Option<u64>; PEERS]; ROUNDS]) -> bool {
        let sent = Instant::now();
        let mut echoes = Echoes::default();
        for (nonce, answers) in (0..).zip(rounds) {
            echoes.rounds.push(Round { nonce, sent, answers: Vec::new() });
            for (from, ms) in (0..).zip(answers) {
                if let Some(ms) = ms {
                    echoes.note_answer(sent + Duration::from_millis(ms), peer(from), nonce, Duration::from_millis(1));
                }
            }
        }
        echoes.have_all_queued()
    }

    #[test]
    fn only_a_queue_that_delays_every_echo_is_at_this_link() {
        let [quick, slow] = [Some(1), Some(30)];
        assert!(has_queue([[slow; 2], [slow, None], [None; 2]]));
        assert!(!has_queue([[slow; 2], [slow; 2], [quick; 2]]), "a key frame");
        assert!(!has_queue([[slow, quick]; 3]), "a queue at one of the peers");
        assert!(!has_queue([[None; 2]; 3]), "a process that stands still");
    }
}

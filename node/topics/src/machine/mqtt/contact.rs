//! What an MQTT broker remembers of its contact with each peer, and of each stream to one. A [barrier](super::barrier) asks the
//! peer to confirm that it has sent all its retained values.

use crate::Micros;

/// The history of this node's contact with one peer. It is forgotten with the peer.
#[derive(Debug, Default)]
pub(crate) struct Contact {
    /// Whether the peer's timestamps have agreed with this node's clock.
    pub(super) clock_agrees: bool,
    /// When the first of its stamps came that have not, up to the last.
    pub(super) disagrees_since: Option<Micros>,
    /// Whether the peer was taken for dead, or this node was stalled, since the peer last answered a new stream or a barrier.
    pub(super) was_absent: bool,
    /// When the last barrier was sent that the peer has answered.
    pub(super) confirmed: Option<Micros>,
    /// When this node's stream to the peer last ended.
    pub(super) disconnected: Micros,
    /// When bytes had last come on that stream.
    pub(super) heard: Option<Micros>,
    /// When the peer's stream to this node last ended.
    pub(super) unserved: Option<Micros>,
    /// When the peer has come into reach, or the last stream has ended on which it had sent all its retained values.
    pub(super) unlisted_since: Micros,
}

/// How far a peer has sent its retained values on one stream.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// An unanswered barrier: when it was sent, and whether the peer had been asked for all retained values.
    pub(super) barrier: Option<(Micros, bool)>,
    /// Whether the peer has sent a broker all its retained values.
    pub(super) has_listed: bool,
}

impl Contact {
    /// Records that the peer is taken for dead, or that this node was stalled.
    pub(crate) const fn note_absent(&mut self) {
        self.was_absent = true;
    }

    /// Records that the peer's retained values are to be listed anew.
    pub(crate) const fn note_unlisted(&mut self, now: Micros) {
        self.unlisted_since = now;
    }
}

//! The order of a client's connections and wills.
//!
//! Retained values are last-writer-wins registers, ordered by their timestamps, or *stamps*. Each connection of an MQTT client
//! *claims* the client's record (the retained message that tells all brokers where the client is) with a stamp that is a multiple
//! of [`STAMP_STEP`]. Everything that is later written about that connection is stamped just above its claim. So it loses to the
//! next connection, whichever node writes it and when.

use crate::{STAMP_STEP, Topic};

/// The claim to which `stamp` belongs.
#[must_use]
pub const fn claim_of(stamp: u64) -> u64 {
    stamp - stamp % STAMP_STEP
}

/// The states of a client's record during one claim. A later state wins over an earlier one, so what the client's own server
/// writes wins over what other nodes presume. The number is the distance of the record's stamp from the claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordState {
    /// The client is connected, or its will is still to be published.
    Open = 0,
    /// Another node has lost the client's server, and presumes that the connection has ended.
    PresumedClosed = 1,
    /// The client's server has restarted without the session.
    PresumedEnded = 2,
    /// The connection has ended, and no will is left to publish.
    Closed = 4,
    /// A node has taken the session over without a connection of the client.
    Adopted = 5,
    /// The session has ended.
    Ended = 6,
}

impl RecordState {
    /// The state of a client's record that has `stamp`.
    #[must_use]
    pub const fn of(stamp: u64) -> Self {
        match stamp % STAMP_STEP {
            0 => Self::Open,
            1 => Self::PresumedClosed,
            2 | 3 => Self::PresumedEnded,
            4 => Self::Closed,
            5 => Self::Adopted,
            _ => Self::Ended,
        }
    }

    /// The stamp of a record in this state during `claim`.
    #[must_use]
    pub const fn stamp(self, claim: u64) -> u64 {
        claim.saturating_add(self as u64)
    }

    /// Whether the record was closed by a node that has not seen the connection end.
    #[must_use]
    pub const fn is_presumed(self) -> bool {
        matches!(self, Self::PresumedClosed | Self::PresumedEnded)
    }
}

/// Marks a message as the will of an MQTT connection, or as the retraction of that will.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Will {
    /// The topic of the client's record.
    pub record: Topic,
    /// The claim of the connection.
    pub claim: u64,
    /// What the writer knows about the connection.
    pub kind: WillKind,
}

/// What the writer of a [`Will`] knows about the connection. The number is its encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WillKind {
    /// The client's server has seen the connection end.
    Confirmed = 0,
    /// Another node has lost the client's server, and presumes that the connection has ended.
    Presumed = 1,
    /// A presumed will was wrong. The message repeats what the topic had before, to undo that will.
    Retraction = 2,
}

impl WillKind {
    /// The stamp with which a retained message of this kind replaces a value that has `stamp`. A confirmed will wins over
    /// a presumed one and its retraction, and all lose to the next ordinary write.
    #[must_use]
    pub const fn stamp_above(self, stamp: u64) -> u64 {
        stamp.saturating_add(match self {
            Self::Confirmed => STAMP_STEP / 2,
            Self::Presumed | Self::Retraction => 1,
        })
    }
}

impl Will {
    pub(crate) fn is_presumed(&self) -> bool {
        self.kind == WillKind::Presumed
    }

    pub(crate) fn is_retraction(&self) -> bool {
        self.kind == WillKind::Retraction
    }
}

//! Fields of messages that carry a second meaning, because released nodes must understand them.
//!
//! The rest of the crate sees the types of this module, and never tests for the special values.

use banyan_gossip::PeerId;

use crate::{LinkSettings, Load, Message};

/// The meaning of a [`Message::Shed`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Dismissal {
    /// The child must find another parent, and asks these peers first.
    Shed(Vec<PeerId>),
    /// The child moves into the site of this peer if it finds a place there. On the wire the list names the peer and then
    /// the sender.
    Redirect(PeerId),
}

impl Dismissal {
    pub(crate) fn decode(sender: PeerId, try_instead: Vec<PeerId>) -> Self {
        match try_instead[..] {
            [to, last] if last == sender => Self::Redirect(to),
            _ => Self::Shed(try_instead),
        }
    }

    pub(crate) fn encode(self, sender: PeerId) -> Message {
        match self {
            Self::Shed(try_instead) => Message::Shed { try_instead },
            Self::Redirect(to) => Message::Shed { try_instead: vec![to, sender] },
        }
    }
}

/// The meaning of [`Load::children_max`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChildLimit {
    /// The track is paced: the uplink alone limits a node's children.
    None,
    /// The track is unpaced, and every node feeds at most so many children.
    Everywhere(u16),
    /// The recipient may not relay, because its own link is too slow. On the wire this is a limit of 0.
    Banned,
}

impl ChildLimit {
    pub(crate) const fn decode(load: &Load) -> Self {
        match load.children_max {
            None => Self::None,
            Some(0) => Self::Banned,
            Some(most) => Self::Everywhere(most),
        }
    }

    pub(crate) const fn encode(self) -> Option<u16> {
        match self {
            Self::None => None,
            Self::Banned => Some(0),
            Self::Everywhere(most) => Some(most),
        }
    }
}

impl LinkSettings {
    /// Whether each of the parent's pulses is valid until the next (a *lease*), rather than repeated periodically. On the
    /// wire this is a heartbeat interval of 0.
    pub(crate) const fn leases(&self) -> bool {
        self.heartbeat_ms == 0
    }

    /// These settings for a child that gets leases, or periodic pulses.
    pub(crate) fn with_leases(self, leases: bool) -> Self {
        let heartbeat_ms = if leases { 0 } else { self.heartbeat_ms.max(1) };
        Self { heartbeat_ms, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn peer(index: u8) -> PeerId {
        PeerId::from_key_bytes([index; 32])
    }

    #[test]
    fn only_a_list_of_one_peer_and_the_sender_is_a_redirect() {
        let sender = peer(1);
        assert_eq!(Dismissal::Redirect(peer(2)).encode(sender), Message::Shed { try_instead: vec![peer(2), sender] });
        assert_eq!(Dismissal::decode(sender, vec![peer(2), sender]), Dismissal::Redirect(peer(2)));
        for named in [vec![], vec![sender], vec![sender, peer(2)], vec![peer(2), peer(3), sender]] {
            assert_eq!(Dismissal::decode(sender, named.clone()), Dismissal::Shed(named));
        }
    }
}

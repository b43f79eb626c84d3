//! The outgoing control frames of the stream multiplexer: open, close, and flow-control credit (grants).

use super::{
    CloseBehavior, Reliability, StreamId,
    frame::{Channel, Frame},
    link::{Key, Link},
};

/// A pending control frame. It is encoded only when it is sent, so its values are current. Each kind is queued at most
/// once for a stream.
#[derive(Debug, Clone, Copy)]
pub(super) enum Control {
    Open(Key),
    Grant(Key),
    Blocked(Key),
    Close(StreamId, CloseBehavior),
    Closed(StreamId),
    Refuse(Channel),
}

impl Link {
    /// Builds the frame for `control`. `None` if it has become obsolete.
    pub(super) fn control_frame(&mut self, control: Control) -> Option<Frame> {
        match control {
            Control::Open(key) => {
                let stream = self.get(key).filter(|stream| self.ids.get(&stream.id) == Some(&key))?;
                let config = stream.tx.config;
                Some(Frame::Open {
                    channel: key.channel(),
                    id: stream.id,
                    reliable: config.reliability == Reliability::Reliable,
                    window: config.window,
                    window_max: config.window_max,
                })
            }
            Control::Grant(key) => self.get_mut(key)?.rx.as_mut().map(super::stream::Rx::grant),
            Control::Blocked(key) => {
                let wanted = self.get_mut(key)?.tx.take_blocked_offset()?;
                Some(Frame::Blocked { channel: key.channel(), wanted })
            }
            Control::Close(id, behavior) => Some(Frame::Close { id, drop: behavior == CloseBehavior::DropAndClose }),
            Control::Closed(id) => Some(Frame::Closed { id }),
            Control::Refuse(channel) => Some(Frame::Refuse { channel }),
        }
    }

    /// Queues a `Blocked` frame if a message lacks credit and the receiver was not told yet.
    pub(super) fn queue_blocked(&mut self, key: Key) {
        if self.get_mut(key).is_some_and(|stream| stream.tx.mark_blocked_queued()) {
            self.control.push_back(Control::Blocked(key));
        }
    }

    /// Grants credit after a read, or because the sender is blocked.
    pub(super) fn update_window(&mut self, key: Key) {
        let pool = self.pool;
        let Some(rx) = self.get_mut(key).and_then(|stream| stream.rx.as_mut()) else { return };
        let growth = if rx.is_empty() { rx.window.wants_growth().min(pool) } else { 0 };
        if growth > 0 {
            rx.window.grow(growth);
        }
        let grants = !rx.grant_queued && (growth > 0 || rx.window.grant_due());
        rx.grant_queued |= grants;
        self.pool -= growth;
        if grants {
            self.control.push_back(Control::Grant(key));
        }
    }
}

//! Flow control by byte credit. A grant states the total on-wire bytes that the sender may send over the stream's lifetime.
//! So a repeated, late or lost grant does no harm.

/// A sender's credit.
#[derive(Debug)]
pub(super) struct SendCredit {
    /// Total bytes of all messages accepted for sending.
    taken: u64,
    /// The total bytes that may be sent over the stream's life.
    limit: u64,
    /// The maximum window. A correct receiver never grants a limit that exceeds the bytes sent by more than this.
    window_max: u64,
}

impl SendCredit {
    pub(super) fn new(initial: u32, window_max: u32) -> Self {
        Self { taken: 0, limit: initial.into(), window_max: window_max.into() }
    }

    pub(super) const fn left(&self) -> u64 {
        self.limit - self.taken
    }

    /// The stream offset after a further message of `bytes`.
    pub(super) const fn offset_after(&self, bytes: u64) -> u64 {
        self.taken.saturating_add(bytes)
    }

    /// Consumes credit for a message. Returns `false`, and changes nothing, if there is not enough.
    pub(super) const fn take(&mut self, bytes: u64) -> bool {
        if bytes > self.left() {
            return false;
        }
        self.taken += bytes;
        true
    }

    /// Applies a grant. Returns whether the limit rose. Stale grants and implausibly large ones are ignored.
    pub(super) const fn grant(&mut self, limit: u64) -> bool {
        if limit <= self.limit || limit - self.taken > self.window_max {
            return false;
        }
        self.limit = limit;
        true
    }
}

/// A receiver's window: the bytes granted, received and read.
#[derive(Debug)]
pub(super) struct ReceiveWindow {
    base: u64,
    window: u64,
    window_max: u64,
    received: u64,
    read: u64,
    /// The limit last granted to the sender.
    limit: u64,
    /// The offset that the blocked sender wants to reach.
    wanted: Option<u64>,
}

impl ReceiveWindow {
    pub(super) fn new(initial: u32, window_max: u32) -> Self {
        let window = initial.into();
        Self { base: window, window, window_max: window_max.into(), received: 0, read: 0, limit: window, wanted: None }
    }

    pub(super) const fn window(&self) -> u64 {
        self.window
    }

    /// The growth of the window beyond its first size.
    pub(super) const fn grown(&self) -> u64 {
        self.window - self.base
    }

    /// Counts received bytes. Returns `false` if they exceed the granted limit.
    #[must_use]
    pub(super) const fn receive(&mut self, bytes: u64) -> bool {
        self.received += bytes;
        self.wanted = None;
        self.received <= self.limit
    }

    /// Counts bytes that the application has read, or that were discarded.
    pub(super) const fn consume(&mut self, bytes: u64) {
        self.read += bytes;
        debug_assert!(self.read <= self.received, "what is read has come before");
    }

    /// Records that the sender is blocked and wants to reach the offset `wanted`.
    pub(super) const fn on_blocked(&mut self, wanted: u64) {
        self.wanted = Some(wanted);
    }

    /// The bytes by which to grow the window. It grows if the sender is blocked although the reader has read
    /// everything.
    pub(super) fn wants_growth(&self) -> u64 {
        let Some(wanted) = self.wanted else { return 0 };
        let next = (2 * self.window).max(wanted.saturating_sub(self.read)).min(self.window_max);
        next.saturating_sub(self.window)
    }

    pub(super) const fn grow(&mut self, bytes: u64) {
        self.window += bytes;
        self.wanted = None;
    }

    /// Whether to send a grant: half the window was read since the last grant, or a grant would unblock the sender.
    pub(super) fn grant_due(&self) -> bool {
        let next = self.read + self.window;
        let frees = self.wanted.is_some_and(|wanted| wanted > self.limit && wanted <= next);
        frees || 2 * (next - self.limit) >= self.window
    }

    /// The limit to grant now.
    pub(super) const fn grant(&mut self) -> u64 {
        self.limit = self.read + self.window;
        self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_repeated_and_hostile_grants_mint_nothing() {
        let mut credit = SendCredit::new(100, 200);
        assert!(credit.take(60) && !credit.take(41));
        for mint in [0, 99, 100, 261, u64::MAX] {
            assert!(!credit.grant(mint), "{mint}");
            assert_eq!(credit.left(), 40);
        }
        assert!(credit.grant(160) && !credit.grant(160) && !credit.grant(130));
        assert_eq!(credit.left(), 100);
    }

    #[test]
    fn a_lost_grant_heals_with_the_next() {
        let (mut credit, mut window) = (SendCredit::new(100, 100), ReceiveWindow::new(100, 100));
        for _ in 0..5 {
            assert!(credit.take(50) && window.receive(50));
            window.consume(50);
            assert!(window.grant_due());
            let lost = window.grant();
            assert!(credit.take(50) && window.receive(50));
            window.consume(50);
            let next = window.grant();
            assert!(next > lost && credit.grant(next));
            assert_eq!(credit.left(), 100);
        }
    }

    #[test]
    fn a_window_grows_only_for_a_reader_that_keeps_up() {
        let mut window = ReceiveWindow::new(100, 350);
        assert!(window.receive(100));
        window.on_blocked(150);
        assert_eq!(window.wants_growth(), 100);
        window.consume(60);
        window.grant();
        assert!(window.receive(10));
        assert_eq!(window.wants_growth(), 0, "there was something to read all the time");
        window.on_blocked(1_000);
        assert_eq!(window.wants_growth(), 250, "up to the bound");
    }

    #[test]
    fn a_stopped_sender_need_not_wait_for_half_a_window() {
        let mut window = ReceiveWindow::new(100, 100);
        assert!(window.receive(40));
        window.consume(40);
        assert!(!window.grant_due());
        window.on_blocked(120);
        assert!(window.grant_due());
        assert_eq!(window.grant(), 140);
        assert!(!window.grant_due());
    }

    #[test]
    fn more_than_was_granted_is_noticed() {
        let mut window = ReceiveWindow::new(100, 100);
        assert!(window.receive(100));
        assert!(!window.receive(1));
    }
}

//! The keepalive of a connection: a ping after silence, and the end of the connection if nothing follows.
//!
//! A stateful firewall or NAT forgets an idle connection, and then mostly drops its packets without a reset. The pings
//! keep its entry fresh, and the timeout finds a connection that it has lost anyway. TCP's own keepalive would not pass
//! a proxy, and does not run while data is unacknowledged. Every version of Yamux answers pings, so one end suffices.

use std::time::{Duration, Instant};

/// The periods of a keepalive.
#[derive(Debug, Clone, Copy)]
pub(super) struct Periods {
    /// The silence after which a ping is sent.
    pub(super) idle: Duration,
    /// The time after that ping within which any byte must arrive.
    pub(super) answer: Duration,
}

/// On a slow uplink a ping waits behind data. The receiver of that data pings every 10 s, so the sum of both periods must
/// be longer. It must also be shorter than the 30 s for which a reliable track waits for a subscriber.
pub(super) const PERIODS: Periods = Periods { idle: Duration::from_secs(5), answer: Duration::from_secs(10) };

/// The next action of a keepalive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Nothing is due before this time.
    Wait(Instant),
    /// Send a ping.
    Ping,
    /// The connection is dead.
    Close,
}

/// The keepalive of one connection.
#[derive(Debug)]
pub(super) struct Keepalive {
    periods: Periods,
    heard: Instant,
    /// The time of the ping since which nothing has arrived.
    pinged: Option<Instant>,
}

impl Keepalive {
    pub(super) const fn new(now: Instant, periods: Periods) -> Self {
        Self { periods, heard: now, pinged: None }
    }

    /// Records that bytes have arrived.
    pub(super) const fn hear(&mut self, now: Instant) {
        self.heard = now;
        self.pinged = None;
    }

    /// The next action. The timeout counts from the ping, so a process that was suspended first asks its peer.
    pub(super) fn poll(&mut self, now: Instant) -> Step {
        let Periods { idle, answer } = self.periods;
        match self.pinged {
            Some(pinged) if now >= pinged + answer => Step::Close,
            // If the answer arrives, the next ping is due before the timeout.
            Some(pinged) => Step::Wait((pinged + answer).min(now + idle)),
            None if now < self.heard + idle => Step::Wait(self.heard + idle),
            None => {
                self.pinged = Some(now);
                Step::Ping
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time and the kind of the next action, if nothing arrives from `now` on.
    fn next(keepalive: &mut Keepalive, mut now: Instant) -> (Instant, Step) {
        loop {
            match keepalive.poll(now) {
                Step::Wait(until) => now = until,
                step => return (now, step),
            }
        }
    }

    #[test]
    fn only_silence_costs_a_ping_and_only_an_unanswered_ping_ends_the_connection() {
        let start = Instant::now();
        let mut keepalive = Keepalive::new(start, PERIODS);
        let busy_until = start + PERIODS.idle / 2;
        keepalive.hear(busy_until);
        let pinged = busy_until + PERIODS.idle;
        assert_eq!(next(&mut keepalive, busy_until), (pinged, Step::Ping));
        assert_eq!(keepalive.poll(pinged), Step::Wait(pinged + PERIODS.idle));
        keepalive.hear(pinged);
        let again = pinged + PERIODS.idle;
        assert_eq!(next(&mut keepalive, pinged), (again, Step::Ping));
        assert_eq!(next(&mut keepalive, again), (again + PERIODS.answer, Step::Close));
    }

    #[test]
    fn a_process_that_was_suspended_asks_before_it_gives_up() {
        let start = Instant::now();
        let mut keepalive = Keepalive::new(start, PERIODS);
        let woken = start + Duration::from_hours(1);
        assert_eq!(keepalive.poll(woken), Step::Ping);
        assert_eq!(next(&mut keepalive, woken), (woken + PERIODS.answer, Step::Close));
    }
}

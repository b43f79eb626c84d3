//! The log of a node across an orderly restart. After the start the node holds it as copies of its own earlier epoch (process
//! run), and [offers](super::offers) them to readers like the copies of a lost writer. So a reader that was down too loses none.

use std::{sync::Arc, time::Duration};

use super::{Now, Topics};
use crate::{
    Message, Micros, Topic,
    log::{Log, Step},
    message::Source,
    micros,
    wire::Field,
};

/// The kinds of items in a packed log.
const MESSAGE: u64 = 0;
const LOST: u64 = 1;
const LOST_OF_QOS_0: u64 = 2;
/// Most epochs that are carried across a restart.
const EPOCHS_MAX: usize = 8;

impl Topics {
    /// The logs of the last epochs that have had messages, each for [`Topics::unpack_log`].
    #[must_use]
    pub fn pack_logs(&self) -> Vec<Vec<u8>> {
        let earlier = self.copies.own_past(self.me.writer).rev();
        let logs = std::iter::once((self.me, &self.log, self.head)).chain(earlier).filter(|(_, _, end)| *end > 0);
        logs.take(EPOCHS_MAX).map(|(source, log, end)| self.pack_log(source, log, end)).collect()
    }

    fn pack_log(&self, source: Source, log: &Log, end: u64) -> Vec<u8> {
        let mut out = Vec::new();
        let (mut next, known_since) = log.horizon();
        for number in [source.epoch, end, next] {
            number.put(&mut out, 0);
        }
        (self.now - known_since).put(&mut out, 0);
        while let Some(step) = log.step(next) {
            match step {
                Step::Message(message) => {
                    MESSAGE.put(&mut out, 0);
                    message.decode(source).put(&mut out, self.now);
                    next = message.number() + 1;
                }
                Step::Lost { first, end, topic, is_lossy } => {
                    for number in [if is_lossy { LOST_OF_QOS_0 } else { LOST }, first, end] {
                        number.put(&mut out, 0);
                    }
                    Topic::known(topic).put(&mut out, 0);
                    for written in log.times_of_run(first) {
                        (self.now - written).put(&mut out, 0);
                    }
                    next = end;
                }
                Step::Forgotten { end, .. } => next = end,
            }
        }
        out
    }

    /// Takes a log that this node has packed `age` ago, before a restart. Returns `None` if it is malformed.
    pub fn unpack_log(&mut self, now: Now, age: Duration, mut input: &[u8]) -> Option<()> {
        self.advance(now);
        let then = self.now - micros(age);
        let source = Source { writer: self.me.writer, epoch: u64::take(&mut input, 0)? };
        let end = u64::take(&mut input, 0)?;
        let mut log = Log::with_horizon(u64::take(&mut input, 0)?, then - Micros::take(&mut input, 0)?);
        while !input.is_empty() {
            match u64::take(&mut input, 0)? {
                MESSAGE => log.insert(&*<Arc<Message>>::take(&mut input, then)?),
                kind => {
                    let numbers = u64::take(&mut input, 0)?..u64::take(&mut input, 0)?;
                    let topic = Topic::take(&mut input, 0)?;
                    let times = [then - Micros::take(&mut input, 0)?, then - Micros::take(&mut input, 0)?];
                    log.insert_run(&numbers, &topic, kind == LOST_OF_QOS_0, times);
                }
            }
        }
        if source.epoch < self.me.epoch {
            self.add_past_log(source, log, end, false);
        }
        Some(())
    }

    /// Offers `log`, which ends before the number `end`. It replaces any other of the epoch `source`.
    pub(super) fn add_past_log(&mut self, source: Source, log: Log, end: u64, is_wal: bool) {
        self.copies.add_own_past(source, &self.config, log, end, is_wal);
        for served in self.served.values_mut() {
            served.replays.forget_offers(source);
        }
        self.review_losses();
        self.offer_again();
        // At once: a reader that begins the new epoch first cannot go back to the old one.
        self.review_orphans();
        self.settle();
    }
}

//! The sending node as a target of its own transfer. It calls its receiver directly, and forwards no pieces to other targets.

use banyan_library::{Outcome, Place, wire::PushState};

use super::Push;
use crate::library::{error::LibraryError, exchange::PushReceiver};

impl Push {
    /// Offers the transfer to this node's receiver, unless its source is in place already.
    pub(super) async fn offer_to_self(&mut self) {
        let (sender, transfer) = (&self.sender, self.current());
        let (me, snapshot) = (sender.cx.me, &transfer.snapshot);
        match sender.receiver.source_in_place(snapshot.listing(), snapshot.options.into.as_deref()).await {
            Ok(None) => self.own = Some(sender.receiver.accept_push(me, self.offer(Vec::new()))),
            Ok(Some(path)) => {
                self.is_source_in_place = true;
                self.targets.handle_state(me, PushState::Done);
                if let Some(target) = self.targets.get_mut(&me) {
                    target.outcome = Some(Outcome { path: path.display().to_string(), ..Outcome::default() });
                }
            }
            Err(error) => self.targets.handle_state(me, PushState::Failed(error.to_string())),
        }
    }

    /// Updates this node's progress with its own offer. Fails as [`check_transfer`](Self::check_transfer) does.
    pub(super) fn follow_own_offer(&mut self) -> Result<(), LibraryError> {
        let Some(own) = &mut self.own else { return Ok(()) };
        let ((state, _), job) = (own.poll(), own.job().cloned());
        // A file that has changed begins another round, and is no failure of this target.
        self.check_transfer()?;
        let me = self.sender.cx.me;
        let has_ended = state != PushState::Fetching;
        self.targets.handle_state(me, state);
        if let (Some(target), Some(job)) = (self.targets.get_mut(&me), job) {
            target.bytes = job.view().bytes;
            target.outcome = job.findings().outcome.clone().filter(|_| has_ended);
            if target.is_done() {
                target.place = job.delivered.get().map(|file| Place::Inbox(file.display().to_string()));
                target.remark = Some(job.remark());
            }
        }
        if has_ended {
            self.own = None;
        }
        Ok(())
    }
}

//! How other tasks use the core task (an actor): they queue closures, which it runs on its state one at a time.

use tokio::sync::{mpsc, oneshot};

use super::Core;
use crate::types::NodeError;

/// A closure for the core task to run. It must not block.
pub(crate) type Call = Box<dyn FnOnce(&mut Core) + Send>;

/// The sending end of one of the core task's bounded queues of calls.
#[derive(Debug, Clone)]
pub(crate) struct CoreQueue(pub(crate) mpsc::Sender<Call>);

impl CoreQueue {
    /// Queues `call`, and waits only for room in the queue. If the node has stopped, `call` is dropped.
    pub(crate) async fn post(&self, call: impl FnOnce(&mut Core) + Send + 'static) {
        let _ = self.0.send(Box::new(call)).await;
    }

    /// Runs `call` in the core task, and returns its result.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Core) -> T + Send + 'static,
    ) -> Result<T, NodeError> {
        // If the caller has gone, the result is dropped. For a publisher or a subscriber, that undoes its registration.
        self.ask(|core, reply| drop(reply.send(call(core)))).await
    }

    /// As [`CoreQueue::call`], for a result that the core task sends later, such as when a peer has answered.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Core, oneshot::Sender<T>) + Send + 'static,
    ) -> Result<T, NodeError> {
        let (reply, answer) = oneshot::channel();
        self.post(|core| call(core, reply)).await;
        answer.await.map_err(|_| NodeError::Shutdown)
    }
}

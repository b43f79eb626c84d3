//! The services of a node, in groups that stop together.

use banyan_runtime::service::Service;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::Node;

/// Services that stop together.
#[derive(Debug, Default)]
pub(super) struct Services {
    pub(super) tasks: TaskTracker,
    pub(super) stopping: CancellationToken,
}

impl Services {
    pub(super) fn start(&self, node: &Node, service: impl Service) {
        self.tasks.spawn(service.run(node.clone(), self.stopping.clone()));
    }

    /// Stops all of them, and waits until they have ended.
    pub(super) async fn stop(&self) {
        self.stopping.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

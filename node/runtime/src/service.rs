//! The trait of the services that run beside a node: its network servers and its recorders.

use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::Node;

/// A server or recorder that is ready to run. It has bound its port or opened its folder, so it cannot fail to start.
pub trait Service {
    /// Serves `node` until `stop` is cancelled, and then shuts down gracefully.
    ///
    /// A future is compiled in the crate that awaits it, with all that it spawns. The box keeps a service's code in its own.
    fn run(self, node: Node, stop: CancellationToken) -> BoxFuture<'static, ()>;
}

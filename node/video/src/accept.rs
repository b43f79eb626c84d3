//! The accept loop of the RTMP and RTSP servers: one task for each connection, up to a limit.

use std::{net::SocketAddr, time::Duration};

use banyan_system::repeats::Repeats;
use tokio::{
    net::{TcpListener, TcpStream},
    time::sleep,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Runs `serve` for each connection until `stop` completes, and then drops the connections. The log calls a client `who`.
pub(crate) async fn accept_all<F: Future<Output = ()> + Send + 'static>(
    listener: &TcpListener,
    who: &str,
    connections_max: usize,
    stop: impl Future<Output = ()>,
    serve: impl Fn(TcpStream, SocketAddr) -> F,
) {
    let (tasks, closing) = (TaskTracker::new(), CancellationToken::new());
    let mut stop = std::pin::pin!(stop);
    let mut failures = Repeats::default();
    loop {
        let accepted = tokio::select! {
            () = &mut stop => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            // At the limit, a new connection is closed at once.
            Ok(_) if tasks.len() >= connections_max => {}
            Ok((stream, from)) => drop(tasks.spawn(closing.clone().run_until_cancelled_owned(serve(stream, from)))),
            Err(error) => {
                failures.warn_of_accept(who, &error);
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    closing.cancel();
    tasks.close();
    tasks.wait().await;
}

//! The HTTPS port for screen sharing from browsers on other machines. It is off by default, and always needs a key.

use std::{
    fmt, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use axum::Router;
use banyan_runtime::{Node, service::Service, settings_file::note_certificate};
use banyan_system::{
    platform::{files::write_private, network::host_name},
    problems::Problems,
    spawn_blocking,
};
use banyan_transport::tls::Certificate;
use futures::future::BoxFuture;
use futures_rustls::server::TlsStream;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Mutex,
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::{
    compat::{Compat, FuturesAsyncReadCompatExt, TokioAsyncReadCompatExt},
    sync::CancellationToken,
};

use super::super::{Shared, control::Controls, listener::Listener, live::Audience, server::accept_all};

/// Maximum number of handshakes in progress, and the time for each. Further connections are closed.
const HANDSHAKES_MAX: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which the files of the certificate are read again: well before an error in them is listed as a problem.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

type Stream = Compat<TlsStream<Compat<TcpStream>>>;

/// The listener of the port.
pub struct Https {
    /// The port.
    pub listener: TcpListener,
    /// The audience of the node's HTTP port.
    pub audience: Audience,
    /// The certificate that browsers are shown.
    pub certificate: Arc<Certificate>,
    /// The hash of the key that browsers must give.
    pub key: blake3::Hash,
}

struct Port {
    https: Https,
    handshakes: Mutex<JoinSet<Option<Stream>>>,
}

/// The file in `data_dir` with a self-signed certificate and its key. It is made once, so that a browser warns only once.
pub fn self_signed(data_dir: &Path, address: SocketAddr) -> io::Result<PathBuf> {
    let path = data_dir.join("share.pem");
    if !path.exists() {
        let ip = Some(address.ip()).filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string());
        let names = host_name().filter(|name| name.is_ascii()).into_iter().chain(ip).chain(["localhost".to_owned()]);
        let made = rcgen::generate_simple_self_signed(names.collect::<Vec<_>>()).map_err(io::Error::other)?;
        write_private(&path, (made.cert.pem() + &made.signing_key.serialize_pem()).as_bytes())?;
    }
    Ok(path)
}

impl fmt::Debug for Https {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Https").finish_non_exhaustive()
    }
}

impl Service for Https {
    fn run(self, node: Node, stop: CancellationToken) -> BoxFuture<'static, ()> {
        let port = Port { https: self, handshakes: Mutex::default() };
        Box::pin(accept_all(node, port, Controls::default(), stop.cancelled_owned()))
    }
}

/// Reads the files of `certificate` again and again, and lists their error among `problems`.
async fn keep_reloading(certificate: Arc<Certificate>, problems: Problems) {
    loop {
        sleep(RELOAD_INTERVAL).await;
        let certificate = Arc::clone(&certificate);
        let Ok(reloaded) = spawn_blocking(move || certificate.reload()).await else { return };
        let error = reloaded.err().map(|error| error.to_string());
        note_certificate(&problems, "share-certificate", error.as_deref());
    }
}

impl Listener for Port {
    type Stream = Stream;
    const CONNECTIONS_MAX: usize = 64;

    async fn accept(&self) -> io::Result<Stream> {
        let mut handshakes = self.handshakes.lock().await;
        loop {
            tokio::select! {
                accepted = self.https.listener.accept() => {
                    let (stream, _) = accepted?;
                    if handshakes.len() < HANDSHAKES_MAX && stream.set_nodelay(true).is_ok() {
                        let handshake = timeout(HANDSHAKE_TIMEOUT, self.https.certificate.acceptor().accept(stream.compat()));
                        handshakes.spawn(async { Some(handshake.await.ok()?.ok()?.compat()) });
                    }
                }
                Some(ended) = handshakes.join_next() => {
                    if let Ok(Some(stream)) = ended {
                        return Ok(stream);
                    }
                }
            }
        }
    }

    fn start(&mut self, api: Router, shared: &Shared) -> Router {
        let reloading = keep_reloading(Arc::clone(&self.https.certificate), shared.node.problems().clone());
        banyan_system::spawn(shared.stopping.clone().run_until_cancelled_owned(reloading));
        // Hashes are compared in constant time.
        let key = self.https.key;
        let allows = Arc::new(move |given: &str| blake3::hash(given.as_bytes()) == key);
        super::routes(api, shared.node.clone(), self.https.audience.clone(), allows)
    }
}

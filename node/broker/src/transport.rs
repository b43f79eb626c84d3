//! The transport layers below MQTT. TLS is set per port; a client's first byte shows whether it speaks WebSocket.

use std::io;

use banyan_transport::tls::Certificate;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, BufReader},
    net::TcpStream,
};
use tokio_util::compat::{FuturesAsyncReadCompatExt, TokioAsyncReadCompatExt};

use super::{client_hello, websocket};

/// The first byte of a TLS handshake.
const TLS: u8 = 0x16;
/// The size of the buffer for the first bytes. Larger reads bypass it.
const PEEK_BYTES: usize = 512;

pub(super) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// The bytes of MQTT, whatever carries them.
pub(super) type Stream = Box<dyn Duplex>;

/// A connection after its handshakes.
pub(super) struct Opened {
    pub(super) stream: Stream,
    pub(super) transport: &'static str,
    /// Whether the client is behind a proxy, or is a page in a browser that has not come from this machine.
    pub(super) is_foreign: bool,
}

/// Does the handshakes of a new connection. The error says what is wrong with the client.
pub(super) async fn open(
    mut stream: TcpStream,
    tls: Option<&Certificate>,
    takes_websocket: bool,
) -> io::Result<Opened> {
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let (stream, names): (Stream, _) = match (tls, first == [TLS]) {
        (None, false) => (Box::new(stream), ["TCP", "WebSocket"]),
        (None, true) => return Err(io::Error::other("it speaks TLS, and this port does not; see --mqtt-tls")),
        (Some(_), false) => return Err(io::Error::other("this port requires TLS, and the client does not use it")),
        (Some(certificate), true) => {
            let hello = client_hello::read(&mut stream).await?;
            let tls = certificate.acceptor_with_records(client_hello::record_bytes_max(&hello));
            let (reader, writer) = stream.into_split();
            let stream = tokio::io::join(io::Cursor::new(hello).chain(reader), writer);
            let failed = |error| io::Error::other(format!("its TLS handshake has failed: {error}"));
            (Box::new(tls.accept(stream.compat()).await.map_err(failed)?.compat()), ["TLS", "WebSocket with TLS"])
        }
    };
    let mut stream = BufReader::with_capacity(PEEK_BYTES, stream);
    if stream.fill_buf().await?.first() != Some(&b'G') {
        return Ok(Opened { stream: Box::new(stream), transport: names[0], is_foreign: false });
    }
    if !takes_websocket {
        return Err(io::Error::other("it speaks HTTP, and this port of --mqtt-listen lacks the word websocket"));
    }
    let (stream, is_foreign) = websocket::accept(stream).await?;
    Ok(Opened { stream: Box::new(stream), transport: names[1], is_foreign })
}

//! The named pipe on which a node serves its API.
//!
//! An ordinary file path is mapped to a pipe name derived from it, so that `--socket` accepts the same paths on all
//! systems.

use std::{
    env,
    ffi::OsString,
    io,
    path::{Path, PathBuf, absolute},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use super::process::user_sid;
use crate::{
    logging,
    platform::{SocketError, check_length},
};
use banyan_gossip::MeshName;
use interprocess::os::windows::{
    ToWtf16,
    named_pipe::{PipeListener, PipeListenerOptions, pipe_mode::Bytes},
    security_descriptor::SecurityDescriptor,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::windows::named_pipe::{ClientOptions, NamedPipeClient, NamedPipeServer, ServerOptions},
    sync::Mutex,
    time::{Instant, sleep},
};

/// Longest path that a pipe can have, in bytes.
pub const PATH_BYTES_MAX: usize = 256;
/// The prefix of all pipe names.
const PIPES: &str = r"\\.\pipe\";
/// The error for a pipe whose instances are all busy.
const BUSY: i32 = 231;
/// How long a client waits for a free pipe instance.
const PATIENCE: Duration = Duration::from_secs(5);

/// The default pipe path for `mesh`: `\\.\pipe\banyan-USER-MESH`.
#[must_use]
pub fn default_path(mesh: &MeshName) -> PathBuf {
    format!("{PIPES}banyan-{}-{mesh}", env::var("USERNAME").unwrap_or_default()).into()
}

/// The name of the pipe for a path.
fn pipe(path: &Path) -> io::Result<String> {
    let text = path.to_string_lossy();
    if text.get(..PIPES.len()).is_some_and(|start| start.eq_ignore_ascii_case(PIPES)) {
        return Ok(text.into_owned());
    }
    let whole = absolute(path)?.to_string_lossy().to_lowercase();
    Ok(format!("{PIPES}banyan-{}", &blake3::hash(whole.as_bytes()).to_hex()[..32]))
}

/// One end of a pipe. It reports a closed peer as the end of the stream, as sockets do, instead of as an error.
#[derive(Debug)]
pub struct Pipe<T>(T);

/// The server end of a connection.
pub type Stream = Pipe<NamedPipeServer>;

impl<T: AsyncRead + Unpin> AsyncRead for Pipe<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.0).poll_read(cx, buffer) {
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::BrokenPipe => Poll::Ready(Ok(())),
            read => read,
        }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Pipe<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// Connects to the node that listens at this path.
pub async fn connect(path: &Path) -> io::Result<Pipe<NamedPipeClient>> {
    let (name, deadline) = (pipe(path)?, Instant::now() + PATIENCE);
    loop {
        match ClientOptions::new().open(&name) {
            Err(error) if error.raw_os_error() == Some(BUSY) && Instant::now() < deadline => {
                sleep(Duration::from_millis(10)).await;
            }
            connected => return connected.map(Pipe),
        }
    }
}

/// A listening named pipe. Dropping it removes the pipe.
#[derive(Debug)]
pub struct Socket {
    path: PathBuf,
    name: String,
    /// The pipe instance for the next client.
    next: Mutex<NamedPipeServer>,
    _anchor: Anchor,
}

/// The first instance of a pipe, kept open so that its access control list applies to all later instances. This process
/// connects to the first instance itself, so that no client gets it.
#[derive(Debug)]
struct Anchor {
    _first: PipeListener<Bytes, Bytes>,
    _own: NamedPipeClient,
}

impl Socket {
    /// Opens the pipe for `path`, accessible only to this user and the system. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`SocketError`].
    pub fn bind(path: &Path) -> Result<Self, SocketError> {
        check_length(path)?;
        let failed = |source| SocketError::Io { path: path.to_owned(), source };
        let name = pipe(path).map_err(failed)?;
        match ClientOptions::new().open(&name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // Success, a busy pipe or a denied permission: assume that a node is listening.
            _ => return Err(SocketError::Live(path.to_owned())),
        }
        let anchor = anchor(&name).map_err(|error| match error.kind() {
            // Another node created the pipe first.
            io::ErrorKind::PermissionDenied => SocketError::Live(path.to_owned()),
            _ => failed(error),
        })?;
        let next = Mutex::new(instance(&name).map_err(failed)?);
        Ok(Self { path: path.to_owned(), name, next, _anchor: anchor })
    }

    /// The next connection. Cancel-safe.
    pub(crate) async fn accept(&self) -> io::Result<Stream> {
        let mut next = self.next.lock().await;
        loop {
            let connected = next.connect().await;
            // Always keep a spare instance, so that clients find the pipe.
            let stream = std::mem::replace(&mut *next, instance(&self.name)?);
            match connected {
                Ok(()) => return Ok(Pipe(stream)),
                // The client disconnected immediately.
                Err(error) => logging::debug!(%error, "a connection came to nothing"),
            }
        }
    }

    /// The pipe's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Fails, since a pipe is open only to its user.
///
/// # Errors
/// [`SocketError::Io`].
pub fn bind_for_group(path: &Path, _group: u32) -> Result<Socket, SocketError> {
    Err(SocketError::Io { path: path.to_owned(), source: io::ErrorKind::Unsupported.into() })
}

/// Whether the program at the other end runs as the node's user or as the system. Nobody else can connect.
pub const fn is_owner(_: &Socket, _: &Stream) -> bool {
    true
}

fn instance(name: &str) -> io::Result<NamedPipeServer> {
    ServerOptions::new().reject_remote_clients(true).create(name)
}

fn anchor(name: &str) -> io::Result<Anchor> {
    let user = user_sid().ok_or_else(|| io::Error::other("the system does not say who runs this program"))?;
    // Everything is allowed to the user and to the system, nothing to others.
    let list = OsString::from(format!("D:P(A;;GA;;;{user})(A;;GA;;;SY)"));
    let list = SecurityDescriptor::deserialize(&list.to_wtf_16().map_err(io::Error::other)?)?;
    let first: PipeListener<Bytes, Bytes> =
        PipeListenerOptions::new().path(Path::new(name)).security_descriptor(Some(list)).create_duplex()?;
    loop {
        match ClientOptions::new().open(name) {
            Ok(own) => return Ok(Anchor { _first: first, _own: own }),
            // A client connected first. Disconnect it; it will retry.
            Err(error) if error.raw_os_error() == Some(BUSY) => drop(first.accept()?),
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn one_node_answers_on_a_path_however_it_is_written() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = folder.path().join("Lab.sock");
        let socket = Socket::bind(&path).expect("it is free");
        let again = folder.path().join("x").join("..").join("lab.SOCK");
        assert!(matches!(Socket::bind(&again), Err(SocketError::Live(_))));
        for _ in 0..3 {
            let (mut client, server) = tokio::join!(connect(&path), socket.accept());
            client.as_mut().expect("connects").write_all(b"hello").await.expect("writes");
            drop(client);
            let mut text = String::new();
            server.expect("accepts").read_to_string(&mut text).await.expect("reads to the end");
            assert_eq!(text, "hello");
        }
        drop(socket);
        assert_eq!(connect(&path).await.expect_err("nobody is there").kind(), io::ErrorKind::NotFound);
        Socket::bind(&path).expect("it is free again");
    }
}

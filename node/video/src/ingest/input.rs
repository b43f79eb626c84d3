//! Sources as queues of chunks: MPEG-TS over UDP, a camera, or a program's output.

use std::{
    ffi::{OsStr, OsString},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    process::{ExitStatus, Stdio},
};

use banyan_media::{Inspector, PlaybackWarning, Service, rtsp::without_rtp};
use banyan_system::platform::network::bound_for_group;
use bytes::{Bytes, BytesMut};
use tokio::{
    io::AsyncReadExt,
    net::UdpSocket,
    process::Command,
    sync::{mpsc, oneshot},
};

use crate::rtsp::{Camera, RtspAddress, RtspError};

/// The capacity of each queue, in chunks.
pub const CHUNKS: usize = 8;
/// Maximum number of bytes per read.
pub const READ_BYTES: usize = 256 * 1024;
/// Largest datagram, in bytes.
const DATAGRAM_BYTES: usize = 64 * 1024;

/// An open source: a queue of its chunks, and a channel for a read error. The queue closes when the source ends or fails.
pub type Input = (mpsc::Receiver<Bytes>, oneshot::Receiver<io::Error>);

/// Runs `read` as a task that fills a queue of `capacity` chunks. The task ends as soon as the returned input is dropped.
fn spawn_input<F>(capacity: usize, read: impl FnOnce(mpsc::Sender<Bytes>) -> F) -> Input
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let (chunks, queue) = mpsc::channel(capacity);
    let (failed, failure) = oneshot::channel();
    let reading = read(chunks.clone());
    banyan_system::spawn(async move {
        let result = tokio::select! {
            result = reading => result,
            () = chunks.closed() => Ok(()),
        };
        // `chunks` is still alive, so the error is there before the queue closes.
        if let Err(error) = result {
            let _ = failed.send(error);
        }
    });
    (queue, failure)
}

/// Receives the datagrams that are sent to `address`, which may be a multicast group.
pub async fn udp(address: SocketAddr) -> io::Result<Input> {
    let bound = match address.ip() {
        IpAddr::V4(ip) if ip.is_multicast() => {
            let socket = UdpSocket::bind((bound_for_group(ip.into()), address.port())).await?;
            socket.join_multicast_v4(ip, Ipv4Addr::UNSPECIFIED)?;
            socket
        }
        IpAddr::V6(ip) if ip.is_multicast() => {
            let socket = UdpSocket::bind((bound_for_group(ip.into()), address.port())).await?;
            socket.join_multicast_v6(&ip, 0)?;
            socket
        }
        _ => UdpSocket::bind(address).await?,
    };
    Ok(spawn_input(CHUNKS, |chunks| async move {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(DATAGRAM_BYTES);
            bound.recv_buf(&mut buffer).await?;
            let datagram = buffer.split().freeze();
            if chunks.send(datagram.slice_ref(without_rtp(&datagram))).await.is_err() {
                return Ok(());
            }
        }
    }))
}

/// Plays the camera at `address`. Notices for the user are passed to `say`.
pub fn camera(address: RtspAddress, warn_user: fn(&str)) -> Input {
    spawn_input(CHUNKS, move |chunks| async move {
        let mut camera = Camera::open(&address).await.map_err(camera_error)?;
        let mut reported = 0;
        loop {
            if let Some(names @ [_, ..]) = camera.left_out().get(reported..) {
                warn_user(&format!("{address} also has {}, which is left out", names.join(" and ")));
                reported += names.len();
            }
            if chunks.send(camera.next().await.map_err(camera_error)?).await.is_err() {
                return Ok(());
            }
        }
    })
}

fn camera_error(error: RtspError) -> io::Error {
    let kind = match error {
        RtspError::Denied(_) => io::ErrorKind::PermissionDenied,
        RtspError::NotFound(_) => io::ErrorKind::NotFound,
        RtspError::Codecs(..) => io::ErrorKind::Unsupported,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}

/// Starts a program, and reads its output.
pub fn program(name: &OsStr, arguments: &[OsString]) -> io::Result<Input> {
    let mut command = Command::new(name);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn()?;
    let mut output = child.stdout.take().expect("it is piped");
    // Dropping the input drops `child`, which kills the program.
    Ok(spawn_input(CHUNKS, |chunks| async move {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(READ_BYTES);
            if output.read_buf(&mut buffer).await? == 0 {
                return child.wait().await.and_then(check_exit_status);
            }
            if chunks.send(buffer.split().freeze()).await.is_err() {
                return Ok(());
            }
        }
    }))
}

fn check_exit_status(status: ExitStatus) -> io::Result<()> {
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("the program ended with {status}"))) }
}

/// Filters an MPEG-TS `input` down to the service (program) with `number`.
pub fn service(input: Input, number: u16) -> Input {
    let mut service = Service::new(number);
    map_chunks(input, move |chunk| service.push(&chunk).map(Bytes::from).map_err(io::Error::other))
}

/// Passes `input` through, and warns once if viewers would not get all of its streams.
pub fn with_playback_warnings(input: Input, warn_user: fn(&str)) -> Input {
    let mut inspector = Inspector::default();
    map_chunks(input, move |chunk| {
        match inspector.push(&chunk) {
            Some(PlaybackWarning::WholeMp4) => warn_user(
                "this MP4 is not in fragments and goes out as a file; to show it to viewers: banyan publish TRACK FILE --play",
            ),
            Some(PlaybackWarning::LeftOut(names)) => {
                warn_user(&format!("left out for browsers and HLS: {}", names.join(", ")))
            }
            None => {}
        }
        Ok(chunk)
    })
}

/// Applies `map` to each chunk of an input. Dropping the returned input closes the original one.
fn map_chunks((mut input, failure): Input, mut map: impl FnMut(Bytes) -> io::Result<Bytes> + Send + 'static) -> Input {
    spawn_input(1, |chunks| async move {
        while let Some(chunk) = input.recv().await {
            let chunk = map(chunk)?;
            if !chunk.is_empty() && chunks.send(chunk).await.is_err() {
                return Ok(());
            }
        }
        failure.await.map_or(Ok(()), Err)
    })
}

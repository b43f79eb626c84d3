//! MQTT over WebSocket (RFC 6455): binary messages carry the stream of packets, cut anywhere. The path is ignored.
//!
//! `tokio-websockets` reads and writes the frames. The opening handshake is here, because its answer must name the
//! subprotocol that the client has asked for.

use std::{
    io,
    net::IpAddr,
    pin::Pin,
    task::{Context, Poll, ready},
};

use banyan_system::ports::PROXY_HEADERS;
use bytes::Bytes;
use data_encoding::BASE64;
use futures::{SinkExt, StreamExt};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Join, ReadBuf, ReadHalf, WriteHalf};
use tokio_websockets::{Limits, Message, ServerBuilder, WebSocketStream};

use super::{
    splitter::{FRAGMENT_BYTES, FrameSplitter},
    transport::Duplex,
};

/// Largest opening request, in bytes, and maximum number of headers in it.
const REQUEST_BYTES_MAX: usize = 16 * 1024;
const HEADERS_MAX: usize = 64;
/// Largest message that is sent, in bytes.
const MESSAGE_BYTES: usize = 128 * 1024;
/// The constant that RFC 6455 appends to the client's key.
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// A WebSocket as a stream of bytes.
pub(super) struct WebSocket<S> {
    socket: WebSocketStream<Join<FrameSplitter<ReadHalf<S>>, WriteHalf<S>>>,
    /// The rest of the last message.
    unread: Bytes,
    /// Whether the last message was a ping.
    owes_pong: bool,
}

/// Answers the opening request on the buffered `stream`. Also returns whether the client is a page from another machine.
pub(super) async fn accept<S: Duplex>(mut stream: S) -> io::Result<(WebSocket<S>, bool)> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") && head.len() < REQUEST_BYTES_MAX {
        head.push(stream.read_u8().await?);
    }
    let answer = answer(&head);
    let refusal =
        "HTTP/1.1 426 Upgrade Required\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nContent-Length: 0\r\n\r\n";
    stream.write_all(answer.as_ref().map_or(refusal, |(text, _)| text).as_bytes()).await?;
    stream.flush().await?;
    let (_, is_foreign) = answer.ok_or_else(|| io::Error::other("it speaks HTTP, and asks for no WebSocket"))?;
    let (reader, writer) = tokio::io::split(stream);
    let stream = tokio::io::join(FrameSplitter::new(reader), writer);
    let socket = ServerBuilder::new().limits(Limits::default().max_payload_len(Some(FRAGMENT_BYTES))).serve(stream);
    Ok((WebSocket { socket, unread: Bytes::new(), owes_pong: false }, is_foreign))
}

/// The answer to an opening request, and whether a proxy or a page from another machine has sent it. `None` for any other
/// request.
fn answer(head: &[u8]) -> Option<(String, bool)> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    request.parse(head).ok().filter(httparse::Status::is_complete)?;
    let values = |name: &'static str| {
        let named = request.headers.iter().filter(move |header| header.name.eq_ignore_ascii_case(name));
        named.flat_map(|header| str::from_utf8(header.value).unwrap_or_default().split(',')).map(str::trim)
    };
    values("upgrade").find(|to| to.eq_ignore_ascii_case("websocket"))?;
    values("sec-websocket-version").find(|version| *version == "13")?;
    let proof =
        digest(&SHA1_FOR_LEGACY_USE_ONLY, format!("{}{KEY_SUFFIX}", values("sec-websocket-key").next()?).as_bytes());
    let protocol = values("sec-websocket-protocol").find(|name| ["mqtt", "mqttv3.1"].contains(name));
    let protocol = protocol.map(|name| format!("Sec-WebSocket-Protocol: {name}\r\n")).unwrap_or_default();
    let text = format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: {}\r\n{protocol}\r\n",
        BASE64.encode(proof.as_ref())
    );
    let is_proxied = PROXY_HEADERS.into_iter().any(|name| values(name).next().is_some());
    Some((text, is_proxied || !values("origin").all(is_loopback)))
}

/// Whether the host of an `origin` such as `http://localhost:8080` is this machine.
fn is_loopback(origin: &str) -> bool {
    let host = origin.split_once("://").map_or("", |(_, host)| host);
    let host = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(host, |(host, _)| host);
    host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

impl<S: Duplex> AsyncRead for WebSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            // The library queues pongs without a limit, so a client that does not read them must wait.
            if self.owes_pong {
                ready!(self.socket.poll_ready_unpin(context)).map_err(io::Error::other)?;
                self.owes_pong = false;
            }
            match ready!(self.socket.poll_next_unpin(context)).transpose().map_err(io::Error::other)? {
                Some(message) if message.is_binary() => self.unread = message.into_payload().into(),
                Some(message) if message.is_text() => return Poll::Ready(Err(io::Error::other("MQTT is not text"))),
                Some(message) => self.owes_pong = message.is_ping(),
                None => return Poll::Ready(Ok(())),
            }
        }
        let length = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl<S: Duplex> AsyncWrite for WebSocket<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.socket.poll_ready_unpin(context)).map_err(io::Error::other)?;
        let bytes = &bytes[..bytes.len().min(MESSAGE_BYTES)];
        self.socket.start_send_unpin(Message::binary(Bytes::copy_from_slice(bytes))).map_err(io::Error::other)?;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_flush_unpin(context).map_err(io::Error::other)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_close_unpin(context).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// It runs without tokio's runtime, whose budget would end a poll early: a pending poll means a full or an empty pipe.
    #[test]
    fn pings_are_not_read_while_their_pongs_pile_up() {
        const TURNS: usize = 2_000;
        let (mut client, server) = tokio::io::duplex(1024);
        let request =
            b"GET / HTTP/1.1\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: a\r\n\r\n";
        client.write_all(request).now_or_never().expect("it fits").expect("writes");
        let (mut socket, _) = accept(server).now_or_never().expect("the request is there").expect("accepts");
        // Frames with a mask of zeros: 1,000 pings of 125 bytes, then a binary message of one byte.
        let ping = [&[0x89, 0x80 | 125][..], &[0; 4 + 125]].concat();
        let frames = [ping.repeat(1_000), vec![0x82, 0x80 | 1, 0, 0, 0, 0, 42]].concat();
        let mut sent = 0;
        let mut turn = |reads_pongs: bool| {
            if reads_pongs {
                let _ = client.read(&mut [0; 1024]).now_or_never();
            }
            sent += client.write(&frames[sent..]).now_or_never().map_or(0, |written| written.expect("writes"));
            (sent, socket.read_u8().now_or_never().map(|byte| byte.expect("reads")))
        };
        for _ in 0..TURNS {
            let (sent, byte) = turn(false);
            assert!(sent < 32 * 1024 && byte.is_none(), "{sent} bytes were taken");
        }
        assert_eq!((0..TURNS).find_map(|_| turn(true).1), Some(42), "the connection goes on");
    }

    #[tokio::test]
    async fn frames_of_any_size_and_their_continuations_are_read_as_one_stream() {
        let (mut client, server) = tokio::io::duplex(1001);
        let mut bytes =
            b"GET / HTTP/1.1\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: a\r\n\r\n"
                .to_vec();
        let mut sent = Vec::new();
        let mask = [1, 2, 3, 4];
        for (first, length) in
            [(0x82, 5 * MESSAGE_BYTES + 3), (0x02, FRAGMENT_BYTES), (0x00, 0), (0x80, 126), (0x82, 1)]
        {
            let payload: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            bytes.extend([first, 0x80 | 127].into_iter().chain((length as u64).to_be_bytes()).chain(mask));
            bytes.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
            sent.extend(payload);
        }
        let mut got = vec![0; sent.len()];
        let read = async { accept(server).await.expect("accepts").0.read_exact(&mut got).await };
        let (written, read) = tokio::join!(client.write_all(&bytes), read);
        assert!(written.is_ok() && read.is_ok() && got == sent);
    }

    #[test]
    fn only_pages_from_this_machine_count_as_local() {
        let local = ["http://localhost", "https://127.0.0.1:1883", "http://[::1]", "http://[::1]:80"];
        let foreign = ["null", "", "https://example.org", "http://localhost.example.org:80", "http://10.0.0.1"];
        assert_eq!((local.map(is_loopback), foreign.map(is_loopback)), ([true; 4], [false; 5]));
    }
}

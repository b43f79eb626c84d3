//! Receive low-water marks: the kernel wakes a connection only once enough bytes have come for its reader to act.
//!
//! TCP delivers a few packets at a time, and a wake-up costs more than the bytes that it brings. But a part of a TLS record
//! cannot be decrypted, and a part of a chunk or a block is not passed on. So each layer tells the one below how many bytes it
//! lacks, and the [socket](super::outflow) makes that its `SO_RCVLOWAT`. This delays nothing. No layer asks for more than the
//! rest of the frame that the peer has begun, so the bytes are sure to come, and nothing else can be among them.
//!
//! libp2p's wrappers lie between the layers, and pass on nothing but the buffer. So the number is in a thread-local variable.

use std::{
    cell::Cell,
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures::io::{AsyncRead, AsyncWrite};

/// The size of a TLS record's header, which ends with the length of its body.
const HEADER_BYTES: usize = 5;

thread_local! {
    static LACKING: Cell<usize> = const { Cell::new(0) };
}

/// Runs `read`, whose caller can do nothing with fewer than `bytes` bytes. It may get fewer all the same.
pub fn lacking<T>(bytes: usize, read: impl FnOnce() -> T) -> T {
    let outer = LACKING.replace(bytes);
    let result = read();
    LACKING.set(outer);
    result
}

/// The bytes that the layer above lacks.
pub(super) fn lacking_bytes() -> usize {
    LACKING.get()
}

/// The socket below TLS. It follows the boundaries of the incoming records, to turn a lack of plaintext into one of ciphertext.
#[derive(Debug)]
pub(super) struct Records<S> {
    inner: S,
    /// The bytes of the incomplete record that were read.
    read: usize,
    /// The length of its body, once its header is complete.
    length: u16,
}

impl<S> Records<S> {
    pub(super) const fn new(inner: S) -> Self {
        Self { inner, read: 0, length: 0 }
    }

    /// The bytes that the incomplete record lacks at least.
    fn rest(&self) -> usize {
        if self.read < HEADER_BYTES { 0 } else { HEADER_BYTES + usize::from(self.length) - self.read }
    }

    fn on_read(&mut self, mut bytes: &[u8]) {
        while let Some(byte) = bytes.first() {
            let count = self.rest().clamp(1, bytes.len());
            if self.read < HEADER_BYTES {
                self.length = self.length << 8 | u16::from(*byte);
            }
            (self.read, bytes) = (self.read + count, &bytes[count..]);
            if self.read >= HEADER_BYTES && self.rest() == 0 {
                self.read = 0;
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Records<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, target: &mut [u8]) -> Poll<io::Result<usize>> {
        // TLS reads only when it has no plaintext left, and no record is shorter than its plaintext.
        let bytes = self.rest().max(lacking_bytes().saturating_sub(self.read));
        let count = ready!(lacking(bytes, || Pin::new(&mut self.inner).poll_read(cx, target)))?;
        self.on_read(&target[..count]);
        Poll::Ready(Ok(count))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Records<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(cx, parts)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_close(cx)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_rest_of_a_record_is_known_however_the_reads_cut_it(seed: u64) {
            let (mut rng, mut wire, mut bounds) = (fastrand::Rng::with_seed(seed), Vec::new(), Vec::new());
            for _ in 0..20 {
                let (start, length) = (wire.len(), [0, 1, 300, 16_401][rng.usize(..4)]);
                wire.extend([23, 3, 3].into_iter().chain(u16::to_be_bytes(length)));
                wire.resize(wire.len() + usize::from(length), rng.u8(..));
                bounds.push(start..wire.len());
            }
            let (mut records, mut at) = (Records::new(()), 0);
            while at < wire.len() {
                let count = [1, 3, 1448, 20_000][rng.usize(..4)].min(wire.len() - at);
                records.on_read(&wire[at..at + count]);
                at += count;
                let open = bounds.iter().find(|record| (record.start + HEADER_BYTES..record.end).contains(&at));
                prop_assert_eq!(records.rest(), open.map_or(0, |record| record.end - at));
            }
        }
    }
}

//! Standard input and output as bounded queues of chunks.
//!
//! Unlike sockets, these files cannot be polled. So each has a blocking thread that moves the bytes in large chunks,
//! bypassing the standard library's buffers.

use std::io::{self, Read, Write};

use banyan_system::{BlockingHandle, platform::console, spawn_blocking};
use banyan_video::ingest::input::{CHUNKS, READ_BYTES};
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

/// Starts reading standard input. Returns a queue of chunks that closes when the input ends, and a channel for a read error.
pub(crate) fn stdin() -> (mpsc::Receiver<Bytes>, oneshot::Receiver<io::Error>) {
    read(console::input)
}

/// Like `stdin`, but reads from the reader that `open` returns.
pub(crate) fn read<R: Read>(
    open: impl FnOnce() -> io::Result<R> + Send + 'static,
) -> (mpsc::Receiver<Bytes>, oneshot::Receiver<io::Error>) {
    let (chunks, queue) = mpsc::channel(CHUNKS);
    let (failed, failure) = oneshot::channel();
    spawn_blocking(move || {
        if let Err(error) = open().and_then(|input| read_all(input, &chunks)) {
            let _ = failed.send(error);
        }
    });
    (queue, failure)
}

fn read_all(mut input: impl Read, chunks: &mpsc::Sender<Bytes>) -> io::Result<()> {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match input.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(length) => {
                if chunks.blocking_send(Bytes::copy_from_slice(&buffer[..length])).is_err() {
                    return Ok(());
                }
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Standard output.
#[derive(Debug)]
pub(crate) struct Stdout {
    chunks: mpsc::Sender<Bytes>,
    writer: BlockingHandle<io::Result<()>>,
}

impl Stdout {
    pub(crate) fn new() -> Self {
        let (chunks, mut queue) = mpsc::channel::<Bytes>(CHUNKS);
        let writer = spawn_blocking(move || {
            let mut output = console::output()?;
            while let Some(chunk) = queue.blocking_recv() {
                console::wait_for_room();
                output.write_all(&chunk)?;
            }
            Ok(())
        });
        Self { chunks, writer }
    }

    /// Queues a chunk. Returns `false` if writing has failed; [`Stdout::finish`] then returns the error.
    pub(crate) async fn write(&self, chunk: Bytes) -> bool {
        self.chunks.send(chunk).await.is_ok()
    }

    /// Waits until everything is written.
    pub(crate) async fn finish(self) -> io::Result<()> {
        drop(self.chunks);
        self.writer.await.unwrap_or_else(|error| Err(io::Error::other(error)))
    }
}

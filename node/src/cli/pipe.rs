//! Standard input and output as bounded queues of chunks.
//!
//! Unlike sockets, these files cannot be polled. So each has a blocking thread that moves the bytes in large chunks,
//! bypassing the standard library's buffers.

use std::{
    io::{self, Read, Write},
    sync::Arc,
    time::Duration,
};

use banyan_system::platform::console;
use banyan_video::ingest::input::{CHUNKS, READ_BYTES};
use bytes::Bytes;
use tokio::{
    sync::{Mutex, mpsc, oneshot},
    task::{JoinHandle, spawn_blocking},
    time::timeout,
};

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

/// Standard output. A chunk may have a note of type `N`, which is handled as soon as the chunk is written.
#[derive(Debug)]
pub(crate) struct Stdout<N = ()> {
    chunks: mpsc::Sender<(Bytes, Option<N>)>,
    writer: JoinHandle<io::Result<()>>,
    valve: Valve,
}

/// Ends a [`Stdout`] between two chunks. The flag says whether writing may go on, and is locked during a write and its note.
#[derive(Debug, Clone)]
pub(crate) struct Valve(Arc<Mutex<bool>>);

impl Valve {
    /// Prevents further writes. Returns `false` if a write is still under way after `patience`.
    pub(crate) async fn close(&self, patience: Duration) -> bool {
        let Ok(mut is_open) = timeout(patience, self.0.lock()).await else { return false };
        *is_open = false;
        true
    }
}

impl Stdout {
    pub(crate) fn new() -> Self {
        Self::noting(|()| Ok(()))
    }
}

impl<N: Send + 'static> Stdout<N> {
    pub(crate) fn noting(mut on_written: impl FnMut(N) -> io::Result<()> + Send + 'static) -> Self {
        let (chunks, mut queue) = mpsc::channel::<(Bytes, Option<N>)>(CHUNKS);
        let is_open = Arc::new(Mutex::new(true));
        let valve = Valve(Arc::clone(&is_open));
        let writer = spawn_blocking(move || {
            let mut output = console::output()?;
            while let Some((chunk, note)) = queue.blocking_recv() {
                if !chunk.is_empty() {
                    console::wait_for_room();
                }
                let is_open = is_open.blocking_lock();
                if !*is_open {
                    break;
                }
                output.write_all(&chunk)?;
                if let Some(note) = note {
                    on_written(note)?;
                }
            }
            Ok(())
        });
        Self { chunks, writer, valve }
    }

    pub(crate) fn valve(&self) -> Valve {
        self.valve.clone()
    }

    /// Queues a chunk. Returns `false` if writing has failed; [`Stdout::finish`] then returns the error.
    pub(crate) async fn write(&self, chunk: Bytes) -> bool {
        self.write_noted(chunk, None).await
    }

    /// As [`Stdout::write`], with a note.
    pub(crate) async fn write_noted(&self, chunk: Bytes, note: Option<N>) -> bool {
        self.chunks.send((chunk, note)).await.is_ok()
    }

    /// Waits until writing has failed. Cancel-safe.
    pub(crate) async fn failed(&self) {
        self.chunks.closed().await;
    }

    /// Waits until everything is written.
    pub(crate) async fn finish(self) -> io::Result<()> {
        drop(self.chunks);
        self.writer.await.unwrap_or_else(|error| Err(io::Error::other(error)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[tokio::test]
    async fn valve_closes_only_between_two_chunks_and_lets_no_later_one_pass() {
        let (noted, mut notes) = mpsc::channel(2);
        let (release, released) = channel();
        let stdout = Stdout::noting(move |note: u8| {
            noted.try_send(note).map_err(io::Error::other)?;
            released.recv().map_err(io::Error::other)
        });
        let valve = stdout.valve();
        stdout.write_noted(Bytes::new(), Some(1)).await;
        assert_eq!(notes.recv().await, Some(1));
        assert!(!valve.close(Duration::ZERO).await, "the note is being written");
        release.send(()).expect("the writer waits");
        drop(release);
        assert!(valve.close(Duration::MAX).await);
        stdout.write_noted(Bytes::new(), Some(2)).await;
        stdout.finish().await.expect("a closed valve is no failure");
        assert_eq!(notes.recv().await, None);
    }
}

//! The standard output of `banyan subscribe`: objects in the chosen framing, and the position that they have reached.

use std::io;

use banyan_api::framing::{self, Framing};
use bytes::{BufMut, Bytes, BytesMut};
use tokio::sync::oneshot;

use super::{
    exit::Failure,
    pipe::{Stdout, Valve},
    position::PositionFile,
};
use crate::Position;

/// Objects are gathered into writes of up to this size, in bytes. A larger payload is not copied.
const WRITE_BYTES: usize = 64 * 1024;
const COPY_BYTES_MAX: usize = 8 * 1024;
/// The same limit if a position is saved after each write. A pipe takes so many bytes whole or not at all, so a subscriber
/// that is killed while its reader stalls has written exactly what its position says.
const ATOMIC_WRITE_BYTES: usize = 4 * 1024;

/// What is done when a chunk has been written.
#[derive(Debug)]
enum Note {
    Save(Position),
    Wake(oneshot::Sender<()>),
}

/// Writes objects to standard output.
#[derive(Debug)]
pub(super) struct Output {
    stdout: Stdout<Note>,
    framing: Framing,
    saves_position: bool,
    batch: BytesMut,
    /// The position after `batch`, unless it is saved already.
    position: Option<Position>,
    has_failed: bool,
}

impl Output {
    pub(super) fn new(framing: Framing, mut file: Option<PositionFile>) -> Self {
        let saves_position = file.is_some();
        let stdout = Stdout::noting(move |note| match (note, &mut file) {
            (Note::Save(position), Some(file)) => file.save(position),
            (Note::Save(_), None) => Ok(()),
            (Note::Wake(waiter), _) => {
                // A signal may have ended the wait.
                let _ = waiter.send(());
                Ok(())
            }
        });
        Self { stdout, framing, saves_position, batch: BytesMut::new(), position: None, has_failed: false }
    }

    /// Adds an object. It is written by [`Output::flush`] at the latest.
    pub(super) async fn write(&mut self, id: u64, payload: Bytes) {
        let limit = if self.saves_position { ATOMIC_WRITE_BYTES } else { WRITE_BYTES };
        if self.batch.len() + framing::HEAD_BYTES + payload.len() > limit {
            self.flush().await;
        }
        if self.framing == Framing::Length {
            self.batch.put_slice(&framing::head(id, payload.len()));
        }
        if payload.len() > COPY_BYTES_MAX && !self.saves_position {
            self.flush().await;
            self.has_failed |= !self.stdout.write(payload).await;
        } else {
            self.batch.put_slice(&payload);
        }
        if self.framing == Framing::Lines {
            self.batch.put_u8(b'\n');
        }
    }

    /// Records the position after the objects that were added.
    pub(super) const fn set_position(&mut self, position: Position) {
        if self.saves_position {
            self.position = Some(position);
        }
    }

    /// Queues what was added. Returns `false` if writing has failed; [`Output::finish`] then returns the error.
    pub(super) async fn flush(&mut self) -> bool {
        if !self.batch.is_empty() || self.position.is_some() {
            self.has_failed |=
                !self.stdout.write_noted(self.batch.split().freeze(), self.position.take().map(Note::Save)).await;
        }
        !self.has_failed
    }

    /// Waits until everything that was added is written. Returns `false` if writing has failed.
    pub(super) async fn drain(&mut self) -> bool {
        let (waiter, written) = oneshot::channel();
        self.flush().await
            && self.stdout.write_noted(Bytes::new(), Some(Note::Wake(waiter))).await
            && written.await.is_ok()
    }

    /// Waits until writing has failed. Cancel-safe.
    pub(super) async fn failed(&self) {
        self.stdout.failed().await;
    }

    pub(super) fn valve(&self) -> Valve {
        self.stdout.valve()
    }

    /// Waits until everything that was queued is written. Returns `false` if the reader has closed the pipe, which is a
    /// normal way to stop.
    pub(super) async fn finish(self) -> Result<bool, Failure> {
        match self.stdout.finish().await {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
            Err(error) if self.saves_position => Err(Failure::internal(
                format!("cannot write the output or its position: {error}"),
                "the output may end within an object, and the next run repeats the last write: check its end first",
            )),
            Err(error) => Err(Failure::internal(
                format!("cannot write to standard output: {error}"),
                "what was written is incomplete",
            )),
        }
    }
}

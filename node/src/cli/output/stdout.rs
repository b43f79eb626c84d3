//! Standard output as the output target of one track or of many.

use std::{
    io::{self, IoSlice, Write},
    sync::Mutex,
};

use banyan_system::{lock, platform::console};

use crate::{
    cli::position::PositionFile,
    client::{
        Failure, Outcome, cannot_print,
        output::{Batch, Reports, Target, Writes},
    },
};

/// Held during a write, so that the lines of two tracks do not mix.
static STDOUT_LOCK: Mutex<()> = Mutex::new(());

/// Writes to standard output, and notes the position after each write.
pub(in crate::cli) struct StdoutTarget {
    output: Box<dyn Write + Send>,
    position: Option<PositionFile>,
    is_shared: bool,
    is_regular_file: bool,
}

impl StdoutTarget {
    /// `is_shared`: whether other tracks go to the same stream.
    pub(in crate::cli) fn new(position: Option<PositionFile>, is_shared: bool) -> Outcome<Self> {
        let output = console::output().map_err(|error| cannot_print(&error))?;
        Ok(Self { output: Box::new(output), position, is_shared, is_regular_file: console::is_output_regular_file() })
    }

    /// Writes all of `batch`, or else truncates a partial write to a file.
    fn write_whole(&mut self, batch: &Batch) -> io::Result<()> {
        let parts = batch.parts.iter().chain([&batch.bytes]).filter(|part| !part.is_empty());
        let mut slices: Vec<IoSlice<'_>> = parts.map(|part| IoSlice::new(part)).collect();
        let (mut rest, mut written) = (&mut slices[..], 0);
        while !rest.is_empty() {
            let error = match self.output.write_vectored(rest) {
                Ok(0) => io::ErrorKind::WriteZero.into(),
                Ok(count) => {
                    IoSlice::advance_slices(&mut rest, count);
                    written += count;
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => error,
            };
            if written > 0 && self.position.is_some() {
                // This fails for a pipe, whose reader has gone anyway.
                let _ = console::take_back(written as u64);
            }
            return Err(error);
        }
        Ok(())
    }
}

impl Target for StdoutTarget {
    fn writes(&self) -> Writes {
        match (&self.position, self.is_shared) {
            (Some(_), _) => Writes::Atomic,
            (None, true) => Writes::Whole,
            (None, false) if self.is_regular_file => Writes::Vectored,
            (None, false) => Writes::Any,
        }
    }

    fn wait_for_room(&mut self) {
        console::wait_for_room();
    }

    fn write(&mut self, batch: &Batch, reports: &Reports) -> io::Result<bool> {
        let guard = lock(&STDOUT_LOCK);
        self.write_whole(batch)?;
        drop(guard);
        if let (Some(file), Some(position)) = (&mut self.position, batch.position()) {
            file.save(position)?;
        }
        reports.written.send_replace(batch.objects);
        Ok(true)
    }

    fn finish(&mut self, result: io::Result<()>) -> Outcome<bool> {
        match result {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
            Err(error) if self.position.is_some() => Err(Failure::internal(
                format!("cannot write the output or its position: {error}"),
                "the next run resumes at the saved position; with --output, the command waits when the disk is full",
            )),
            Err(error) => Err(cannot_print(&error)),
        }
    }
}

//! A program as an output target. It gets the objects on its standard input, and acknowledges each processed line by printing a
//! line. In another framing it acknowledges each object.

use std::{
    collections::VecDeque,
    ffi::OsString,
    io::{self, Read, Write},
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    sync::{Arc, Condvar, Mutex, PoisonError},
    thread,
};

use banyan_system::lock;

use crate::{
    cli::position::PositionFile,
    client::{
        Exit, Failure, Outcome,
        output::{Batch, Reached, Reports, Target, Writes},
    },
};

/// No more objects are sent to a program while this many are unacknowledged.
const UNACKED_MAX: u64 = 16_384;

/// Feeds a program, and saves the position that its acknowledgements have reached.
pub(in crate::cli) struct ProgramTarget {
    child: Child,
    input: Option<ChildStdin>,
    acks: Arc<(Mutex<Acks>, Condvar)>,
}

struct Acks {
    /// The number of [records](Batch::records) that the program was given, and that it has acknowledged.
    given: u64,
    acked: u64,
    /// The positions that are not reached yet.
    positions: VecDeque<Reached>,
    file: Option<PositionFile>,
    /// How the program's output has ended.
    end: Option<io::Result<()>>,
}

impl Acks {
    fn save(&mut self, reports: &Reports) -> io::Result<()> {
        let count = self.positions.partition_point(|reached| reached.records <= self.acked);
        let Some(reached) = self.positions.drain(..count).next_back() else { return Ok(()) };
        if let Some(file) = &mut self.file {
            file.save(reached.position)?;
        }
        reports.written.send_replace(reached.objects);
        Ok(())
    }
}

impl ProgramTarget {
    pub(in crate::cli) fn start(name: &OsString, arguments: &[OsString], file: Option<PositionFile>) -> Outcome<Self> {
        let started = Command::new(name).args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = started.map_err(|error| {
            let message = format!("cannot start {}: {error}", name.display());
            Failure::new(Exit::NotFound, message, "is it installed? its name and arguments follow --")
        })?;
        let acks = Acks { given: 0, acked: 0, positions: VecDeque::new(), file, end: None };
        Ok(Self { input: child.stdin.take(), child, acks: Arc::new((Mutex::new(acks), Condvar::new())) })
    }

    /// Waits until fewer than `count` records are unacknowledged. Returns `false` if the program exits first.
    fn wait_for_fewer_than(&self, count: u64) -> bool {
        let (acks, changed) = &*self.acks;
        let acks = changed.wait_while(lock(acks), |it| it.given - it.acked >= count && it.end.is_none());
        let acks = acks.unwrap_or_else(PoisonError::into_inner);
        acks.given - acks.acked < count
    }
}

impl Target for ProgramTarget {
    fn writes(&self) -> Writes {
        Writes::Atomic
    }

    fn begin(&mut self, reports: &Reports) {
        let Some(output) = self.child.stdout.take() else { return };
        let (acks, reports) = (Arc::clone(&self.acks), reports.clone());
        thread::spawn(move || {
            let end = read_acks(output, &acks, &reports);
            lock(&acks.0).end = Some(end);
            acks.1.notify_all();
            reports.ended.cancel();
        });
    }

    fn wait_for_room(&mut self) {
        self.wait_for_fewer_than(UNACKED_MAX);
    }

    fn write(&mut self, batch: &Batch, reports: &Reports) -> io::Result<bool> {
        let mut acks = lock(&self.acks.0);
        if acks.end.is_some() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        acks.given = batch.records;
        acks.positions.extend(&batch.positions);
        acks.save(reports)?;
        drop(acks);
        self.input.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write_all(&batch.bytes)?;
        Ok(true)
    }

    fn commit(&mut self) -> io::Result<()> {
        if self.wait_for_fewer_than(1) { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    }

    fn finish(&mut self, result: io::Result<()>) -> Outcome<bool> {
        const HINT: &str = "with --position, the next run begins at the first object that was not acknowledged";
        self.input = None;
        let status = self.child.wait();
        self.wait_for_fewer_than(1);
        let saved = lock(&self.acks.0).end.take().unwrap_or(Ok(()));
        match (saved.and(result), status) {
            (Err(error), _) if error.kind() != io::ErrorKind::BrokenPipe => {
                Err(Failure::internal(format!("cannot write to the program, or save its position: {error}"), HINT))
            }
            (_, Ok(status)) if !status.success() => {
                Err(Failure::internal(format!("the program has failed ({status})"), HINT))
            }
            _ => Ok(false),
        }
    }
}

fn read_acks(mut output: ChildStdout, (acks, changed): &(Mutex<Acks>, Condvar), reports: &Reports) -> io::Result<()> {
    let mut buffer = [0; 4096];
    loop {
        let count = match output.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            count => count?,
        };
        let lines = buffer[..count].iter().filter(|byte| **byte == b'\n').count() as u64;
        let mut acks = lock(acks);
        acks.acked = acks.given.min(acks.acked + lines);
        acks.save(reports)?;
        changed.notify_all();
    }
}

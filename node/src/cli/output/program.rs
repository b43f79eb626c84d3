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
const UNANSWERED_MAX: u64 = 16_384;

/// Feeds a program, and notes the position that its answers have reached.
pub(in crate::cli) struct ProgramTarget {
    child: Child,
    input: Option<ChildStdin>,
    answers: Arc<(Mutex<Answers>, Condvar)>,
}

struct Answers {
    /// The number of [records](Batch::records) that the program was given, and that it has answered.
    given: u64,
    answered: u64,
    /// The positions that are not reached yet.
    positions: VecDeque<Reached>,
    file: Option<PositionFile>,
    /// How the program's output has ended.
    end: Option<io::Result<()>>,
}

impl Answers {
    fn save(&mut self, reports: &Reports) -> io::Result<()> {
        let count = self.positions.partition_point(|reached| reached.records <= self.answered);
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
        let answers = Answers { given: 0, answered: 0, positions: VecDeque::new(), file, end: None };
        Ok(Self { input: child.stdin.take(), child, answers: Arc::new((Mutex::new(answers), Condvar::new())) })
    }

    /// Waits until fewer than `count` records are unacknowledged. Returns `false` if the program exits first.
    fn wait_for_fewer_than(&self, count: u64) -> bool {
        let (answers, changed) = &*self.answers;
        let answers = changed.wait_while(lock(answers), |it| it.given - it.answered >= count && it.end.is_none());
        let answers = answers.unwrap_or_else(PoisonError::into_inner);
        answers.given - answers.answered < count
    }
}

impl Target for ProgramTarget {
    fn writes(&self) -> Writes {
        Writes::Atomic
    }

    fn begin(&mut self, reports: &Reports) {
        let Some(output) = self.child.stdout.take() else { return };
        let (answers, reports) = (Arc::clone(&self.answers), reports.clone());
        thread::spawn(move || {
            let end = read_answers(output, &answers, &reports);
            lock(&answers.0).end = Some(end);
            answers.1.notify_all();
            reports.ended.cancel();
        });
    }

    fn wait_for_room(&mut self) {
        self.wait_for_fewer_than(UNANSWERED_MAX);
    }

    fn write(&mut self, batch: &Batch, reports: &Reports) -> io::Result<bool> {
        let mut answers = lock(&self.answers.0);
        if answers.end.is_some() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        answers.given = batch.records;
        answers.positions.extend(&batch.positions);
        answers.save(reports)?;
        drop(answers);
        self.input.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write_all(&batch.bytes)?;
        Ok(true)
    }

    fn settle(&mut self) -> io::Result<()> {
        if self.wait_for_fewer_than(1) { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    }

    fn finish(&mut self, result: io::Result<()>) -> Outcome<bool> {
        const HINT: &str = "with --position, the next run begins at the first object that was not acknowledged";
        self.input = None;
        let status = self.child.wait();
        self.wait_for_fewer_than(1);
        let saved = lock(&self.answers.0).end.take().unwrap_or(Ok(()));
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

fn read_answers(
    mut output: ChildStdout,
    (answers, changed): &(Mutex<Answers>, Condvar),
    reports: &Reports,
) -> io::Result<()> {
    let mut buffer = [0; 4096];
    loop {
        let count = match output.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            count => count?,
        };
        let lines = buffer[..count].iter().filter(|byte| **byte == b'\n').count() as u64;
        let mut answers = lock(answers);
        answers.answered = answers.given.min(answers.answered + lines);
        answers.save(reports)?;
        changed.notify_all();
    }
}

//! `banyan answer`: runs a program for each request.

use std::{ffi::OsString, io, process::Stdio, time::Duration};

use banyan_topics::{PAYLOAD_BYTES_MAX, Topic};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    process::{Child, Command},
    time::{Instant, timeout_at},
};

use super::{bytes_of, escaped, warn};
use crate::{
    cli::args::NodeSelector,
    client::{Client, Exit, Failure, Lines, Outcome, percent_encode, signals::Signals},
    views::topics::{QuestionView, Replied},
};

/// If the program fails, at most this many bytes of its standard error are sent to the asking node.
const REASON_BYTES_MAX: usize = 900;
/// Maximum number of requests queued in this process while all `--jobs` are busy. Further requests wait in the node.
const WAITING_MAX: usize = 64;

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// The name of the requests to reply to
    name: Topic,
    /// How many requests to handle concurrently
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: u16,
    #[command(flatten)]
    at: NodeSelector,
    /// The program and its arguments
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    program: Vec<OsString>,
}

const EXAMPLES: &str = "EXAMPLES:
  banyan answer uptime -- uptime
  banyan answer sum -- awk '{ print $1 + $2 }'

The program gets the request on standard input, and the sender's peer id in BANYAN_ASKER. Its standard
output is the reply. If its exit code is not 0, the sender gets an error with the beginning of its
standard error. It is killed when the request times out; processes that it has started keep running.
Any node of the mesh may ask, unless a rule says otherwise: see `banyan run --help`.";

pub(crate) async fn answer(args: Args) -> Outcome {
    let client = args.at.client()?;
    let path = format!("/v1/questions/{}", percent_encode(args.name.as_str()));
    let mut lines = Lines::new(client.stream(&path).await?);
    let (jobs, mut signals) = (tokio::sync::Semaphore::new(args.jobs.into()), Signals::listen()?);
    let mut open = FuturesUnordered::new();
    loop {
        tokio::select! {
            question = lines.next::<QuestionView>(), if open.len() < usize::from(args.jobs) + WAITING_MAX => {
                let (question, client, jobs, program) = (question?, &client, &jobs, &args.program);
                let deadline = Instant::now() + Duration::from_millis(question.timeout_ms);
                open.push(timeout_at(deadline, async move {
                    let _job = jobs.acquire().await;
                    respond(client, program, question).await
                }));
            }
            Some(done) = open.next() => done.unwrap_or_else(|_| {
                warn("the requester stopped waiting before the reply was ready");
                Ok(())
            })?,
            () = signals.next() => return Ok(()),
        }
    }
}

/// Runs `program` for `question` and posts the result. Fails only if the program is missing or may not be executed.
async fn respond(client: &Client, program: &[OsString], question: QuestionView) -> Outcome {
    let mut command = Command::new(&program[0]);
    command.args(&program[1..]).env("BANYAN_ASKER", &question.from).kill_on_drop(true);
    let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let cannot_run = |error: &io::Error| format!("cannot run {}: {error}", program[0].display());
    let fatal = spawned.as_ref().err().and_then(|error| match error.kind() {
        io::ErrorKind::NotFound => Some((Exit::NotFound, cannot_run(error))),
        io::ErrorKind::PermissionDenied => Some((Exit::Denied, cannot_run(error))),
        _ => None,
    });
    let result = match spawned {
        Ok(child) => run(child, bytes_of(question.content)).await.unwrap_or_else(|error| Err(error.to_string())),
        Err(error) => Err(cannot_run(&error)),
    };
    if let Some(reason) = result.as_ref().err().filter(|_| fatal.is_none()) {
        warn(&format!("a request has failed: {}", escaped(reason.as_bytes())));
    }
    let path = format!("/v1/answers/{}?failed={}", question.id, result.is_err());
    let body = result.unwrap_or_else(String::into_bytes).into();
    if let Err(failure) = client.post::<Replied>(&path, body, Duration::ZERO).await {
        warn(&failure.view.message);
    }
    fatal.map_or(Ok(()), |(exit, message)| {
        Err(Failure::new(exit, message, "give a program and its arguments after --, not a shell command line"))
    })
}

/// Feeds `input` to `child`, and returns its standard output, or else the reason for its failure.
async fn run(mut child: Child, input: Vec<u8>) -> io::Result<Result<Vec<u8>, String>> {
    let (Some(mut stdin), Some(stdout), Some(mut stderr)) =
        (child.stdin.take(), child.stdout.take(), child.stderr.take())
    else {
        return Err(io::ErrorKind::BrokenPipe.into());
    };
    let feed = async move {
        // A program need not read its input.
        let _ = stdin.write_all(&input).await;
        Ok(())
    };
    let output = async {
        let output = read_up_to(stdout, PAYLOAD_BYTES_MAX + 1).await?;
        if output.len() > PAYLOAD_BYTES_MAX {
            Err(io::Error::other("the reply is larger than 1 MiB"))
        } else {
            Ok(output)
        }
    };
    let errors = async {
        let errors = read_up_to(&mut stderr, REASON_BYTES_MAX).await?;
        tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await.map(|_| errors)
    };
    let ((), output, errors) = tokio::try_join!(feed, output, errors)?;
    let status = child.wait().await?;
    let reason =
        || format!("{status}; {}", String::from_utf8_lossy(&errors)).trim_end_matches([';', ' ', '\n']).to_owned();
    Ok(if status.success() { Ok(output) } else { Err(reason()) })
}

async fn read_up_to(reader: impl AsyncRead + Unpin, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader.take(bytes_max as u64).read_to_end(&mut bytes).await?;
    Ok(bytes)
}

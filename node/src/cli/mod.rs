//! The command line. Except for `run`, `demo` and `bench fanout`, it parses arguments, calls a client of the [local
//! API](banyan_api), and prints.

mod args;
mod bench;
mod cameras;
mod collect;
mod command;
mod config;
mod control;
mod debug;
mod demo;
mod dismiss;
mod doctor;
mod double_click;
mod exit;
mod feed_problems;
mod follow;
mod forget;
mod hints;
mod key;
mod lag;
mod library;
mod log;
mod notices;
mod open;
mod output;
mod overview;
mod peers;
mod play;
mod position;
mod program;
mod publish;
mod receivers;
mod reconnect;
mod render;
mod repairs;
mod run;
mod secrets;
#[cfg(feature = "video")]
mod share;
mod show;
mod subscribe;
mod tail;
mod top;
mod topics;
mod uplink;
mod usage;
mod wait;
mod waiting;
mod watch;
mod why;

use std::{ffi::OsString, process::ExitCode};

use banyan_api::logs;
use banyan_system::platform::process;
use clap::{CommandFactory, FromArgMatches};

use self::{
    command::{Cli, Command},
    config::Flags,
};
use crate::client::{Exit, Failure, Outcome};

/// Runs the program and returns its exit code.
pub fn main() -> ExitCode {
    let words = secrets::words();
    if words.len() < 2 && process::is_clicked() {
        return click();
    }
    let json = usage::wants_json(&words);
    let asked = match Invocation::read(&words) {
        Ok(asked) => asked,
        Err(error) => return usage::answer(&words, &error, json).into(),
    };
    let is_node = matches!(asked, Invocation::Run(_) | Invocation::Other(Command::Demo(_) | Command::Bench(_)));
    let runtime = match runtime(is_node) {
        Ok(runtime) => runtime,
        Err(failure) => return failure.print(json).into(),
    };
    let outcome = runtime.block_on(execute(asked));
    let is_read = logs::drain();
    let exit = match outcome {
        Ok(()) => Exit::Ok,
        Err(failure) if is_read => failure.print(json),
        Err(failure) => failure.exit,
    };
    // Do not wait for threads that are blocked on standard input or output.
    runtime.shutdown_background();
    exit.into()
}

/// Handles a start by double click.
fn click() -> ExitCode {
    let ended = runtime(true).and_then(|runtime| runtime.block_on(double_click::clicked()));
    logs::drain();
    let Err(failure) = ended else { return Exit::Ok.into() };
    let exit = failure.print(false);
    double_click::wait_for_reader();
    exit.into()
}

/// The parsed command line.
enum Invocation {
    /// `banyan run`. Its flags are merged with the environment and the file later.
    Run(Outcome<Flags>),
    Other(Command),
}

impl Invocation {
    fn read(words: &[OsString]) -> Result<Self, clap::Error> {
        let mut program = overview::grouped(Cli::command());
        // Clap uses one template for both `-h` and `--help`, so the choice is made before it parses.
        if words.iter().find(|word| *word == "-h" || *word == "--help").is_some_and(|word| word == "-h") {
            program = overview::with_short_run_help(program);
        }
        let matches = config::lenient(program).try_get_matches_from(words)?;
        match matches.subcommand() {
            Some(("run", given)) => Ok(Self::Run(config::flags(given))),
            _ => Cli::from_arg_matches(&matches).map(|cli| Self::Other(cli.command)),
        }
    }
}

/// Builds the tokio runtime: multi-threaded if `is_node` is set, and single-threaded for a client command.
fn runtime(is_node: bool) -> Outcome<tokio::runtime::Runtime> {
    let mut builder = if is_node {
        tokio::runtime::Builder::new_multi_thread()
    } else {
        tokio::runtime::Builder::new_current_thread()
    };
    builder.enable_all().build().map_err(|error| {
        Failure::internal(format!("cannot start: {error}"), "are there too many processes or open files?")
    })
}

async fn execute(asked: Invocation) -> Outcome {
    let command = match asked {
        Invocation::Run(flags) => return run::run(flags?).await,
        Invocation::Other(command) => command,
    };
    match command {
        // `Invocation::read` never gives this.
        Command::Run(_) => Err(Failure::internal("the flags of `run` were not read", "see `banyan run --help`")),
        Command::Publish(args) => publish::publish(args).await,
        Command::Subscribe(args) => subscribe::subscribe(args).await,
        #[cfg(feature = "video")]
        Command::Share(args) => share::share(args).await,
        Command::Put(args) => topics::put::put(args).await,
        Command::Listen(args) => topics::listen::listen(args).await,
        Command::Ask(args) => topics::ask::ask(args).await,
        Command::Answer(args) => topics::answer::answer(args).await,
        Command::Topics(args) => topics::status(args).await,
        Command::Clients(args) => topics::clients::list(args).await,
        Command::Import(args) => topics::import::import(args).await,
        Command::Status(args) => show::status(args).await,
        Command::Peers(args) => peers::peers(args).await,
        Command::Tracks(args) => show::tracks(args).await,
        Command::Tree(args) => show::tree(args).await,
        Command::Top(args) => top::top(args).await,
        Command::Events(args) => show::events(args).await,
        Command::Debug(args) => debug::debug(args).await,
        Command::Doctor(args) => doctor::doctor(args).await,
        Command::Forget(args) => forget::forget(args).await,
        Command::Dismiss(args) => dismiss::dismiss(args).await,
        Command::Wait(args) => wait::wait(args).await,
        Command::Why(args) => why::why(args).await,
        Command::Repairs(args) => repairs::repairs(args).await,
        Command::Event(args) => control::event(args).await,
        Command::Tags(args) => control::tags(args).await,
        Command::Capacity(args) => control::capacity(args).await,
        Command::Join(args) => control::join(args).await,
        Command::Leave(args) => control::leave(args).await,
        Command::Log(args) => control::log(args).await,
        Command::Config(command) => config::config(command).await,
        Command::Completions(args) => program::completions(args, Cli::command()),
        Command::Man(args) => program::man(args, Cli::command()),
        Command::Version(args) => program::version(args),
        Command::Demo(args) => demo::demo(args).await,
        Command::Key(args) => key::key(args).await,
        Command::Invite(args) => key::invite(args).await,
        Command::Library(args) => library::library(args).await,
        Command::Send(args) => library::send(args).await,
        Command::Transfers(args) => library::transfers(args).await,
        Command::Open(args) => open::open(args).await,
        Command::Bench(bench) => bench::bench(bench).await,
    }
}

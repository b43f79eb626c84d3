//! The program's behaviour when it is started by a double click instead of from a terminal.

use std::{
    io::{self, BufRead, Write},
    time::Duration,
};

use tokio::time::sleep;

use super::{Invocation, execute};
use crate::client::{Exit, Failure, Outcome};

/// The interval between attempts to open the page of a node that is starting.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Starts a node, unless one is already running, and opens its page in the browser.
pub(super) async fn clicked() -> Outcome {
    if open().await.is_ok() {
        return Ok(());
    }
    say("Banyan is starting. This window is your node: close it to leave the mesh.");
    let page = async {
        while matches!(open().await, Err(Failure { exit: Exit::Unreachable, .. })) {
            sleep(RETRY_INTERVAL).await;
        }
        say("The browser shows the available packages. Double-click Banyan again to reopen that page.");
        std::future::pending().await
    };
    tokio::select! {
        ended = run_command("run") => ended,
        never = page => never,
    }
}

/// Keeps the console window open until the user presses Enter.
pub(super) fn wait_for_reader() {
    say("Press Enter to close this window.");
    // A read error means that there is no user to wait for.
    let _ = io::stdin().lock().read_line(&mut String::new());
}

async fn open() -> Outcome {
    run_command("open").await
}

/// Runs a command with its default arguments.
async fn run_command(command: &str) -> Outcome {
    let asked = Invocation::read(&["banyan".into(), command.into()])
        .map_err(|error| Failure::usage(error.to_string(), "see `banyan help`"))?;
    Box::pin(execute(asked)).await
}

fn say(text: &str) {
    // Ignore write errors: there may be no console window.
    let _ = writeln!(io::stderr(), "{text}");
}

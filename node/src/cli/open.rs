//! `banyan open`: opens the library's page in a browser.

use std::{
    env,
    io::{self, Write},
    process::Stdio,
    time::Duration,
};

use banyan_system::platform::{process::opener, users};
use clap::Args;
use hyper::Method;
use tokio::{process::Command, time::timeout};

use super::{args::NodeSelector, show::print};
use crate::{
    client::{Exit, Failure, Outcome},
    views::open::{OpenRequest, Opened},
};

/// How long to wait for the browser launcher to exit. If it runs longer, assume success: it may be the browser itself.
const FAILS_WITHIN: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct OpenArgs {
    #[command(flatten)]
    at: NodeSelector,
    /// Print the URL instead of opening a browser
    #[arg(long)]
    print: bool,
}

/// Prints the URL of the page, and opens it in a browser.
pub(crate) async fn open(OpenArgs { at, print }: OpenArgs) -> Outcome {
    open_page(&at, "/v1/open", "", print).await
}

/// Asks the node at `route` for a page, prints its URL with `query`, and opens it in a browser.
pub(super) async fn open_page(at: &NodeSelector, route: &str, query: &str, only_print: bool) -> Outcome {
    let request = OpenRequest { uid: Some(users::own()) };
    let opened: Outcome<Opened> = at.client()?.send(Method::POST, route, &request).await;
    let Opened { url, expires_s } = opened.map_err(with_hint)?;
    let url = url.replacen('#', &format!("{query}#"), 1);
    print(&format!("{url}\n"))?;
    if only_print || start_browser(&url).await {
        return Ok(());
    }
    let port = url.split([':', '/']).nth(4).unwrap_or_default();
    let text = format!(
        "no browser could be started here: open the address in one within {} minutes.\n\
         From another machine, first: ssh -L {port}:127.0.0.1:{port} THIS_MACHINE\n",
        expires_s / 60
    );
    // Ignore write errors: the URL has already been printed.
    let _ = io::stderr().write_all(text.as_bytes());
    Ok(())
}

fn with_hint(failure: Failure) -> Failure {
    let hint = "start a node with `banyan run`, leave it running, and try again in another terminal";
    if failure.exit == Exit::Unreachable { failure.with_hint(hint) } else { failure }
}

/// Starts a browser at `url`, and returns whether that appears to have succeeded.
async fn start_browser(url: &str) -> bool {
    let Some(words) = command(env::var("BROWSER").ok().as_deref(), opener(), url) else { return false };
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let Ok(mut child) = command.spawn() else { return false };
    timeout(FAILS_WITHIN, child.wait()).await.map_or(true, |ended| ended.is_ok_and(|status| status.success()))
}

/// The command line that opens `url`: the first entry of `browser` (from `BROWSER`), or else the `system` launcher.
fn command(browser: Option<&str>, system: Option<&str>, url: &str) -> Option<Vec<String>> {
    let line = browser.and_then(|browsers| browsers.split(':').find(|browser| !browser.trim().is_empty()));
    let line = line.or(system)?;
    let mut words: Vec<String> = line.split_whitespace().map(|word| word.replace("%s", url)).collect();
    if !line.contains("%s") {
        words.push(url.to_owned());
    }
    Some(words)
}

const EXAMPLES: &str = "EXAMPLES:
  banyan open                                     browse the packages, and download them
  banyan open --print                             print the address, for a browser of your choice

The address is a secret, and works in one browser. The page closes when nobody has used it for half an hour.";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn browser_is_the_one_that_is_named_or_that_of_the_system() {
        let words = |browser, system| command(browser, system, "U").map(|words| words.join(" "));
        assert_eq!(words(Some("firefox --new-window:lynx"), None).as_deref(), Some("firefox --new-window U"));
        assert_eq!(words(Some(":w3m -o x=%s"), Some("open")).as_deref(), Some("w3m -o x=U"));
        assert_eq!(words(None, Some("system open")).as_deref(), Some("system open U"));
        assert_eq!((words(None, None), words(Some(" : "), None)), (None, None));
    }
}

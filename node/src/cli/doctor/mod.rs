//! `banyan doctor`: what is wrong with this machine, its node and its mesh, and what to do about it.

mod local;
mod multicast;

use banyan_system::text::is_unprintable;

use super::{
    args::{Format, Show},
    render::style::{Paint, Style},
    show::{document, items, print},
};
use crate::{
    client::{Client, Exit, Failure, Outcome},
    views::checkup::{Checkup, Finding, Level},
};

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    #[command(flatten)]
    show: Show,
    /// Exit with code 10 on warnings too, not only on errors
    #[arg(long)]
    strict: bool,
}

const EXAMPLES: &str = "EXAMPLES:
  banyan doctor
  banyan doctor --format json | jq '.data.findings[] | select(.level != \"ok\")'

CHECKS:
  of this machine, also without a node: multicast, udp_buffers, mtu, open_files
  of the running node: node, peers, clock, version, reachable, packets, mesh, identity, tracks, recording, disk

EXIT CODES:
  0 no errors were found; there may be warnings
  5 you may use the node, but only its owner may examine it
  10 the node does not answer, or reports an error: data is missing, or something is down";

pub(crate) async fn doctor(args: Args) -> Outcome {
    let checkup = examine(&args.show.at.client()?).await?;
    let level = checkup.level;
    match args.show.format {
        Format::Table => print(&table(Style::of_stdout(), &checkup))?,
        Format::Json => print(&document(checkup))?,
        Format::Jsonl => print(&items("banyan.finding/v1", &checkup.findings))?,
    }
    if level == Level::Fail {
        return Err(Failure::new(Exit::Degraded, "at least one check has failed", "follow the advice above"));
    }
    if level == Level::Warn && args.strict {
        return Err(Failure::new(Exit::Degraded, "at least one check has a warning", "follow the advice above"));
    }
    Ok(())
}

/// Runs all checks. A node that does not answer is a failure.
pub(crate) async fn examine(client: &Client) -> Outcome<Checkup> {
    let node = async {
        client.expect_running().await?;
        client.view::<Checkup>("/v1/doctor").await
    };
    let (mut findings, node) = tokio::join!(local::findings(), node);
    match node {
        Ok(checkup) => {
            if has_mesh(&checkup) {
                downgrade_warnings(&mut findings);
            }
            findings.extend(checkup.findings);
        }
        // That says nothing about the node's health.
        Err(failure) if failure.view.code == "forbidden" => return Err(failure),
        Err(failure) => {
            let next = failure.view.hint.unwrap_or_default();
            findings.extend([local::open_files(), Finding::new("node", Level::Fail, failure.view.message, next)]);
        }
    }
    Ok(Checkup::new(findings))
}

fn has_mesh(checkup: &Checkup) -> bool {
    checkup.findings.iter().any(|finding| finding.check == "peers" && finding.level == Level::Ok)
}

/// Withdraws the warnings and the advice about the machine's interfaces. They explain why a node finds no peers, but a node that
/// has its peers does not need multicast, nor each bridge and tunnel.
fn downgrade_warnings(findings: &mut [Finding]) {
    for finding in findings.iter_mut().filter(|finding| matches!(finding.level, Level::Warn | Level::Skipped)) {
        finding.level = Level::Skipped;
        finding.next = Some("no action is needed: the node has found peers".to_owned());
    }
}

pub(crate) fn table(style: Style, checkup: &Checkup) -> String {
    let mut text = String::new();
    for finding in &checkup.findings {
        let (word, paint) = match finding.level {
            Level::Ok => ("ok   ", Paint::Green),
            Level::Skipped => ("-    ", Paint::Dim),
            Level::Warn => ("warn ", Paint::Yellow),
            Level::Fail => ("FAIL ", Paint::Bold),
        };
        let clean = |text: &str| text.replace(is_unprintable, "?");
        // Do not truncate to the terminal's width: the full text of a finding matters.
        let style = Style { width: None, ..style };
        let check = format!("{:<12} ", finding.check);
        text += &style.line(&[(paint, word.to_owned()), (Paint::Bold, check), (Paint::Plain, clean(&finding.seen))]);
        text.push('\n');
        if let Some(next) = &finding.next {
            text += &style.whole_line(Paint::Cyan, format!("{:18}→ {}", "", clean(next)));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interfaces_without_multicast_are_no_warning_in_a_mesh_that_works() {
        let peers = |level| Checkup::new(vec![Finding::new("peers", level, "", "")]);
        assert_eq!([Level::Ok, Level::Warn, Level::Fail].map(|level| has_mesh(&peers(level))), [true, false, false]);
        let multicast = |level| Finding::new("multicast", level, "wg0", "use --bootstrap");
        let mut findings = [multicast(Level::Warn), multicast(Level::Skipped), Finding::ok("mtu", "eth0")];
        downgrade_warnings(&mut findings);
        assert!(!table(Style::PLAIN, &Checkup::new(findings.to_vec())).contains("--bootstrap"));
        assert_eq!(findings.map(|finding| finding.level), [Level::Skipped, Level::Skipped, Level::Ok]);
    }

    #[test]
    fn findings_are_told_with_what_to_do() {
        let findings = vec![
            Finding::ok("mtu", "eth0 1500"),
            Finding::new("clock", Level::Fail, "3 h ahead\u{1b}[2J", "set it: timedatectl set-ntp true"),
        ];
        let checkup = Checkup::new(findings);
        assert_eq!(checkup.level, Level::Fail);
        let expected = "\
ok   mtu          eth0 1500
FAIL clock        3 h ahead?[2J
                  → set it: timedatectl set-ntp true
";
        assert_eq!(table(Style::PLAIN, &checkup), expected);
    }
}

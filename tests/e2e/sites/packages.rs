//! A package that host 0 shares and all others fetch: how often it crosses each trunk, and how long that takes.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use banyan_sim::{
    bounds::Verdict,
    sites::{PAYLOAD, Plan},
};

use super::{Campus, Cells, copies, percent};
use crate::{
    cpu::Cpu,
    network::Done,
    node::{Node, eventually, mortal},
};

/// A network, and the command that spreads the package.
#[derive(Debug)]
pub(super) struct Case {
    pub(super) name: &'static str,
    pub(super) claim: &'static str,
    pub(super) plan: fn() -> Plan,
    /// `library push` at host 0, or `library get` at all others.
    pushes: bool,
}

pub(super) const CASES: [Case; 6] = [
    Case { name: "get-two-sites", claim: "a package that all fetch crosses a trunk once", plan: two, pushes: false },
    Case { name: "get-four-sites", claim: "the same with three trunks", plan: four, pushes: false },
    Case { name: "get-lone-server", claim: "the same from a server without neighbours", plan: lone, pushes: false },
    Case { name: "push-two-sites", claim: "a package that is pushed crosses a trunk once", plan: two, pushes: true },
    Case { name: "push-four-sites", claim: "the same with three trunks", plan: four, pushes: true },
    Case { name: "push-lone-server", claim: "the same from a server without neighbours", plan: lone, pushes: true },
];

const PACKAGE: &str = "game";
/// The package is as large as a trunk's rate times this.
const ONE_COPY_S: f64 = 8.0;
const COPIES_MAX: f64 = 1.25;
/// The longest time, as a multiple of one copy's.
const TIMES_MAX: f64 = 1.4;
const PATIENCE: Duration = Duration::from_secs(120);

fn two() -> Plan {
    Plan::new(&[6, 6], 1_000.0, 50.0)
}

fn lone() -> Plan {
    Plan::new(&[1, 11], 1_000.0, 50.0)
}

/// The handshakes of more hosts saturate two cores, and the sites are then learned late.
fn four() -> Plan {
    Plan::new(&[3, 3, 3, 3], 100.0, 20.0)
}

/// Spreads the package.
pub(super) fn measure(campus: &mut Campus, case: &Case, verdict: &mut Verdict) -> Done<Cells> {
    let trunk_mbit = campus.plan.trunks[0].mbit[0];
    let content = share(campus, (trunk_mbit * 125_000.0 * ONE_COPY_S) as usize)?;
    let (cpu, before, began) = (Cpu::now(&campus.nodes), campus.network.trunk_bytes()?, Instant::now());
    let (verb, nodes) = if case.pushes { ("push", &campus.nodes[..1]) } else { ("get", &campus.nodes[1..]) };
    let jobs = nodes.iter().map(|node| library(node, &[verb, PACKAGE]).stdout(Stdio::null()).spawn());
    let mut jobs = jobs.collect::<Result<Vec<_>, _>>()?;
    let _ = eventually(PATIENCE, || jobs.iter_mut().all(|job| !matches!(job.try_wait(), Ok(None))).then_some(()));
    let (took, after) = (began.elapsed().as_secs_f64(), campus.network.trunk_bytes()?);
    let cpu = cpu.until_now(&campus.nodes);
    let mut failed = 0;
    for mut job in jobs {
        job.kill()?;
        failed += usize::from(!job.wait()?.success());
    }

    let has_it = |host: &usize| {
        let packages = fs::read_dir(folder(campus, *host)).into_iter().flatten().flatten();
        packages.into_iter().any(|package| fs::read(package.path().join("data")).is_ok_and(|data| data == content))
    };
    let without = (1..campus.nodes.len()).filter(|host| !has_it(host)).count();
    let carried: Vec<f64> = after.iter().zip(&before).map(|(after, before)| (after[0] - before[0]) as f64).collect();
    let of_trunks: Vec<f64> = carried.iter().map(|bytes| bytes * PAYLOAD / content.len() as f64).collect();
    let (most, times) = (of_trunks.iter().copied().fold(0.0, f64::max), took / ONE_COPY_S);
    if failed + without > 0 {
        verdict.violate(format!("{failed} commands failed, and {without} hosts lack the package"));
    }
    verdict.set_processor_share(cpu.shares()[0]);
    verdict.at_most("copies", most, Some(COPIES_MAX));
    verdict.at_most("times-one-copy", times, Some(TIMES_MAX));
    let rate = format!("{:.1}, {} ({times:.2} × one copy)", trunk_mbit / times, percent(1.0 / times / PAYLOAD));
    let (load, none) = (percent(most / PAYLOAD / times), String::new);
    Ok([rate, without.to_string(), none(), none(), none(), copies(&of_trunks), load, none(), cpu.text()])
}

/// Starts the nodes, each with a library, and waits until all know of a package of so many bytes. Returns its content.
fn share(campus: &mut Campus, bytes: usize) -> Done<Vec<u8>> {
    for host in 0..campus.nodes.len() {
        let folder = folder(campus, host);
        fs::create_dir(&folder)?;
        campus.nodes[host].spec.args(&["--library", &folder.to_string_lossy(), "--library-accept", "all"]);
    }
    let (package, mut content) = (folder(campus, 0).join(PACKAGE), vec![0; bytes]);
    fastrand::Rng::with_seed(1).fill(&mut content);
    fs::create_dir(&package)?;
    fs::write(package.join("data"), &content)?;
    fs::write(package.join("version.ini"), "version=1\n")?;
    campus.start()?;
    for node in &campus.nodes {
        let lists =
            || String::from_utf8_lossy(&library(node, &["list"]).output().ok()?.stdout).contains(PACKAGE).then_some(());
        eventually(PATIENCE, lists).ok_or_else(|| format!("{} does not list the package", node.spec.name))?;
    }
    Ok(content)
}

/// The library of a host.
fn folder(campus: &Campus, host: usize) -> PathBuf {
    campus.folder.join(format!("h{host}.library"))
}

/// `banyan library …` at a node.
fn library(node: &Node, arguments: &[&str]) -> Command {
    let mut command = mortal();
    command.arg(&node.spec.banyan).arg("library").args(arguments).arg("--socket").arg(&node.spec.socket);
    command.stdin(Stdio::null()).stderr(Stdio::null());
    command
}

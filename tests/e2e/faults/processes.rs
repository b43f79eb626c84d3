//! Process faults: frozen and killed.

use std::time::Duration;

use rustix::process::Signal;

use super::{Bench, Row, whole, within};
use crate::{lab::Done, stage::Stage, stream::Load};

pub(super) fn freeze(bench: &Bench<'_>) -> Done<Vec<Row>> {
    let stage = Stage::set(bench.banyan, 12, Load::VIDEO)?;
    let relay = stage.relay()?;
    stage.forget_pauses();
    stage.lab.nodes[usize::from(relay) - 1].signal(Signal::STOP)?;
    stage.run(5.0);
    let pause = stage.got().into_iter().filter(|(host, _)| *host != relay).map(|(_, got)| got.longest_pause).max();
    let pause = pause.unwrap_or_default();
    stage.lab.nodes[usize::from(relay) - 1].signal(Signal::CONT)?;
    stage.everyone_gets_more(Duration::from_secs(20))?;
    let (outcome, _lab) = stage.end()?;
    let name = "a relay stopped (SIGSTOP) for 5 s";
    Ok(vec![whole(name, &outcome), within(name, "the others pause for less than 1 s", pause, Duration::from_secs(1))])
}

/// A third of the nodes at once, three times; those killed come back.
pub(super) fn storm(bench: &Bench<'_>) -> Done<Vec<Row>> {
    let hosts = 16_u8;
    let mut stage = Stage::set(bench.banyan, hosts, Load::VIDEO)?;
    let mut rng = fastrand::Rng::with_seed(7);
    stage.forget_pauses();
    let (mut survivors_pause, mut slowest) = (Duration::ZERO, Duration::ZERO);
    for _ in 0..3 {
        let mut victims: Vec<u8> = (2..=hosts).collect();
        rng.shuffle(&mut victims);
        victims.truncate(5);
        for host in &victims {
            stage.lab.node(*host).kill();
        }
        stage.these_get_more(Duration::from_secs(20), |host| !victims.contains(&host))?;
        stage.run(1.0);
        let got = stage.got().into_iter().filter(|(host, _)| !victims.contains(host));
        survivors_pause = survivors_pause.max(got.map(|(_, got)| got.longest_pause).max().unwrap_or_default());
        let started = std::time::Instant::now();
        for host in &victims {
            stage.lab.node(*host).start()?;
        }
        stage.everyone_gets_more(Duration::from_secs(30))?;
        slowest = slowest.max(started.elapsed());
        stage.forget_pauses();
    }
    let (outcome, _lab) = stage.end()?;
    let name = "5 of 16 nodes killed (SIGKILL) at once, three times, and started again";
    Ok(vec![
        // Of those killed: of each life.
        whole(name, &outcome),
        within(name, "survivors pause for less than 2 s", survivors_pause, Duration::from_secs(2)),
        within(name, "those started are fed within 10 s", slowest, Duration::from_secs(10)),
    ])
}

//! A short form of `crowd`, `many` and `quiet` for the gate. It judges lines and bytes, and no times, so that a debug build on
//! a busy machine passes.

use std::{path::Path, process::ExitCode};

use super::{Common, crowd, figures, lines::Mode, many, quiet};
use crate::network::Done;

/// Hosts of the crowd: a few more than list all their places.
const CROWD: usize = 52;
/// Kilobytes that the publication may cost a node of the crowd.
const PUBLICATION_KB_MAX: f64 = 60.0;
/// Kilobytes that the start of many publishers may cost a node.
const START_KB_MAX: f64 = 400.0;
/// Bytes on the wire for each line that is delivered, afterwards: twice those of a NATS cluster.
const BYTES_PER_LINE_MAX: f64 = 1_500.0;
/// Kilobytes a second between two nodes with silent tracks.
const SILENT_KB_PER_S_MAX: f64 = 10.0;

pub(crate) fn run(banyan: &Path, common: &Common) -> Done<ExitCode> {
    let mut held = true;
    let mut judge = |mut figures: figures::Figures, bounds: &[(&str, f64)]| {
        bounds.iter().for_each(|(name, most)| figures.demand(name, *most));
        held &= figures::print(&[figures], common.json);
    };

    let args = crowd::Args { hosts: CROWD, mdns: false, kills: None, seconds: 3, common: common.clone() };
    judge(crowd::measure(banyan, &args)?, &[("publication_kb", PUBLICATION_KB_MAX)]);

    let (mode, seconds) = (Mode::Reliable, 4);
    let args =
        many::Args { hosts: 16, tracks: None, mode, capacity: None, seconds, nats: false, common: common.clone() };
    judge(many::measure(banyan, &args)?, &[("start_kb", START_KB_MAX), ("steady_bytes_per_line", BYTES_PER_LINE_MAX)]);

    let args = quiet::Args { tracks: 200, per_second: 100, mode, seconds: 3, common: common.clone() };
    judge(quiet::measure(banyan, &args)?, &[("both_kb_per_s", SILENT_KB_PER_S_MAX)]);
    Ok(figures::exit_code(held))
}

//! Faults on real processes: nodes in network namespaces, what is done to them, and what became of the stream.
//!
//! `e2e faults` runs all faults and prints a table; `e2e strangers` measures the cost of unauthorised connections; `e2e
//! soak` lets nodes die for as long as it is told. See `docs/internals/faults.md`. `e2e links` measures hosts whose
//! links have a rate, `e2e sites` sites behind narrow trunks. `e2e crowd`, `many`, `quiet` and `overload` measure what
//! a node costs, and `e2e scale` is their short form.

mod cpu;
mod faults;
mod lab;
mod links;
mod load;
mod network;
mod node;
mod scale;
mod sites;
mod soak;
mod stage;
mod strangers;
mod stream;
mod table;
mod wire;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{Parser, Subcommand};

/// Faults on real processes. Needs Linux, root (or CAP_NET_ADMIN and CAP_SYS_ADMIN) and iproute2; exits with 77 where
/// it may not make namespaces, with 1 if anything did not hold.
#[derive(Debug, Parser)]
#[command(name = "e2e", version)]
struct Args {
    /// The program to test.
    #[arg(long, global = true, default_value = "target/release/banyan")]
    banyan: PathBuf,
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Runs the faults, and prints a table of Markdown.
    Faults(faults::Args),
    /// Measures what a thousand attempts a second to connect cost a node.
    Strangers(strangers::Args),
    /// Lets random nodes die while a stream flows.
    Soak(soak::Args),
    /// Measures tracks between hosts whose links have a rate, with default settings.
    Links(links::Args),
    /// Measures tracks and packages between sites behind narrow trunks, also in networks drawn from a seed.
    Sites(sites::Args),
    /// Measures what a publication costs a waiting crowd, and kills a part of the crowd.
    Crowd(scale::crowd::Args),
    /// Measures many hosts that publish and follow each other, also beside NATS.
    Many(scale::many::Args),
    /// Measures what silent tracks cost two nodes.
    Quiet(scale::quiet::Args),
    /// Keeps all processors busy while tracks flow, and compares the cost before and after.
    Overload(scale::overload::Args),
    /// Runs short forms of crowd, many and quiet, and judges their lines and bytes.
    Scale(scale::Common),
    /// One of the busy programs of `overload`.
    #[command(hide = true)]
    Spin { seconds: u32 },
}

fn main() -> ExitCode {
    let args = Args::parse();
    if let What::Spin { seconds } = args.what {
        scale::overload::spin(seconds);
        return ExitCode::SUCCESS;
    }
    let banyan = match args.banyan.canonicalize() {
        Ok(banyan) => banyan,
        Err(error) => {
            eprintln!("{}: {error}; build it with cargo build --release", args.banyan.display());
            return ExitCode::from(2);
        }
    };
    run(&banyan, args.what).unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::FAILURE
    })
}

fn run(banyan: &Path, what: What) -> lab::Done<ExitCode> {
    if matches!(what, What::Faults(_) | What::Sites(_)) && std::fs::File::open("/dev/net/tun").is_err() {
        return Ok(network::skip("the right to make TAP devices"));
    }
    if !matches!(what, What::Strangers(_) | What::Soak(_))
        && let Some(ended) = network::enter()?
    {
        return Ok(ended);
    }
    let rows = match what {
        What::Faults(args) => faults::run(banyan, &args)?,
        What::Strangers(args) => strangers::run(banyan, &args)?,
        What::Soak(args) => soak::run(banyan, &args)?,
        What::Links(args) => return links::run(banyan, &args),
        What::Sites(args) => return sites::run(banyan, &args),
        What::Crowd(args) => return scale::crowd::run(banyan, &args),
        What::Many(args) => return scale::many::run(banyan, &args),
        What::Quiet(args) => return scale::quiet::run(banyan, &args),
        What::Overload(args) => return scale::overload::run(banyan, &args),
        What::Scale(common) => return scale::short::run(banyan, &common),
        What::Spin { .. } => unreachable!("it needs no program to test, and is handled first"),
    };
    print!("\n{}", table::markdown(&rows));
    if rows.iter().any(|row| row.kept == Some(false)) {
        return Ok(ExitCode::FAILURE);
    }
    let skipped = rows.iter().find(|row| row.kept.is_none());
    Ok(skipped
        .map_or(ExitCode::SUCCESS, |row| network::skip(&format!("more for the row '{}': {}", row.fault, row.measured))))
}

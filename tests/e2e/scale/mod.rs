//! The cost of a node in crowds, among many publishers, beside silent tracks and after an overload.
//!
//! Every host is a network namespace on one bridge, with a node that has default settings. All share this machine's
//! processors, so bytes and processor time carry over to separate machines, and latencies do not.

pub(crate) mod crowd;
mod figures;
mod fleet;
mod lines;
pub(crate) mod many;
mod nats;
pub(crate) mod overload;
pub(crate) mod quiet;
pub(crate) mod short;

/// Options of all these measurements.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct Common {
    /// More arguments for `banyan run` on every host, such as "--root-slots 2"
    #[arg(long, value_name = "ARGUMENTS", allow_hyphen_values = true, default_value = "")]
    run_args: String,
    /// Print one line of JSON for each system instead of a table
    #[arg(long)]
    json: bool,
}

/// Parses a count of hosts; one subnet has addresses for 250.
fn hosts_parser() -> clap::builder::RangedU64ValueParser<usize> {
    (2..=250).into()
}

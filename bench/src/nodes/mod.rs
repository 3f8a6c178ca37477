//! Benchmarks of what users deploy: three `minimq node` processes with their defaults, TLS and users.
//!
//! `parts`, `large` and `standby` are the measurements, and `table` prints them. They run the loads of `system` on the
//! nodes of `cluster` and on the `baselines`, whose processes come from `launch`. `replicas` and `jobs` run one load
//! for `bench/compare/replicas.py`. `deployed` starts a cluster for real clients.

mod baselines;
mod cluster;
mod deployed;
mod jobs;
mod large;
mod launch;
mod link;
mod parts;
mod replicas;
mod standby;
mod system;
mod table;

pub(crate) use self::deployed::Deployed;
pub use self::replicas::{run as run_replicas, serve};
use crate::options::{NodesOptions, NodesPart};

/// Measures the chosen parts, each on new servers, and prints the rows of a table as they come.
pub fn run(options: &NodesOptions) -> anyhow::Result<()> {
    anyhow::ensure!(!options.seconds.is_zero(), "--seconds must be more than 0");
    if options.parts.contains(&NodesPart::Large) {
        large::check_resources(options)?;
    }
    table::print_header()?;
    options.parts.iter().try_for_each(|part| match part {
        NodesPart::SlowRate => parts::slow_rate(options),
        NodesPart::SlowLatency => parts::slow_latency(options),
        NodesPart::LightLoad => parts::light_load(options),
        NodesPart::FullLoad => parts::full_load(options),
        NodesPart::Tail => parts::tail(options),
        NodesPart::Scrub => parts::scrub(options),
        NodesPart::Idle => parts::idle(options),
        NodesPart::Large => large::run(options),
        NodesPart::Standby => standby::following(options),
        NodesPart::Promotion => standby::promotion(options),
        NodesPart::StandbyGrowth => standby::growth(options),
    })
}

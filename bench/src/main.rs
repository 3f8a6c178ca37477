//! The program `minimq-bench`.
#![forbid(unsafe_code)]

use std::sync::atomic::AtomicBool;

use clap::Parser;
use minimq_bench::options::{Mode, Options};
use minimq_bench::{ReaderGone, cold, e2e, echo, filter, print_line, pull, replication, send};

fn main() -> anyhow::Result<()> {
    match run(Options::parse()) {
        // Standard output is a closed pipe, as with `| head`. That is not a failure.
        Err(error) if error.is::<ReaderGone>() => Ok(()),
        result => result,
    }
}

fn run(options: Options) -> anyhow::Result<()> {
    let (report, as_json) = match options.mode {
        Mode::AppendEcho(echo) => {
            let server = echo::AppendEcho::bind(&echo)?;
            print_line(format_args!("append-echo serves {}", server.address()))?;
            // The stop flag is never set: the server runs until the process is killed.
            return server.run(&AtomicBool::new(false));
        }
        Mode::Archive(args) => return minimq_bench::archive::run(&args),
        Mode::Suite(suite) => return minimq_bench::suite::run(&suite),
        Mode::Builds(args) => return minimq_bench::builds::run(&args),
        Mode::Catalog(args) => return minimq_bench::catalog::run(&args),
        Mode::Dedup(args) => return minimq_bench::dedup::run(&args),
        Mode::Numbered(args) => return minimq_bench::numbered::run(&args),
        Mode::Ordered(args) => return minimq_bench::ordered::run(&args),
        Mode::Filter(args) => return filter::run(&args),
        Mode::Replication(args) => return replication::run(&args),
        Mode::Features(args) => return minimq_bench::features::run(&args),
        Mode::Quotas(args) => return minimq_bench::quotas::run(&args),
        Mode::Costs(args) => return minimq_bench::costs::run(&args),
        Mode::Nodes(args) => return minimq_bench::nodes::run(&args),
        Mode::Replicas(args) => return minimq_bench::nodes::run_replicas(&args),
        Mode::ServeNodes(args) => return minimq_bench::nodes::serve(&args),
        Mode::Send(args) => (send::run(&args)?, args.common.json),
        Mode::Pull(args) => (pull::run(&args)?, args.common.json),
        Mode::E2e(args) => (e2e::run(&args)?, args.common.json),
        Mode::Cold(args) => {
            let outcome = cold::run(&args)?;
            if !args.alone {
                eprintln!("read meanwhile: {} old messages", outcome.messages_read);
            }
            (outcome.report, args.common.json)
        }
    };
    report.print_and_check(as_json)
}

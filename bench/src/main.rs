//! Entry point of `minimq-bench`: parses the command line and runs the chosen benchmark or reference server.
#![forbid(unsafe_code)]

use std::sync::atomic::AtomicBool;

use clap::Parser;
use minimq_bench::options::{Mode, Options};
use minimq_bench::{ReaderGone, cold, e2e, echo, filter, print_line, pull, replication, send};

fn main() -> anyhow::Result<()> {
    match run(Options::parse()) {
        // The reader of the output has stopped reading.
        Err(error) if error.is::<ReaderGone>() => Ok(()),
        result => result,
    }
}

fn run(options: Options) -> anyhow::Result<()> {
    let (report, json) = match options.mode {
        Mode::AppendEcho(echo) => {
            let server = echo::AppendEcho::bind(&echo)?;
            print_line(format_args!("append-echo serves {}", server.address()))?;
            // The stop flag is never set: the server runs until the process is killed.
            return server.run(&AtomicBool::new(false));
        }
        Mode::BareGrpc(server) => return minimq_bench::bare_grpc::run(&server),
        Mode::Archive(load) => return minimq_bench::archive::run(&load),
        Mode::Suite(suite) => return minimq_bench::suite::run(&suite),
        Mode::Builds(load) => return minimq_bench::builds::run(&load),
        Mode::Catalog(load) => return minimq_bench::catalog::run(&load),
        Mode::Dedup(load) => return minimq_bench::dedup::run(&load),
        Mode::Numbered(load) => return minimq_bench::numbered::run(&load),
        Mode::Ordered(load) => return minimq_bench::ordered::run(&load),
        Mode::Filter(load) => return filter::run(&load),
        Mode::Replication(load) => return replication::run(&load),
        Mode::Timers(load) => return minimq_bench::timers::run(&load),
        Mode::Receive(load) => return minimq_bench::receive::run(&load),
        Mode::Proxy(load) => return minimq_bench::proxy::run(&load),
        Mode::Quotas(load) => return minimq_bench::quotas::run(&load),
        Mode::Pairs(pairs) => return minimq_bench::pairs::run(&pairs),
        Mode::Jetstream(load) => {
            let reports = minimq_bench::jetstream::run(&load)?.map(|report| report.to_json());
            return print_line(format_args!("{}", serde_json::json!(reports)));
        }
        Mode::Production(load) => return minimq_bench::production::run(&load),
        Mode::JetstreamSet(load) => (minimq_bench::jetstream_set::run(&load)?, true),
        Mode::Consume(load) => (minimq_bench::consume::run(&load)?, load.json),
        Mode::Send(load) => (send::run(&load)?, load.common.json),
        Mode::Pull(load) => (pull::run(&load)?, load.common.json),
        Mode::E2e(load) => (e2e::run(&load)?, load.common.json),
        Mode::Cold(load) => {
            let done = cold::run(&load)?;
            if !load.alone {
                eprintln!("read meanwhile: {} old messages", done.messages_read);
            }
            (done.report, load.common.json)
        }
    };
    report.print_and_check(json)
}

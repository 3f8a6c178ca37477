//! What many queues, many connections and gRPC each add to the CPU time of a send. Every measurement has a new server.

use anyhow::Context;
use minimq_common::limits::raise_open_files;

use crate::options::CostsOptions;
use crate::proxy::{start_beside, start_embedded_proxy};
use crate::ratios::{
    measure_alternately, print_comparison, print_comparison_header, wait_until_idle,
};
use crate::suite::{Server, TempFolder, run_command_line};

const FEW_CONNECTIONS: &str = "--connections 8 --in-flight 32";
const MANY_CONNECTIONS: &str = "--connections 1000 --in-flight 1";
/// Long enough for each of 8,000 queues to get its file, which it does only once.
const WARMUP_SECONDS: u32 = 3;

pub fn run(options: &CostsOptions) -> anyhow::Result<()> {
    raise_open_files()?;
    let broker = || {
        Server::broker(
            &options.broker,
            TempFolder(options.folder.join("broker")),
            &[],
        )
    };
    let plain = || classic_cpu(options, &broker()?, FEW_CONNECTIONS);
    let compare = |name, baseline, sides: [&dyn Fn() -> anyhow::Result<f64>; 2]| {
        print_comparison((
            name,
            baseline,
            measure_alternately(options.rounds, |side| sides[side]())?,
        ))
    };
    print_comparison_header()?;
    let many_topics = || {
        classic_cpu(
            options,
            &broker()?,
            &format!("{FEW_CONNECTIONS} --topics 1000"),
        )
    };
    compare("1,000 topics", "one topic", [&many_topics, &plain])?;
    let many_connections = || classic_cpu(options, &broker()?, MANY_CONNECTIONS);
    let echo = || {
        classic_cpu(
            options,
            &Server::append_echo(&options.folder, false)?,
            MANY_CONNECTIONS,
        )
    };
    compare(
        "1,000 connections",
        "append-echo",
        [&many_connections, &echo],
    )?;
    compare(
        "gRPC",
        "the classic protocol",
        [&|| grpc_cpu(options), &plain],
    )
}

fn classic_cpu(options: &CostsOptions, server: &Server, load: &str) -> anyhow::Result<f64> {
    let (addr, pid, seconds) = (server.addr, server.pid(), options.seconds.as_secs_f64());
    let line = format!(
        "minimq-bench send {load} --addr {addr} --pid {pid} --warmup {WARMUP_SECONDS} --seconds {seconds}"
    );
    let usage = run_command_line(&line, None)?.0.server;
    Ok(usage
        .context("the server's CPU time is unknown")?
        .cpu_per_million)
}

fn grpc_cpu(options: &CostsOptions) -> anyhow::Result<f64> {
    let folder = TempFolder(options.folder.join("name-server"));
    let name_server = start_beside(&options.broker, "mqnamesrv", folder, &[])?;
    let (broker, proxy) = start_embedded_proxy(&options.broker, &options.folder, name_server.addr)?;
    proxy.create_topic()?;
    proxy.cpu_of_sends(options.messages)?;
    wait_until_idle(&[broker.pid()])?;
    let cpu = proxy.cpu_of_sends(options.messages)?;
    Ok(cpu)
}

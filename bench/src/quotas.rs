//! Quotas: how exact they are, how an account fares beside one that floods, and what they cost.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_remoting::{Credentials, RequestSigner};

use crate::measure::{Meter, Report};
use crate::options::{PullOptions, QuotasOptions, SendOptions};
use crate::output::tell;
use crate::peer::call_once;
use crate::ratios::in_turn;
use crate::send::{Schedule, Senders};
use crate::suite::{Folder, Server, spread};
use crate::timers::sends;
use crate::topic::create_topic;
use crate::{pull, send};

const ACCOUNTS: &str = "accounts:
- {accessKey: flooding, secretKey: bench-secret, admin: true}
- {accessKey: neighbour, secretKey: bench-secret, admin: true}
";
const BODY_BYTES: u32 = 1024;
/// The time over which a quota promises its rate.
const PERIOD: Duration = Duration::from_secs(10);
/// A flood sleeps this long between its writes. Waiting awake would take a processor from the broker.
const TICK: Duration = Duration::from_millis(1);

fn start(options: &QuotasOptions, program: &Path, keys: &[&str]) -> anyhow::Result<Server> {
    Server::broker(program, Folder(options.folder.join("quotas")), keys)
}

/// Sends ten times the quota, whatever the broker answers.
fn flood(
    options: &QuotasOptions,
    addr: SocketAddr,
    line: &str,
    goes_on: impl Fn() -> bool,
) -> anyhow::Result<Report> {
    let load = sends(addr, &format!("--connections 1 --in-flight 50000 {line}"))?;
    let mut senders = Senders::connect(&load)?;
    let mut meter = Meter::new(None)?;
    let mut schedule = Schedule::new(10 * options.quota);
    while goes_on() {
        let now = Instant::now();
        while let Some(meant) = schedule.due(now) {
            senders.put(0, meant, None);
        }
        senders.flush(0)?;
        std::thread::sleep(TICK);
        senders.take_answers(0, &mut meter)?;
    }
    meter.report("flood")
}

/// Prints the rate under each kind of quota, from a full bucket on.
fn exactness(options: &QuotasOptions) -> anyhow::Result<()> {
    let server = start(options, &options.broker, &[])?;
    let addr = server.addr;
    let quota = options.quota;
    let tell_share = |key: &str, report: Report| {
        let share = report.rate() / f64::from(quota) * 100.0;
        tell(format_args!(
            "| rate over {PERIOD:?}, % of `{key}` | {share:.1} |"
        ))
    };
    for (topic, key, limit) in [
        ("Rate", "send.rate", quota),
        ("Bytes", "send.bytes", quota * BODY_BYTES),
    ] {
        create_topic(addr, topic, 8, &format!("+{key}={limit}"))?;
        let line = format!("--topic {topic} --size {BODY_BYTES}");
        let begun = Instant::now();
        tell_share(
            key,
            flood(options, addr, &line, || begun.elapsed() < PERIOD)?,
        )?;
    }
    let group = serde_json::json!({ "groupName": "BenchConsumer", "attributes": { "+consume.rate": quota.to_string() } });
    call_once(
        addr,
        &Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
            .with_body(group.to_string()),
    )?;
    let pulls = PullOptions {
        common: sends(addr, &format!("--seconds {}", PERIOD.as_secs()))?.common,
        max: 32,
        prefill: 2 * PERIOD.as_secs() * u64::from(quota),
        batch: 1,
    };
    tell_share("consume.rate", pull::run(&pulls)?.without_failures()?)
}

fn measured(options: &QuotasOptions, addr: SocketAddr, line: &str) -> anyhow::Result<SendOptions> {
    let seconds = options.seconds.as_secs_f64();
    sends(addr, &format!("--warmup 0.4 --seconds {seconds} {line}"))
}

/// The sends of an account without a quota, at a new broker.
fn neighbour(options: &QuotasOptions, line: &str, is_flooded: bool) -> anyhow::Result<Report> {
    let folder = Folder(options.folder.join("accounts"));
    folder.create()?;
    let file = folder.0.join("plain_acl.yml");
    std::fs::write(&file, ACCOUNTS)?;
    let server = start(
        options,
        &options.broker,
        &["aclEnable=true", &format!("aclFile={}", file.display())],
    )?;
    let mut limit = Command::request(request::UPDATE_ACCOUNT_QUOTA)
        .with_ext("account", "flooding")
        .with_ext("attributes", &format!("+send.rate={}", options.quota));
    Credentials::new("neighbour", "bench-secret").sign(&mut limit);
    call_once(server.addr, &limit)?;
    let load = measured(
        options,
        server.addr,
        &format!("--account neighbour bench-secret {line}"),
    )?;
    std::thread::scope(|scope| {
        let sending = scope.spawn(|| send::run(&load)?.without_failures());
        if is_flooded {
            let line = "--topic Flooded --account flooding bench-secret";
            let report = flood(options, server.addr, line, || !sending.is_finished())?;
            anyhow::ensure!(report.failures > 0, "the quota has refused nothing");
        }
        sending.join().ok().context("the producer has panicked")?
    })
}

/// Thousands of unsigned sends per second at a new broker, to a topic with these attributes.
fn full_speed(options: &QuotasOptions, program: &Path, attributes: &str) -> anyhow::Result<f64> {
    let server = start(options, program, &[])?;
    create_topic(server.addr, "Bench", 8, attributes)?;
    let report = send::run(&measured(options, server.addr, "")?)?;
    Ok(report.without_failures()?.rate() / 1000.0)
}

/// Measures a figure without and with a change, in alternating order, and prints both and their ratio.
fn compare(
    options: &QuotasOptions,
    what: &str,
    figure: impl Fn(bool) -> anyhow::Result<f64>,
) -> anyhow::Result<()> {
    let rounds = in_turn(options.rounds, |which| figure(which == 1))?;
    let cell = |of: fn(&[f64; 2]) -> f64| spread(rounds.iter().map(of).collect(), 1);
    tell(format_args!(
        "| {what} | {} → {}: {} % |",
        cell(|pair| pair[0]),
        cell(|pair| pair[1]),
        cell(|pair| pair[1] / pair[0] * 100.0)
    ))
}

/// Runs everything, and prints a table.
pub fn run(options: &QuotasOptions) -> anyhow::Result<()> {
    tell(format_args!(
        "| 1 KiB, a quota of {}/s | |\n|---|---|",
        options.quota
    ))?;
    exactness(options)?;
    compare(
        options,
        "an account at full speed, alone → beside a flood, k/s",
        |is_flooded| Ok(neighbour(options, "", is_flooded)?.rate() / 1000.0),
    )?;
    compare(
        options,
        "an account at 2,000/s, alone → beside a flood, p99 µs",
        |is_flooded| Ok(neighbour(options, "--rate 2000", is_flooded)?.micros(99.0)),
    )?;
    compare(
        options,
        "sends without a quota → with one that is not reached, k/s",
        |has_quota| {
            let attributes = if has_quota {
                "+send.rate=1000000000"
            } else {
                ""
            };
            full_speed(options, &options.broker, attributes)
        },
    )?;
    if let Some(before) = &options.before {
        compare(
            options,
            "sends without a quota, the earlier broker → this one, k/s",
            |is_new| full_speed(options, if is_new { &options.broker } else { before }, ""),
        )?;
    }
    Ok(())
}

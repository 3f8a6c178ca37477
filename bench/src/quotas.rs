//! Benchmarks the broker's rate quotas: their accuracy, their overhead, and how well they protect an account from
//! another account that floods the broker.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_remoting::{Credentials, RequestSigner};

use crate::measure::{Meter, Report};
use crate::options::{PullOptions, QuotasOptions, SendOptions};
use crate::output::print_line;
use crate::peer::call_once;
use crate::ratios::measure_alternately;
use crate::send::{Schedule, Senders};
use crate::suite::{Server, TempFolder, median_and_range, parse_send_options};
use crate::topic::create_topic;
use crate::{pull, send};

const ACCOUNTS: &str = "accounts:
- {accessKey: flooding, secretKey: bench-secret, admin: true}
- {accessKey: neighbour, secretKey: bench-secret, admin: true}
";
const BODY_BYTES: u32 = 1024;
/// The period over which a quota's average rate is guaranteed.
const PERIOD: Duration = Duration::from_secs(10);
/// The flooding producer sleeps this long between writes. Busy-waiting would take a core from the broker.
const TICK: Duration = Duration::from_millis(1);

fn start_broker(
    options: &QuotasOptions,
    program: &Path,
    settings: &[&str],
) -> anyhow::Result<Server> {
    Server::broker(program, TempFolder(options.folder.join("quotas")), settings)
}

/// Sends at ten times the quota's rate, ignoring refusals, on a single connection (index 0). `arguments` are
/// command-line options of the send benchmark.
fn flood(
    options: &QuotasOptions,
    addr: SocketAddr,
    arguments: &str,
    should_continue: impl Fn() -> bool,
) -> anyhow::Result<Report> {
    let load = parse_send_options(
        addr,
        &format!("--connections 1 --in-flight 50000 {arguments}"),
    )?;
    let mut senders = Senders::connect(&load)?;
    let mut meter = Meter::new(None)?;
    let mut schedule = Schedule::new(10 * options.quota);
    while should_continue() {
        let now = Instant::now();
        while let Some(scheduled_at) = schedule.pop_due(now) {
            senders.try_enqueue(0, scheduled_at, None);
        }
        senders.flush(0)?;
        std::thread::sleep(TICK);
        senders.take_answers(0, &mut meter)?;
    }
    meter.report("flood")
}

/// Prints the achieved rate as a percentage of each kind of quota, starting with a full token bucket.
fn measure_accuracy(options: &QuotasOptions) -> anyhow::Result<()> {
    let server = start_broker(options, &options.broker, &[])?;
    let addr = server.addr;
    let quota = options.quota;
    let print_percentage = |key: &str, report: Report| {
        let share = report.rate() / f64::from(quota) * 100.0;
        print_line(format_args!(
            "| rate over {PERIOD:?}, % of `{key}` | {share:.1} |"
        ))
    };
    for (topic, key, limit) in [
        ("Rate", "send.rate", quota),
        ("Bytes", "send.bytes", quota * BODY_BYTES),
    ] {
        create_topic(addr, topic, 8, &format!("+{key}={limit}"))?;
        let arguments = format!("--topic {topic} --size {BODY_BYTES}");
        let started = Instant::now();
        print_percentage(
            key,
            flood(options, addr, &arguments, || started.elapsed() < PERIOD)?,
        )?;
    }
    let group = serde_json::json!({
        "groupName": "BenchConsumer",
        "attributes": { "+consume.rate": quota.to_string() },
    });
    call_once(
        addr,
        &Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
            .with_body(group.to_string()),
    )?;
    let pulls = PullOptions {
        common: parse_send_options(addr, &format!("--seconds {}", PERIOD.as_secs()))?.common,
        max: 32,
        prefill: 2 * PERIOD.as_secs() * u64::from(quota),
        batch: 1,
    };
    print_percentage("consume.rate", pull::run(&pulls)?.without_failures()?)
}

fn measured_send_options(
    options: &QuotasOptions,
    addr: SocketAddr,
    arguments: &str,
) -> anyhow::Result<SendOptions> {
    let seconds = options.seconds.as_secs_f64();
    parse_send_options(
        addr,
        &format!("--warmup 0.4 --seconds {seconds} {arguments}"),
    )
}

/// Measures the sends of an account without a quota on a new broker. If `is_flooded`, another account exceeds its quota
/// meanwhile.
fn measure_neighbour(
    options: &QuotasOptions,
    arguments: &str,
    is_flooded: bool,
) -> anyhow::Result<Report> {
    let folder = TempFolder(options.folder.join("accounts"));
    folder.create()?;
    let file = folder.0.join("plain_acl.yml");
    std::fs::write(&file, ACCOUNTS)?;
    let server = start_broker(
        options,
        &options.broker,
        &["aclEnable=true", &format!("aclFile={}", file.display())],
    )?;
    let mut set_quota = Command::request(request::UPDATE_ACCOUNT_QUOTA)
        .with_ext("account", "flooding")
        .with_ext("attributes", &format!("+send.rate={}", options.quota));
    Credentials::new("neighbour", "bench-secret").sign(&mut set_quota);
    call_once(server.addr, &set_quota)?;
    let load = measured_send_options(
        options,
        server.addr,
        &format!("--account neighbour bench-secret {arguments}"),
    )?;
    std::thread::scope(|scope| {
        let sending = scope.spawn(|| send::run(&load)?.without_failures());
        if is_flooded {
            let arguments = "--topic Flooded --account flooding bench-secret";
            let report = flood(options, server.addr, arguments, || !sending.is_finished())?;
            anyhow::ensure!(report.failures > 0, "the quota has refused nothing");
        }
        sending.join().ok().context("the producer has panicked")?
    })
}

/// Starts a broker without access control, and returns its maximum send rate, in thousands per second, to a topic with
/// these attributes.
fn measure_max_send_rate(
    options: &QuotasOptions,
    program: &Path,
    attributes: &str,
) -> anyhow::Result<f64> {
    let server = start_broker(options, program, &[])?;
    create_topic(server.addr, "Bench", 8, attributes)?;
    let report = send::run(&measured_send_options(options, server.addr, "")?)?;
    Ok(report.without_failures()?.rate() / 1000.0)
}

/// Calls `measure(false)`, the baseline, and `measure(true)`, the variant, in alternating order. Prints a table row
/// with both results and their ratio.
fn compare(
    options: &QuotasOptions,
    label: &str,
    measure: impl Fn(bool) -> anyhow::Result<f64>,
) -> anyhow::Result<()> {
    let rounds = measure_alternately(options.rounds, |side| measure(side == 1))?;
    let cell =
        |select: fn(&[f64; 2]) -> f64| median_and_range(rounds.iter().map(select).collect(), 1);
    print_line(format_args!(
        "| {label} | {} → {}: {} % |",
        cell(|pair| pair[0]),
        cell(|pair| pair[1]),
        cell(|pair| pair[1] / pair[0] * 100.0)
    ))
}

pub fn run(options: &QuotasOptions) -> anyhow::Result<()> {
    print_line(format_args!(
        "| 1 KiB, a quota of {}/s | |\n|---|---|",
        options.quota
    ))?;
    measure_accuracy(options)?;
    compare(
        options,
        "an account at full speed, alone → beside a flood, k/s",
        |is_flooded| Ok(measure_neighbour(options, "", is_flooded)?.rate() / 1000.0),
    )?;
    compare(
        options,
        "an account at 2,000/s, alone → beside a flood, p99 µs",
        |is_flooded| Ok(measure_neighbour(options, "--rate 2000", is_flooded)?.latency_micros(99.0)),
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
            measure_max_send_rate(options, &options.broker, attributes)
        },
    )?;
    if let Some(earlier_broker) = &options.before {
        compare(
            options,
            "sends without a quota, the earlier broker → this one, k/s",
            |is_new| {
                measure_max_send_rate(
                    options,
                    if is_new {
                        &options.broker
                    } else {
                        earlier_broker
                    },
                    "",
                )
            },
        )?;
    }
    Ok(())
}

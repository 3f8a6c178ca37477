//! Benchmarks timers: their lateness, their send throughput, a burst that is due at one instant, and the broker's
//! memory and restart time with very many pending timers.

use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use clap::Parser;
use minimq_protocol::Command;
use minimq_protocol::code::request;

use crate::measure::{Memory, Report};
use crate::options::{Mode, Options, SendOptions, TimersOptions};
use crate::output::print_line;
use crate::peer::call_once;
use crate::suite::{Server, TempFolder, median_and_range};
use crate::{e2e, send};

const QUEUES: i32 = 8;
const ONE_HOUR_DELAY: &str = "--delay-ms 3600000";
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

fn parse_bench_command(addr: SocketAddr, line: &str) -> anyhow::Result<Mode> {
    let line = format!("minimq-bench {line} --addr {addr} --queues {QUEUES}");
    Ok(Options::try_parse_from(line.split_whitespace())
        .with_context(|| line.clone())?
        .mode)
}

pub(crate) fn parse_send_options(addr: SocketAddr, line: &str) -> anyhow::Result<SendOptions> {
    match parse_bench_command(addr, &format!("send {line}"))? {
        Mode::Send(load) => Ok(load),
        _ => bail!("{line}: no send"),
    }
}

/// Returns how many messages have ever reached the topic's queues. Pending timers do not count.
fn count_stored(addr: SocketAddr, topic: &str) -> anyhow::Result<u64> {
    (0..QUEUES)
        .map(|queue| {
            let request = Command::request(request::GET_MAX_OFFSET).with_ext("topic", topic);
            let answer = call_once(addr, &request.with_ext("queueId", &queue.to_string()))?;
            Ok(answer
                .ext
                .get("offset")
                .context("no offset")?
                .parse::<u64>()?)
        })
        .sum()
}

fn wait_until_stored(addr: SocketAddr, topic: &str, count: u64) -> anyhow::Result<()> {
    let started = Instant::now();
    while count_stored(addr, topic)? < count {
        if started.elapsed() > DELIVERY_TIMEOUT {
            bail!("{topic} has not had {count} messages after {DELIVERY_TIMEOUT:?}");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Measures the time from a timer's due time to its arrival at a waiting consumer.
fn measure_lateness(
    addr: SocketAddr,
    delay: Duration,
    seconds: Duration,
) -> anyhow::Result<Report> {
    let (delay_ms, warmup, seconds) = (
        delay.as_millis(),
        (delay * 2).as_secs_f64(),
        seconds.as_secs_f64(),
    );
    match parse_bench_command(
        addr,
        &format!(
            "e2e --topic Late --rate 1000 --delay-ms {delay_ms} --warmup {warmup} --seconds {seconds}"
        ),
    )? {
        Mode::E2e(load) => e2e::run(&load)?.without_failures(),
        _ => bail!("no e2e"),
    }
}

/// Schedules `count` timers for the same instant. Returns (their delivery rate per second, the report of a producer
/// that sends plain messages during the burst). `timer_send_rate` is how many timers can be sent per second.
fn measure_burst(
    addr: SocketAddr,
    count: u64,
    timer_send_rate: f64,
) -> anyhow::Result<(f64, Report)> {
    // Leave time to send all timers before they are due: twice the expected time, plus 3 s.
    let lead_time = Duration::from_secs_f64(2.0 * count as f64 / timer_send_rate + 3.0);
    let (due, due_ms) = (
        Instant::now() + lead_time,
        (SystemTime::now() + lead_time)
            .duration_since(UNIX_EPOCH)?
            .as_millis(),
    );
    let load = parse_send_options(addr, &format!("--topic Burst --deliver-ms {due_ms}"))?;
    let expected_total = count_stored(addr, "Burst")? + send::fill(&load, count)?;
    let concurrent_sends = parse_send_options(
        addr,
        "--topic Beside --connections 1 --rate 1000 --warmup 0 --seconds 1",
    )?;
    std::thread::sleep(
        due.checked_duration_since(Instant::now())
            .context("the timers were due before all were sent")?,
    );
    let before = count_stored(addr, "Burst")?;
    std::thread::scope(|scope| {
        let other = scope.spawn(|| send::run(&concurrent_sends));
        wait_until_stored(addr, "Burst", expected_total)?;
        let rate = expected_total.saturating_sub(before) as f64 / due.elapsed().as_secs_f64();
        Ok((
            rate,
            other
                .join()
                .ok()
                .context("the other producer has panicked")??,
        ))
    })
}

/// Runs one round. `server` provides the broker for each measurement: its address, and its process if it was started
/// for the purpose.
///
/// Returns the columns of the table:
/// - 0 to 2: the p50, p99 and maximum lateness in ms.
/// - 3: plain sends, in thousands per second.
/// - 4 and 5: the rates of timer sends and of burst deliveries, in percent of plain sends.
/// - 6 and 7: the p99 latency in ms, and the failures, of sends during the burst.
fn measure_round(
    options: &TimersOptions,
    mut server: impl FnMut() -> anyhow::Result<(SocketAddr, Option<Server>)>,
) -> anyhow::Result<[f64; 8]> {
    let seconds = options.seconds.as_secs_f64();
    let late = server().and_then(|(addr, _process)| {
        measure_lateness(addr, Duration::from_millis(1500), options.seconds * 3)
    })?;
    let mut rate = |extra_arguments: &str| {
        let (addr, _process) = server()?;
        let load = parse_send_options(addr, &format!("--seconds {seconds} {extra_arguments}"))?;
        anyhow::Ok(send::run(&load)?.without_failures()?.rate())
    };
    let (plain_rate, timer_rate) = (rate("")?, rate(ONE_HOUR_DELAY)?);
    let (burst_rate, concurrent_sends) =
        server().and_then(|(addr, _process)| measure_burst(addr, options.burst, timer_rate))?;
    let ms = |report: &Report, percentile| report.latency_micros(percentile) / 1000.0;
    Ok([
        ms(&late, 50.0),
        ms(&late, 99.0),
        ms(&late, 100.0),
        plain_rate / 1000.0,
        timer_rate / plain_rate * 100.0,
        burst_rate / plain_rate * 100.0,
        ms(&concurrent_sends, 99.0),
        concurrent_sends.failures as f64,
    ])
}

/// Prints the broker's memory with very many pending timers, and its recovery time after a kill.
fn measure_many_pending(options: &TimersOptions, mut server: Server) -> anyhow::Result<()> {
    let mib = |server: &Server| anyhow::Ok(Memory::of(server.pid())?.rss_anon as f64 / 1024.0);
    let probe_timer = |addr| {
        parse_send_options(
            addr,
            "--topic Soon --delay-ms 1 --connections 1 --in-flight 1",
        )
    };
    let idle_mib = mib(&server)?;
    let count = send::fill(
        &parse_send_options(server.addr, &format!("--size 128 {ONE_HOUR_DELAY}"))?,
        options.waiting,
    )?;
    // Send a timer that is due at once, and wait for its delivery. The broker delivers it only after it has loaded all
    // pending timers.
    wait_until_stored(
        server.addr,
        "Soon",
        send::fill(&probe_timer(server.addr)?, 1)?,
    )?;
    let (filled_mib, started) = (mib(&server)?, Instant::now());
    server = server.kill_and_restart()?;
    let (time_to_ready, stored_before) = (started.elapsed(), count_stored(server.addr, "Soon")?);
    wait_until_stored(
        server.addr,
        "Soon",
        stored_before + send::fill(&probe_timer(server.addr)?, 1)?,
    )?;
    let (time_to_first_timer, restarted_mib) = (started.elapsed(), mib(&server)?);
    print_line(format_args!(
        "\n{count} timers of 128 B wait: {filled_mib:.0} MiB (RssAnon), {idle_mib:.0} MiB before. After a kill: ready \
         in {time_to_ready:.1?}, the next timer in {time_to_first_timer:.1?}, {restarted_mib:.0} MiB"
    ))
}

pub fn run(options: &TimersOptions) -> anyhow::Result<()> {
    let start = || {
        Server::broker(
            &options.broker,
            TempFolder(options.folder.join("timers")),
            &[],
        )
    };
    let (mut minimq_rounds, mut comparison_rounds) = (Vec::new(), Vec::new());
    for _ in 0..options.rounds {
        minimq_rounds.push(measure_round(options, || {
            start().map(|server| (server.addr, Some(server)))
        })?);
        if let Some(also) = &options.also {
            comparison_rounds.push(measure_round(options, || Ok((also.addr, None)))?);
        }
    }
    print_line(format_args!(
        "| 1 KiB | late at 1,000/s: p50 ms | p99 ms | most ms | 1000 plain sends/s | timed sends, % of these | {} due \
         at once, % | sends beside them: p99 ms | failed |\n\
         |---|---|---|---|---|---|---|---|---|",
        options.burst
    ))?;
    let has_failed = minimq_rounds.iter().any(|[.., failures]| *failures > 0.0);
    let also = options
        .also
        .as_ref()
        .map(|also| (&*also.name, comparison_rounds));
    for (name, rounds) in [("mini-MQ", minimq_rounds)].into_iter().chain(also) {
        let cell = |column: usize| {
            median_and_range(
                rounds.iter().map(|round| round[column]).collect(),
                // One decimal place for the columns in milliseconds, none for the others.
                usize::from(column < 3 || column == 6),
            )
        };
        print_line(format_args!(
            "| {name} | {} |",
            (0..8).map(cell).collect::<Vec<_>>().join(" | ")
        ))?;
    }
    anyhow::ensure!(
        !has_failed,
        "sends beside the burst have failed: see the last column"
    );
    measure_many_pending(options, start()?)
}

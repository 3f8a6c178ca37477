//! Timed messages: how late they are, what they cost, a burst that is due at once, and very many that wait.

use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use clap::Parser;
use minimq_protocol::Command;
use minimq_protocol::code::request;

use crate::measure::{Memory, Report};
use crate::options::{Mode, Options, SendOptions, TimersOptions};
use crate::output::tell;
use crate::peer::call_once;
use crate::suite::{Folder, Server, spread};
use crate::{e2e, send};

const QUEUES: i32 = 8;
const AN_HOUR: &str = "--delay-ms 3600000";
/// How long the last timer may take.
const PATIENCE: Duration = Duration::from_secs(600);
const POLL: Duration = Duration::from_millis(25);

fn mode(addr: SocketAddr, line: &str) -> anyhow::Result<Mode> {
    let line = format!("minimq-bench {line} --addr {addr} --queues {QUEUES}");
    Ok(Options::try_parse_from(line.split_whitespace())
        .with_context(|| line.clone())?
        .mode)
}

pub(crate) fn sends(addr: SocketAddr, line: &str) -> anyhow::Result<SendOptions> {
    match mode(addr, &format!("send {line}"))? {
        Mode::Send(load) => Ok(load),
        _ => bail!("{line}: no send"),
    }
}

/// The messages that a topic has had.
fn stored(addr: SocketAddr, topic: &str) -> anyhow::Result<u64> {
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

fn until_stored(addr: SocketAddr, topic: &str, count: u64) -> anyhow::Result<()> {
    let begun = Instant::now();
    while stored(addr, topic)? < count {
        if begun.elapsed() > PATIENCE {
            bail!("{topic} has not had {count} messages after {PATIENCE:?}");
        }
        std::thread::sleep(POLL);
    }
    Ok(())
}

/// From the time for which a message is meant to a consumer that waits for it.
fn lateness(addr: SocketAddr, delay: Duration, seconds: Duration) -> anyhow::Result<Report> {
    let (ms, warmup, seconds) = (
        delay.as_millis(),
        (delay * 2).as_secs_f64(),
        seconds.as_secs_f64(),
    );
    match mode(
        addr,
        &format!(
            "e2e --topic Late --rate 1000 --delay-ms {ms} --warmup {warmup} --seconds {seconds}"
        ),
    )? {
        Mode::E2e(load) => e2e::run(&load)?.without_failures(),
        _ => bail!("no e2e"),
    }
}

/// Deliveries a second of timers that are due at once, and the sends of another producer meanwhile.
fn burst(addr: SocketAddr, count: u64, timed_rate: f64) -> anyhow::Result<(f64, Report)> {
    let ahead = Duration::from_secs_f64(2.0 * count as f64 / timed_rate + 3.0);
    let (due, due_ms) = (
        Instant::now() + ahead,
        (SystemTime::now() + ahead)
            .duration_since(UNIX_EPOCH)?
            .as_millis(),
    );
    let load = sends(addr, &format!("--topic Burst --deliver-ms {due_ms}"))?;
    let count = stored(addr, "Burst")? + send::fill(&load, count)?;
    let beside = sends(
        addr,
        "--topic Beside --connections 1 --rate 1000 --warmup 0 --seconds 1",
    )?;
    std::thread::sleep(
        due.checked_duration_since(Instant::now())
            .context("the timers were due before all were sent")?,
    );
    let before = stored(addr, "Burst")?;
    std::thread::scope(|scope| {
        let other = scope.spawn(|| send::run(&beside));
        until_stored(addr, "Burst", count)?;
        let rate = count.saturating_sub(before) as f64 / due.elapsed().as_secs_f64();
        Ok((
            rate,
            other
                .join()
                .ok()
                .context("the other producer has panicked")??,
        ))
    })
}

/// One round: the figures of a row.
fn measure(
    options: &TimersOptions,
    mut server: impl FnMut() -> anyhow::Result<(SocketAddr, Option<Server>)>,
) -> anyhow::Result<[f64; 8]> {
    let seconds = options.seconds.as_secs_f64();
    let late = server().and_then(|(addr, _own)| {
        lateness(addr, Duration::from_millis(1500), options.seconds * 3)
    })?;
    let mut rate = |more: &str| {
        let (addr, _own) = server()?;
        let load = sends(addr, &format!("--seconds {seconds} {more}"))?;
        anyhow::Ok(send::run(&load)?.without_failures()?.rate())
    };
    let (plain, timed) = (rate("")?, rate(AN_HOUR)?);
    let (delivered, beside) =
        server().and_then(|(addr, _own)| burst(addr, options.burst, timed))?;
    let ms = |report: &Report, percentile| report.micros(percentile) / 1000.0;
    Ok([
        ms(&late, 50.0),
        ms(&late, 99.0),
        ms(&late, 100.0),
        plain / 1000.0,
        timed / plain * 100.0,
        delivered / plain * 100.0,
        ms(&beside, 99.0),
        beside.failures as f64,
    ])
}

/// Memory with very many timers, and a start after a kill.
fn many(options: &TimersOptions, mut server: Server) -> anyhow::Result<()> {
    let mib = |server: &Server| anyhow::Ok(Memory::of(server.pid())?.rss_anon as f64 / 1024.0);
    let soon = |addr| {
        sends(
            addr,
            "--topic Soon --delay-ms 1 --connections 1 --in-flight 1",
        )
    };
    let idle = mib(&server)?;
    let count = send::fill(
        &sends(server.addr, &format!("--size 128 {AN_HOUR}"))?,
        options.waiting,
    )?;
    // A timer is delivered only when the broker knows all that wait.
    until_stored(server.addr, "Soon", send::fill(&soon(server.addr)?, 1)?)?;
    let (filled, begun) = (mib(&server)?, Instant::now());
    server = server.kill_and_start()?;
    let (ready, before) = (begun.elapsed(), stored(server.addr, "Soon")?);
    until_stored(
        server.addr,
        "Soon",
        before + send::fill(&soon(server.addr)?, 1)?,
    )?;
    let (first, again) = (begun.elapsed(), mib(&server)?);
    tell(format_args!(
        "\n{count} timers of 128 B wait: {filled:.0} MiB (RssAnon), {idle:.0} MiB before. After a kill: ready in {ready:.1?}, \
         the next timer in {first:.1?}, {again:.0} MiB"
    ))
}

/// Runs everything, and prints a table.
pub fn run(options: &TimersOptions) -> anyhow::Result<()> {
    let start = || Server::broker(&options.broker, Folder(options.folder.join("timers")), &[]);
    let (mut own, mut other) = (Vec::new(), Vec::new());
    for _ in 0..options.rounds {
        own.push(measure(options, || {
            start().map(|server| (server.addr, Some(server)))
        })?);
        if let Some(also) = &options.also {
            other.push(measure(options, || Ok((also.addr, None)))?);
        }
    }
    tell(format_args!(
        "| 1 KiB | late at 1,000/s: p50 ms | p99 ms | most ms | 1000 plain sends/s | timed sends, % of these | {} due at once, % | \
         sends beside them: p99 ms | failed |\n|---|---|---|---|---|---|---|---|---|",
        options.burst
    ))?;
    let has_failed = own.iter().any(|[.., failures]| *failures > 0.0);
    let also = options.also.as_ref().map(|also| (&*also.name, other));
    for (name, rounds) in [("mini-MQ", own)].into_iter().chain(also) {
        let cell = |at: usize| {
            spread(
                rounds.iter().map(|round| round[at]).collect(),
                usize::from(at < 3 || at == 6),
            )
        };
        tell(format_args!(
            "| {name} | {} |",
            (0..8).map(cell).collect::<Vec<_>>().join(" | ")
        ))?;
    }
    anyhow::ensure!(
        !has_failed,
        "sends beside the burst have failed: see the last column"
    );
    many(options, start()?)
}

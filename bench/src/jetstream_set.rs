//! The loads `send` and `e2e` for a stream with three replicas in a cluster of NATS servers.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use serde_json::json;

use crate::jetstream::Nats;
use crate::measure::{Meter, Report};
use crate::options::JetstreamSetOptions;
use crate::peer::Poller;
use crate::send::{Phases, Schedule};

const STREAM: &str = "Bench";
/// As `send` at 8×32.
const IN_FLIGHT: usize = 256;
/// As `e2e` with four connections.
const IN_FLIGHT_AT_RATE: usize = 4096;
/// How long new servers may take to form their cluster.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends as fast as the stream confirms. With a rate, measures when the messages reach a consumer.
pub fn run(load: &JetstreamSetOptions) -> anyhow::Result<Report> {
    let leader = create_stream(&load.servers)?;
    let mut producer = Nats::connect(leader)?;
    let mut meter = Meter::new(None)?;
    let mut phases = Phases::of(load.warmup, load.seconds);
    let Some(rate) = load.rate else {
        (0..IN_FLIGHT).try_for_each(|_| producer.publish(STREAM, 0))?;
        while phases.goes_on(Instant::now(), &mut meter)? {
            producer.read_confirmation()?;
            meter.messages += 1;
            producer.publish(STREAM, 0)?;
        }
        return meter.report("send");
    };
    // The cheapest consumer: it acknowledges nothing, and its state is not replicated.
    let config = json!({ "ack_policy": "none", "deliver_policy": "new", "num_replicas": 1, "mem_storage": true });
    let mut consumer = Nats::consumer(leader, STREAM, STREAM, config)?;
    consumer.request_messages(i32::MAX, load.warmup + load.seconds * 2)?;
    let (origin, has_ended) = (Instant::now(), AtomicBool::new(false));
    let mut consume = || {
        while phases.goes_on(Instant::now(), &mut meter)? {
            let meant = Duration::from_nanos(consumer.read_stamp()?);
            meter.took(origin.elapsed().saturating_sub(meant));
            meter.messages += 1;
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let sending = scope.spawn(|| send_at_rate(producer, rate, origin, &has_ended));
        let consumed = consume();
        has_ended.store(true, Ordering::Relaxed);
        sending.join().expect("a load does not panic").and(consumed)
    })?;
    meter.report("end to end")
}

/// Returns the address of the stream's leader, so that no message takes a detour.
fn create_stream(servers: &[SocketAddr]) -> anyhow::Result<SocketAddr> {
    let config = json!({ "name": STREAM, "subjects": [STREAM], "storage": "file", "num_replicas": servers.len() });
    let begun = Instant::now();
    let stream = loop {
        match Nats::connect(servers[0])?.call(&format!("STREAM.CREATE.{STREAM}"), &config) {
            Ok(stream) => break stream,
            Err(error) if begun.elapsed() > FORMATION_TIMEOUT => bail!(error),
            Err(_) => std::thread::sleep(Duration::from_millis(200)),
        }
    };
    let leader = &stream["cluster"]["leader"];
    let port = leader.as_str().and_then(|name| name.parse().ok());
    let found = servers
        .iter()
        .copied()
        .find(|server| Some(server.port()) == port);
    found.with_context(|| format!("the leader is {leader}: name each server after its port"))
}

/// Each body begins with the time since `origin` at which it should have been sent.
fn send_at_rate(
    mut producer: Nats,
    rate: u32,
    origin: Instant,
    has_ended: &AtomicBool,
) -> anyhow::Result<()> {
    let (mut schedule, mut timer) = (Schedule::new(rate), Poller::new()?);
    let mut unconfirmed = 0;
    while !has_ended.load(Ordering::Relaxed) {
        let Some(meant) = schedule.due(Instant::now()) else {
            producer.flush()?;
            timer.wait(schedule.left(Instant::now()))?.for_each(drop);
            continue;
        };
        if unconfirmed == IN_FLIGHT_AT_RATE {
            producer.read_confirmation()?;
            unconfirmed -= 1;
        }
        producer.publish(
            STREAM,
            meant.saturating_duration_since(origin).as_nanos() as u64,
        )?;
        unconfirmed += 1;
    }
    Ok(())
}

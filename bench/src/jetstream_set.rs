//! Measures sends, the latency from end to end, and consumers on a replicated stream of NATS JetStream, for
//! comparison with a mini-MQ master with slaves.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use serde_json::{Value, json};

use crate::jetstream::Nats;
use crate::measure::{Meter, Report};
use crate::peer::Poller;
use crate::send::{Phases, Schedule};

const STREAM: &str = "Bench";
/// Matches the `e2e` benchmark with four connections.
const IN_FLIGHT_AT_RATE: usize = 4096;
/// How many jobs a worker has requested and not yet got. NATS's client for Go has 500, and also asks again at half.
const PREFETCH: i32 = 2000;
/// The default of 1,000 would hold the worker up. Without a limit, it could count jobs far ahead of the servers.
const MAX_ACK_PENDING: u32 = 20_000;
/// How long new servers may take to form their cluster.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Stream {
    pub(crate) leader: SocketAddr,
    /// The processes whose CPU time is reported.
    pub(crate) pids: Vec<u32>,
    pub(crate) warmup: Duration,
    pub(crate) seconds: Duration,
}

impl Stream {
    pub(crate) fn send(&self, in_flight: u32) -> anyhow::Result<Report> {
        let mut producer = Nats::connect(self.leader)?;
        let mut meter = Meter::new(self.pids.clone())?;
        let mut phases = Phases::with_durations(self.warmup, self.seconds);
        // The second argument of `publish` is a timestamp for the body, which this load does not use.
        (0..in_flight).try_for_each(|_| producer.publish(STREAM, 0))?;
        while phases.should_continue(Instant::now(), &mut meter)? {
            producer.read_confirmation()?;
            meter.messages += 1;
            producer.publish(STREAM, 0)?;
        }
        meter.report("send")
    }

    pub(crate) fn end_to_end(&self, rate: u32) -> anyhow::Result<Report> {
        let producer = Nats::connect(self.leader)?;
        let mut consumer = self.create_consumer("new")?;
        consumer.request_messages(i32::MAX, self.warmup + self.seconds * 2)?;
        let mut meter = Meter::new(self.pids.clone())?;
        let mut phases = Phases::with_durations(self.warmup, self.seconds);
        let (origin, has_ended) = (Instant::now(), AtomicBool::new(false));
        let mut consume = || {
            while phases.should_continue(Instant::now(), &mut meter)? {
                let scheduled_at = Duration::from_nanos(consumer.read_stamp()?);
                meter.record_latency(origin.elapsed().saturating_sub(scheduled_at));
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
        let report = meter.report("end to end");
        self.delete_consumer(STREAM).and(report)
    }

    pub(crate) fn drain(&self) -> anyhow::Result<Report> {
        let info =
            Nats::connect(self.leader)?.call(&format!("STREAM.INFO.{STREAM}"), &json!({}))?;
        let count = info["state"]["messages"]
            .as_u64()
            .context("the stream has no count of messages")?;
        let mut consumer = self.create_consumer("all")?;
        let mut meter = Meter::new(self.pids.clone())?;
        consumer.drain(count, &mut meter)?;
        let report = meter.report("pull");
        self.delete_consumer(STREAM).and(report)
    }

    pub(crate) fn append(&self, count: u64) -> anyhow::Result<()> {
        let mut producer = Nats::connect(self.leader)?;
        let window = count.min(IN_FLIGHT_AT_RATE as u64);
        (0..window).try_for_each(|_| producer.publish(STREAM, 0))?;
        for _ in window..count {
            producer.read_confirmation()?;
            producer.publish(STREAM, 0)?;
        }
        (0..window).try_for_each(|_| producer.read_confirmation())
    }

    /// Acknowledges each message of a new consumer, whose state has as many replicas as the stream.
    pub(crate) fn work(&self, group: &str, backlog: u64) -> anyhow::Result<Report> {
        let config = json!({ "ack_policy": "explicit", "max_ack_pending": MAX_ACK_PENDING });
        let mut admin = Nats::consumer(self.leader, STREAM, group, config.clone())?;
        // The consumer has a leader of its own, which delivers the messages.
        let info = admin.call(&format!("CONSUMER.INFO.{STREAM}.{group}"), &json!({}))?;
        let mut worker = Nats::consumer(leader_in(&info, self.leader)?, STREAM, group, config)?;
        let expiry = self.seconds + BOOTSTRAP_TIMEOUT;
        worker.request_messages(PREFETCH, expiry)?;
        let (mut meter, started) = (Meter::new(self.pids.clone())?, Instant::now());
        while meter.messages < backlog && started.elapsed() < self.seconds {
            worker.acknowledge_next()?;
            meter.messages += 1;
            if meter.messages.is_multiple_of(PREFETCH as u64 / 2) {
                worker.request_messages(PREFETCH / 2, expiry)?;
                worker.flush()?;
            }
        }
        let report = meter.report("consume");
        drop(worker);
        self.delete_consumer(group).and(report)
    }

    /// Creates the cheapest consumer: it acknowledges nothing, and its state is not replicated.
    fn create_consumer(&self, deliver_policy: &str) -> anyhow::Result<Nats> {
        let config = json!({
            "ack_policy": "none",
            "deliver_policy": deliver_policy,
            "num_replicas": 1,
            "mem_storage": true,
        });
        Nats::consumer(self.leader, STREAM, STREAM, config)
    }

    /// Deletes the consumer, so that the next load does not resume at its position.
    fn delete_consumer(&self, name: &str) -> anyhow::Result<()> {
        let subject = format!("CONSUMER.DELETE.{STREAM}.{name}");
        Nats::connect(self.leader)?
            .call(&subject, &json!({}))
            .map(drop)
    }
}

/// Creates the stream and returns its leader's address. Clients connect there, so that no message needs forwarding.
pub(crate) fn create_stream(servers: &[SocketAddr]) -> anyhow::Result<SocketAddr> {
    let config = json!({ "name": STREAM, "subjects": [STREAM], "storage": "file", "num_replicas": servers.len() });
    let started = Instant::now();
    let stream = loop {
        match Nats::connect(servers[0])?.call(&format!("STREAM.CREATE.{STREAM}"), &config) {
            Ok(stream) => break stream,
            Err(error) if started.elapsed() > BOOTSTRAP_TIMEOUT => bail!(error),
            Err(_) => std::thread::sleep(Duration::from_millis(200)),
        }
    };
    leader_in(&stream, servers[0])
}

/// The leader in the description of a stream or a consumer. NATS reports it by name, so each server must be named
/// after its port, and share its host with `any_server`.
fn leader_in(info: &Value, any_server: SocketAddr) -> anyhow::Result<SocketAddr> {
    let leader = &info["cluster"]["leader"];
    let port = leader.as_str().and_then(|name| name.parse().ok());
    let port =
        port.with_context(|| format!("the leader is {leader}: name each server after its port"))?;
    Ok(SocketAddr::new(any_server.ip(), port))
}

/// Publishes `rate` messages a second until `has_ended` is set. Each body begins with its scheduled send time, in
/// nanoseconds since `origin`.
fn send_at_rate(
    mut producer: Nats,
    rate: u32,
    origin: Instant,
    has_ended: &AtomicBool,
) -> anyhow::Result<()> {
    let (mut schedule, mut timer) = (Schedule::new(rate), Poller::new()?);
    let mut unconfirmed = 0;
    while !has_ended.load(Ordering::Relaxed) {
        let Some(scheduled_at) = schedule.pop_due(Instant::now()) else {
            producer.flush()?;
            timer
                .wait(schedule.sleep_time(Instant::now()))?
                .for_each(drop);
            continue;
        };
        if unconfirmed == IN_FLIGHT_AT_RATE {
            producer.read_confirmation()?;
            unconfirmed -= 1;
        }
        producer.publish(
            STREAM,
            scheduled_at.saturating_duration_since(origin).as_nanos() as u64,
        )?;
        unconfirmed += 1;
    }
    Ok(())
}

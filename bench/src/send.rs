//! The send benchmark, which other benchmarks also use as their producer. In a closed loop, each connection keeps a
//! fixed number of requests in flight. At a fixed rate, latencies count from each request's scheduled time, which
//! avoids coordinated omission.

use std::collections::VecDeque;
use std::ops::RangeFrom;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, bail};
use minimq_protocol::code::response;
use minimq_remoting::{Credentials, RequestSigner};

use crate::frames::{FIRST_OPAQUE, RequestFactory, Template, parse_summary};
use crate::measure::{Meter, Report};
use crate::noise::RandomBodies;
use crate::options::{CommonOptions, SendOptions};
use crate::peer::{Peer, Poller, call_once, call_once_with_tls};

/// The run ends with an error if there is no answer for this time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection with one numbered slot for each request that may be in flight.
#[derive(Debug)]
struct Sender {
    peer: Peer,
    /// For each slot, when its request should have been sent.
    scheduled_times: Vec<Instant>,
    /// Slots without a request in flight.
    free_slots: Vec<u32>,
}

/// All connections of a run.
#[derive(Debug)]
pub struct Senders {
    senders: Vec<Sender>,
    /// A pre-encoded send request for each queue of each topic.
    templates: Vec<Template>,
    /// Index of the next request's template. Queues and topics are used round-robin.
    next_template: usize,
    /// Messages per request.
    batch_size: u64,
    random_bodies: Option<RandomBodies>,
    /// With `--distinct`: the counter whose next value is written into each body to make it unique.
    body_counter: Option<RangeFrom<u64>>,
}

impl Senders {
    /// Creates the topics and connects.
    pub fn connect(options: &SendOptions) -> anyhow::Result<Self> {
        let common = &options.common;
        if options.distinct && common.size < size_of::<u64>() {
            bail!("--distinct needs a --size of at least 8");
        }
        // Start at the current time, so that the bodies differ from those of earlier runs.
        let first_number = UNIX_EPOCH.elapsed()?.as_nanos() as u64;
        let requests = RequestFactory {
            serialize: common.headers.into(),
            queues: common.queues,
            size: common.size,
        };
        // In RocketMQ's properties, U+0002 separates pairs, and U+0001 separates a name from its value.
        let timer_property = match (common.delay_ms, common.deliver_ms) {
            (Some(ms), _) => format!("\u{2}TIMER_DELAY_MS\u{1}{ms}"),
            (_, Some(ms)) => format!("\u{2}TIMER_DELIVER_MS\u{1}{ms}"),
            (None, None) => String::new(),
        };
        let signed = |mut command| {
            if let [access_key, secret_key] = &options.account[..] {
                Credentials::new(access_key, secret_key).sign(&mut command);
            }
            command
        };
        let call = if options.tls {
            call_once_with_tls
        } else {
            call_once
        };
        let mut templates = Vec::new();
        for number in 0..options.topics {
            let topic = match options.topics {
                1 => common.topic.clone(),
                _ => format!("{}{number}", common.topic),
            };
            // A broker name means that the target is RocketMQ's remoting proxy, through which no topics are created.
            if options.broker_name.is_none() {
                call(common.addr, &signed(requests.create_topic(&topic)))
                    .with_context(|| format!("cannot create topic {topic}"))?;
            }
            for queue in 0..i32::from(common.queues) {
                let mut command =
                    requests.send_with(&topic, queue, options.batch, &timer_property)?;
                if let Some(name) = &options.broker_name {
                    // `n` is the header field for the broker name (`bname`) in the compact send header.
                    command = command.with_ext("n", name.as_str());
                }
                templates.push(Template::new(signed(command))?);
            }
        }
        let senders = (0..common.connections)
            .map(|_| {
                Ok(Sender {
                    peer: match options.tls {
                        true => Peer::connect_with_tls(common.addr)?,
                        false => Peer::connect(common.addr)?,
                    },
                    scheduled_times: vec![Instant::now(); options.in_flight as usize],
                    free_slots: (0..options.in_flight).rev().collect(),
                })
            })
            .collect::<anyhow::Result<_>>()?;
        Ok(Self {
            senders,
            templates,
            next_template: 0,
            random_bodies: options.random.then(|| RandomBodies::new(common.size)),
            batch_size: u64::from(options.batch),
            body_counter: options.distinct.then_some(first_number..),
        })
    }

    /// Registers the connections with `poller`. Connection `n` gets the token `first + n`.
    pub fn register(&self, poller: &Poller, first: usize) -> anyhow::Result<()> {
        for (number, sender) in self.senders.iter().enumerate() {
            poller.add_peer(&sender.peer, first + number)?;
        }
        Ok(())
    }

    /// Number of connections.
    pub fn len(&self) -> usize {
        self.senders.len()
    }

    /// Whether there are no connections.
    pub fn is_empty(&self) -> bool {
        self.senders.is_empty()
    }

    /// Queues a request on a connection. Returns false if the connection has no free slot. If `stamp` is given, the
    /// body starts with it.
    pub fn try_enqueue(
        &mut self,
        connection: usize,
        scheduled_at: Instant,
        stamp: Option<u64>,
    ) -> bool {
        let next_template = self.next_template;
        let (Some(sender), Some(template)) = (
            self.senders.get_mut(connection),
            self.templates.get(next_template),
        ) else {
            return false;
        };
        let Some(slot) = sender.free_slots.pop() else {
            return false;
        };
        if let Some(scheduled_time) = sender.scheduled_times.get_mut(slot as usize) {
            *scheduled_time = scheduled_at;
        }
        // The slot number goes into the opaque (request id), by which `take_answers` finds the slot again.
        match stamp.or_else(|| self.body_counter.as_mut()?.next()) {
            Some(stamp) => template.put_stamped(slot, stamp, &mut sender.peer.output),
            None => template.put(slot, &mut sender.peer.output),
        }
        if let Some(random_bodies) = &mut self.random_bodies {
            random_bodies.replace_body(&mut sender.peer.output);
        }
        self.next_template = (next_template + 1) % self.templates.len();
        true
    }

    /// Queues requests until the connection has no free slot.
    fn fill_slots(&mut self, connection: usize) {
        let now = Instant::now();
        while self.try_enqueue(connection, now, None) {}
    }

    /// Handles the answers received on a connection. Returns the number of messages that they confirm.
    pub fn take_answers(&mut self, connection: usize, meter: &mut Meter) -> anyhow::Result<u64> {
        let Some(Sender {
            peer,
            scheduled_times,
            free_slots,
        }) = self.senders.get_mut(connection)
        else {
            return Ok(0);
        };
        let now = Instant::now();
        let mut answered = 0;
        let batch = self.batch_size;
        let open = peer.read_frames(|frame, _| {
            let answer = parse_summary(frame)?;
            let slot = answer.opaque.wrapping_sub(FIRST_OPAQUE as u32);
            let Some(scheduled_time) = scheduled_times.get(slot as usize) else {
                bail!("an answer to no request: opaque {}", answer.opaque);
            };
            meter.record_latency(now.saturating_duration_since(*scheduled_time));
            free_slots.push(slot);
            match answer.code {
                response::SUCCESS => answered += batch,
                code => meter.record_failure(|| {
                    format!(
                        "code {code}, {}",
                        String::from_utf8_lossy(frame).escape_debug()
                    )
                }),
            }
            Ok(())
        })?;
        if !open {
            bail!("the server closed a connection");
        }
        meter.messages += answered;
        Ok(answered)
    }

    /// Writes a connection's queued requests.
    pub fn flush(&mut self, connection: usize) -> anyhow::Result<()> {
        match self.senders.get_mut(connection) {
            Some(sender) => sender.peer.flush(),
            None => Ok(()),
        }
    }
}

/// Runs the benchmark: at a fixed rate if the options give one, otherwise in a closed loop.
pub fn run(options: &SendOptions) -> anyhow::Result<Report> {
    let mut senders = Senders::connect(options)?;
    match options.rate {
        Some(rate) => run_at_fixed_rate(&mut senders, options, rate),
        None => {
            let mut meter = Meter::new(options.common.pid)?;
            let mut phases = Phases::new(&options.common);
            closed_loop(&mut senders, &mut meter, |now, meter| {
                phases.should_continue(now, meter)
            })?;
            meter.report("send")
        }
    }
}

/// The warm-up and the measured part of a run.
#[derive(Debug)]
pub struct Phases {
    warmup_end: Instant,
    measured_duration: Duration,
    /// The end of the measured part. `None` during the warm-up.
    end: Option<Instant>,
}

impl Phases {
    /// Starts the warm-up now.
    pub fn new(common: &CommonOptions) -> Self {
        Self::with_durations(common.warmup, common.seconds)
    }

    pub(crate) fn with_durations(warmup: Duration, measured_duration: Duration) -> Self {
        Self {
            warmup_end: Instant::now() + warmup,
            measured_duration,
            end: None,
        }
    }

    /// Whether the run continues. Resets the counters at the end of the warm-up. A warm-up that takes longer does not
    /// shorten the measured part.
    pub fn should_continue(&mut self, now: Instant, meter: &mut Meter) -> anyhow::Result<bool> {
        match self.end {
            Some(end) => Ok(now < end),
            None => {
                if now >= self.warmup_end {
                    meter.restart()?;
                    self.end = Some(now + self.measured_duration);
                }
                Ok(true)
            }
        }
    }
}

/// Prefills the topics with at least `count` messages. Returns how many were confirmed.
pub fn fill(options: &SendOptions, count: u64) -> anyhow::Result<u64> {
    let mut senders = Senders::connect(options)?;
    let mut meter = Meter::new(None)?;
    closed_loop(&mut senders, &mut meter, |_, meter| {
        Ok(meter.messages < count)
    })?;
    if meter.failures > 0 {
        bail!(
            "filling failed: {}",
            meter.first_failure.unwrap_or_default()
        );
    }
    Ok(meter.messages)
}

/// Keeps the maximum number of requests in flight on all connections while `should_continue` returns true.
fn closed_loop(
    senders: &mut Senders,
    meter: &mut Meter,
    mut should_continue: impl FnMut(Instant, &mut Meter) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let mut poller = Poller::new()?;
    senders.register(&poller, 0)?;
    for connection in 0..senders.len() {
        senders.fill_slots(connection);
        senders.flush(connection)?;
    }
    let mut ready = Vec::new();
    let mut last_answer = Instant::now();
    loop {
        let now = Instant::now();
        if !should_continue(now, meter)? {
            return Ok(());
        }
        if now.duration_since(last_answer) > ANSWER_TIMEOUT {
            bail!("no answer for {} s", ANSWER_TIMEOUT.as_secs());
        }
        ready.clear();
        ready.extend(poller.wait(Duration::from_millis(100))?);
        for connection in &ready {
            if senders.take_answers(*connection, meter)? > 0 {
                last_answer = now;
            }
            senders.fill_slots(*connection);
            senders.flush(*connection)?;
        }
    }
}

/// The times at which requests should be sent, at equal intervals.
#[derive(Debug)]
pub struct Schedule {
    started: Instant,
    interval: Duration,
    next_index: u32,
    /// Requests that should have been sent but for which no connection had room.
    late: VecDeque<Instant>,
}

impl Schedule {
    /// Starts now, with this many requests per second.
    pub fn new(rate: u32) -> Self {
        Self {
            started: Instant::now(),
            interval: Duration::from_secs(1) / rate,
            next_index: 0,
            late: VecDeque::new(),
        }
    }

    fn next_time(&self) -> Instant {
        self.started + self.interval * self.next_index
    }

    /// Takes the next request that is due, and returns its scheduled time.
    pub fn pop_due(&mut self, now: Instant) -> Option<Instant> {
        if let Some(late) = self.late.pop_front() {
            return Some(late);
        }
        let time = self.next_time();
        (time <= now).then(|| {
            self.next_index += 1;
            time
        })
    }

    /// Returns a request that could not be sent to the front of the schedule.
    pub fn put_back(&mut self, time: Instant) {
        self.late.push_front(time);
    }

    /// How long to sleep before the next request. The last `SPIN_TIME` is spent busy-waiting, because a virtual
    /// machine's timers fire up to some tenths of a millisecond late, which would count as server latency. If the
    /// interval is no longer than `SPIN_TIME`, there is no busy-waiting, since it would take a whole core from the
    /// server.
    pub fn sleep_time(&self, now: Instant) -> Duration {
        let spin_time = if self.interval > SPIN_TIME {
            SPIN_TIME
        } else {
            Duration::ZERO
        };
        match self.late.is_empty() {
            true => self
                .next_time()
                .saturating_duration_since(now)
                .saturating_sub(spin_time),
            // The overdue request needs a free slot. The answer that frees one ends the sleep.
            false => Duration::from_millis(100),
        }
    }
}

/// How long before a request's scheduled time the generator stops sleeping and busy-waits.
const SPIN_TIME: Duration = Duration::from_micros(60);

fn run_at_fixed_rate(
    senders: &mut Senders,
    options: &SendOptions,
    rate: u32,
) -> anyhow::Result<Report> {
    let mut meter = Meter::new(options.common.pid)?;
    let mut poller = Poller::new()?;
    senders.register(&poller, 0)?;
    let mut schedule = Schedule::new(rate);
    let mut phases = Phases::new(&options.common);
    let mut connection = 0;
    let mut ready = Vec::new();
    loop {
        let now = Instant::now();
        if !phases.should_continue(now, &mut meter)? {
            return meter.report("send at a fixed rate");
        }
        while let Some(scheduled_at) = schedule.pop_due(now) {
            connection = (connection + 1) % senders.len();
            if !senders.try_enqueue(connection, scheduled_at, None) {
                schedule.put_back(scheduled_at);
                break;
            }
            senders.flush(connection)?;
        }
        ready.clear();
        ready.extend(
            poller.wait(
                schedule
                    .sleep_time(Instant::now())
                    .min(Duration::from_millis(100)),
            )?,
        );
        for ready_connection in &ready {
            senders.take_answers(*ready_connection, &mut meter)?;
            senders.flush(*ready_connection)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_is_even_and_skips_no_request() {
        let mut schedule = Schedule::new(1000);
        let begin = schedule.started;
        let later = begin + Duration::from_micros(3_500);
        let first = schedule.pop_due(later).unwrap();
        assert_eq!(first, begin);
        schedule.put_back(first);
        let ms = |n| begin + Duration::from_millis(n);
        let due: Vec<_> = std::iter::from_fn(|| schedule.pop_due(later)).collect();
        assert_eq!(due, [ms(0), ms(1), ms(2), ms(3)]);
        assert_eq!(
            schedule.sleep_time(later),
            Duration::from_micros(500) - SPIN_TIME
        );
        assert_eq!(schedule.sleep_time(ms(4) - SPIN_TIME / 2), Duration::ZERO);
    }

    #[test]
    fn a_fast_schedule_sleeps_between_its_requests() {
        let mut schedule = Schedule::new(20_000);
        let begin = schedule.pop_due(schedule.started).unwrap();
        assert_eq!(schedule.sleep_time(begin), Duration::from_micros(50));
    }
}

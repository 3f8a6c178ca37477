//! The send benchmark, which other benchmarks also use as their producer. In a closed loop, each connection keeps a
//! fixed number of requests in flight. At a fixed rate, latencies count from each request's scheduled time, which
//! avoids coordinated omission.

use std::collections::VecDeque;
use std::ops::RangeFrom;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, bail};
use minimq_protocol::Command;
use minimq_protocol::code::response;

use crate::endpoint::Endpoint;
use crate::frames::{FIRST_OPAQUE, RequestFactory, Template, parse_summary, stamped};
use crate::measure::{Meter, Report};
use crate::noise::RandomBodies;
use crate::options::{CommonOptions, SendOptions};
use crate::peer::{Peer, Poller};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection with one numbered slot for each request that may be in flight.
#[derive(Debug)]
struct Sender {
    peer: Peer,
    /// For each slot, when its request should have been sent.
    scheduled_times: Vec<Instant>,
    free_slots: Vec<u32>,
}

impl Sender {
    fn connect(endpoint: &Endpoint, in_flight: u32) -> anyhow::Result<Self> {
        Ok(Self {
            peer: endpoint.connect()?,
            scheduled_times: vec![Instant::now(); in_flight as usize],
            free_slots: (0..in_flight).rev().collect(),
        })
    }

    fn in_flight(&self) -> usize {
        self.scheduled_times.len() - self.free_slots.len()
    }
}

#[derive(Debug)]
pub struct Senders {
    senders: Vec<Sender>,
    /// The connection that was last used at a fixed rate.
    last_connection: usize,
    endpoint: Endpoint,
    /// With an account: the unsigned request of each template. A signature covers the body, so each stamped request
    /// needs its own.
    unsigned_requests: Vec<Command>,
    /// A pre-encoded send request for each queue of each topic.
    templates: Vec<Template>,
    /// Index of the next request's template. Queues and topics are used round-robin.
    next_template: usize,
    batch_size: u64,
    random_bodies: Option<RandomBodies>,
    /// With `--distinct`: the counter whose next value is written into each body to make it unique.
    body_counter: Option<RangeFrom<u64>>,
}

impl Senders {
    /// Creates the topics and connects.
    pub fn connect(options: &SendOptions) -> anyhow::Result<Self> {
        let common = &options.common;
        let topics = match options.topics {
            1 => vec![common.topic.clone()],
            count => Vec::from_iter((0..count).map(|number| format!("{}{number}", common.topic))),
        };
        let (endpoint, requests) = (Endpoint::of(common), RequestFactory::of(common));
        for topic in &topics {
            endpoint
                .call(requests.create_topic(topic))
                .with_context(|| format!("cannot create topic {topic}"))?;
        }
        Self::for_topics(options, &topics)
    }

    /// Connects, to send to these existing topics instead of those in the options.
    pub(crate) fn for_topics(options: &SendOptions, topics: &[String]) -> anyhow::Result<Self> {
        let common = &options.common;
        if options.distinct && common.size < size_of::<u64>() {
            bail!("--distinct needs a --size of at least 8");
        }
        // Start at the current time, so that the bodies differ from those of earlier runs.
        let first_number = UNIX_EPOCH.elapsed()?.as_nanos() as u64;
        let (endpoint, requests) = (Endpoint::of(common), RequestFactory::of(common));
        let timer_property = match (common.delay_ms, common.deliver_ms) {
            (Some(ms), _) => format!("\u{2}TIMER_DELAY_MS\u{1}{ms}"),
            (_, Some(ms)) => format!("\u{2}TIMER_DELIVER_MS\u{1}{ms}"),
            (None, None) => String::new(),
        };
        let (mut templates, mut unsigned_requests) = (Vec::new(), Vec::new());
        for topic in topics {
            for queue in 0..i32::from(common.queues) {
                let command = requests.send_with(topic, queue, options.batch, &timer_property)?;
                if endpoint.signs() {
                    unsigned_requests.push(command.clone());
                }
                templates.push(Template::new(endpoint.signed(command))?);
            }
        }
        let senders = (0..common.connections)
            .map(|_| Sender::connect(&endpoint, options.in_flight))
            .collect::<anyhow::Result<_>>()?;
        Ok(Self {
            senders,
            last_connection: 0,
            endpoint,
            unsigned_requests,
            templates,
            next_template: 0,
            random_bodies: options.random.then(|| RandomBodies::new(common.size)),
            batch_size: u64::from(options.batch),
            body_counter: options.distinct.then_some(first_number..),
        })
    }

    /// Moves all connections to another broker, and forgets the requests in flight.
    pub(crate) fn reconnect(&mut self, endpoint: Endpoint) -> anyhow::Result<()> {
        for sender in &mut self.senders {
            *sender = Sender::connect(&endpoint, sender.scheduled_times.len() as u32)?;
        }
        self.endpoint = endpoint;
        Ok(())
    }

    /// Connection `n` gets the token `first + n`.
    pub fn register(&self, poller: &Poller, first: usize) -> anyhow::Result<()> {
        for (number, sender) in self.senders.iter().enumerate() {
            poller.add_peer(&sender.peer, first + number)?;
        }
        Ok(())
    }

    pub fn len(&self) -> usize {
        self.senders.len()
    }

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
        // The slot number goes into the opaque, by which `take_answers` finds the slot again.
        match stamp.or_else(|| self.body_counter.as_mut()?.next()) {
            Some(stamp) => match self.unsigned_requests.get(next_template) {
                Some(request) => {
                    let request = self.endpoint.signed(stamped(request, slot, stamp));
                    sender.peer.output.extend_from_slice(&request.to_frame());
                }
                None => template.put_stamped(slot, stamp, &mut sender.peer.output),
            },
            None => template.put(slot, &mut sender.peer.output),
        }
        if let Some(random_bodies) = &mut self.random_bodies {
            random_bodies.replace_body(&mut sender.peer.output);
        }
        self.next_template = (next_template + 1) % self.templates.len();
        true
    }

    /// Sends all requests that are due in one write, on the next connection. Those for which it has no slots go to the
    /// following connections. `stamp` gives the start of a body from the request's scheduled time.
    pub(crate) fn send_due(
        &mut self,
        schedule: &mut Schedule,
        now: Instant,
        stamp: impl Fn(Instant) -> Option<u64>,
    ) -> anyhow::Result<()> {
        let mut due = schedule.pop_due(now);
        for _ in 0..self.len() {
            if due.is_none() {
                break;
            }
            self.last_connection = (self.last_connection + 1) % self.len();
            while let Some(time) = due
                && self.try_enqueue(self.last_connection, time, stamp(time))
            {
                due = schedule.pop_due(now);
            }
            self.flush(self.last_connection)?;
        }
        if let Some(time) = due {
            schedule.put_back(time);
        }
        Ok(())
    }

    /// Waits for the answers to all requests in flight, which may be the slowest of a run.
    pub(crate) fn await_answers(&mut self, meter: &mut Meter) -> anyhow::Result<()> {
        let mut poller = Poller::new()?;
        // A new poller reports every writable socket once, which would delay the answers if all were registered.
        for (connection, sender) in self.senders.iter().enumerate() {
            if sender.in_flight() > 0 {
                poller.add_peer(&sender.peer, connection)?;
            }
        }
        let started = Instant::now();
        while self.senders.iter().any(|sender| sender.in_flight() > 0) {
            if started.elapsed() > ANSWER_TIMEOUT {
                bail!("no answer for {} s", ANSWER_TIMEOUT.as_secs());
            }
            for connection in poller.wait(Duration::from_millis(100))? {
                self.take_answers(connection, meter)?;
                self.flush(connection)?;
            }
        }
        Ok(())
    }

    fn fill_slots(&mut self, connection: usize) {
        let now = Instant::now();
        while self.try_enqueue(connection, now, None) {}
    }

    /// Returns the number of messages that the answers confirm.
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

    pub fn flush(&mut self, connection: usize) -> anyhow::Result<()> {
        match self.senders.get_mut(connection) {
            Some(sender) => sender.peer.flush(),
            None => Ok(()),
        }
    }
}

pub fn run(options: &SendOptions) -> anyhow::Result<Report> {
    let mut senders = Senders::connect(options)?;
    let mut meter = Meter::new(options.common.pids.clone())?;
    let mut phases = Phases::new(&options.common);
    let should_continue = |now, meter: &mut Meter| phases.should_continue(now, meter);
    match options.rate {
        Some(rate) => {
            open_loop(&mut senders, rate, &mut meter, should_continue)?;
            meter.report("send at a fixed rate")
        }
        None => {
            closed_loop(&mut senders, &mut meter, should_continue)?;
            meter.report("send")
        }
    }
}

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
pub(crate) fn closed_loop(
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

#[derive(Debug)]
pub struct Schedule {
    started: Instant,
    interval: Duration,
    next_index: u32,
    /// Requests that should have been sent but for which no connection had room.
    late: VecDeque<Instant>,
}

impl Schedule {
    /// Starts now. `rate` is in requests a second.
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
    /// interval is short, there is no busy-waiting, since it would take much of a core from the server.
    pub fn sleep_time(&self, now: Instant) -> Duration {
        let spin_time = if self.interval >= MIN_INTERVAL_FOR_SPIN {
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

const SPIN_TIME: Duration = Duration::from_micros(60);
/// Limits the busy-waiting to an eighth of a core.
const MIN_INTERVAL_FOR_SPIN: Duration = SPIN_TIME.saturating_mul(8);

pub(crate) fn open_loop(
    senders: &mut Senders,
    rate: u32,
    meter: &mut Meter,
    mut should_continue: impl FnMut(Instant, &mut Meter) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let mut poller = Poller::new()?;
    senders.register(&poller, 0)?;
    let mut schedule = Schedule::new(rate);
    let mut ready = Vec::new();
    loop {
        let now = Instant::now();
        if !should_continue(now, meter)? {
            return Ok(());
        }
        senders.send_due(&mut schedule, now, |_| None)?;
        ready.clear();
        ready.extend(
            poller.wait(
                schedule
                    .sleep_time(Instant::now())
                    .min(Duration::from_millis(100)),
            )?,
        );
        for ready_connection in &ready {
            senders.take_answers(*ready_connection, meter)?;
            senders.flush(*ready_connection)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::options::{Mode, Options};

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
    fn due_requests_fill_one_connection_before_the_next_and_none_is_lost() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let line = format!(
            "minimq-bench send --connections 3 --in-flight 4 --addr {}",
            listener.local_addr().unwrap()
        );
        let Mode::Send(options) = Options::parse_from(line.split(' ')).mode else {
            panic!("no send");
        };
        let mut senders = Senders::for_topics(&options, &["T".into()]).unwrap();
        let mut schedule = Schedule::new(1000);
        let begin = schedule.started;
        let ms = |n| begin + Duration::from_millis(n);
        for (now, expected) in [
            (2, [0, 3, 0]),
            (2, [0, 3, 0]),
            (7, [1, 3, 4]),
            (20, [4, 4, 4]),
        ] {
            senders.send_due(&mut schedule, ms(now), |_| None).unwrap();
            assert_eq!(
                Vec::from_iter(senders.senders.iter().map(Sender::in_flight)),
                expected
            );
        }
        assert_eq!(schedule.pop_due(ms(20)), Some(ms(12)));
    }

    #[test]
    fn a_fast_schedule_sleeps_between_its_requests() {
        let mut schedule = Schedule::new(10_000);
        let begin = schedule.pop_due(schedule.started).unwrap();
        assert_eq!(schedule.sleep_time(begin), Duration::from_micros(100));
    }
}

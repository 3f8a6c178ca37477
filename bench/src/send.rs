//! Sends messages. Either each connection has a number of open requests, and each answer is followed by the next
//! request; or requests are sent at a fixed rate, and latencies count from the time at which a request should have been
//! sent.

use std::collections::VecDeque;
use std::ops::RangeFrom;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, bail};
use minimq_protocol::code::response;
use minimq_remoting::{Credentials, RequestSigner};

use crate::frames::{FIRST_OPAQUE, Requests, Template, glance};
use crate::measure::{Meter, Report};
use crate::noise::Noise;
use crate::options::{Common, SendOptions};
use crate::peer::{Peer, Poller, call_once, call_once_with_tls};

/// The run ends with an error if there is no answer for this time.
const SILENCE: Duration = Duration::from_secs(30);

/// A connection and its open requests: number of the request → when it should have been sent.
#[derive(Debug)]
struct Sender {
    peer: Peer,
    began: Vec<Instant>,
    /// Numbers that are not under way.
    free: Vec<u32>,
}

/// All connections of a run.
#[derive(Debug)]
pub struct Senders {
    senders: Vec<Sender>,
    templates: Vec<Template>,
    /// Template of the next request: queues and topics take turns.
    turn: usize,
    batch: u64,
    noise: Option<Noise>,
    /// With `--distinct`: the numbers for the next bodies.
    numbers: Option<RangeFrom<u64>>,
}

impl Senders {
    /// Creates the topics and connects.
    pub fn connect(load: &SendOptions) -> anyhow::Result<Self> {
        let common = &load.common;
        if load.distinct && common.size < size_of::<u64>() {
            bail!("--distinct needs a --size of at least 8");
        }
        // Above the numbers of earlier runs.
        let first_number = UNIX_EPOCH.elapsed()?.as_nanos() as u64;
        let requests = Requests {
            serialize: common.headers.into(),
            queues: common.queues,
            size: common.size,
        };
        let timer = match (common.delay_ms, common.deliver_ms) {
            (Some(ms), _) => format!("\u{2}TIMER_DELAY_MS\u{1}{ms}"),
            (_, Some(ms)) => format!("\u{2}TIMER_DELIVER_MS\u{1}{ms}"),
            (None, None) => String::new(),
        };
        let signed = |mut command| {
            if let [access_key, secret_key] = &load.account[..] {
                Credentials::new(access_key, secret_key).sign(&mut command);
            }
            command
        };
        let prepare = if load.tls {
            call_once_with_tls
        } else {
            call_once
        };
        let mut templates = Vec::new();
        for number in 0..load.topics {
            let topic = match load.topics {
                1 => common.topic.clone(),
                _ => format!("{}{number}", common.topic),
            };
            if load.broker_name.is_none() {
                prepare(common.addr, &signed(requests.create_topic(&topic)))
                    .with_context(|| format!("cannot create topic {topic}"))?;
            }
            for queue in 0..i32::from(common.queues) {
                let mut command = requests.send_with(&topic, queue, load.batch, &timer)?;
                if let Some(name) = &load.broker_name {
                    // The short form of `bname`.
                    command = command.with_ext("n", name.as_str());
                }
                templates.push(Template::new(signed(command))?);
            }
        }
        let senders = (0..common.connections)
            .map(|_| {
                Ok(Sender {
                    peer: match load.tls {
                        true => Peer::connect_with_tls(common.addr)?,
                        false => Peer::connect(common.addr)?,
                    },
                    began: vec![Instant::now(); load.in_flight as usize],
                    free: (0..load.in_flight).rev().collect(),
                })
            })
            .collect::<anyhow::Result<_>>()?;
        Ok(Self {
            senders,
            templates,
            turn: 0,
            noise: load.random.then(|| Noise::new(common.size)),
            batch: u64::from(load.batch),
            numbers: load.distinct.then_some(first_number..),
        })
    }

    /// Watches them; connection `n` is number `first + n`.
    pub fn watch(&self, poller: &Poller, first: usize) -> anyhow::Result<()> {
        for (number, sender) in self.senders.iter().enumerate() {
            poller.add_peer(&sender.peer, first + number)?;
        }
        Ok(())
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.senders.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.senders.is_empty()
    }

    /// Adds a request to the output of a connection, unless it has the maximum number of open requests. If there is a
    /// stamp, the body starts with it.
    pub fn put(&mut self, number: usize, meant: Instant, stamp: Option<u64>) -> bool {
        let turn = self.turn;
        let (Some(sender), Some(template)) =
            (self.senders.get_mut(number), self.templates.get(turn))
        else {
            return false;
        };
        let Some(request) = sender.free.pop() else {
            return false;
        };
        if let Some(began) = sender.began.get_mut(request as usize) {
            *began = meant;
        }
        match stamp.or_else(|| self.numbers.as_mut()?.next()) {
            Some(stamp) => template.put_stamped(request, stamp, &mut sender.peer.output),
            None => template.put(request, &mut sender.peer.output),
        }
        if let Some(noise) = &mut self.noise {
            noise.replace_body(&mut sender.peer.output);
        }
        self.turn = (turn + 1) % self.templates.len();
        true
    }

    /// Fills a connection with as many requests as may be under way.
    fn fill(&mut self, number: usize) {
        let now = Instant::now();
        while self.put(number, now, None) {}
    }

    /// Handles the answers received on a connection. Returns the number of their messages.
    pub fn take_answers(&mut self, number: usize, meter: &mut Meter) -> anyhow::Result<u64> {
        let Some(Sender { peer, began, free }) = self.senders.get_mut(number) else {
            return Ok(0);
        };
        let now = Instant::now();
        let mut answered = 0;
        let batch = self.batch;
        let open = peer.read_frames(|frame, _| {
            let answer = glance(frame)?;
            let request = answer.opaque.wrapping_sub(FIRST_OPAQUE as u32);
            let Some(began) = began.get(request as usize) else {
                bail!("an answer to no request: opaque {}", answer.opaque);
            };
            meter.took(now.saturating_duration_since(*began));
            free.push(request);
            match answer.code {
                response::SUCCESS => answered += batch,
                code => meter.failed(|| {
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

    /// Writes what waits on a connection.
    pub fn flush(&mut self, number: usize) -> anyhow::Result<()> {
        match self.senders.get_mut(number) {
            Some(sender) => sender.peer.flush(),
            None => Ok(()),
        }
    }
}

/// Runs the load.
pub fn run(load: &SendOptions) -> anyhow::Result<Report> {
    let mut senders = Senders::connect(load)?;
    match load.rate {
        Some(rate) => at_rate(&mut senders, load, rate),
        None => {
            let mut meter = Meter::new(load.common.pid)?;
            let mut phases = Phases::new(&load.common);
            closed_loop(&mut senders, &mut meter, |now, meter| {
                phases.goes_on(now, meter)
            })?;
            meter.report("send")
        }
    }
}

/// The warm-up and the measured part of a run.
#[derive(Debug)]
pub struct Phases {
    warm: Instant,
    seconds: Duration,
    end: Option<Instant>,
}

impl Phases {
    /// Begins now.
    pub fn new(common: &Common) -> Self {
        Self::of(common.warmup, common.seconds)
    }

    pub(crate) fn of(warmup: Duration, seconds: Duration) -> Self {
        Self {
            warm: Instant::now() + warmup,
            seconds,
            end: None,
        }
    }

    /// Whether the run continues. Resets the counters at the end of the warm-up. A warm-up that takes longer does not
    /// shorten the measured part.
    pub fn goes_on(&mut self, now: Instant, meter: &mut Meter) -> anyhow::Result<bool> {
        match self.end {
            Some(end) => Ok(now < end),
            None => {
                if now >= self.warm {
                    meter.restart()?;
                    self.end = Some(now + self.seconds);
                }
                Ok(true)
            }
        }
    }
}

/// Sends this many messages as a preparation. Returns how many were stored.
pub fn fill(load: &SendOptions, count: u64) -> anyhow::Result<u64> {
    let mut senders = Senders::connect(load)?;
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

/// Keeps the maximum number of open requests on all connections while `goes_on` returns true.
fn closed_loop(
    senders: &mut Senders,
    meter: &mut Meter,
    mut goes_on: impl FnMut(Instant, &mut Meter) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let mut poller = Poller::new()?;
    senders.watch(&poller, 0)?;
    for number in 0..senders.len() {
        senders.fill(number);
        senders.flush(number)?;
    }
    let mut ready = Vec::new();
    let mut last_answer = Instant::now();
    loop {
        let now = Instant::now();
        if !goes_on(now, meter)? {
            return Ok(());
        }
        if now.duration_since(last_answer) > SILENCE {
            bail!("no answer for {} s", SILENCE.as_secs());
        }
        ready.clear();
        ready.extend(poller.wait(Duration::from_millis(100))?);
        for number in &ready {
            if senders.take_answers(*number, meter)? > 0 {
                last_answer = now;
            }
            senders.fill(*number);
            senders.flush(*number)?;
        }
    }
}

/// The times at which requests should be sent, at equal intervals.
#[derive(Debug)]
pub struct Schedule {
    begin: Instant,
    every: Duration,
    next: u32,
    /// Requests that should have been sent but for which no connection had room.
    late: VecDeque<Instant>,
}

impl Schedule {
    /// Starts now, with this many requests per second.
    pub fn new(rate: u32) -> Self {
        Self {
            begin: Instant::now(),
            every: Duration::from_secs(1) / rate,
            next: 0,
            late: VecDeque::new(),
        }
    }

    fn next_time(&self) -> Instant {
        self.begin + self.every * self.next
    }

    /// The time of the next request that should have been sent by now.
    pub fn due(&mut self, now: Instant) -> Option<Instant> {
        if let Some(late) = self.late.pop_front() {
            return Some(late);
        }
        let time = self.next_time();
        (time <= now).then(|| {
            self.next += 1;
            time
        })
    }

    /// There was no room for a request: it is the next one again.
    pub fn put_back(&mut self, time: Instant) {
        self.late.push_front(time);
    }

    /// How long to sleep before the next request. Not at all if it is near: timers of a virtual machine are up to some
    /// tenths of a millisecond late, which is not the server's latency. But at a rate at which the next request is
    /// always near, staying awake would take a whole core from the server.
    pub fn left(&self, now: Instant) -> Duration {
        let awake = if self.every > NEAR {
            NEAR
        } else {
            Duration::ZERO
        };
        match self.late.is_empty() {
            true => self
                .next_time()
                .saturating_duration_since(now)
                .saturating_sub(awake),
            // An answer makes room.
            false => Duration::from_millis(100),
        }
    }
}

/// From here on the next request's time is waited for awake.
const NEAR: Duration = Duration::from_micros(60);

fn at_rate(senders: &mut Senders, load: &SendOptions, rate: u32) -> anyhow::Result<Report> {
    let mut meter = Meter::new(load.common.pid)?;
    let mut poller = Poller::new()?;
    senders.watch(&poller, 0)?;
    let mut schedule = Schedule::new(rate);
    let mut phases = Phases::new(&load.common);
    let mut connection = 0;
    let mut ready = Vec::new();
    loop {
        let now = Instant::now();
        if !phases.goes_on(now, &mut meter)? {
            return meter.report("send at a fixed rate");
        }
        while let Some(meant) = schedule.due(now) {
            connection = (connection + 1) % senders.len();
            if !senders.put(connection, meant, None) {
                schedule.put_back(meant);
                break;
            }
            senders.flush(connection)?;
        }
        ready.clear();
        ready.extend(
            poller.wait(
                schedule
                    .left(Instant::now())
                    .min(Duration::from_millis(100)),
            )?,
        );
        for number in &ready {
            senders.take_answers(*number, &mut meter)?;
            senders.flush(*number)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_is_even_and_skips_no_request() {
        let mut schedule = Schedule::new(1000);
        let begin = schedule.begin;
        let later = begin + Duration::from_micros(3_500);
        let first = schedule.due(later).unwrap();
        assert_eq!(first, begin);
        schedule.put_back(first);
        let ms = |n| begin + Duration::from_millis(n);
        let due: Vec<_> = std::iter::from_fn(|| schedule.due(later)).collect();
        assert_eq!(due, [ms(0), ms(1), ms(2), ms(3)]);
        assert_eq!(schedule.left(later), Duration::from_micros(500) - NEAR);
        assert_eq!(schedule.left(ms(4) - NEAR / 2), Duration::ZERO);
    }

    #[test]
    fn a_fast_schedule_sleeps_between_its_requests() {
        let mut schedule = Schedule::new(20_000);
        let begin = schedule.due(schedule.begin).unwrap();
        assert_eq!(schedule.left(begin), Duration::from_micros(50));
    }
}

//! Receiving and acknowledging single messages: the rate, how late messages come again, the log that it takes, and very many in flight.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use minimq_protocol::Command;
use minimq_protocol::body::{BatchAck, BatchAckRequest, KvTable};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    AckMessageRequest, POLLING_TIMEOUT, PopMessageRequest, PopMessageResponse, ReceiptHandle,
};

use crate::jetstream::Nats;
use crate::measure::{Memory, cpu_seconds};
use crate::member::Member;
use crate::options::ReceiveOptions;
use crate::output::tell;
use crate::peer::{Caller, call_once};
use crate::ratios::{systems_in_turn, tell_systems};
use crate::send;
use crate::suite::{Folder, Server};
use crate::timers::sends;

const MEMBERS: usize = 8;
const AN_HOUR: Duration = Duration::from_secs(3600);
/// Messages that come again, the pause between them, and their invisible time.
const LATE: (u64, Duration, Duration) = (200, Duration::from_millis(10), Duration::from_secs(5));

/// A member that speaks RocketMQ's protocol.
struct Popper {
    caller: Caller,
    names: (String, String),
    invisible: Duration,
    in_batches: bool,
    /// Frames of acknowledgements, which go with the next request, and how many are not answered.
    acks: (Vec<u8>, usize),
}

impl Popper {
    /// Reads the next answer. `None` if it is one to an acknowledgement.
    fn read(&mut self) -> anyhow::Result<Option<Command>> {
        let answer = self.caller.read()?;
        ensure!(
            [response::SUCCESS, POLLING_TIMEOUT].contains(&answer.code),
            "code {}: {}",
            answer.code,
            answer.remark()
        );
        self.acks.1 -= usize::from(answer.opaque == 1);
        Ok((answer.opaque == 0).then_some(answer))
    }

    fn acknowledge(&mut self, header: &PopMessageResponse<'_>) -> anyhow::Result<()> {
        let PopMessageResponse {
            pop_time,
            invisible_time,
            revive_qid,
            ..
        } = *header;
        let ((group, topic), broker_name) = (&self.names, "broker-a");
        let (mut requests, mut acks) = (Vec::new(), Vec::new());
        for item in header.msg_offset_info.unwrap_or_default().split(';') {
            let [_, queue_id, offsets] = Vec::from_iter(item.split(' '))[..] else {
                bail!("msgOffsetInfo has {item}")
            };
            let (queue_id, offsets): (i32, Vec<i64>) = (
                queue_id.parse()?,
                offsets
                    .split(',')
                    .map(str::parse)
                    .collect::<Result<_, _>>()?,
            );
            let (group, topic) = (group.clone(), topic.clone());
            let mut item = BatchAck {
                group,
                topic,
                queue_id,
                pop_time,
                invisible_time,
                revive_qid,
                ..BatchAck::default()
            };
            item.set_offsets(&offsets);
            for offset in offsets.into_iter().filter(|_| !self.in_batches) {
                let extra_info = &ReceiptHandle {
                    pop_time,
                    invisible_time,
                    revive_qid,
                    broker_name,
                    queue_id,
                    offset,
                }
                .to_string();
                let header = AckMessageRequest {
                    consumer_group: &item.group,
                    topic: &item.topic,
                    queue_id,
                    offset,
                    extra_info,
                };
                requests.push(Command::request_with(request::ACK_MESSAGE, &header));
            }
            acks.push(item);
        }
        let batch = BatchAckRequest {
            acks,
            broker_name: broker_name.to_owned(),
        };
        requests.extend(
            self.in_batches
                .then(|| Command::request(request::BATCH_ACK_MESSAGE).with_body(batch.to_wire())),
        );
        for mut request in requests {
            request.opaque = 1;
            self.acks.0.extend_from_slice(&request.to_frame());
            self.acks.1 += 1;
        }
        Ok(())
    }
}

impl Member for Popper {
    fn receive(&mut self, most: i32, wait: Duration, acknowledges: bool) -> anyhow::Result<u64> {
        let header = PopMessageRequest {
            consumer_group: &self.names.0,
            topic: &self.names.1,
            queue_id: -1,
            max_msg_nums: most,
            invisible_time: self.invisible.as_millis() as i64,
            poll_time: wait.as_millis() as i64,
            born_time: SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as i64,
            init_mode: 0,
            ..PopMessageRequest::default()
        };
        let mut request = Command::request_with(request::POP_MESSAGE, &header);
        request.opaque = 0;
        self.acks.0.extend_from_slice(&request.to_frame());
        self.caller.send(&std::mem::take(&mut self.acks.0))?;
        let answer = loop {
            if let Some(answer) = self.read()? {
                break answer;
            }
        };
        let count = crate::frames::count_records(&answer.body);
        if acknowledges && count > 0 {
            self.acknowledge(&answer.header()?)?;
        }
        Ok(count)
    }

    fn finish(&mut self) -> anyhow::Result<()> {
        self.caller.send(&std::mem::take(&mut self.acks.0))?;
        while self.acks.1 > 0 {
            self.read()?;
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Batches,
    Singles,
    JetStream,
}

/// A row of the table.
struct System {
    name: String,
    addr: SocketAddr,
    pid: u32,
    kind: Kind,
}

impl System {
    fn fill(&self, topic: &str, count: u64, line: &str) -> anyhow::Result<u64> {
        match self.kind {
            Kind::JetStream => Nats::fill(self.addr, topic, count).map(|()| count),
            _ => send::fill(
                &sends(self.addr, &format!("--topic {topic} {line}"))?,
                count,
            ),
        }
    }

    fn member(
        &self,
        (group, topic): (&str, &str),
        invisible: Duration,
    ) -> anyhow::Result<Box<dyn Member>> {
        if self.kind == Kind::JetStream {
            return Ok(Box::new(Nats::member(self.addr, topic, group, invisible)?));
        }
        let (caller, names) = (
            Caller::connect(self.addr)?,
            (group.to_owned(), topic.to_owned()),
        );
        Ok(Box::new(Popper {
            caller,
            names,
            invisible,
            in_batches: self.kind == Kind::Batches,
            acks: Default::default(),
        }))
    }

    /// Receives so many messages. Returns thousands a second, and the server's CPU seconds for a million.
    fn drain(
        &self,
        names: (&str, &str),
        count: u64,
        acknowledges: bool,
    ) -> anyhow::Result<(f64, f64)> {
        let members: Vec<_> = (0..MEMBERS)
            .map(|_| self.member(names, AN_HOUR))
            .collect::<anyhow::Result<_>>()?;
        let (got, cpu, begun) = (&AtomicU64::new(0), cpu_seconds(self.pid)?, Instant::now());
        let work = |mut member: Box<dyn Member>| {
            while got.load(Ordering::Relaxed) < count {
                ensure!(
                    begun.elapsed() < Duration::from_secs(300),
                    "only {got:?} of {count} messages have come"
                );
                got.fetch_add(
                    member.receive(32, Duration::ZERO, acknowledges)?,
                    Ordering::Relaxed,
                );
            }
            member.finish()
        };
        std::thread::scope(|scope| {
            let threads = Vec::from_iter(
                members
                    .into_iter()
                    .map(|member| scope.spawn(move || work(member))),
            );
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().ok().context("a member has panicked")?)
        })?;
        Ok((
            count as f64 / begun.elapsed().as_secs_f64() / 1e3,
            (cpu_seconds(self.pid)? - cpu) * 1e6 / count as f64,
        ))
    }

    /// Median and 99th percentile of how late messages come again, ms. The time counts from the request that took them.
    fn lateness(&self, topic: &str) -> anyhow::Result<(f64, f64)> {
        self.fill(topic, LATE.0, "--connections 1 --in-flight 1")?;
        let (mut member, mut due, mut late) = (
            self.member(("Late", topic), LATE.2)?,
            Vec::new(),
            Vec::new(),
        );
        let wait = Duration::from_secs(15);
        // A fill may store a few more messages than it counts.
        loop {
            let (asked, is_rest) = (Instant::now(), due.len() as u64 >= LATE.0);
            match member.receive(1, if is_rest { 10 * LATE.1 } else { wait }, false)? {
                0 if is_rest => break,
                count => due.extend((0..count).map(|_| asked + LATE.2)),
            }
            std::thread::sleep(LATE.1);
        }
        while let Some(first) = due.get(late.len()) {
            ensure!(
                first.elapsed() < Duration::from_secs(120),
                "a message has not come again"
            );
            late.extend(
                (0..member.receive(1, wait, false)?).map(|_| first.elapsed().as_secs_f64() * 1e3),
            );
        }
        late.sort_by(f64::total_cmp);
        ensure!(late[0] > 0.0, "a message has come again early");
        Ok((late[late.len() / 2], late[late.len() * 99 / 100]))
    }
}

fn log_end(addr: SocketAddr) -> anyhow::Result<f64> {
    let answer = call_once(addr, &Command::request(request::GET_BROKER_RUNTIME_INFO))?;
    Ok(KvTable::from_json(&answer.body)?
        .table
        .get("commitLogMaxOffset")
        .context("no end of the log")?
        .parse()?)
}

fn own(server: &Server, name: &str, kind: Kind) -> System {
    System {
        name: name.to_owned(),
        addr: server.addr,
        pid: server.pid(),
        kind,
    }
}

/// The thousands of messages a second that a new group receives and acknowledges in batches.
pub(crate) fn receive_rate(
    server: &Server,
    names: (&str, &str),
    count: u64,
) -> anyhow::Result<f64> {
    Ok(own(server, "", Kind::Batches).drain(names, count, true)?.0)
}

/// Memory with very many messages in flight, and a start after a kill.
fn many(options: &ReceiveOptions, mut server: Server) -> anyhow::Result<()> {
    let mib = |server: &Server| anyhow::Ok(Memory::of(server.pid())?.rss_anon as f64 / 1024.0);
    let count = own(&server, "", Kind::Batches).fill("Many", options.in_flight, "--size 128")?;
    server = server.kill_and_start()?;
    let (without, ready) = (mib(&server)?, server.ready);
    own(&server, "", Kind::Batches).drain(("Many", "Many"), count, false)?;
    let with = mib(&server)?;
    server = server.kill_and_start()?;
    tell(format_args!(
        "{count} messages in flight: {with:.0} MiB (RssAnon), {without:.0} MiB before. Ready after a kill in {:.2?}, before in {ready:.2?}",
        server.ready
    ))
}

/// Runs everything, and prints a table.
pub fn run(options: &ReceiveOptions) -> anyhow::Result<()> {
    let start = || {
        Server::broker(
            &options.broker,
            Folder(options.folder.join("receive")),
            &["brokerName=broker-a", "maxInFlightPerGroup=100000000"],
        )
    };
    let server = start()?;
    let mut systems = vec![
        own(&server, "mini-MQ", Kind::Batches),
        own(
            &server,
            "mini-MQ, a request for each acknowledgement",
            Kind::Singles,
        ),
    ];
    for (other, kind) in [
        (&options.also, Kind::Batches),
        (&options.nats, Kind::JetStream),
    ] {
        systems.extend(other.iter().map(|one| System {
            name: one.name.clone(),
            addr: one.addr,
            pid: one.pid,
            kind,
        }));
    }
    let topic = |which: usize| format!("Received{which}");
    let mut counts = Vec::new();
    for (which, system) in systems.iter().enumerate() {
        counts.push(system.fill(&topic(which), options.messages, "")?);
    }
    let pids: Vec<u32> = systems.iter().map(|system| system.pid).collect();
    let names: Vec<&str> = systems.iter().map(|system| &*system.name).collect();
    let mut log_growth = vec![0.0; systems.len()];
    let figures = systems_in_turn(systems.len(), options.rounds, &pids, |which, round| {
        let before = log_end(server.addr)?;
        let (rate, cpu) =
            systems[which].drain((&format!("G{round}"), &topic(which)), counts[which], true)?;
        log_growth[which] = (log_end(server.addr)? - before) / counts[which] as f64;
        Ok([rate, cpu])
    })?;
    let title = format!("1 KiB, {MEMBERS} members, 32 a request");
    tell_systems(&title, ["1000/s", "CPU s a million"], &names, &figures)?;
    for (which, system) in systems.iter().enumerate() {
        let name = &system.name;
        if system.pid == server.pid() {
            tell(format_args!(
                "{name}: the log grows by {:.1} bytes a message",
                log_growth[which]
            ))?;
        }
        let (median, high) = system.lateness(&format!("Late{which}"))?;
        tell(format_args!(
            "{name}: a redelivery is late by {median:.1} ms (p50), {high:.1} ms (p99)"
        ))?;
    }
    drop(server);
    many(options, start()?)
}

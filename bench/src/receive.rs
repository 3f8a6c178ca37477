//! Benchmarks POP consumption: throughput, the lateness of redeliveries, commit log growth, and memory and restart time
//! with very many unacknowledged messages.
//!
//! An external RocketMQ-compatible broker and NATS JetStream can be measured alongside for comparison.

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
use crate::member::GroupMember;
use crate::options::ReceiveOptions;
use crate::output::print_line;
use crate::peer::{BlockingClient, call_once};
use crate::ratios::{print_systems, systems_in_turn};
use crate::send;
use crate::suite::{Server, TempFolder};
use crate::timers::parse_send_options;

const MEMBERS: usize = 8;
const AN_HOUR: Duration = Duration::from_secs(3600);
/// Parameters of the redelivery test: (number of messages, interval between receives, invisible time).
const REDELIVERY: (u64, Duration, Duration) =
    (200, Duration::from_millis(10), Duration::from_secs(5));

/// Receives carry the opaque 0, and acknowledgements 1.
struct PopConsumer {
    client: BlockingClient,
    group_and_topic: (String, String),
    invisible: Duration,
    /// Whether one request acknowledges all messages of a receive.
    in_batches: bool,
    /// The encoded acknowledgements to send with the next request, and the number of unanswered acknowledgements.
    output_and_unanswered_acks: (Vec<u8>, usize),
}

impl PopConsumer {
    /// `None` for the answer to an acknowledgement.
    fn read(&mut self) -> anyhow::Result<Option<Command>> {
        let answer = self.client.read()?;
        ensure!(
            [response::SUCCESS, POLLING_TIMEOUT].contains(&answer.code),
            "code {}: {}",
            answer.code,
            answer.remark()
        );
        self.output_and_unanswered_acks.1 -= usize::from(answer.opaque == 1);
        Ok((answer.opaque == 0).then_some(answer))
    }

    fn enqueue_acks(&mut self, header: &PopMessageResponse<'_>) -> anyhow::Result<()> {
        let PopMessageResponse {
            pop_time,
            invisible_time,
            revive_qid,
            ..
        } = *header;
        let ((group, topic), broker_name) = (&self.group_and_topic, "broker-a");
        let (mut requests, mut acks) = (Vec::new(), Vec::new());
        // Each item describes one queue as "retry-flag queue-id offset,offset,…".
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
            let mut queue_ack = BatchAck {
                group,
                topic,
                queue_id,
                pop_time,
                invisible_time,
                revive_qid,
                ..BatchAck::default()
            };
            queue_ack.set_offsets(&offsets);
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
                    consumer_group: &queue_ack.group,
                    topic: &queue_ack.topic,
                    queue_id,
                    offset,
                    extra_info,
                };
                requests.push(Command::request_with(request::ACK_MESSAGE, &header));
            }
            acks.push(queue_ack);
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
            self.output_and_unanswered_acks
                .0
                .extend_from_slice(&request.to_frame());
            self.output_and_unanswered_acks.1 += 1;
        }
        Ok(())
    }
}

impl GroupMember for PopConsumer {
    fn receive(
        &mut self,
        max_messages: i32,
        wait: Duration,
        acknowledges: bool,
    ) -> anyhow::Result<u64> {
        let header = PopMessageRequest {
            consumer_group: &self.group_and_topic.0,
            topic: &self.group_and_topic.1,
            // Any queue.
            queue_id: -1,
            max_msg_nums: max_messages,
            invisible_time: self.invisible.as_millis() as i64,
            poll_time: wait.as_millis() as i64,
            born_time: SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as i64,
            // A new group starts at the oldest message.
            init_mode: 0,
            ..PopMessageRequest::default()
        };
        let mut request = Command::request_with(request::POP_MESSAGE, &header);
        request.opaque = 0;
        self.output_and_unanswered_acks
            .0
            .extend_from_slice(&request.to_frame());
        self.client
            .send(&std::mem::take(&mut self.output_and_unanswered_acks.0))?;
        let answer = loop {
            if let Some(answer) = self.read()? {
                break answer;
            }
        };
        let count = crate::frames::count_records(&answer.body);
        if acknowledges && count > 0 {
            self.enqueue_acks(&answer.header()?)?;
        }
        Ok(count)
    }

    fn finish(&mut self) -> anyhow::Result<()> {
        self.client
            .send(&std::mem::take(&mut self.output_and_unanswered_acks.0))?;
        while self.output_and_unanswered_acks.1 > 0 {
            self.read()?;
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq)]
enum ConsumerKind {
    BatchAcks,
    SingleAcks,
    JetStream,
}

struct System {
    name: String,
    addr: SocketAddr,
    pid: u32,
    kind: ConsumerKind,
}

impl System {
    fn fill(&self, topic: &str, count: u64, arguments: &str) -> anyhow::Result<u64> {
        match self.kind {
            ConsumerKind::JetStream => Nats::fill(self.addr, topic, count).map(|()| count),
            _ => send::fill(
                &parse_send_options(self.addr, &format!("--topic {topic} {arguments}"))?,
                count,
            ),
        }
    }

    fn member(
        &self,
        (group, topic): (&str, &str),
        invisible: Duration,
    ) -> anyhow::Result<Box<dyn GroupMember>> {
        if self.kind == ConsumerKind::JetStream {
            return Ok(Box::new(Nats::acking_consumer(
                self.addr, topic, group, invisible,
            )?));
        }
        let (client, group_and_topic) = (
            BlockingClient::connect(self.addr)?,
            (group.to_owned(), topic.to_owned()),
        );
        Ok(Box::new(PopConsumer {
            client,
            group_and_topic,
            invisible,
            in_batches: self.kind == ConsumerKind::BatchAcks,
            output_and_unanswered_acks: Default::default(),
        }))
    }

    /// Receives `count` messages. Returns thousands of messages a second, and the server's CPU seconds per million
    /// messages.
    fn drain(
        &self,
        group_and_topic: (&str, &str),
        count: u64,
        acknowledges: bool,
    ) -> anyhow::Result<(f64, f64)> {
        let members: Vec<_> = (0..MEMBERS)
            .map(|_| self.member(group_and_topic, AN_HOUR))
            .collect::<anyhow::Result<_>>()?;
        let (received, cpu_before, started) =
            (&AtomicU64::new(0), cpu_seconds(self.pid)?, Instant::now());
        let work = |mut member: Box<dyn GroupMember>| {
            while received.load(Ordering::Relaxed) < count {
                ensure!(
                    started.elapsed() < Duration::from_secs(300),
                    "only {received:?} of {count} messages have come"
                );
                received.fetch_add(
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
            count as f64 / started.elapsed().as_secs_f64() / 1e3,
            (cpu_seconds(self.pid)? - cpu_before) * 1e6 / count as f64,
        ))
    }

    /// Returns the median and 99th percentile of the lateness of redeliveries, in ms. A redelivery is due one invisible
    /// time after the first receive was requested.
    fn redelivery_lateness(&self, topic: &str) -> anyhow::Result<(f64, f64)> {
        self.fill(topic, REDELIVERY.0, "--connections 1 --in-flight 1")?;
        let (mut member, mut due_times, mut lateness_ms) = (
            self.member(("Late", topic), REDELIVERY.2)?,
            Vec::new(),
            Vec::new(),
        );
        let wait = Duration::from_secs(15);
        // First receive each message without acknowledging it, and record when it is due again. `fill` may store a few
        // more messages than requested, so go on with a short wait until none is left.
        loop {
            let (requested_at, is_surplus) =
                (Instant::now(), due_times.len() as u64 >= REDELIVERY.0);
            match member.receive(1, if is_surplus { 10 * REDELIVERY.1 } else { wait }, false)? {
                0 if is_surplus => break,
                count => due_times.extend((0..count).map(|_| requested_at + REDELIVERY.2)),
            }
            std::thread::sleep(REDELIVERY.1);
        }
        // Then wait for the redeliveries, which are matched to the due times in order.
        while let Some(next_due) = due_times.get(lateness_ms.len()) {
            ensure!(
                next_due.elapsed() < Duration::from_secs(120),
                "a message has not come again"
            );
            lateness_ms.extend(
                (0..member.receive(1, wait, false)?)
                    .map(|_| next_due.elapsed().as_secs_f64() * 1e3),
            );
        }
        lateness_ms.sort_by(f64::total_cmp);
        ensure!(lateness_ms[0] > 0.0, "a message has come again early");
        Ok((
            lateness_ms[lateness_ms.len() / 2],
            lateness_ms[lateness_ms.len() * 99 / 100],
        ))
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

fn minimq_system(server: &Server, name: &str, kind: ConsumerKind) -> System {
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
    group_and_topic: (&str, &str),
    count: u64,
) -> anyhow::Result<f64> {
    Ok(minimq_system(server, "", ConsumerKind::BatchAcks)
        .drain(group_and_topic, count, true)?
        .0)
}

/// Prints the broker's memory, and its startup time after a kill, with and without very many unacknowledged messages.
fn measure_many_in_flight(options: &ReceiveOptions, mut server: Server) -> anyhow::Result<()> {
    let memory_mib =
        |server: &Server| anyhow::Ok(Memory::of(server.pid())?.rss_anon as f64 / 1024.0);
    let count = minimq_system(&server, "", ConsumerKind::BatchAcks).fill(
        "Many",
        options.in_flight,
        "--size 128",
    )?;
    server = server.kill_and_restart()?;
    let (mib_before, startup_before) = (memory_mib(&server)?, server.startup_time);
    minimq_system(&server, "", ConsumerKind::BatchAcks).drain(("Many", "Many"), count, false)?;
    let mib_in_flight = memory_mib(&server)?;
    server = server.kill_and_restart()?;
    print_line(format_args!(
        "{count} messages in flight: {mib_in_flight:.0} MiB (RssAnon), {mib_before:.0} MiB before. Ready after a kill \
         in {:.2?}, before in {startup_before:.2?}",
        server.startup_time
    ))
}

pub fn run(options: &ReceiveOptions) -> anyhow::Result<()> {
    let start = || {
        Server::broker(
            &options.broker,
            TempFolder(options.folder.join("receive")),
            &["brokerName=broker-a", "maxInFlightPerGroup=100000000"],
        )
    };
    let server = start()?;
    let mut systems = vec![
        minimq_system(&server, "mini-MQ", ConsumerKind::BatchAcks),
        minimq_system(
            &server,
            "mini-MQ, a request for each acknowledgement",
            ConsumerKind::SingleAcks,
        ),
    ];
    for (other, kind) in [
        (&options.also, ConsumerKind::BatchAcks),
        (&options.nats, ConsumerKind::JetStream),
    ] {
        systems.extend(other.iter().map(|external| System {
            name: external.name.clone(),
            addr: external.addr,
            pid: external.pid,
            kind,
        }));
    }
    let topic = |index: usize| format!("Received{index}");
    let mut counts = Vec::new();
    for (index, system) in systems.iter().enumerate() {
        counts.push(system.fill(&topic(index), options.messages, "")?);
    }
    let pids: Vec<u32> = systems.iter().map(|system| system.pid).collect();
    let names: Vec<&str> = systems.iter().map(|system| &*system.name).collect();
    let mut log_growth = vec![0.0; systems.len()];
    let results = systems_in_turn(systems.len(), options.rounds, &pids, |index, round| {
        let before = log_end(server.addr)?;
        let (rate, cpu) =
            systems[index].drain((&format!("G{round}"), &topic(index)), counts[index], true)?;
        log_growth[index] = (log_end(server.addr)? - before) / counts[index] as f64;
        Ok([rate, cpu])
    })?;
    let title = format!("1 KiB, {MEMBERS} members, 32 a request");
    print_systems(&title, ["1000/s", "CPU s a million"], &names, &results)?;
    for (index, system) in systems.iter().enumerate() {
        let name = &system.name;
        if system.pid == server.pid() {
            print_line(format_args!(
                "{name}: the log grows by {:.1} bytes a message",
                log_growth[index]
            ))?;
        }
        let (median, p99) = system.redelivery_lateness(&format!("Late{index}"))?;
        print_line(format_args!(
            "{name}: a redelivery is late by {median:.1} ms (p50), {p99:.1} ms (p99)"
        ))?;
    }
    drop(server);
    measure_many_in_flight(options, start()?)
}

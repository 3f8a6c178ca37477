//! The load in receive mode with which `builds` compares two brokers: members that acknowledge in batches.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use minimq_protocol::Command;
use minimq_protocol::body::{BatchAck, BatchAckRequest};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{POLLING_TIMEOUT, PopMessageRequest, PopMessageResponse};

use crate::peer::BlockingClient;
use crate::suite::Server;

const MEMBERS: usize = 8;
const AN_HOUR: Duration = Duration::from_secs(3600);

/// Receives carry the opaque 0, and acknowledgements 1.
struct PopConsumer {
    client: BlockingClient,
    group_and_topic: (String, String),
    /// The encoded acknowledgements to send with the next request.
    output: Vec<u8>,
    unanswered_acks: usize,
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
        self.unanswered_acks -= usize::from(answer.opaque == 1);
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
        let mut acks = Vec::new();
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
            acks.push(queue_ack);
        }
        let batch = BatchAckRequest {
            acks,
            broker_name: broker_name.to_owned(),
        };
        let mut request = Command::request(request::BATCH_ACK_MESSAGE).with_body(batch.to_wire());
        request.opaque = 1;
        self.output.extend_from_slice(&request.to_frame());
        self.unanswered_acks += 1;
        Ok(())
    }

    /// Receives what waits, up to 32 messages, and returns their number. Their acknowledgement goes out with the next
    /// request.
    fn receive(&mut self) -> anyhow::Result<u64> {
        let header = PopMessageRequest {
            consumer_group: &self.group_and_topic.0,
            topic: &self.group_and_topic.1,
            // Any queue.
            queue_id: -1,
            max_msg_nums: 32,
            invisible_time: AN_HOUR.as_millis() as i64,
            poll_time: 0,
            born_time: SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as i64,
            // A new group starts at the oldest message.
            init_mode: 0,
            ..PopMessageRequest::default()
        };
        let mut request = Command::request_with(request::POP_MESSAGE, &header);
        request.opaque = 0;
        self.output.extend_from_slice(&request.to_frame());
        self.client.send(&std::mem::take(&mut self.output))?;
        let answer = loop {
            if let Some(answer) = self.read()? {
                break answer;
            }
        };
        let count = crate::frames::count_records(&answer.body);
        if count > 0 {
            self.enqueue_acks(&answer.header()?)?;
        }
        Ok(count)
    }

    fn finish(&mut self) -> anyhow::Result<()> {
        self.client.send(&std::mem::take(&mut self.output))?;
        while self.unanswered_acks > 0 {
            self.read()?;
        }
        Ok(())
    }
}

/// The thousands of messages a second that a new group receives and acknowledges.
pub(crate) fn receive_rate(
    server: &Server,
    (group, topic): (&str, &str),
    count: u64,
) -> anyhow::Result<f64> {
    let connect = |_| {
        Ok(PopConsumer {
            client: BlockingClient::connect(server.addr)?,
            group_and_topic: (group.to_owned(), topic.to_owned()),
            output: Vec::new(),
            unanswered_acks: 0,
        })
    };
    let members: Vec<_> = (0..MEMBERS).map(connect).collect::<anyhow::Result<_>>()?;
    let (received, started) = (&AtomicU64::new(0), Instant::now());
    let work = |mut member: PopConsumer| {
        while received.load(Ordering::Relaxed) < count {
            ensure!(
                started.elapsed() < Duration::from_secs(300),
                "only {received:?} of {count} messages have come"
            );
            received.fetch_add(member.receive()?, Ordering::Relaxed);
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
    Ok(count as f64 / started.elapsed().as_secs_f64() / 1e3)
}

//! The commands that measure send latency with test messages (probes). As in RocketMQ, "RT" means response time, in
//! milliseconds.

use std::time::{Duration, Instant};

use clap::ArgAction::Set;
use clap::Args;
use minimq_client::{Error, Message, MessageQueue, Producer};
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::operations::sending::Stored;
use minimq_ops::options::values::{refuse_without, rounds, seconds, within};
use minimq_ops::output::columns::{formatted_cell, plain_cell};
use minimq_ops::output::report::Report;
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::views::repeat::repeat;

/// Maximum body size of a test message, in bytes.
const MAX_SIZE: usize = 4 << 20;
const MAX_COUNT: usize = 1_000_000;

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "sendMsgStatus",
        about: "Send test messages to one broker, and show the latency of each",
        example: "sendMsgStatus -b broker-a -c 10",
        confirmation: None,
        run: &Run::of(measure_broker),
    },
    CommandSpec {
        name: "checkMsgSendRT",
        about: "Send test messages to a topic's queues, and show their latency",
        example: "checkMsgSendRT -t Orders -a 10",
        confirmation: None,
        run: &Run::of(measure_topic),
    },
    CommandSpec {
        name: "clusterRT",
        about: "Measure the average send latency of each master, round after round",
        example: "clusterRT -c DefaultCluster -a 10 --times 1",
        confirmation: None,
        run: &Run::of(measure_cluster),
    },
];

#[derive(Args)]
struct SendMsgStatusArgs {
    /// The broker's name, which is also the test topic
    #[arg(short, long = "brokerName")]
    broker: String,
    /// Message size in bytes
    #[arg(short = 's', long = "messageSize", default_value = "128", value_parser = within::<usize>(0..=MAX_SIZE))]
    message_size: usize,
    /// Number of messages
    #[arg(short, long, default_value = "50", value_parser = within::<usize>(1..=MAX_COUNT))]
    count: usize,
}

#[derive(Args)]
struct CheckMsgSendRtArgs {
    /// The topic, which keeps the test messages
    #[arg(short, long)]
    topic: String,
    /// Number of messages
    #[arg(short, long, default_value = "100", value_parser = within::<usize>(1..=MAX_COUNT))]
    amount: usize,
    /// Message size in bytes
    #[arg(short, long, default_value = "128", value_parser = within::<usize>(0..=MAX_SIZE))]
    size: usize,
}

#[derive(Args)]
struct ClusterRtArgs {
    /// Messages to each broker in a round
    #[arg(short, long, default_value = "100", value_parser = within::<usize>(1..=MAX_COUNT))]
    amount: usize,
    /// Message size in bytes
    #[arg(short, long, default_value = "128", value_parser = within::<usize>(0..=MAX_SIZE))]
    size: usize,
    /// Only this cluster
    #[arg(short, long)]
    cluster: Option<String>,
    /// Prints log lines: time|room|cluster|broker|ms
    #[arg(short, long, default_value = "false", action = Set)]
    print_log: bool,
    /// The machine room that -p prints [default: noname]
    #[arg(short, long)]
    machine_room: Option<String>,
    /// Seconds between rounds
    #[arg(short, long, default_value = "10", value_parser = seconds)]
    interval: Duration,
    /// Stops after this many rounds
    #[arg(long, value_parser = rounds)]
    times: Option<u64>,
}

/// Returns the outcome of one send, and the milliseconds that it took.
async fn probe(
    producer: &Producer,
    queue: &MessageQueue,
    size: usize,
) -> (Result<Stored, Error>, f64) {
    let start = Instant::now();
    let message = Message::new(&queue.topic, vec![b'a'; size]);
    let sent = Stored::of(producer.send_to(queue, message).await);
    let micros = (start.elapsed().as_secs_f64() * 1_000_000.0).round();
    (sent, micros / 1000.0)
}

async fn start_producer(cx: &Context) -> Result<Producer, Failure> {
    if cx.dry_run {
        return Err(Failure::Usage(
            "a probe sends messages, so it has no dry run".to_owned(),
        ));
    }
    Ok(cx
        .client
        .producer("MQADMIN_PROBE")
        .retries(0)
        .build()
        .await?)
}

/// Each broker has a built-in topic with the broker's name. Returns that topic's queues at this broker.
async fn broker_topic_queues(
    producer: &Producer,
    broker: &str,
) -> Result<Vec<MessageQueue>, Failure> {
    let mut queues = producer.queues(broker).await?;
    queues.retain(|queue| queue.broker_name == broker);
    Ok(queues)
}

async fn measure_broker(cx: &Context, args: &SendMsgStatusArgs) -> Outcome {
    let broker = args.broker.as_str();
    let size = args.message_size;
    let known = cx.list_brokers(None).await?;
    if !known.iter().any(|member| member.broker_name == broker) {
        let mut names: Vec<&str> = known
            .iter()
            .map(|member| member.broker_name.as_str())
            .collect();
        names.dedup();
        return Err(Failure::NotFound(format!(
            "no broker {broker}; known: {}",
            names.join(", ")
        )));
    }
    let producer = start_producer(cx).await?;
    let queues = broker_topic_queues(&producer, broker).await?;
    let queue = queues
        .first()
        .ok_or_else(|| Failure::NotFound(format!("topic {broker} has no queue at {broker}")))?;
    // The first send opens the connection, so it is not measured.
    let (first_send, _) = probe(&producer, queue, size).await;
    first_send?;
    let (mut json, mut report) = (Vec::new(), Report::default());
    for _ in 0..args.count {
        let (sent, rt) = probe(&producer, queue, size).await;
        match sent {
            Ok(stored) => {
                let receipt = &stored.receipt;
                json.push(json!({
                    "rtMs": rt,
                    "status": stored.status_name(),
                    "id": receipt.id,
                    "offsetId": receipt.offset_id,
                    "queueId": receipt.queue.queue_id,
                    "queueOffset": receipt.queue_offset,
                }));
                report = report.line(format!(
                    "rt={rt:.0}ms, SendResult={}",
                    format_send_result(&stored)
                ));
            }
            Err(error) => report = report.with_failure(error.to_string()),
        }
    }
    producer.shutdown().await;
    Ok(report.with_json(json.into()))
}

fn format_send_result(stored: &Stored) -> String {
    let receipt = &stored.receipt;
    format!(
        "SendResult [sendStatus={}, msgId={}, offsetMsgId={}, messageQueue={}, queueOffset={}]",
        stored.status_name(),
        receipt.id,
        receipt.offset_id,
        receipt.queue,
        receipt.queue_offset
    )
}

async fn measure_topic(cx: &Context, args: &CheckMsgSendRtArgs) -> Outcome {
    let topic = &args.topic;
    let producer = start_producer(cx).await?;
    let queues = producer.queues(topic).await?;
    let (mut sends, mut failures) = (Vec::new(), Vec::new());
    let (mut total_ms, mut measured_sends) = (0.0, 0u32);
    for (index, queue) in queues.iter().cycle().take(args.amount).enumerate() {
        let (sent, rt) = probe(&producer, queue, args.size).await;
        let succeeded = sent.is_ok();
        if let Err(error) = sent {
            failures.push(error.to_string());
        }
        // The first send opens the connection, so it is not measured.
        if index > 0 {
            total_ms += rt;
            measured_sends += 1;
        }
        sends.push((queue, succeeded, rt));
    }
    producer.shutdown().await;
    let average = (measured_sends > 0).then(|| total_ms / f64::from(measured_sends));
    let average_text = average.map_or("NaN".to_owned(), |average| format!("{average:.2}"));
    let report = Report::default().columns(
        &sends,
        &[
            ("#Broker Name", "broker", |(queue, ..)| {
                plain_cell(&*queue.broker_name)
            }),
            ("#QID", "queueId", |(queue, ..)| plain_cell(queue.queue_id)),
            ("#Send Result", "sent", |(_, succeeded, _)| {
                plain_cell(*succeeded)
            }),
            ("#RT", "rtMs", |(.., rt)| {
                formatted_cell(*rt, format!("{rt:.0}"))
            }),
        ],
    );
    Ok(report
        .wrap_json(|sends| json!({ "sends": sends, "averageMs": average }))
        .line(format!("Avg RT: {average_text}"))
        .with_failures(failures))
}

async fn measure_cluster(cx: &Context, args: &ClusterRtArgs) -> Outcome {
    refuse_without(
        args.machine_room.is_some() && !args.print_log,
        "--machine-room",
        "--print-log true",
    )?;
    repeat(cx, Some(args.interval), args.times, || {
        measure_masters_once(cx, args)
    })
    .await
}

async fn measure_masters_once(cx: &Context, args: &ClusterRtArgs) -> Outcome {
    let amount = args.amount;
    let room = args.machine_room.as_deref().unwrap_or("noname");
    let masters = cx.masters(args.cluster.as_deref()).await?;
    let producer = start_producer(cx).await?;
    let (mut rows, mut failures) = (Vec::new(), Vec::new());
    for member in &masters {
        let queues = broker_topic_queues(&producer, &member.broker_name).await;
        let (mut succeeded, mut failed, mut total_ms) = (0u32, 0u32, 0.0);
        match queues {
            Ok(queues) => {
                for (index, queue) in queues.iter().cycle().take(amount).enumerate() {
                    let (sent, rt) = probe(&producer, queue, args.size).await;
                    match sent {
                        Ok(_) => succeeded += 1,
                        Err(error) => {
                            if failed == 0 {
                                failures.push(format!("{}: {error}", member.broker_name));
                            }
                            failed += 1;
                        }
                    }
                    // The first send opens the connection, so it is measured only if it is the only one.
                    if index > 0 || amount == 1 {
                        total_ms += rt;
                    }
                }
            }
            Err(failure) => {
                failures.push(format!("{}: {}", member.broker_name, failure.describe()))
            }
        }
        let measured_sends = (amount as f64 - 1.0).max(1.0);
        let rt = if succeeded > 0 {
            total_ms / measured_sends
        } else {
            f64::NAN
        };
        let now = minimq_ops::output::text::now_ms();
        rows.push((member, rt, succeeded, failed, now));
    }
    producer.shutdown().await;
    let report = Report::default().columns(
        &rows,
        &[
            ("#Cluster Name", "cluster", |(master, ..)| {
                plain_cell(&*master.cluster)
            }),
            ("#Broker Name", "broker", |(master, ..)| {
                plain_cell(&*master.broker_name)
            }),
            ("#RT", "rtMs", |(_, rt, ..)| {
                formatted_cell(*rt, format!("{rt:.2}"))
            }),
            ("#successCount", "sent", |(_, _, succeeded, ..)| {
                plain_cell(*succeeded)
            }),
            ("#failCount", "failed", |(.., failed, _)| {
                plain_cell(*failed)
            }),
        ],
    );
    let report = if args.print_log {
        report
            .without_text()
            .lines(rows.iter().map(|(member, rt, .., now)| {
                let now = minimq_ops::output::text::time_or_na(*now);
                format!(
                    "{now}|{room}|{}|{}|{rt:.0}",
                    member.cluster, member.broker_name
                )
            }))
    } else {
        report
    };
    Ok(report.with_failures(failures))
}

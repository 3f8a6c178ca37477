//! Sends single messages, as the stock tool does.

use std::time::Instant;

use minimq_client::admin::SendTrace;
use minimq_client::{Message, SendReceipt, SendStatus};
use minimq_protocol::body::MessageQueue;
use serde_json::{Value, json};

use crate::columns::same;
use crate::command::{CommandSpec, Outcome, default, optional, required};
use crate::context::Context;
use crate::failure::Failure;
use crate::report::Report;
use crate::text;

/// Group of the producer.
pub(crate) const PRODUCER_GROUP: &str = "MQADMIN_PRODUCER";
/// Where traces go.
const TRACE_TOPIC: &str = "RMQ_SYS_TRACE_TOPIC";

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "sendMessage",
    about: "Send one message to a topic, and show where it was stored",
    example: "sendMessage -t Orders -p hello -c TagA -k order-17",
    options: &[
        required('t', "topic", "The topic"),
        required('p', "body", "The body, UTF-8"),
        optional('k', "key", "The key"),
        optional('c', "tags", "The tag"),
        optional('b', "broker", "The broker's name"),
        optional('i', "qid", "The queue, with -b"),
        default('m', "msgTraceEnable", "false", "Writes a trace of it too"),
    ],
    danger: None,
    run: |cx| Box::pin(send(cx)),
}];

/// The name that the stock tool has for this status.
pub(crate) fn status_name(status: SendStatus) -> &'static str {
    match status {
        SendStatus::Stored => "SEND_OK",
        SendStatus::FlushTimeout => "FLUSH_DISK_TIMEOUT",
        SendStatus::SlaveTimeout => "FLUSH_SLAVE_TIMEOUT",
        SendStatus::NoSlave => "SLAVE_NOT_AVAILABLE",
    }
}

/// The result of a send as JSON.
pub(crate) fn receipt_json(receipt: &SendReceipt) -> Value {
    json!({
        "broker": receipt.queue.broker_name, "queueId": receipt.queue.queue_id, "status": status_name(receipt.status),
        "id": receipt.id, "offsetId": receipt.offset_id, "queueOffset": receipt.queue_offset,
    })
}

async fn send(cx: &Context) -> Outcome {
    let topic = cx.text("topic")?;
    let body = cx.verbatim("body").unwrap_or_default();
    let traced = cx.boolean("msgTraceEnable")?;
    let queue_id: Option<i32> = cx.optional_number("qid")?;
    let broker = cx.optional("broker");
    if queue_id.is_some() && broker.is_none() {
        return Err(Failure::Usage(
            "Broker name must be set if the queue is chosen!".to_owned(),
        ));
    }
    let mut message = Message::new(topic, body.to_owned());
    for key in cx.optional("key").unwrap_or_default().split_whitespace() {
        message = message.key(key);
    }
    if let Some(tag) = cx.optional("tags") {
        message = message.tag(tag);
    }
    if cx.dry_run {
        return Ok(Report::done(format!(
            "would send {} to {topic}",
            text::count(body.len(), "byte")
        )));
    }
    let producer = cx.client.producer(PRODUCER_GROUP).build().await?;
    let (started, begin) = (text::now_ms(), Instant::now());
    let receipt = match broker {
        Some(broker) => {
            let queue = MessageQueue::new(topic, broker, queue_id.unwrap_or(0));
            producer.send_to(&queue, message).await?
        }
        None => producer.send(message).await?,
    };
    let mut report = Report::new(receipt_json(&receipt)).text_columns(
        [&receipt],
        &[
            ("#Broker Name", |sent| same(&*sent.queue.broker_name)),
            ("#QID", |sent| same(sent.queue.queue_id)),
            ("#Send Result", |sent| same(status_name(sent.status))),
            ("#MsgId", |sent| same(&*sent.id)),
        ],
    );
    if traced {
        let trace = SendTrace {
            group: PRODUCER_GROUP.to_owned(),
            topic: topic.to_owned(),
            tags: cx.optional("tags").unwrap_or_default().to_owned(),
            keys: cx.optional("key").unwrap_or_default().to_owned(),
            client_host: String::new(),
            store_host: receipt.queue.broker_name.clone(),
            time: started,
            cost_ms: i64::try_from(begin.elapsed().as_millis()).unwrap_or(i64::MAX),
            success: true,
        };
        let record = trace.record(&receipt.id, &receipt.offset_id, body.len());
        let written = producer
            .send(Message::new(TRACE_TOPIC, record).key(&receipt.id))
            .await;
        if let Err(error) = written {
            report = report.partly(format!("the message is sent, its trace is not: {error}"));
        }
    }
    producer.shutdown().await;
    Ok(report)
}

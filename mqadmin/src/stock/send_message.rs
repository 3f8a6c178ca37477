//! `mqadmin sendMessage`: sends one message, with the options and output of Apache RocketMQ's command.

use clap::ArgAction::Set;
use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::operations::sending::{Sent, Stored, TextMessage, chosen_queue};
use minimq_ops::options::values::{FreeText, OrEmpty, integer};
use minimq_ops::output::columns::plain_cell;
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use serde_json::{Value, json};

use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "sendMessage",
    about: "Send one message to a topic, and show where it was stored",
    example: "sendMessage -t Orders -p hello -c TagA -k order-17",
    confirmation: None,
    run: &Run::of(send),
}];

#[derive(Args)]
struct SendMessageArgs {
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// The body, UTF-8
    #[arg(short = 'p', long)]
    body: FreeText,
    /// The key
    #[arg(short, long)]
    key: Option<OrEmpty>,
    /// The tag
    #[arg(short = 'c', long)]
    tags: Option<OrEmpty>,
    /// The broker's name
    #[arg(short, long)]
    broker: Option<String>,
    /// The queue, with -b
    #[arg(short = 'i', long = "qid", value_parser = integer::<i32>)]
    queue_id: Option<i32>,
    /// Also writes a message trace
    #[arg(short, long = "msgTraceEnable", default_value = "false", action = Set)]
    msg_trace_enable: bool,
}

pub(crate) fn receipt_json(stored: &Stored) -> Value {
    let receipt = &stored.receipt;
    json!({
        "broker": receipt.queue.broker_name, "queueId": receipt.queue.queue_id, "status": stored.status_name(),
        "id": receipt.id, "offsetId": receipt.offset_id, "queueOffset": receipt.queue_offset,
    })
}

async fn send(cx: &Context, args: &SendMessageArgs) -> Outcome {
    let message = TextMessage {
        topic: &args.topic,
        body: &args.body,
        keys: args.key.as_deref().unwrap_or_default(),
        tag: args.tags.as_deref().unwrap_or_default(),
        queue: chosen_queue(&args.topic, args.broker.as_deref(), args.queue_id)?,
        is_traced: args.msg_trace_enable,
    };
    let Some(Sent {
        stored,
        trace_error,
    }) = message.send(cx).await?
    else {
        // A dry run: nothing was sent.
        let bytes = text::count(message.body.len(), "byte");
        return Ok(Report::done(format!(
            "would send {bytes} to {}",
            message.topic
        )));
    };
    let report = Report::new(receipt_json(&stored)).text_columns(
        [&stored],
        &[
            ("#Broker Name", |sent| {
                plain_cell(&*sent.receipt.queue.broker_name)
            }),
            ("#QID", |sent| plain_cell(sent.receipt.queue.queue_id)),
            ("#Send Result", |sent| plain_cell(sent.status_name())),
            ("#MsgId", |sent| plain_cell(&*sent.receipt.id)),
        ],
    );
    let trace_failure =
        trace_error.map(|error| format!("the message is sent, its trace is not: {error}"));
    Ok(report.with_failures(trace_failure))
}

//! `mqadmin queryMsgTraceById`: shows who sent a message, who consumed it, and how long that took. It searches the
//! trace topic, to which clients write, for the id that the producer gave the message.

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::options::period::RocketMqPeriod;
use minimq_ops::options::values::within;
use minimq_ops::output::columns::plain_cell;
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_ops::queries::traces::{MAX_TRACES, TRACE_TOPIC, trace_of};
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "queryMsgTraceById",
    about: "Show who sent and who consumed a traced message, and when",
    example: "queryMsgTraceById -i 0A0000090DEF18B4AAC27E0F3A5C0001",
    confirmation: None,
    run: &Run::of(query),
}];

#[derive(Args)]
#[command(mut_arg("end", |arg| arg.help("Latest store time")))]
struct QueryMsgTraceByIdArgs {
    /// The message id from the producer
    #[arg(short, long = "msgId")]
    id: String,
    /// The topic that stores traces
    #[arg(short, long = "traceTopic", default_value = TRACE_TOPIC)]
    trace_topic: String,
    #[command(flatten)]
    period: RocketMqPeriod,
    /// Maximum number of trace messages per broker
    #[arg(short = 'c', long = "maxNum", default_value_t = MAX_TRACES, value_parser = within(1..=10_000))]
    max_num: i32,
}

fn status_text(success: bool) -> String {
    if success { "success" } else { "failed" }.to_owned()
}

async fn query(cx: &Context, args: &QueryMsgTraceByIdArgs) -> Outcome {
    let id = &args.id;
    let trace = trace_of(
        cx,
        &args.trace_topic,
        id,
        args.period.validated_range()?,
        args.max_num,
    )
    .await?;
    let sends = trace.sends.iter().map(|send| {
        json!({
            "group": send.group,
            "topic": send.topic,
            "tags": send.tags,
            "keys": send.keys,
            "clientHost": send.client_host,
            "storeHost": send.store_host,
            "time": send.time,
            "costMs": send.cost_ms,
            "success": send.success,
        })
    });
    let consumptions = trace.consumptions.iter().map(|consumption| {
        json!({
            "group": consumption.group,
            "clientHost": consumption.client_host,
            "time": consumption.time,
            "costMs": consumption.cost_ms,
            "success": consumption.success,
            "retries": consumption.retries,
        })
    });
    let json = json!({
        "id": id, "sends": sends.collect::<Vec<_>>(), "consumptions": consumptions.collect::<Vec<_>>(),
    });
    let mut report = Report::new(json);
    if !trace.sends.is_empty() {
        report = report
            .text_columns(
                &trace.sends,
                &[
                    ("#Type", |_| plain_cell("Pub")),
                    ("#ProducerGroup", |send| plain_cell(&*send.group)),
                    ("#ClientHost", |send| plain_cell(&*send.client_host)),
                    ("#SendTime", |send| plain_cell(text::time_or_na(send.time))),
                    ("#CostTimes", |send| {
                        plain_cell(format!("{}ms", send.cost_ms))
                    }),
                    ("#Status", |send| plain_cell(status_text(send.success))),
                ],
            )
            .line("");
    }
    let mut groups: Vec<&str> = trace
        .consumptions
        .iter()
        .map(|c| c.group.as_str())
        .collect();
    groups.sort_unstable();
    groups.dedup();
    for group in groups {
        let of_group = trace.consumptions.iter().filter(|c| c.group == group);
        report = report
            .text_columns(
                of_group,
                &[
                    ("#Type", |_| plain_cell("Sub")),
                    ("#ConsumerGroup", |consumption| {
                        plain_cell(&*consumption.group)
                    }),
                    ("#ClientHost", |consumption| {
                        plain_cell(&*consumption.client_host)
                    }),
                    ("#ConsumerTime", |consumption| {
                        plain_cell(text::time_or_na(consumption.time))
                    }),
                    ("#CostTimes", |consumption| match consumption.cost_ms {
                        None => plain_cell("N/A"),
                        Some(ms) => plain_cell(format!("{ms}ms")),
                    }),
                    ("#Status", |consumption| {
                        plain_cell(status_text(consumption.success))
                    }),
                ],
            )
            .line("");
    }
    Ok(report)
}

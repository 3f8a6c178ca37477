//! Shows message traces: who sent a message, who consumed it, and how long that took.

use serde_json::json;

use crate::columns::same;
use crate::command::{CommandSpec, Outcome, default, required};
use crate::context::Context;
use crate::queries::traces::{TRACE_TOPIC, trace_of};
use crate::report::Report;
use crate::text;

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "queryMsgTraceById",
    about: "Show who sent and who consumed a traced message, and when",
    example: "queryMsgTraceById -i 0A0000090DEF18B4AAC27E0F3A5C0001",
    options: &[
        required('i', "msgId", "The client's id"),
        default('t', "traceTopic", TRACE_TOPIC, "The topic traces are in"),
    ],
    danger: None,
    run: |cx| Box::pin(query(cx)),
}];

fn outcome(success: bool) -> String {
    if success { "success" } else { "failed" }.to_owned()
}

async fn query(cx: &Context) -> Outcome {
    let id = cx.text("msgId")?;
    let trace = trace_of(cx, cx.text("traceTopic")?, id).await?;
    let sends = trace.sends.iter().map(|send| {
        json!({
            "group": send.group, "topic": send.topic, "tags": send.tags, "keys": send.keys, "clientHost": send.client_host,
            "storeHost": send.store_host, "time": send.time, "costMs": send.cost_ms, "success": send.success,
        })
    });
    let consumptions = trace.consumptions.iter().map(|one| {
        json!({
            "group": one.group, "clientHost": one.client_host, "time": one.time,
            "costMs": (one.cost_ms >= 0).then_some(one.cost_ms), "success": one.success, "retries": one.retries,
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
                    ("#Type", |_| same("Pub")),
                    ("#ProducerGroup", |send| same(&*send.group)),
                    ("#ClientHost", |send| same(&*send.client_host)),
                    ("#SendTime", |send| same(text::time_or_na(send.time))),
                    ("#CostTimes", |send| same(format!("{}ms", send.cost_ms))),
                    ("#Status", |send| same(outcome(send.success))),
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
        let own = trace.consumptions.iter().filter(|c| c.group == group);
        report = report
            .text_columns(
                own,
                &[
                    ("#Type", |_| same("Sub")),
                    ("#ConsumerGroup", |one| same(&*one.group)),
                    ("#ClientHost", |one| same(&*one.client_host)),
                    ("#ConsumerTime", |one| same(text::time_or_na(one.time))),
                    ("#CostTimes", |one| match one.cost_ms {
                        ..0 => same("N/A"),
                        ms => same(format!("{ms}ms")),
                    }),
                    ("#Status", |one| same(outcome(one.success))),
                ],
            )
            .line("");
    }
    Ok(report)
}

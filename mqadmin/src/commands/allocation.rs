//! Shows how consumers would share the queues of a topic.

use std::collections::BTreeMap;

use minimq_client::rebalance::Allocation;
use serde_json::{Value, json};

use crate::command::{CommandSpec, Outcome, required};
use crate::context::Context;
use crate::failure::Failure;
use crate::report::Report;

/// Limit of the number of consumers.
const MAX_CONSUMERS: usize = 100_000;

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "allocateMQ",
    about: "Preview how given consumers would share the queues of a topic",
    example: "allocateMQ -t Orders -i 10.0.0.1,10.0.0.2",
    options: &[
        required('t', "topic", "The topic"),
        required('i', "ipList", "The consumers, separated by ,"),
    ],
    danger: None,
    run: |cx| Box::pin(allocate(cx)),
}];

async fn allocate(cx: &Context) -> Outcome {
    let mut consumers: Vec<String> = cx
        .text("ipList")?
        .split(',')
        .map(|ip| ip.trim().to_owned())
        .filter(|ip| !ip.is_empty())
        .collect();
    consumers.sort();
    consumers.dedup();
    if consumers.is_empty() {
        return Err(Failure::Usage("--ipList names no consumer".to_owned()));
    }
    if consumers.len() > MAX_CONSUMERS {
        return Err(Failure::Usage(format!(
            "--ipList has {} consumers, {MAX_CONSUMERS} are the limit",
            consumers.len()
        )));
    }
    let route = cx.admin.topic_route(cx.text("topic")?).await?;
    let mut result: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    for consumer in &consumers {
        let shared = Allocation::Average
            .allocate(consumer, &route.readable, &consumers)
            .map_err(|error| Failure::Usage(error.to_string()))?;
        let queues = shared.iter().map(|queue| {
            json!({ "brokerName": queue.broker_name, "queueId": queue.queue_id, "topic": queue.topic })
        });
        result.insert(consumer, queues.collect());
    }
    let json = json!({ "result": result });
    let line = json.to_string();
    Ok(Report::new(json).line(line))
}

//! `mqadmin allocateMQ`: previews how RocketMQ's "average" strategy would assign a topic's readable queues to the given
//! consumers.

use std::collections::BTreeMap;

use clap::Args;
use minimq_client::rebalance::Allocation;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::options::values::List;
use minimq_ops::output::report::Report;
use serde_json::{Value, json};

use crate::syntax::command::{CommandSpec, Outcome, Run};

const MAX_CONSUMERS: usize = 100_000;

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "allocateMQ",
    about: "Preview how given consumers would share the queues of a topic",
    example: "allocateMQ -t Orders -i 10.0.0.1,10.0.0.2",
    confirmation: None,
    run: &Run::of(allocate),
}];

#[derive(Args)]
struct AllocateMqArgs {
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// The consumers, separated by ,
    #[arg(short = 'i', long = "ipList")]
    consumers: List,
}

async fn allocate(cx: &Context, args: &AllocateMqArgs) -> Outcome {
    let mut consumers: Vec<String> = args.consumers.non_empty().map(str::to_owned).collect();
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
    let route = cx.admin.topic_route(&args.topic).await?;
    let mut queues_by_consumer: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    for consumer in &consumers {
        let assigned = Allocation::Average
            .allocate(consumer, &route.readable, &consumers)
            .map_err(|error| Failure::Usage(error.to_string()))?;
        let queues = assigned.iter().map(|queue| {
            json!({ "brokerName": queue.broker_name, "queueId": queue.queue_id, "topic": queue.topic })
        });
        queues_by_consumer.insert(consumer, queues.collect());
    }
    let json = json!({ "result": queues_by_consumer });
    let line = json.to_string();
    Ok(Report::new(json).line(line))
}

//! `mqadmin queryCq`: prints the raw entries of a consume queue.

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::options::values::{integer, within};
use minimq_ops::output::report::Report;
use minimq_ops::queries::body_text::json_of;
use minimq_protocol::json::Flavour;

use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "queryCq",
    about: "Show a consume queue's entries, which point into the commit log",
    example: "queryCq -t Orders -q 0 -i 0 -b broker-a",
    confirmation: None,
    run: &Run::of(entries),
}];

#[derive(Args)]
struct QueryCqArgs {
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// The queue id
    #[arg(short, long, value_parser = integer::<i32>)]
    queue: i32,
    /// The offset of the first entry
    #[arg(short, long, value_parser = integer::<i64>)]
    index: i64,
    /// The number of entries
    #[arg(short, long, default_value = "10", value_parser = within::<i32>(1..=i32::MAX))]
    count: i32,
    /// The broker's name or host:port
    #[arg(short, long)]
    broker: Option<String>,
    /// Shows whether each entry matches this group's filter
    #[arg(short = 'g', long)]
    consumer: Option<String>,
}

async fn entries(cx: &Context, args: &QueryCqArgs) -> Outcome {
    let topic = &args.topic;
    let (index, count) = (args.index, args.count);
    let addr = match args.broker.as_deref() {
        Some(broker) => cx.broker_addr(broker).await?,
        None => {
            let brokers = cx.admin.brokers_of(topic).await?;
            let first = brokers.into_iter().next().map(|(_, addr)| addr);
            first.ok_or_else(|| Failure::NotFound(format!("topic {topic} has no broker")))?
        }
    };
    let group = args.consumer.as_deref();
    let found = cx
        .admin
        .consume_queue(&addr, (topic, args.queue), index, count, group)
        .await?;
    let separator = "=".repeat(38);
    let mut report = Report::new(json_of(&found));
    if let Some(subscription) = &found.subscription_data {
        let text = String::from_utf8_lossy(&subscription.to_json(Flavour::Standard)).into_owned();
        report = report
            .line("Subscription data: ")
            .line(text)
            .line(&*separator);
    }
    // Brokers send the string "null" for a group without an SQL filter.
    if let Some(filter) = found.filter_data.as_deref().filter(|text| *text != "null") {
        report = report
            .line("Filter data: ")
            .paragraph(filter)
            .line(&*separator);
    }
    report = report.line("Queue data: ").line(format!(
        "max: {}, min: {}",
        found.max_queue_index, found.min_queue_index
    ));
    for (position, entry) in found.queue_data.iter().flatten().enumerate() {
        report = report
            .line(&*separator)
            .line(format!("idx: {}", index + position as i64))
            .line(format!(
                "ConsumeQueueData{{physicOffset={}, physicSize={}, tagsCode={}, extendDataJson='{}', bitMap='{}', \
                 eval={}, msg='{}'}}",
                entry.physic_offset,
                entry.physic_size,
                entry.tags_code,
                entry.extend_data_json.as_deref().unwrap_or_default(),
                entry.bit_map.as_deref().unwrap_or_default(),
                entry.eval,
                entry.msg.as_deref().unwrap_or_default()
            ));
    }
    Ok(report.line(separator))
}

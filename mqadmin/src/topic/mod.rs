//! The verbs of `mqadmin topic`.

pub(crate) mod find;
pub(crate) mod purge;
pub(crate) mod search;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::{Target, cluster_or_only};
use minimq_ops::failure::Failure;
use minimq_ops::operations::risks::Caller;
use minimq_ops::operations::topics::{TopicUpdate, delete_topic, parse_permission};
use minimq_ops::options::values::{boolean, choice, within};
use minimq_ops::output::columns::{Column, formatted_cell, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_ops::queries::by_set::{BrokerSetSettings, Kind};
use minimq_ops::queries::effects::contents_of_topic;
use minimq_ops::queries::lag;
use minimq_ops::queries::lag::{GroupLag, Scope};
use minimq_ops::queries::ranking::{SIZE_NOTE, TopicTotal};
use minimq_ops::wording;
use minimq_protocol::perm;
use minimq_protocol::settings::limits::MAX_QUEUES;
use serde_json::{Value, json};

use super::scaling;
use super::settings::{self, Changes, Setting};
use crate::message::{consume, send, tail};
use crate::settings::differences::with_value_diff;
use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::syntax::noun::{Noun, Verb, describe_report, optional_cluster, positional};
use crate::topic::purge::{PurgeTopicArgs, purge};
use crate::views::lag_columns::lag_details;
use crate::views::topic_stats;

pub(crate) const NOUN: Noun = Noun {
    name: "topic",
    synonyms: &["topics", "stream"],
    verbs: &[
        Verb::Stock("list", "topicList"),
        Verb::Command(topic_stats::TOP),
        Verb::Command(CommandSpec {
            name: "topic describe",
            about: "Show a topic's settings, its size on each set, and its readers' lag",
            example: "topic describe Orders",
            confirmation: None,
            run: &Run::of(describe),
        }),
        Verb::Command(CommandSpec {
            name: "topic create",
            about: "Create a topic",
            example: "topic create Orders --queues 4 --retention 30d",
            confirmation: None,
            run: &Run::of(async |cx, args: &CreateArgs| create(cx, &args.topic).await),
        }),
        Verb::Command(CommandSpec {
            name: "topic alter",
            about: "Change a topic's queues (partitions) or settings, and keep the rest",
            example: "topic alter Orders --set dedup.window=2m",
            confirmation: None,
            run: &Run::of(alter),
        }),
        Verb::Command(CommandSpec {
            name: "topic delete",
            about: "Delete a topic with its messages",
            example: "topic delete Orders",
            confirmation: Some("deletes the topic and all its queues"),
            run: &Run::of(delete),
        }),
        Verb::Command(scaling::RESIZE),
        Verb::Command(send::PRODUCE),
        Verb::Command(consume::CONSUME),
        Verb::Command(tail::TAIL),
        Verb::Command(search::SEARCH),
        Verb::Stock("trace", "queryMsgTraceById"),
        Verb::Command(CommandSpec {
            name: "topic purge",
            about: "Remove a topic's messages, and keep its groups and offsets",
            example: "topic purge Orders --before -7d",
            confirmation: Some("removes the messages for all groups, also from the archive"),
            run: &Run::of(async |cx, args: &PurgeArgs| purge(cx, &args.flat).await),
        }),
    ],
};

#[derive(Args)]
struct DescribeArgs {
    /// The topic
    topic: String,
    /// Only this cluster
    #[arg(short, long = "clusterName", alias = "cluster")]
    cluster: Option<String>,
}

#[derive(Args)]
#[command(mut_arg("cluster", optional_cluster))]
struct TopicArgs {
    /// The topic
    name: String,
    /// Queues on each broker set; a new topic has 8
    #[arg(long, alias = "partitions", value_parser = within(1..=MAX_QUEUES))]
    queues: Option<i32>,
    /// How long messages are kept: 36h, 30d or 52w; short for --set reserve.time=TIME
    #[arg(long)]
    retention: Option<String>,
    /// KEY=VALUE, such as dedup.window=2m, send.rate=5000, message.type=FIFO or perm=read-only; may be repeated
    #[arg(long)]
    set: Vec<Setting>,
    #[command(flatten)]
    target: Target,
}

// Only `create` has -p, for the number of queues. In RocketMQ's `updateTopic`, -p is the permission. If `alter` had -p,
// a user who typed `-p 6` out of habit would shrink the topic to 6 queues.
#[derive(Args)]
#[command(mut_arg("queues", |arg| arg.short('p')))]
struct CreateArgs {
    #[command(flatten)]
    topic: TopicArgs,
}

#[derive(Args)]
struct AlterArgs {
    #[command(flatten)]
    topic: TopicArgs,
    /// Removes this attribute; may be repeated
    #[arg(long)]
    unset: Vec<String>,
}

#[derive(Args)]
#[command(mut_arg("cluster", optional_cluster))]
struct DeleteArgs {
    /// The topic
    topic: String,
    #[arg(short, long = "clusterName")]
    cluster: Option<String>,
}

#[derive(Args)]
#[command(mut_arg("topic", positional))]
struct PurgeArgs {
    #[command(flatten)]
    flat: PurgeTopicArgs,
}

impl TopicArgs {
    fn changes(&self, unset: &[String]) -> Result<Changes, Failure> {
        Changes::new(&self.set, unset)?
            .with(settings::RESERVE_TIME, self.retention.as_ref())?
            .with("readQueueNums", self.queues)?
            .with("writeQueueNums", self.queues)
    }
}

async fn create(cx: &Context, args: &TopicArgs) -> Outcome {
    let unset: &[String] = &[];
    let changes = args.changes(unset)?;
    let target = args.target.or_only_cluster(cx).await?;
    let result_text = changes
        .check_create_and_describe(cx, Kind::Topic, &args.name, &target)
        .await?;
    let update = TopicUpdate {
        name: &args.name,
        ..TopicUpdate::default()
    };
    apply_changes(cx, update, changes, &target, result_text).await
}

async fn alter(cx: &Context, AlterArgs { topic, unset }: &AlterArgs) -> Outcome {
    change(cx, &topic.name, topic.changes(unset)?, &topic.target).await
}

pub(crate) async fn change(cx: &Context, name: &str, changes: Changes, target: &Target) -> Outcome {
    let target = target.or_only_cluster(cx).await?;
    changes.check_alter(cx, Kind::Topic, name, &target).await?;
    let update = TopicUpdate {
        name,
        only_existing: true,
        ..TopicUpdate::default()
    };
    let read_settings =
        async |cx: &Context| settings::read_existing(cx, Kind::Topic, name, &target).await;
    with_value_diff(
        cx,
        &changes.keys(),
        read_settings,
        apply_changes(cx, update, changes, &target, "changed"),
    )
    .await
}

async fn apply_changes(
    cx: &Context,
    mut update: TopicUpdate<'_>,
    mut changes: Changes,
    target: &Target,
    result_text: &str,
) -> Outcome {
    update.read_queues = changes.take_field("readQueueNums", within(0..=MAX_QUEUES))?;
    update.write_queues = changes.take_field("writeQueueNums", within(0..=MAX_QUEUES))?;
    update.perm = changes.take_field("perm", |text| {
        parse_permission(text).or_else(|_| choice(text, wording::PERMISSIONS))
    })?;
    update.order = changes.take_field("order", boolean)?;
    let update = TopicUpdate {
        caller: Caller::NounVerb,
        attributes: changes.attributes()?,
        patch: true,
        removes_order_config: true,
        ..update
    };
    let done = update.run(cx, target).await?;
    let brokers = Vec::from_iter(done.stored.into_iter().map(|stored| stored.addr));
    Ok(
        settings::result_report(Kind::Topic, update.name, result_text, &brokers)
            .with_failures(done.failures),
    )
}

async fn delete(cx: &Context, args: &DeleteArgs) -> Outcome {
    let cluster = cluster_or_only(cx, args.cluster.as_deref()).await?;
    let effect = match cx.dry_run {
        true => {
            let masters = Target::of_cluster(Some(&cluster)).masters(cx).await?;
            let contents = contents_of_topic(cx, &masters, &args.topic).await.ok();
            contents.map(|contents| format!("The deletion removes {contents}"))
        }
        false => None,
    };
    let done = delete_topic(cx, &args.topic, &cluster).await?;
    // The only warning of a deletion is that the topic was not found.
    let was_not_found = done.warning.is_some();
    let result_text = if was_not_found {
        "does not exist"
    } else {
        "deleted"
    };
    Ok(
        settings::result_report(Kind::Topic, &args.topic, result_text, &done.brokers)
            .found_nothing(was_not_found)
            .with_effect(effect.filter(|_| !was_not_found))
            .with_warnings(done.warning)
            .with_failures(done.failures),
    )
}

async fn describe(cx: &Context, DescribeArgs { topic, cluster }: &DescribeArgs) -> Outcome {
    let masters = Target::of_cluster(cluster.as_deref())
        .masters_or_all(cx)
        .await?;
    let found = Kind::Topic.required_settings(cx, topic, &masters).await?;
    let masters_with_topic = Vec::from_iter(found.sets.iter().map(|set| set.addr.clone()));
    let sizes = sizes_section(cx, topic, &found.sets).await;
    let groups = groups_section(cx, topic, &masters_with_topic)
        .await
        .unwrap_or_else(Report::failed);
    let summary = summary_line(topic, &found.sets, &sizes, &groups);
    let sections = vec![("sets", sizes), ("groups", groups)];
    let settings = settings::table(&found.sets);
    Ok(
        describe_report(json!({ "topic": topic }), summary, settings, sections)
            .with_failures(found.failures),
    )
}

fn summary_line(
    topic: &str,
    sets: &[BrokerSetSettings],
    sizes: &Report,
    groups: &Report,
) -> String {
    let column = |table: &Report, name: &str| {
        let rows = table.json().as_array().into_iter().flatten();
        Vec::from_iter(rows.filter_map(|row| row[name].as_i64()))
    };
    let any_set_allows = |allows: fn(i32) -> bool| {
        let perms = sets
            .iter()
            .filter_map(|set| set.values.get("perm").and_then(Value::as_i64));
        perms.map(|perm| perm as i32).any(allows)
    };
    let access = match (
        any_set_allows(perm::is_writable),
        any_set_allows(perm::is_readable),
    ) {
        (true, true) => "open",
        (false, true) => "read-only",
        (true, false) => "write-only",
        (false, false) => "closed",
    };
    let messages = text::count(column(sizes, "messages").iter().sum::<i64>(), "message");
    let queues = text::count(column(sizes, "queues").iter().sum::<i64>(), "queue");
    let lag = column(groups, "lag").into_iter().max();
    let lag = lag
        .map(|lag| format!(" The largest lag is {lag}."))
        .unwrap_or_default();
    format!("Topic {topic} is {access}, and has {messages} in {queues}.{lag}")
}

async fn sizes_section(cx: &Context, topic: &str, sets: &[BrokerSetSettings]) -> Report {
    let answers = cx
        .map_concurrently(sets, |set| TopicTotal::fetch(cx, &set.addr, topic))
        .await;
    let (mut rows, mut failures) = (Vec::new(), Vec::new());
    for (set, answer) in sets.iter().zip(answers) {
        match answer {
            Ok(total) => rows.push((set, total)),
            Err(error) => failures.push(cx.reach.describe(&set.addr, &error.into())),
        }
    }
    let omits_queues = rows.iter().any(|(set, total)| {
        let readable = set.values.get("readQueueNums").and_then(Value::as_i64);
        readable.is_some_and(|readable| readable > total.queues as i64)
    });
    let notice = omits_queues
        .then(|| "The column Queues leaves out empty queues that take no new messages.".to_owned());
    let table = Report::default().with_failures(failures).columns(
        &rows,
        &[
            ("Broker", "broker", |(set, _)| plain_cell(&*set.broker)),
            ("Queues", "queues", |(_, total)| plain_cell(total.queues)),
            ("Messages", "messages", |(_, total)| {
                plain_cell(total.messages)
            }),
            ("Size", "estimatedBytes", |(_, total)| {
                formatted_cell(total.bytes, total.size_text())
            }),
            ("", "estimatedRemovedBytes", |(_, total)| {
                plain_cell(total.purged_bytes)
            }),
            ("Last Updated", "lastUpdated", |(_, total)| {
                formatted_cell(total.last_ms, text::time(total.last_ms))
            }),
        ],
    );
    table.lines(notice).line(SIZE_NOTE)
}

async fn groups_section(cx: &Context, topic: &str, masters: &[String]) -> Outcome {
    let (groups, failures) = lag::read(cx, masters, Scope::Topic(topic)).await?;
    let mut columns: Vec<Column<GroupLag>> = vec![
        ("Group", "group", |group| plain_cell(&*group.group)),
        ("Lag", "lag", |group| plain_cell(group.total.messages)),
    ];
    columns.extend(lag_details());
    Ok(Report::default()
        .with_failures(failures)
        .columns(&groups, &columns))
}

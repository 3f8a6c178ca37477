//! The verbs of `mqadmin group`.

pub(crate) mod delete;
pub(crate) mod list;
pub(crate) mod queue_offset;
pub(crate) mod queues;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;
use minimq_ops::failure::{Failure, FailureKind};
use minimq_ops::operations::groups::{GroupUpdate, parse_retries, parse_retry_policy};
use minimq_ops::operations::offsets::{NewOffsets, Reset};
use minimq_ops::options::times::Moment;
use minimq_ops::options::values::{boolean, integer, within};
use minimq_ops::output::columns::{Column, formatted_cell, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_ops::queries::by_set::{BrokerSetSettings, Kind};
use minimq_ops::queries::effects::SeekEffect;
use minimq_ops::queries::filter_deploy::attachments_of;
use minimq_ops::queries::lag;
use minimq_ops::queries::lag::{GroupLag, Lag, Scope};
use minimq_ops::queries::progress::group_stats;
use minimq_protocol::body::{ConsumeStats, SubscriptionGroupConfig, attribute_changes};
use serde_json::json;

use super::settings::{self, Changes, Setting};
use crate::filter::deploy::attachments_table;
use crate::group::list::LIST;
use crate::settings::differences::with_value_diff;
use crate::stock::offsets;
use crate::stock::progress::{ConsumerProgressArgs, progress};
use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::syntax::noun::{Noun, Verb, describe_report, optional_cluster};
use crate::views::lag_columns::lag_details;

pub(crate) const NOUN: Noun = Noun {
    name: "group",
    synonyms: &["groups", "consumer", "consumer-group"],
    verbs: &[
        Verb::Command(LIST),
        Verb::Command(CommandSpec {
            name: "group describe",
            about: "Show a consumer group's settings, members and lag",
            example: "group describe billing",
            confirmation: None,
            run: &Run::of(describe),
        }),
        Verb::Command(CommandSpec {
            name: "group create",
            about: "Create a consumer group",
            example: "group create billing --retries 3",
            confirmation: None,
            run: &Run::of(create),
        }),
        Verb::Command(CommandSpec {
            name: "group alter",
            about: "Change some settings of a consumer group, and keep the rest",
            example: "group alter billing --set consume.rate=2000",
            confirmation: None,
            run: &Run::of(alter),
        }),
        Verb::Command(crate::group::delete::DELETE),
        Verb::Command(CommandSpec {
            name: "group seek",
            about: "Move a group's offsets to a topic's start, its end or a time",
            example: "group seek billing --to -2h --topic Orders",
            confirmation: Some("moves the group: messages are consumed again or skipped"),
            run: &Run::of(seek),
        }),
        Verb::Command(CommandSpec {
            name: "group pause",
            about: "Stop delivering messages to a group; its members stay connected",
            example: "group pause billing",
            confirmation: None,
            run: &Run::of(async |cx, args: &PauseArgs| set_consume_enabled(cx, args, false).await),
        }),
        Verb::Command(CommandSpec {
            name: "group resume",
            about: "Deliver messages to a paused group again",
            example: "group resume billing",
            confirmation: None,
            run: &Run::of(async |cx, args: &PauseArgs| set_consume_enabled(cx, args, true).await),
        }),
        Verb::Command(queues::SKIP),
        Verb::Command(queues::MOVE),
        Verb::Command(queues::MODE),
    ],
};

#[derive(Args)]
struct DescribeArgs {
    /// The consumer group
    group: String,
    /// Only this cluster
    #[arg(short, long = "clusterName", alias = "cluster")]
    cluster: Option<String>,
}

#[derive(Args)]
#[command(mut_arg("cluster", optional_cluster))]
struct GroupArgs {
    /// The consumer group
    name: String,
    /// Retries before a message becomes a dead letter, or unlimited. A new group has 16, the one number that does not
    /// limit messages that are received in order
    #[arg(long, value_parser = parse_retries)]
    retries: Option<i32>,
    /// KEY=VALUE, such as consumeEnable=false, consumeMessageOrderly=true or consume.rate=2000; may be repeated
    #[arg(long)]
    set: Vec<Setting>,
    #[command(flatten)]
    target: Target,
}

#[derive(Args)]
struct AlterArgs {
    #[command(flatten)]
    group: GroupArgs,
    /// Removes this attribute; may be repeated
    #[arg(long)]
    unset: Vec<String>,
}

#[derive(Args)]
struct SeekArgs {
    /// The consumer group
    group: String,
    /// The new position: start, end, or a time such as yesterday, "2026-12-23 13:00", -2h, or milliseconds
    #[arg(long, value_parser = Moment::reset_target)]
    to: Moment,
    /// The topic; needed unless the group reads exactly one
    #[arg(short, long, alias = "topics")]
    topic: Option<String>,
    /// Only at this broker (name or host:port)
    #[arg(short, long = "brokerAddr")]
    broker: Option<String>,
}

#[derive(Args)]
#[command(mut_arg("cluster", optional_cluster))]
struct PauseArgs {
    /// The consumer group
    group: String,
    #[command(flatten)]
    target: Target,
}

impl GroupArgs {
    fn changes(&self, unset: &[String]) -> Result<Changes, Failure> {
        Changes::new(&self.set, unset)?.with("retryMaxTimes", self.retries)
    }
}

async fn create(cx: &Context, args: &GroupArgs) -> Outcome {
    let changes = args.changes(&[])?;
    let target = args.target.or_only_cluster(cx).await?;
    // "created" or "already exists".
    let result_verb = changes
        .check_create_and_describe(cx, Kind::Group, &args.name, &target)
        .await?;
    write_changes(cx, &args.name, changes, &target, result_verb).await
}

async fn alter(cx: &Context, AlterArgs { group, unset }: &AlterArgs) -> Outcome {
    change(
        cx,
        &group.name,
        group.changes(unset)?,
        &group.target,
        "changed",
    )
    .await
}

async fn set_consume_enabled(cx: &Context, args: &PauseArgs, may_consume: bool) -> Outcome {
    let changes = Changes::default().with("consumeEnable", Some(may_consume))?;
    let result_verb = if may_consume { "resumed" } else { "paused" };
    change(cx, &args.group, changes, &args.target, result_verb).await
}

pub(crate) async fn change(
    cx: &Context,
    name: &str,
    changes: Changes,
    target: &Target,
    result_verb: &str,
) -> Outcome {
    let target = target.or_only_cluster(cx).await?;
    changes.check_alter(cx, Kind::Group, name, &target).await?;
    let read = async |cx: &Context| settings::read_existing(cx, Kind::Group, name, &target).await;
    with_value_diff(
        cx,
        &changes.keys(),
        read,
        write_changes(cx, name, changes, &target, result_verb),
    )
    .await
}

/// Creates the group if necessary. Keys that are not fixed fields become attributes.
async fn write_changes(
    cx: &Context,
    name: &str,
    mut changes: Changes,
    target: &Target,
    result_verb: &str,
) -> Outcome {
    let update = GroupUpdate {
        name,
        consume_enable: changes.take_field("consumeEnable", boolean)?,
        consume_from_min_enable: changes.take_field("consumeFromMinEnable", boolean)?,
        consume_broadcast_enable: changes.take_field("consumeBroadcastEnable", boolean)?,
        retry_queue_nums: changes.take_field("retryQueueNums", integer)?,
        retry_max_times: changes.take_field("retryMaxTimes", parse_retries)?,
        broker_id: changes.take_field("brokerId", integer)?,
        which_broker_when_consume_slowly: changes
            .take_field("whichBrokerWhenConsumeSlowly", integer)?,
        notify_consumer_ids_changed: changes
            .take_field("notifyConsumerIdsChangedEnable", boolean)?,
        consume_message_orderly: changes.take_field("consumeMessageOrderly", boolean)?,
        consume_timeout_minute: changes.take_field("consumeTimeoutMinute", within(0..=i32::MAX))?,
        retry_policy: changes.take_field("groupRetryPolicy", parse_retry_policy)?,
        attributes: changes
            .attributes()?
            .map(|text| attribute_changes(&text).map_err(Failure::Usage))
            .transpose()?,
        patch: true,
    };
    let sets_default = update.retry_max_times == Some(SubscriptionGroupConfig::DEFAULT_RETRIES);
    let warning = sets_default.then(|| {
        "16 retries are the default, under which a message that is received in order is retried without limit: to \
         limit that too, give another number"
            .to_owned()
    });
    let done = update.run(cx, target).await?;
    Ok(
        settings::result_report(Kind::Group, name, result_verb, &done.brokers)
            .with_warnings(warning)
            .with_failures(done.failures),
    )
}

async fn describe(cx: &Context, DescribeArgs { group, cluster }: &DescribeArgs) -> Outcome {
    let masters = Target::of_cluster(cluster.as_deref())
        .masters_or_all(cx)
        .await?;
    let attached = attachments_of(cx, group).await;
    // A filter can be attached to a group that does not exist. The command then shows the filter.
    let has_filter = attached.as_ref().is_ok_and(|filters| !filters.is_empty());
    let found = if has_filter {
        Kind::Group.settings(cx, group, &masters).await?
    } else {
        Kind::Group.required_settings(cx, group, &masters).await?
    };
    let masters_with_group = Vec::from_iter(found.sets.iter().map(|set| set.addr.clone()));
    let progress_args = ConsumerProgressArgs::of_group(group, cluster.as_deref());
    let (lags, members, progress) = tokio::join!(
        lag::read(cx, &masters_with_group, Scope::Group(group)),
        members_section(cx, group),
        progress(cx, &progress_args)
    );
    let offline = Report::new(json!([])).line("No member is connected.");
    let no_offsets = Report::default().line("The group has no offsets yet.");
    let (members, progress) = (
        report_or_fallback(members, offline),
        report_or_fallback(progress, no_offsets),
    );
    // Errors in `lags` are ignored, because the progress section reports the masters that do not answer.
    let lag = lags
        .ok()
        .and_then(|(mut groups, _)| groups.pop())
        .unwrap_or_default();
    let summary = summary_line(group, &found.sets, &members, &lag);
    let filters = match attached {
        Ok(attached) if attached.is_empty() => Report::new(json!([])),
        Ok(attached) => attachments_table(&attached),
        Err(failure) => Report::failed(failure),
    };
    let sections = vec![
        ("topics", topics_section(&lag)),
        ("members", members),
        ("filters", filters),
        ("progress", progress),
    ];
    let settings = settings::table(&found.sets);
    Ok(
        describe_report(json!({ "group": group }), summary, settings, sections)
            .with_failures(found.failures),
    )
}

fn summary_line(
    group: &str,
    sets: &[BrokerSetSettings],
    members: &Report,
    lag: &GroupLag,
) -> String {
    let is_paused =
        |set: &&BrokerSetSettings| set.values.get("consumeEnable") == Some(&json!(false));
    let paused = Vec::from_iter(sets.iter().filter(is_paused).map(|set| set.broker.as_str()));
    let state = match members.json().as_array().map(Vec::len) {
        _ if sets.is_empty() => "has a filter, but no settings yet".to_owned(),
        _ if paused.len() == sets.len() => "is paused".to_owned(),
        _ if !paused.is_empty() => format!("is paused at {}", paused.join(", ")),
        // The members could not be read.
        None => "is not paused".to_owned(),
        Some(0) => "is offline".to_owned(),
        Some(members) => format!("runs with {}", text::count(members, "member")),
    };
    if lag.topics.is_empty() {
        return format!("Group {group} {state}.");
    }
    format!("Group {group} {state}. {}", lag.total.sentence())
}

fn topics_section(group: &GroupLag) -> Report {
    let rows = Vec::from_iter(&group.topics);
    let mut columns: Vec<Column<(&String, &Lag)>> = vec![
        ("Topic", "topic", |(topic, _)| plain_cell(topic.as_str())),
        ("Lag", "lag", |(_, lag)| plain_cell(lag.messages)),
    ];
    columns.extend(lag_details());
    let table = Report::default().columns(&rows, &columns);
    if !rows.is_empty() {
        table
    } else {
        table.without_text()
    }
}

fn report_or_fallback(outcome: Outcome, if_not_found: Report) -> Report {
    outcome.unwrap_or_else(|failure| match failure.kind() {
        FailureKind::NotFound => if_not_found,
        _ => Report::failed(failure),
    })
}

async fn members_section(cx: &Context, group: &str) -> Outcome {
    let members = cx.admin.consumer_connections(group, None).await?;
    Ok(Report::default().columns(
        &Vec::from_iter(&members.connection_set),
        &[
            ("Member", "clientId", |member| {
                plain_cell(&*member.client_id)
            }),
            ("Language", "language", |member| {
                let language = member.language.as_deref();
                formatted_cell(language, language.unwrap_or_default().to_lowercase())
            }),
        ],
    ))
}

async fn seek(cx: &Context, args: &SeekArgs) -> Outcome {
    let topic = match &args.topic {
        Some(topic) => topic.clone(),
        None => only_topic(cx, &args.group).await?,
    };
    let target = Target {
        broker: args.broker.clone(),
        cluster: None,
    };
    create_if_missing(cx, &args.group, &topic, &target).await?;
    let reset = Reset::to(args.to.ms, &args.group, &topic);
    if cx.dry_run {
        let effect = seek_effect(cx, args, &topic, &target).await.ok();
        let report = offsets::report(None, reset.run(cx, &target).await?);
        return Ok(report.with_effect(effect.map(|effect| effect.sentences())));
    }
    // Only text has the summary line, which needs the offsets from before the seek.
    if !cx.writes_for_people() {
        return Ok(offsets::report(None, reset.run(cx, &target).await?));
    }
    let before = group_stats(cx, &args.group, Some(&topic)).await;
    let done = reset.run(cx, &target).await?;
    let line = seek_summary(args, &topic, &done.queues, &before.unwrap_or_default());
    Ok(offsets::report(Some(line), done))
}

async fn seek_effect(
    cx: &Context,
    args: &SeekArgs,
    topic: &str,
    target: &Target,
) -> Result<SeekEffect, Failure> {
    let mut stats = ConsumeStats::default();
    for addr in target.brokers_with_topic(cx, topic).await? {
        let at_broker = cx.admin.consume_stats_at(&addr, &args.group, Some(topic));
        stats.offset_table.extend(at_broker.await?.offset_table);
    }
    SeekEffect::of(cx, &stats, args.to.ms).await
}

/// Creates a group that has not run yet, so that its first offsets in `topic` can be set.
async fn create_if_missing(
    cx: &Context,
    group: &str,
    topic: &str,
    target: &Target,
) -> Result<(), Failure> {
    // Check the topic first, so that a mistyped topic creates no group.
    target.brokers_with_topic(cx, topic).await?;
    // If the cluster is not known, as when there are several, seek without creating the group.
    let Ok(target) = target.or_only_cluster(cx).await else {
        return Ok(());
    };
    let sets = settings::current_settings(cx, Kind::Group, group, &target).await;
    if sets.is_ok_and(|sets| sets.iter().all(Option::is_none)) {
        write_changes(cx, group, Changes::default(), &target, "created").await?;
        cx.reach.warn(match cx.dry_run {
            true => format!("there is no group {group}, so it would be created"),
            false => format!("there was no group {group}, so it is created"),
        });
    }
    Ok(())
}

/// The line includes the change in lag if the group's earlier offsets are known.
fn seek_summary(
    args: &SeekArgs,
    topic: &str,
    new_offsets: &NewOffsets,
    before: &ConsumeStats,
) -> String {
    let offsets = match new_offsets {
        NewOffsets::Online(queues) => Vec::from_iter(queues.iter().map(|(queue, to)| (queue, *to))),
        NewOffsets::Offline(resets) => {
            Vec::from_iter(resets.iter().map(|reset| (&reset.queue, reset.new_offset)))
        }
    };
    let total_lags = offsets.iter().try_fold((0, 0), |(old, new), (queue, to)| {
        let previous = before.offset_table.get(*queue)?;
        let lag_at = |offset: i64| (previous.broker_offset - offset).max(0);
        Some((old + lag_at(previous.consumer_offset), new + lag_at(*to)))
    });
    let lag_sentence =
        total_lags.map(|(old, new)| format!(" Its lag there goes from {old} to {new}."));
    format!(
        "Group {} is moved to {} in {} of topic {topic}.{}",
        args.group,
        args.to.text,
        text::count(offsets.len(), "queue"),
        lag_sentence.unwrap_or_default()
    )
}

/// The one topic that the group reads, ignoring its retry topic. Fails if there are none or several, or if that cannot
/// be determined.
async fn only_topic(cx: &Context, group: &str) -> Result<String, Failure> {
    let masters = Target::default().masters_or_all(cx).await?;
    let (groups, failures) = lag::read(cx, &masters, Scope::Group(group)).await?;
    let mut topics = Vec::from_iter(
        groups
            .into_iter()
            .flat_map(|group| group.topics.into_keys()),
    );
    topics.retain(|topic| !topic.starts_with(minimq_protocol::name::RETRY_PREFIX));
    let problem = match &topics[..] {
        _ if !failures.is_empty() || cx.reach.unreached_count() > 0 => {
            "not all broker sets could be asked".to_owned()
        }
        [topic] => return Ok(topic.clone()),
        [] => format!("group {group} has read no topic"),
        topics => format!("group {group} reads {}", topics.join(", ")),
    };
    Err(Failure::Usage(format!(
        "{problem}: name the topic with --topic"
    )))
}

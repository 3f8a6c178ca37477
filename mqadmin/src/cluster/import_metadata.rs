//! `mqadmin importMetadata`: creates the topics and groups that a file lists. The file comes from `exportMetadata`,
//! ours or Apache RocketMQ's.
//!
//! With a catalog, each entry is sent to the proposer. Without one, it is sent to the master of each set.

use std::slice;

use clap::Args;
use minimq_client::Error;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;
use minimq_ops::connection::topology::CatalogView;
use minimq_ops::failure::{Failure, cannot};
use minimq_ops::operations::catalog::applied::{ApplyOutcome, ChangedEntries, wait_until_applied};
use minimq_ops::operations::catalog::topics::no_active_set;
use minimq_ops::operations::risks::{
    Caller, has_ignored_exponential_settings, warn_of_group_risks,
};
use minimq_ops::operations::topic_plan::TopicPlan;
use minimq_ops::output::report::Report;
use minimq_ops::queries::placements::{TopicBySet, read_auto_created, read_from_catalog};
use minimq_ops::queries::topics::{has_priorities, reserve_hours};
use minimq_protocol::body::{
    SubscriptionGroupConfig, SubscriptionGroupWrapper, TopicConfig, TopicConfigWrapper,
};
use minimq_protocol::catalog::setting::Kind;
use minimq_protocol::name;
use serde_json::json;

use super::metadata_check::check_entries;
use crate::syntax::command::{CommandSpec, Outcome, Run};

const MAX_LISTED_FAILURES: usize = 20;

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "importMetadata",
    about: "Create or change the topics and groups of a file that exportMetadata wrote",
    example: "importMetadata ./export/metadata.json -c DefaultCluster",
    confirmation: None,
    run: &Run::of(import),
}];

#[derive(Args)]
#[command(mut_arg("cluster", |arg| arg.help("All masters of this cluster; the file's queues are divided among them")))]
struct ImportMetadataArgs {
    /// metadata.json, topic.json or subscriptionGroup.json
    file: String,
    #[command(flatten)]
    target: Target,
}

/// The file's topics and groups, except the system's own. The warnings name content that is not imported.
struct Metadata {
    topics: Vec<TopicConfig>,
    groups: Vec<SubscriptionGroupConfig>,
    warnings: Vec<String>,
}

fn read_metadata_file(path: &str) -> Result<Metadata, Failure> {
    let bytes = std::fs::read(path).map_err(cannot("read", path))?;
    let text = minimq_common::user_text::decode(&bytes);
    let invalid_file = |why: &dyn std::fmt::Display| {
        Failure::Refused(format!("{path} is no file of exportMetadata: {why}"))
    };
    let topics = TopicConfigWrapper::from_json(&text)
        .map_err(|error| invalid_file(&error))?
        .topic_config_table;
    let groups = SubscriptionGroupWrapper::from_json(&text)
        .map_err(|error| invalid_file(&error))?
        .subscription_group_table;
    if topics.is_empty() && groups.is_empty() {
        return Err(invalid_file(
            &"it has neither topics (topicConfigTable) nor groups (subscriptionGroupTable)",
        ));
    }
    let warnings = check_entries(&text, &topics, &groups)
        .map_err(|why| Failure::Refused(format!("{path}: {why}. Nothing was imported")))?;
    let is_built_in =
        |group: &str| name::is_system_group(group) || name::BUILT_IN_GROUPS.contains(&group);
    let topics = topics
        .into_iter()
        .filter(|(key, _)| !name::is_system_topic(key))
        .map(|(key, mut topic)| {
            topic.topic_name = key;
            topic
        });
    let groups = groups
        .into_iter()
        .filter(|(key, _)| !is_built_in(key))
        .map(|(key, mut group)| {
            group.group_name = key;
            // RocketMQ 5's mqadmin exports the default retry policy for every group. Drop that policy, because
            // a 4.x broker ignores policies, and an ignored policy fails the import. Keep a policy that has exponential
            // settings but no type, so that the user is warned that they have no effect.
            let policy = &mut group.group_retry_policy;
            policy.take_if(|policy| {
                policy.customized.is_none()
                    && policy
                        .kind
                        .as_deref()
                        .is_none_or(|kind| kind == "CUSTOMIZED")
                    && !has_ignored_exponential_settings(policy)
            });
            group
        });
    Ok(Metadata {
        topics: topics.collect(),
        groups: groups.collect(),
        warnings,
    })
}

fn divide_rounding_up(queues: &mut i32, set_count: usize) {
    if *queues > 0 {
        *queues = queues.unsigned_abs().div_ceil(set_count as u32) as i32;
    }
}

/// `sets` are the sets that get the topic: their names with a catalog, and their masters' addresses without one.
async fn check_risks(
    cx: &Context,
    catalog: Option<&CatalogView>,
    before: &TopicBySet,
    sets: &[&str],
    topic: &TopicConfig,
) -> Result<(), Failure> {
    let after = sets.iter().map(|&set| (set.to_owned(), topic.clone()));
    let plan = TopicPlan {
        name: &topic.topic_name,
        catalog,
        before,
        after: &after.collect(),
        retention_hours: reserve_hours(topic),
    };
    plan.handle_risks(cx, Caller::Import).await
}

async fn import_topic_at_master(
    cx: &Context,
    addr: &str,
    topic: &TopicConfig,
    existing: Option<&TopicConfig>,
) -> Result<(), Failure> {
    let before = TopicBySet::from_iter(existing.map(|topic| (addr.to_owned(), topic.clone())));
    check_risks(cx, None, &before, &[addr], topic).await?;
    Ok(cx.admin.create_topic(addr, topic).await?)
}

async fn import_topic_via_catalog(
    cx: &Context,
    catalog: &CatalogView,
    sets: &[&str],
    topic: &TopicConfig,
) -> Result<(), Failure> {
    // A topic that the catalog lacks may still exist at brokers that have auto-created it.
    let before = match read_from_catalog(cx, catalog, &topic.topic_name).await? {
        Some(copies) => copies,
        None => read_auto_created(cx, catalog, &topic.topic_name).await,
    };
    check_risks(cx, Some(catalog), &before, sets, topic).await?;
    Ok(cx.admin.place_topic(&catalog.proposer, topic, sets).await?)
}

/// Divides the queue counts among the sets, because an exported count is the sum over the cluster's masters.
fn divide_queue_counts(
    topics: &mut [TopicConfig],
    groups: &mut [SubscriptionGroupConfig],
    set_count: usize,
) {
    // A priority topic has one queue per priority at every set, so its counts are not divided.
    for topic in topics.iter_mut().filter(|topic| !has_priorities(topic)) {
        divide_rounding_up(&mut topic.read_queue_nums, set_count);
        divide_rounding_up(&mut topic.write_queue_nums, set_count);
    }
    for group in groups {
        divide_rounding_up(&mut group.retry_queue_nums, set_count);
    }
}

/// Sends the topics and groups to one master. Continues after a refusal, and returns an error line for each refused
/// entry.
async fn import_at(
    cx: &Context,
    addr: &str,
    catalog: Option<&CatalogView>,
    active_sets: &[&str],
    topics: &[TopicConfig],
    groups: &[SubscriptionGroupConfig],
) -> Result<Vec<String>, Error> {
    let existing_topics = &cx.admin.topic_configs(addr).await?.topic_config_table;
    let topic_results = cx
        .map_concurrently(topics, async |topic| match catalog {
            Some(catalog) => import_topic_via_catalog(cx, catalog, active_sets, topic).await,
            None => {
                import_topic_at_master(cx, addr, topic, existing_topics.get(&topic.topic_name))
                    .await
            }
        })
        .await;
    let existing_groups = cx
        .admin
        .groups(addr)
        .await
        .unwrap_or_default()
        .subscription_group_table;
    let import_group = async |group: &SubscriptionGroupConfig| {
        cx.admin.create_group(addr, group).await?;
        warn_of_group_risks(cx, existing_groups.get(&group.group_name), group);
        Ok(())
    };
    let group_results = cx.map_concurrently(groups, &import_group).await;
    let names = topics
        .iter()
        .map(|topic| ("topic", &topic.topic_name))
        .chain(groups.iter().map(|group| ("group", &group.group_name)));
    let refusals = names
        .zip(topic_results.into_iter().chain(group_results))
        .filter_map(|((kind, name), result)| {
            Some(format!(
                "{kind} {}: {}",
                name.escape_debug(),
                result.err()?.describe_at(addr)
            ))
        });
    Ok(Vec::from_iter(refusals))
}

async fn import(cx: &Context, args: &ImportMetadataArgs) -> Outcome {
    let Metadata {
        mut topics,
        mut groups,
        warnings,
    } = read_metadata_file(&args.file)?;
    let masters = args.target.masters(cx).await?;
    let catalog = &args.target.catalog(cx).await?;
    let active_sets = &Vec::from_iter(catalog.iter().flat_map(|catalog| {
        args.target
            .sets_in(catalog)
            .filter(|set| catalog.is_active(set))
    }));
    let (recipients, set_count) = match catalog {
        Some(_) if active_sets.is_empty() => return Err(no_active_set()),
        Some(catalog) => (slice::from_ref(&catalog.proposer), active_sets.len()),
        // Count unreachable sets too: they get their share of the queues when the command is repeated.
        None => (&masters[..], masters.len() + cx.reach.unreached_count()),
    };
    divide_queue_counts(&mut topics, &mut groups, set_count);
    let (topics, groups) = (&topics, &groups);
    let (answers, mut error_lines) = cx
        .fan_out(recipients, |addr| {
            import_at(cx, addr, catalog.as_ref(), active_sets, topics, groups)
        })
        .await?;
    let (brokers, refusals): (Vec<_>, Vec<_>) = answers.into_iter().unzip();
    let refusals = refusals.concat();
    let request_count = brokers.len() * (topics.len() + groups.len());
    let mut brokers = Vec::from_iter(brokers.into_iter().map(str::to_owned));
    // With a catalog, report the masters that have applied the changes, instead of the one that took the requests.
    if let Some(catalog) = catalog {
        ApplyOutcome {
            brokers,
            failures: error_lines,
        } = wait_until_applied(
            cx,
            catalog,
            ChangedEntries::Kinds(&[Kind::Topic, Kind::Group]),
        )
        .await;
    }
    let json = json!({ "topics": topics.len(), "groups": groups.len(), "brokers": brokers, "failed": refusals.len() });
    let (broker_list, counts) = (
        brokers.join(", "),
        format!("topics: {}, groups: {}", topics.len(), groups.len()),
    );
    let line = match refusals.len() {
        0 => format!("imported at {broker_list}; {counts}"),
        count if count == request_count => {
            format!("nothing was imported at {broker_list}; {counts}, refusals: {count}")
        }
        count => format!("imported only in part at {broker_list}; {counts}, refusals: {count}"),
    };
    error_lines.extend(refusals.into_iter().take(MAX_LISTED_FAILURES));
    Ok(Report::new(json)
        .line(line)
        .with_warnings(warnings)
        .with_failures(error_lines))
}

//! Creates the topics and groups of a file that `exportMetadata` has written, that of the stock tool too.

use std::slice;
use std::sync::Arc;

use clap::Args;
use minimq_protocol::body::{FullGroup, FullGroupTable, FullTopic, FullTopicTable};
use minimq_protocol::internal::catalog::setting::Kind;
use minimq_protocol::name;
use serde_json::json;

use super::metadata_check::check_entries;
use crate::connection::context::Context;
use crate::connection::target::Target;
use crate::connection::topology::CatalogView;
use crate::failure::{Failure, cannot};
use crate::operations::catalog::applied::{Applied, Subject, confirm};
use crate::operations::catalog::topics::no_active_set;
use crate::operations::risks::{Caller, is_ignored, warn_of_group};
use crate::operations::topic_plan::TopicPlan;
use crate::operations::topics::{changes_text, signed_changes};
use crate::output::report::Report;
use crate::queries::placements::{TopicBySet, in_catalog, of_first_use};
use crate::queries::topics::{has_priorities, reserve_hours};
use crate::syntax::command::{CommandSpec, Outcome, Run};

/// So many failures are named.
const TOLD: usize = 20;

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "importMetadata",
    about: "Create or change the topics and groups of a file that exportMetadata wrote",
    example: "importMetadata ./export/metadata.json -c DefaultCluster",
    danger: None,
    run: &Run::of(import),
}];

#[derive(Args)]
#[command(mut_arg("cluster", |arg| arg.help("All masters of this cluster; they share the queues of the file")))]
struct ImportMetadataArgs {
    /// metadata.json, topic.json or subscriptionGroup.json
    file: String,
    #[command(flatten)]
    target: Target,
}

/// The topics and groups of users, and what else the file has that is not imported.
struct Metadata {
    topics: Vec<FullTopic>,
    groups: Vec<FullGroup>,
    warnings: Vec<String>,
}

fn read(path: &str) -> Result<Metadata, Failure> {
    let bytes = std::fs::read(path).map_err(cannot("read", path))?;
    let text = minimq_common::user_text::decode(&bytes);
    let wrong = |why: &dyn std::fmt::Display| {
        Failure::Refused(format!("{path} is no file of exportMetadata: {why}"))
    };
    let topics = FullTopicTable::from_json(&text)
        .map_err(|error| wrong(&error))?
        .topic_config_table;
    let groups = FullGroupTable::from_json(&text)
        .map_err(|error| wrong(&error))?
        .subscription_group_table;
    if topics.is_empty() && groups.is_empty() {
        return Err(wrong(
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
            Arc::make_mut(&mut topic.base).topic_name = key;
            topic
        });
    let groups = groups
        .into_iter()
        .filter(|(key, _)| !is_built_in(key))
        .map(|(key, mut group)| {
            Arc::make_mut(&mut group.base).group_name = key;
            // The tool of 5.x writes the default policy for every group. A broker of 4.x would seem to lose it.
            let policy = &mut group.extras.group_retry_policy;
            policy.take_if(|policy| {
                policy.customized.is_none()
                    && policy
                        .kind
                        .as_deref()
                        .is_none_or(|kind| kind == "CUSTOMIZED")
                    && !is_ignored(policy)
            });
            group
        });
    Ok(Metadata {
        topics: topics.collect(),
        groups: groups.collect(),
        warnings,
    })
}

/// An export of a cluster has added the queues of its masters up.
fn share(queues: &mut i32, masters: usize) {
    if *queues > 0 {
        *queues = queues.unsigned_abs().div_ceil(masters as u32) as i32;
    }
}

/// `sets` are to get the topic, and are named as in [`TopicPlan`].
async fn guard(
    cx: &Context,
    catalog: Option<&CatalogView>,
    before: &TopicBySet,
    sets: &[&str],
    topic: &FullTopic,
) -> Result<(), Failure> {
    let after = sets
        .iter()
        .map(|&set| (set.to_owned(), (*topic.base).clone()));
    let plan = TopicPlan {
        name: &topic.topic_name,
        catalog,
        before,
        after: &after.collect(),
        hours: reserve_hours(topic),
    };
    plan.guard(cx, Caller::Import).await
}

async fn set_topic(
    cx: &Context,
    addr: &str,
    topic: &FullTopic,
    present: Option<&FullTopic>,
) -> Result<(), Failure> {
    let before = TopicBySet::from_iter(present.map(|topic| (addr.to_owned(), topic.clone())));
    guard(cx, None, &before, &[addr], topic).await?;
    Ok(cx.admin.create_full_topic(addr, topic).await?)
}

/// As [`set_topic`], for `sets` of a catalog in one request.
async fn place_topic(
    cx: &Context,
    catalog: &CatalogView,
    sets: &[&str],
    topic: &FullTopic,
) -> Result<(), Failure> {
    let before = match in_catalog(cx, catalog, &topic.topic_name).await? {
        Some(copies) => copies,
        None => of_first_use(cx, catalog, &topic.topic_name).await,
    };
    guard(cx, Some(catalog), &before, sets, topic).await?;
    let changes =
        signed_changes(None, topic.extras.attributes.clone()).map(|changes| changes_text(&changes));
    Ok(cx
        .admin
        .place_topic(&catalog.proposer, topic, changes.as_deref(), sets)
        .await?)
}

async fn import(cx: &Context, args: &ImportMetadataArgs) -> Outcome {
    let Metadata {
        mut topics,
        mut groups,
        warnings,
    } = read(&args.file)?;
    let masters = args.target.masters(cx).await?;
    let catalog = &args.target.catalog(cx).await?;
    let active = &Vec::from_iter(catalog.iter().flat_map(|catalog| {
        args.target
            .sets_in(catalog)
            .filter(|set| catalog.is_active(set))
    }));
    let (asked, sets) = match catalog {
        Some(_) if active.is_empty() => return Err(no_active_set()),
        Some(catalog) => (slice::from_ref(&catalog.proposer), active.len()),
        // A set that is away gets its share when the command is repeated.
        None => (&masters[..], masters.len() + cx.reach.unreached_count()),
    };
    for topic in topics
        .iter_mut()
        .filter(|topic| !has_priorities(topic))
        .map(|topic| Arc::make_mut(&mut topic.base))
    {
        share(&mut topic.read_queue_nums, sets);
        share(&mut topic.write_queue_nums, sets);
    }
    for group in &mut groups {
        share(&mut Arc::make_mut(&mut group.base).retry_queue_nums, sets);
        group.extras.attributes = signed_changes(None, group.extras.attributes.take());
    }
    let (topics, groups) = (&topics, &groups);
    let (done, mut missing) = cx
        .each(asked, |addr| async move {
            let present = &cx.admin.full_topics(addr).await?.topic_config_table;
            let set_topics = cx
                .all(topics, async |topic| match catalog {
                    Some(catalog) => place_topic(cx, catalog, active, topic).await,
                    None => set_topic(cx, addr, topic, present.get(&topic.topic_name)).await,
                })
                .await;
            let known = cx
                .admin
                .full_groups(addr)
                .await
                .unwrap_or_default()
                .subscription_group_table;
            let set_group = async |group: &FullGroup| {
                cx.admin.create_full_group(addr, group).await?;
                warn_of_group(cx, known.get(&group.group_name), group);
                Ok(())
            };
            let set_groups = cx.all(groups, &set_group).await;
            let names = topics
                .iter()
                .map(|one| ("topic", &one.topic_name))
                .chain(groups.iter().map(|one| ("group", &one.group_name)));
            let failures = names
                .zip(set_topics.into_iter().chain(set_groups))
                .filter_map(|((kind, name), result)| {
                    Some(format!(
                        "{kind} {}: {}",
                        name.escape_debug(),
                        result.err()?.describe_at(addr)
                    ))
                });
            Ok(Vec::from_iter(failures))
        })
        .await?;
    let (brokers, failures): (Vec<_>, Vec<_>) = done.into_iter().unzip();
    let failures = failures.concat();
    let requests = brokers.len() * (topics.len() + groups.len());
    let mut brokers = Vec::from_iter(brokers.into_iter().map(str::to_owned));
    if let Some(catalog) = catalog {
        Applied { brokers, missing } =
            confirm(cx, catalog, Subject::Kinds(&[Kind::Topic, Kind::Group])).await;
    }
    let json = json!({ "topics": topics.len(), "groups": groups.len(), "brokers": brokers, "failed": failures.len() });
    let (at, all) = (
        brokers.join(", "),
        format!("topics: {}, groups: {}", topics.len(), groups.len()),
    );
    let line = match failures.len() {
        0 => format!("imported at {at}; {all}"),
        count if count == requests => {
            format!("nothing was imported at {at}; {all}, refusals: {count}")
        }
        count => format!("imported only in part at {at}; {all}, refusals: {count}"),
    };
    missing.extend(failures.into_iter().take(TOLD));
    Ok(Report::new(json)
        .line(line)
        .with_warnings(warnings)
        .missing(missing))
}

//! Creates, changes and deletes consumer groups. With a catalog, an update goes to the proposer. Otherwise it goes to
//! the master of each set in the target.

use clap::Args;
use minimq_client::Error;
use minimq_protocol::body::{Attributes, RetryPolicy, SubscriptionGroupConfig, attribute_changes};
use minimq_protocol::name;
use serde_json::Value;

use super::catalog::applied::{ApplyOutcome, ChangedEntries, wait_until_applied};
use super::risks::warn_of_group_risks;
use super::spreading::Copies;
use super::topics::{TopicDeleted, delete_in_cluster};
use crate::connection::context::Context;
use crate::connection::target::Target;
use crate::failure::Failure;
use crate::options::values::{WrongValue, integer};
use crate::queries::body_text::json_of;
use crate::queries::by_name::find;

/// A change of a group, which is also the options of `updateSubGroup`.
#[derive(Args, Clone, Default)]
pub struct GroupUpdate<'u> {
    #[arg(skip)]
    pub name: &'u str,
    #[arg(skip)]
    pub consume_timeout_minute: Option<i32>,
    /// Allows the group to consume [default: true]
    #[arg(short = 's', long = "consumeEnable")]
    pub consume_enable: Option<bool>,
    /// Stored for compatibility; has no effect [default: true]
    #[arg(short = 'm', long = "consumeFromMinEnable")]
    pub consume_from_min_enable: Option<bool>,
    /// Allows broadcast mode [default: true]
    #[arg(short = 'd', long = "consumeBroadcastEnable")]
    pub consume_broadcast_enable: Option<bool>,
    /// Queues of the retry topic [default: 1]
    #[arg(short = 'q', long = "retryQueueNums", value_parser = integer::<i32>)]
    pub retry_queue_nums: Option<i32>,
    /// Retries before a message is a dead letter [default: 16]
    #[arg(short, long = "retryMaxTimes", value_parser = parse_retries)]
    pub retry_max_times: Option<i32>,
    /// Broker id to read from [default: 0]
    #[arg(short = 'i', long = "brokerId", value_parser = integer::<i64>)]
    pub broker_id: Option<i64>,
    /// Broker id suggested to consumers that are far behind [default: 1]
    #[arg(short, long = "whichBrokerWhenConsumeSlowly", value_parser = integer::<i64>)]
    pub which_broker_when_consume_slowly: Option<i64>,
    /// Notifies members when one joins or leaves [default: true]
    #[arg(short = 'a', long = "notifyConsumerIdsChanged")]
    pub notify_consumer_ids_changed: Option<bool>,
    /// Consumers of the 5.x SDKs get messages in order. -o json means --output json
    #[arg(short = 'o', long = "consumeMessageOrderly")]
    pub consume_message_orderly: Option<bool>,
    /// Retry delays in receive mode, as JSON
    #[arg(short = 'p', long = "groupRetryPolicy", value_parser = parse_retry_policy)]
    pub retry_policy: Option<RetryPolicy>,
    /// Attributes to set (+key=value) or remove (-key), separated by commas
    #[arg(long, value_parser = |text: &str| attribute_changes(text.trim()))]
    pub attributes: Option<Attributes>,
    /// Changes only the given settings, and keeps the others
    #[arg(long)]
    pub patch: bool,
}

pub fn parse_retries(text: &str) -> Result<i32, WrongValue> {
    match text.trim() {
        "unlimited" => Ok(SubscriptionGroupConfig::UNLIMITED_RETRIES),
        text => integer(text)
            .map_err(|_: WrongValue| WrongValue::new(text, "a whole number or unlimited")),
    }
}

pub fn parse_retry_policy(text: &str) -> Result<RetryPolicy, Failure> {
    let usage_error = |why: &dyn std::fmt::Display| {
        Failure::Usage(format!(
            "--groupRetryPolicy: {why}. Examples: \
             {{\"type\":\"CUSTOMIZED\",\"customizedRetryPolicy\":{{\"next\":[1000,5000]}}}} and \
             {{\"type\":\"EXPONENTIAL\",\
             \"exponentialRetryPolicy\":{{\"initial\":5000,\"max\":60000,\"multiplier\":2}}}}"
        ))
    };
    let given: Value = serde_json::from_str(text).map_err(|error| usage_error(&error))?;
    let policy = RetryPolicy::from_json(text.as_bytes()).map_err(|error| usage_error(&error))?;
    // The parser silently skips unknown fields and truncates fractions, so compare its result with the input.
    let understood = json_of(&policy);
    if understood != given {
        return Err(usage_error(&format!("only {understood} is understood")));
    }
    Ok(policy)
}

pub struct GroupUpdated {
    pub brokers: Vec<String>,
    /// The configuration that was sent to the last broker.
    pub last_sent: Option<SubscriptionGroupConfig>,
    pub failures: Vec<String>,
}

impl GroupUpdate<'_> {
    /// Applies all changes except those of attributes.
    pub fn applied_to(&self, mut group: SubscriptionGroupConfig) -> SubscriptionGroupConfig {
        group.consume_enable = self.consume_enable.unwrap_or(group.consume_enable);
        group.consume_from_min_enable = self
            .consume_from_min_enable
            .unwrap_or(group.consume_from_min_enable);
        group.consume_broadcast_enable = self
            .consume_broadcast_enable
            .unwrap_or(group.consume_broadcast_enable);
        group.retry_queue_nums = self.retry_queue_nums.unwrap_or(group.retry_queue_nums);
        group.retry_max_times = self.retry_max_times.unwrap_or(group.retry_max_times);
        group.broker_id = self.broker_id.unwrap_or(group.broker_id);
        group.which_broker_when_consume_slowly = self
            .which_broker_when_consume_slowly
            .unwrap_or(group.which_broker_when_consume_slowly);
        group.notify_consumer_ids_changed_enable = self
            .notify_consumer_ids_changed
            .unwrap_or(group.notify_consumer_ids_changed_enable);
        group.consume_message_orderly = self
            .consume_message_orderly
            .or(group.consume_message_orderly);
        group.consume_timeout_minute = self.consume_timeout_minute.or(group.consume_timeout_minute);
        let policy = self.retry_policy.clone();
        group.group_retry_policy = policy.or(group.group_retry_policy);
        group
    }

    pub async fn run(&self, cx: &Context, target: &Target) -> Result<GroupUpdated, Failure> {
        let Self { name, patch, .. } = *self;
        let catalog = target.catalog(cx).await?;
        let brokers = match &catalog {
            Some(catalog) => vec![catalog.proposer.clone()],
            None => target.masters(cx).await?,
        };
        let copies = &Copies::<SubscriptionGroupConfig>::read(cx, &brokers, name).await;
        // Refuse a patch if the group's settings may exist only at a master that was not reached.
        if patch && catalog.is_none() {
            copies.refuse_blind_patch(&format!("group {name}"))?;
        }
        let (done, failures) = cx
            .fan_out(&brokers, |addr| async move {
                // A patch starts from this master's copy, or else from any other. A full update starts from the
                // defaults, unless only masters outside the target have the group. Then it starts from their copy.
                let base = if patch {
                    copies.at(addr)?.or(copies.any_copy())
                } else {
                    copies.copy_outside_target.as_ref()
                };
                let mut group = self.applied_to(
                    base.cloned()
                        .unwrap_or_else(|| SubscriptionGroupConfig::new(name)),
                );
                // A request carries attribute changes, not the group's complete attributes.
                group.attributes = copies
                    .attribute_changes(addr, self.attributes.as_ref(), |group| {
                        group.attributes.as_ref()
                    })
                    .filter(|changes| !changes.is_empty());
                cx.admin.create_group(addr, &group).await?;
                warn_of_group_risks(cx, copies.at(addr).ok().flatten(), &group);
                Ok::<_, Error>(group)
            })
            .await?;
        let ApplyOutcome { brokers, failures } = match &catalog {
            Some(catalog) => wait_until_applied(cx, catalog, ChangedEntries::Group(name)).await,
            None => ApplyOutcome {
                brokers: done.iter().map(|(addr, _)| (*addr).to_owned()).collect(),
                failures,
            },
        };
        Ok(GroupUpdated {
            brokers,
            last_sent: done.last().map(|(_, group)| group.clone()),
            failures,
        })
    }
}

pub struct GroupDeleted {
    pub brokers: Vec<String>,
    /// The group's retry and dead-letter topics.
    pub topics: Vec<TopicDeleted>,
    pub warning: Option<String>,
    pub failures: Vec<String>,
}

/// Deletes a group at each master of the target. If the target is a whole cluster, also deletes the group's retry and
/// dead-letter topics.
pub async fn delete_group(
    cx: &Context,
    target: &Target,
    group: &str,
    with_offsets: bool,
) -> Result<GroupDeleted, Failure> {
    let brokers = target.masters(cx).await?;
    let lookups = cx
        .map_concurrently(&brokers, |addr| {
            find::<SubscriptionGroupConfig>(cx, addr, group)
        })
        .await;
    let is_unknown = lookups.iter().all(|answer| matches!(answer, Ok(None)));
    let warning = is_unknown.then(|| {
        format!("no broker listed a group {group}; `mqadmin group list` shows the groups")
    });
    let catalog = target.catalog(cx).await?;
    // The routes of the group's topics will be deleted at the name servers, so fail early if the name servers refuse
    // this account.
    if target.cluster.is_some() && catalog.is_none() {
        cx.admin.check_name_server_access().await?;
    }
    // Even with a catalog, each master is asked: offsets and auto-created groups are local to its broker set.
    let (done, mut failures) = cx
        .fan_out(&brokers, |addr| {
            cx.admin.delete_group(addr, group, with_offsets)
        })
        .await?;
    let mut topics = Vec::new();
    if let Some(cluster) = &target.cluster {
        for topic in [name::retry_topic(group), name::dlq_topic(group)] {
            match delete_in_cluster(cx, &topic, cluster, &brokers, catalog.as_ref()).await {
                Ok(mut deleted) => {
                    failures.append(&mut deleted.failures);
                    topics.push(deleted);
                }
                Err(failure) => failures.push(format!("topic {topic}: {}", failure.describe())),
            }
        }
    }
    if let Some(catalog) = &catalog {
        failures.extend(
            wait_until_applied(cx, catalog, ChangedEntries::Group(group))
                .await
                .failures,
        );
        failures.dedup();
        if with_offsets {
            // A set without a master keeps the group's offsets. This call records such sets as unreached, so that the
            // command reports them.
            target.masters(cx).await?;
        }
    }
    Ok(GroupDeleted {
        brokers: done.iter().map(|(addr, _)| (*addr).to_owned()).collect(),
        topics,
        warning,
        failures,
    })
}

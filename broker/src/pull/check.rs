//! Whether a group may pull from a queue now, and which messages it gets.

use std::net::SocketAddr;
use std::sync::Arc;

use minimq_protocol::body::{MessageModel, SubscriptionGroupConfig};
use minimq_protocol::code::response;
use minimq_protocol::header::{FOR_GROUP, PullMessageRequest};
use minimq_protocol::subscription::{TYPE_SQL92, is_tag_type};
use minimq_protocol::sys_flag::pull as pull_flag;
use minimq_protocol::{Command, name, perm};

use crate::broker::Broker;
use crate::client_registry::{PullFilter, filter_of, property_filter_off};
use crate::config::BrokerConfig;
use crate::request::Refusal;
use crate::stats::GetCache;

use super::plan::Plan;

const FAQ: &str = "\nSee http://rocketmq.apache.org/docs/faq/ for further details.";

/// Checks a request and plans its read.
pub(super) fn checked<'c>(
    broker: &Arc<Broker>,
    gets: &mut GetCache,
    peer: SocketAddr,
    command: &'c Command,
    config: &BrokerConfig,
) -> Result<(Plan, PullMessageRequest<'c>), Refusal> {
    let header: PullMessageRequest<'c> = command.header()?;
    let (group, topic) = (header.consumer_group, header.topic);
    let settings = permitted(broker, config, (group, topic, header.queue_id), peer)?;
    let max_count = usize::try_from(header.max_msg_nums).map_err(|_| {
        Refusal::error(format!(
            "maxMsgNums is {}, it must not be negative",
            header.max_msg_nums
        ))
    })?;
    let brought = pull_flag::has(header.sys_flag, pull_flag::SUBSCRIPTION);
    let filter = if brought {
        let class_filter = pull_flag::has(header.sys_flag, pull_flag::CLASS_FILTER);
        filter_for(
            header.subscription.unwrap_or_default(),
            header.expression_type,
            class_filter,
            config,
        )?
    } else {
        filter_of_group(
            broker,
            config,
            (group, topic),
            header.sub_version,
            &settings,
        )?
    };
    let plan = Plan {
        group: group.into(),
        for_group: (group == name::FILTERSRV_CONSUMER_GROUP)
            .then(|| command.ext.get(FOR_GROUP).map(Into::into))
            .flatten(),
        connection: 0,
        topic: topic.into(),
        queue_id: header.queue_id,
        offset: header.queue_offset,
        max_count: max_count.max(1),
        max_bytes: header
            .max_msg_bytes
            .and_then(|n| usize::try_from(n).ok())
            .unwrap_or(usize::MAX),
        filter,
        sub_version: (!brought).then_some(header.sub_version),
        figures: gets.items(
            &broker.stats,
            group,
            topic,
            header.queue_id,
            config.broker.enable_detail_stat,
        ),
        suggested: suggested(&settings),
    };
    Ok((plan, header))
}

/// Whether the group may pull from this queue of the topic now; its settings if so.
pub(crate) fn permitted(
    broker: &Arc<Broker>,
    config: &BrokerConfig,
    (group, topic, queue_id): (&str, &str, i32),
    peer: SocketAddr,
) -> Result<Arc<SubscriptionGroupConfig>, Refusal> {
    let forbidden = |remark: String| Refusal::new(response::NO_PERMISSION, remark);
    if !perm::is_readable(config.broker.broker_permission) {
        return Err(forbidden(format!(
            "the broker[{}] pulling message is forbidden",
            broker.identity.store_host.ip()
        )));
    }
    broker.journal.refuse_with_gap()?;
    let settings = broker.group_or_create(group).ok_or_else(|| {
        let missing = format!("subscription group [{group}] does not exist, {FAQ}");
        broker.no_group(group, missing)
    })?;
    if !settings.consume_enable {
        return Err(forbidden(format!(
            "subscription group no permission, {group}"
        )));
    }
    let known = broker.topics.get(topic).ok_or_else(|| {
        Refusal::new(
            response::TOPIC_NOT_EXIST,
            format!("topic[{topic}] not exist, apply first please! {FAQ}"),
        )
    })?;
    if !perm::is_readable(known.perm) {
        return Err(forbidden(format!(
            "the topic[{topic}] pulling message is forbidden"
        )));
    }
    if queue_id < 0 || queue_id >= known.read_queue_nums {
        return Err(Refusal::error(format!(
            "queueId[{queue_id}] is illegal, topic:[{topic}] topicConfig.readQueueNums:[{}] consumer:[{peer}]",
            known.read_queue_nums
        )));
    }
    Ok(settings)
}

fn suggested(settings: &SubscriptionGroupConfig) -> (i64, i64) {
    (
        settings.broker_id,
        settings.which_broker_when_consume_slowly,
    )
}

/// Filters by properties can be switched off.
fn allowed(expression_type: &str, config: &BrokerConfig) -> Result<(), Refusal> {
    if is_tag_type(Some(expression_type)) || config.broker.enable_property_filter {
        Ok(())
    } else {
        Err(property_filter_off(expression_type))
    }
}

/// The filter that a request brings along.
pub(crate) fn filter_for(
    text: &str,
    expression_type: Option<&str>,
    class_filter: bool,
    config: &BrokerConfig,
) -> Result<Arc<PullFilter>, Refusal> {
    allowed(expression_type.unwrap_or_default(), config)?;
    filter_of(text, expression_type, class_filter)
        .map(Arc::new)
        .map_err(|why| {
            let remark = format!("parse the consumer's subscription failed: {why}");
            Refusal::new(response::SUBSCRIPTION_PARSE_FAILED, remark)
        })
}

/// The filter that the group's heartbeats named.
fn filter_of_group(
    broker: &Broker,
    config: &BrokerConfig,
    (group, topic): (&str, &str),
    sub_version: i64,
    settings: &SubscriptionGroupConfig,
) -> Result<Arc<PullFilter>, Refusal> {
    let missing = |what: &str| {
        Refusal::new(
            response::SUBSCRIPTION_NOT_EXIST,
            format!("the consumer's {what} not exist{FAQ}"),
        )
    };
    let found = broker.clients.subscription(group, topic);
    let (model, subscription) = found.ok_or_else(|| missing("group info"))?;
    if !settings.consume_broadcast_enable && model == Some(MessageModel::Broadcasting) {
        return Err(Refusal::new(
            response::NO_PERMISSION,
            format!("the consumer group[{group}] can not consume by broadcast way"),
        ));
    }
    let subscription = subscription.ok_or_else(|| missing("subscription"))?;
    if subscription.data.sub_version < sub_version {
        return Err(Refusal::new(
            response::SUBSCRIPTION_NOT_LATEST,
            "the consumer's subscription not latest",
        ));
    }
    allowed(&subscription.data.expression_type, config)?;
    subscription.filter.clone().ok_or_else(|| {
        let why = subscription.compile().err().unwrap_or_default();
        Refusal::new(
            response::FILTER_DATA_NOT_EXIST,
            format!(
                "The broker's consumer filter data is not exist!Your expression may be wrong! {why}"
            ),
        )
    })
}

impl Plan {
    /// Checks a held pull again, because the broker, the topic, the group or its subscription may have changed.
    pub(super) fn check_again(
        &mut self,
        broker: &Arc<Broker>,
        peer: SocketAddr,
    ) -> Result<(), Refusal> {
        let config = broker.config.get();
        let (group, topic) = (&*self.group, &*self.topic);
        let settings = permitted(broker, &config, (group, topic, self.queue_id), peer)?;
        match self.sub_version {
            Some(version) => {
                self.filter = filter_of_group(broker, &config, (group, topic), version, &settings)?;
            }
            None if matches!(*self.filter, PullFilter::Sql(_)) => allowed(TYPE_SQL92, &config)?,
            None => {}
        }
        self.suggested = suggested(&settings);
        Ok(())
    }
}

//! The requests about queues that a proxy makes for clients of Amazon's SQS. A change arrives as the JSON that the
//! client has signed.

use std::sync::Arc;

use minimq_common::acl::{AccessLevel, Rights};
use minimq_common::sqs::{ChangeKind, QueueChange, QueueName, QueueSettings};
use minimq_protocol::Command;
use minimq_protocol::body::{Attributes, TopicConfig};
use minimq_protocol::catalog::setting::Kind;
use minimq_protocol::code::response;
use minimq_protocol::header::{DescribeSqsQueueRequest, ListSqsQueuesRequest};
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::report::sqs::{SqsQueueDescription, SqsQueueNames};
use minimq_protocol::settings::attributes::Owner;

use super::context::{Handled, PendingResponse, Removal, success};
use super::sdk::DEFAULT_QUEUES;
use super::settings::SettingChange;
use crate::base::Refusal;
use crate::catalog::{Requester, Spread};
use crate::metadata::{change_attributes, changes_retention};
use crate::services::Broker;
use crate::state::system_topics;

pub(super) fn describe(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: DescribeSqsQueueRequest<'_> = request.header()?;
    broker.metadata.check_topic_length(header.topic)?;
    let topic = existing_topic(broker, header.topic)?;
    let mut description = SqsQueueDescription {
        attributes: topic.attributes.clone(),
        retention_hours: (broker.log.tables())
            .effective_retention_hours(&broker.config.get(), header.topic),
        ..Default::default()
    };
    if header.counts_backlog {
        description.backlog = broker.receives.backlog(header.topic, header.topic)?;
    }
    if header.counts_timed {
        description.timed = broker.waiting.estimate_timed(header.topic)?;
    }
    Ok(success(request).with_body(description.to_wire()))
}

pub(super) fn list(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    broker.log.refuse_on_slave()?;
    let header: ListSqsQueuesRequest<'_> = request.header()?;
    let prefix = header.prefix.unwrap_or_default();
    // Only the suffix of a FIFO queue differs from its topic's name.
    let stem = prefix.split('.').next().unwrap_or_default();
    let mut topics = broker
        .topics
        .names_where(|topic| topic.topic_name.starts_with(stem));
    let is_ordinary = ordinary_topics(broker);
    topics.retain(|name| {
        is_ordinary(name)
            && assigned_topic(broker, name).is_some()
            && rights.may_list([AccessLevel::Use.on_topic(name)])
    });
    let mut names: Vec<_> = topics
        .iter()
        .filter_map(|topic| Some(QueueName::of_topic(topic)?.to_string()))
        .filter(|name| name.starts_with(prefix) && Some(name.as_str()) > header.after)
        .collect();
    names.sort_unstable();
    names.truncate(usize::try_from(header.max).unwrap_or(0));
    Ok(success(request).with_body(SqsQueueNames { names }.to_wire()))
}

pub(super) fn create(
    broker: &Arc<Broker>,
    request: &Command,
    rights: &Rights,
) -> Result<PendingResponse, Refusal> {
    let QueueChange { queue, edits } = parse(ChangeKind::Create, request)?;
    let name = queue.topic();
    // Whoever may use a queue may also hear that it exists.
    if !rights.allows([AccessLevel::Use.on_topic(name)]) {
        rights.require([AccessLevel::Create.on_topic(name)])?;
    }
    broker.log.refuse_on_slave()?;
    if !ordinary_topics(broker)(name) {
        let remark = format!("the name {queue} is reserved for the broker: choose another one");
        return Err(Refusal::new(response::ILLEGAL_OPERATION, remark));
    }
    let defaults = TopicConfig {
        read_queue_nums: DEFAULT_QUEUES,
        write_queue_nums: DEFAULT_QUEUES,
        ..TopicConfig::new(name)
    };
    let topic = with_checked_edits(broker, &defaults, &edits)?;
    let creator = Creator {
        rights: rights.clone(),
        topic: name.to_owned(),
        is_like_first_use: broker.config.get().broker.auto_create_topic_enable
            && !changes_retention(&edits)
            && QueueSettings::of(&edited(&defaults, &edits)?.attributes)
                .redrive
                .is_none(),
    };
    let answer = success(request);
    if broker.catalog.is_enabled() {
        // Each set deduplicates alone.
        let spread = if queue.is_fifo() {
            Spread::OneSet
        } else {
            Spread::AllSets
        };
        let broker = broker.clone();
        return Ok(PendingResponse::deferred(request, async move {
            let (existing, change) = broker
                .catalog
                .create_topic(&topic, spread, &creator)
                .await?;
            if let Some(attributes) = existing {
                let attributes = Some(attributes);
                refuse_other_settings(
                    &broker,
                    &TopicConfig {
                        attributes,
                        ..defaults
                    },
                    &edits,
                )?;
            }
            Ok(PendingResponse::after(change, answer).and_groups_discovered())
        }));
    }
    if let Some(existing) = broker.topics.get(name) {
        refuse_other_settings(broker, &existing, &edits)?;
        // Another request may just have created it.
        let awaits_registration = true;
        return Ok(PendingResponse::from(answer).and_registered(awaits_registration));
    }
    creator.recheck_access()?;
    let (topics, sets) = (vec![topic], None);
    SettingChange::Topics { topics, sets }.write(broker, request, rights)
}

pub(super) fn alter(
    broker: &Arc<Broker>,
    request: &Command,
    rights: &Rights,
) -> Result<PendingResponse, Refusal> {
    let QueueChange { queue, edits } = parse(ChangeKind::Alter, request)?;
    let topic = existing_topic(broker, queue.topic())?;
    SettingChange::Topics {
        topics: vec![with_checked_edits(broker, &topic, &edits)?],
        // In the catalog, a change that names no set leaves all placements as they are.
        sets: broker.catalog.is_enabled().then(Vec::new),
    }
    .write(broker, request, rights)
}

pub(super) fn purge(broker: &Arc<Broker>, request: &Command) -> Result<PendingResponse, Refusal> {
    let topic = parse(ChangeKind::Purge, request)?.queue.topic().to_owned();
    existing_topic(broker, &topic)?;
    // The timers go first. One that is delivered meanwhile is then purged with the topic.
    broker.waiting.recall_all(&topic)?;
    let (change, _) = broker.retention.purge(&topic, None)?;
    Ok(PendingResponse::after(change, success(request))
        .and_recorded_in_archive(Removal::Purge { topic }))
}

pub(super) fn delete(
    broker: &Arc<Broker>,
    request: &Command,
    rights: &Rights,
) -> Result<PendingResponse, Refusal> {
    let topic = parse(ChangeKind::Delete, request)?.queue.topic().to_owned();
    existing_topic(broker, &topic)?;
    // Without a catalog, only an administrator's request to each name server removes the route.
    if !broker.catalog.is_enabled() {
        let remark = format!(
            "DeleteQueue needs a catalog: run `mqadmin cluster init` once, or use `mqadmin topic delete '{topic}'`"
        );
        return Err(Refusal::new(response::ILLEGAL_OPERATION, remark));
    }
    let at_all_sets = true;
    SettingChange::DeleteTopic { topic, at_all_sets }.write(broker, request, rights)
}

/// The client that asks for a new queue.
struct Creator {
    rights: Rights,
    topic: String,
    /// Whether a send or receive could create the topic too. Its retention, and where its messages may be moved to, are
    /// not for such a client to choose.
    is_like_first_use: bool,
}

impl Requester for Creator {
    fn rights(&self) -> &Rights {
        &self.rights
    }

    fn recheck_access(&self) -> Result<(), Refusal> {
        if self.is_like_first_use && self.rights.allows([AccessLevel::Use.on_topic(&self.topic)]) {
            return Ok(());
        }
        Ok(self
            .rights
            .require([AccessLevel::Create.on_topic(&self.topic)])?)
    }
}

fn parse(kind: ChangeKind, request: &Command) -> Result<QueueChange, Refusal> {
    QueueChange::parse(kind, &request.body)
        .map_err(|error| Refusal::new(response::INVALID_PARAMETER, error.message))
}

/// A test of whether a name is free for users, and not that of a topic which the broker itself keeps.
fn ordinary_topics(broker: &Broker) -> impl Fn(&str) -> bool {
    let system = system_topics(&broker.config.get());
    move |name| {
        broker.metadata.check_name(name).is_ok()
            && system.iter().all(|topic| topic.topic_name != name)
    }
}

/// `None` also for a topic that has left this set, and is kept only for its stored messages.
fn assigned_topic(broker: &Broker, name: &str) -> Option<Arc<TopicConfig>> {
    broker
        .topics
        .get(name)
        .filter(|topic| !broker.log.catch_up.is_unassigned(topic))
}

/// Only a master answers, because a slave's table may be out of date.
fn existing_topic(broker: &Broker, name: &str) -> Result<Arc<TopicConfig>, Refusal> {
    broker.log.refuse_on_slave()?;
    assigned_topic(broker, name)
        .filter(|_| ordinary_topics(broker)(name))
        .ok_or_else(|| Refusal::no_topic(name))
}

fn effective_edits(topic: &TopicConfig, edits: &Attributes) -> Attributes {
    Owner::Topic
        .without_redundant_removals(Some(edits), &topic.attributes.clone().unwrap_or_default())
}

fn edited(topic: &TopicConfig, edits: &Attributes) -> Result<TopicConfig, Refusal> {
    let mut after = topic.clone();
    change_attributes(&mut after, &effective_edits(topic, edits))?;
    Ok(after)
}

/// The topic as a request for a change has it: with edits in place of attributes. Refuses a retention that this broker
/// cannot keep, and a new dead-letter queue that does not exist.
fn with_checked_edits(
    broker: &Broker,
    topic: &TopicConfig,
    edits: &Attributes,
) -> Result<TopicConfig, Refusal> {
    let wrong = |remark| Refusal::new(response::INVALID_PARAMETER, remark);
    let after = edited(topic, edits)?;
    (broker
        .metadata
        .check_reserve_time(&broker.config.get(), &after))
    .map_err(|why| wrong(format!("MessageRetentionPeriod cannot be kept: {why}")))?;
    let [old, new] = [topic, &after].map(|topic| QueueSettings::of(&topic.attributes).redrive);
    if let Some(redrive) = new.filter(|new| Some(new) != old.as_ref())
        && !broker.topics.contains(&redrive.topic)
        && !broker
            .log
            .tables()
            .catalog
            .contains(Kind::Topic, &redrive.topic)
    {
        return Err(wrong(
            "the dead-letter queue of RedrivePolicy does not exist: create it first".to_owned(),
        ));
    }
    Ok(TopicConfig {
        attributes: Some(effective_edits(topic, edits)),
        ..topic.clone()
    })
}

/// As at Amazon, only the attributes that the request gives are compared.
fn refuse_other_settings(
    broker: &Broker,
    existing: &TopicConfig,
    edits: &Attributes,
) -> Result<(), Refusal> {
    let settings = |topic: &TopicConfig| {
        let hours = broker
            .log
            .tables()
            .configured_retention_hours(&broker.config.get(), topic);
        (QueueSettings::of(&topic.attributes), hours)
    };
    if settings(existing) == settings(&edited(existing, edits)?) {
        return Ok(());
    }
    let remark =
        "a queue of this name exists with other attributes: change them with SetQueueAttributes";
    Err(Refusal::new(response::ILLEGAL_OPERATION, remark).with_kind(RefusalKind::QueueExists))
}

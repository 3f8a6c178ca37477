//! Checks a send request and plans the messages that are stored for it. All of this happens before the append lock is
//! taken (`SendMessageProcessor` of RocketMQ 4.9.8).
//!
//! Waiting messages are redirected to system topics, with their destination in `REAL_TOPIC` and `REAL_QID`.

use std::borrow::Cow;
use std::collections::HashSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use minimq_protocol::body::{TopicConfig, TopicFilterType};
use minimq_protocol::code::response;
use minimq_protocol::header::{BORN_TIMES_FIELD, SendMessageRequest};
use minimq_protocol::message::batch;
use minimq_protocol::message::dedup::{DEDUP_MARK, SentId};
use minimq_protocol::message::properties::{
    MAX_PROPERTIES_LEN, Properties, PropertiesBuf, name as property,
};
use minimq_protocol::message::sys_flag::message as message_flag;
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::{name, perm};
use minimq_store::AppendMessage;

use super::properties::rewrite;
use super::{Sends, topic_rules};
use crate::base::Refusal;
use crate::config::BrokerConfig;
use crate::dedup::{self, Rule};
use crate::log::records::{
    delay_target, illegal_message, room_for_properties, room_in_file, shrink_to_fit,
};
use crate::metadata::Wanted;
use crate::waiting::{refuse_timer, validated_due_ms};

/// The first client version whose `maxReconsumeTimes` header is honoured (V3_4_9).
pub(crate) const RECONSUME_LIMIT_VERSION: i32 = 121;
/// A batch's *shared properties* are those in the request's header, which are stored with each of its messages. This
/// many bytes of them are exempt from the size limit, because client libraries add some properties automatically.
const EXEMPT_SHARED_BYTES: usize = 128;

pub(crate) struct SendMessage<'c> {
    pub(crate) header: SendMessageRequest<'c>,
    pub(crate) body: &'c [u8],
    /// The client's version.
    pub(crate) version: i32,
    /// The address of the gRPC client, if a proxy has forwarded the send.
    pub(crate) sdk_peer: Option<SocketAddr>,
    /// The text of [`BORN_TIMES_FIELD`].
    pub(crate) born_times: Option<&'c str>,
}

/// A validated send, ready to be appended.
#[derive(Debug)]
pub(crate) struct Plan<'c> {
    born_host: SocketAddr,
    /// For each message of a batch. Empty if all have the born time of the header.
    born_times: Vec<i64>,
    pub(crate) header: SendMessageRequest<'c>,
    pub(crate) body: &'c [u8],
    /// The topic to store under. A system topic for a delayed, timed or half message.
    pub(crate) topic: Cow<'c, str>,
    pub(crate) queue_id: i32,
    pub(crate) sys_flag: i32,
    /// The range of the rewritten properties in `scratch`, a buffer that the sends of one read share.
    pub(crate) properties: Range<usize>,
    /// If deduplication adds properties to the messages of a batch: for each message, the range in `scratch` that
    /// takes the place of `properties`. Otherwise empty.
    properties_by_message: Vec<Range<usize>>,
    /// The queue id that the sender is told. For a waiting message it is that of the destination, unlike `queue_id`.
    pub(crate) answered_queue_id: i32,
    /// Whether the message has a sharding key, and so is consumed in order.
    pub(crate) ordered: bool,
    pub(crate) expects_reply: bool,
    pub(crate) due_ms: Option<i64>,
    /// The number of messages in the send.
    pub(crate) count: usize,
    pub(crate) created_topic: bool,
    /// The message was sent to a retry topic, but becomes a dead letter because it has no attempts left, or no room for
    /// the properties of a retry.
    pub(crate) is_dead_letter: bool,
    /// `None` if no message of the send is deduplicated.
    pub(crate) dedup_rule: Option<Rule>,
}

impl Plan<'_> {
    /// The `DEDUP_ID` of a message of this send. An own id turns deduplication on. Retries and dead letters are never
    /// repeats, so their ids are passed over.
    fn accept_dedup_id<'s>(&mut self, sent: Properties<'s>) -> Option<SentId<'s>> {
        let id = SentId::of(sent)?;
        let mut prefixes = [name::RETRY_PREFIX, name::DLQ_PREFIX].into_iter();
        if prefixes.any(|prefix| self.header.topic.starts_with(prefix)) {
            return None;
        }
        if id.is_own() {
            self.dedup_rule.get_or_insert(Rule::OwnIds);
        }
        Some(id)
    }
}

/// Plans the sends of one socket read.
pub(crate) struct Planner<'p> {
    pub(super) sends: &'p Sends,
    pub(super) config: &'p BrokerConfig,
    pub(super) peer: std::net::SocketAddr,
    pub(crate) now_ms: i64,
    /// Caches the last topic that passed validation, since the next send is likely to use it too.
    pub(super) last_topic: Option<Arc<TopicConfig>>,
    /// That topic's rule.
    pub(super) dedup_rule: Rule,
    /// Whether the topic of the current send was just auto-created, by this task or another.
    pub(super) created_topic: bool,
}

impl Planner<'_> {
    /// Writes the properties of the planned messages to `scratch`.
    pub(crate) fn plan<'c>(
        &mut self,
        request: SendMessage<'c>,
        scratch: &mut Vec<u8>,
    ) -> Result<Plan<'c>, Refusal> {
        self.check_master()?;
        let SendMessage {
            header,
            body,
            version,
            sdk_peer,
            born_times,
        } = request;
        if sdk_peer.is_some() || self.config.check_message_type {
            self.check_topic_rules(&header, body, sdk_peer.is_some())?;
        }
        let (topic, queue_id) = self.target(&header)?;
        let multi_tag = match topic.topic_filter_type {
            TopicFilterType::MultiTag => message_flag::MULTI_TAGS,
            TopicFilterType::SingleTag => 0,
        };
        let plan = Plan {
            born_host: sdk_peer.unwrap_or(self.peer),
            born_times: Vec::new(),
            body,
            topic: Cow::Borrowed(header.topic),
            queue_id,
            sys_flag: header.sys_flag | multi_tag,
            properties: 0..0,
            answered_queue_id: queue_id,
            ordered: false,
            expects_reply: false,
            due_ms: None,
            count: 1,
            is_dead_letter: false,
            properties_by_message: Vec::new(),
            dedup_rule: Some(self.dedup_rule).filter(|rule| *rule != Rule::OwnIds),
            created_topic: std::mem::take(&mut self.created_topic),
            header,
        };
        let mut plan = if plan.header.batch {
            self.plan_batch(plan, sdk_peer.is_some(), scratch)?
        } else {
            self.plan_single(plan, version, scratch)?
        };
        if let Some(text) = born_times.filter(|_| plan.header.batch) {
            plan.born_times = parse_born_times(text, plan.count)?;
        }
        // A single message to a retry topic is a consumer's retry. If it is too large, it is not refused, but becomes a
        // dead letter with fewer properties.
        match name::group_of_retry_topic(plan.header.topic).filter(|_| !plan.header.batch) {
            Some(group) => self.dead_letter_if_oversized(&mut plan, group, scratch)?,
            None => self.check_dead_letter_fits(&plan)?,
        }
        Ok(plan)
    }

    /// Refuses a message whose dead letter would not fit into a log file. A dead letter is larger than its message.
    fn check_dead_letter_fits(&self, plan: &Plan<'_>) -> Result<(), Refusal> {
        // A dead letter gains the property `RETRY_TOPIC`: name, value and two separators.
        let added_len = property::RETRY_TOPIC.len() + plan.header.topic.len() + 2;
        if plan.properties.len() + added_len <= room_in_file(&self.sends.store, plan.body) {
            return Ok(());
        }
        let remark = format!(
            "{} (the message and its dead letter must each fit into a log file of {} bytes: see \
             mappedFileSizeCommitLog)",
            illegal_message(self.config).remark,
            self.sends.store.log().file_size()
        );
        Err(Refusal::new(response::MESSAGE_ILLEGAL, remark))
    }

    fn dead_letter_if_oversized(
        &self,
        plan: &mut Plan<'_>,
        group: &str,
        scratch: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let room = room_for_properties(&self.sends.store, plan.body);
        if plan.properties.len() <= room {
            return Ok(());
        }
        let sent_properties = plan.header.properties.unwrap_or_default().as_bytes();
        // A dead letter is not a half message, so remove the flag `TRAN_MSG`, which a message keeps after its commit.
        let stored_range = rewrite(sent_properties, &[(property::TRAN_MSG, "")], scratch)?.text;
        let shrunk = shrink_to_fit(Properties::from_bytes(&scratch[stored_range]), |len| {
            len <= room
        });
        if shrunk.as_str().len() > MAX_PROPERTIES_LEN {
            return Err(illegal_message(self.config));
        }
        tracing::warn!(
            group,
            "a message has no room for the properties of a retry: it becomes a dead letter"
        );
        plan.properties = rewrite(shrunk.as_str().as_bytes(), &[], scratch)?.text;
        plan.due_ms = None;
        self.make_dead_letter(plan, group)
    }

    fn check_topic_rules(
        &self,
        header: &SendMessageRequest<'_>,
        body: &[u8],
        is_from_grpc: bool,
    ) -> Result<(), Refusal> {
        if is_from_grpc {
            let limit = usize::try_from(self.config.store.max_message_size).unwrap_or(0);
            topic_rules::check_bodies(header.batch, body, limit)?;
        }
        let Some(topic) = self.sends.topics.get(header.topic) else {
            return Ok(());
        };
        if is_from_grpc {
            topic_rules::check_queue(&topic, header.queue_id)?;
        }
        match topic.message_type() {
            Some(required) => topic_rules::check_type(required, header, body),
            None => Ok(()),
        }
    }

    /// Validates and returns the destination topic and queue, for every kind of send.
    pub(crate) fn target(
        &mut self,
        header: &SendMessageRequest<'_>,
    ) -> Result<(&TopicConfig, i32), Refusal> {
        self.check_start_time_reached()?;
        let topic = match self.last_topic.take() {
            Some(last) if last.topic_name == header.topic => last,
            _ => self.resolve_topic(header)?,
        };
        let topic = &**self.last_topic.insert(topic);
        let queues = topic.write_queue_nums.max(topic.read_queue_nums);
        if header.queue_id >= queues {
            return Err(Refusal::error(format!(
                "request queueId[{}] is illegal, {} Producer: {}",
                header.queue_id,
                topic_text(topic),
                self.peer
            )));
        }
        // A negative queue id lets the broker choose.
        let queue_id = match header.queue_id {
            given @ 0.. => given,
            _ if topic.write_queue_nums > 0 => self.sends.metadata.random_queue(topic),
            _ => {
                let remark = format!(
                    "the topic[{}] has no write queue to choose from",
                    topic.topic_name
                );
                return Err(Refusal::error(remark));
            }
        };
        Ok((topic, queue_id))
    }

    /// A slave refuses every send as `NotMaster`, even an invalid send.
    pub(crate) fn check_master(&self) -> Result<(), Refusal> {
        if self.config.is_slave() {
            return Err(Refusal::unavailable(
                RefusalKind::NotMaster,
                "This broker is a slave (brokerRole): its master takes the messages",
            ));
        }
        Ok(())
    }

    fn check_start_time_reached(&self) -> Result<(), Refusal> {
        let accepts_from_ms = self.config.broker.start_accept_send_request_time_stamp;
        if self.now_ms < accepts_from_ms {
            return Err(Refusal::error(format!(
                "broker unable to service, until {}",
                local_time(accepts_from_ms)
            )));
        }
        Ok(())
    }

    /// Looks up or auto-creates the send's topic, and checks that it accepts sends. Also sets `dedup_rule` and
    /// `created_topic`.
    fn resolve_topic(
        &mut self,
        header: &SendMessageRequest<'_>,
    ) -> Result<Arc<TopicConfig>, Refusal> {
        let known = self.sends.topics.get(header.topic);
        self.dedup_rule = known.as_deref().map(Rule::of).unwrap_or_default();
        // An existing topic has a valid name.
        if known.is_none() {
            name::validate_topic(header.topic)
                .map_err(|error| Refusal::error(error.to_string()))?;
        }
        // The catalog can refuse sends to a paused topic, or to a set that is being taken out of service.
        if self.sends.log.tables().catalog.may_refuse_sends() {
            let creates_topic = known.is_none();
            self.sends.check_scaling(header.topic, creates_topic)?;
        }
        // As in RocketMQ, a read-only broker refuses only sends to ordered topics.
        if !perm::is_writable(self.config.broker.broker_permission)
            && known.as_ref().is_some_and(|t| t.order)
        {
            return Err(self.broker_forbidden("message"));
        }
        if name::is_send_forbidden(header.topic) {
            return Err(Refusal::new(
                response::NO_PERMISSION,
                name::send_forbidden_remark(header.topic),
            ));
        }
        match known {
            // As in RocketMQ, a topic's permission normally affects only routes. But in a cluster with a catalog,
            // permission 0 means that the topic was closed or moved to other brokers. Nobody would read the message, so
            // refuse it.
            Some(topic) if topic.perm == 0 && self.sends.log.catch_up.has_catalog() => {
                Err(Refusal::unavailable(
                    RefusalKind::StaleRoute,
                    format!(
                        "Topic {} is closed at this set: see `mqadmin cluster status`",
                        header.topic
                    ),
                ))
            }
            Some(topic) => Ok(topic),
            None => {
                // Check for a full disk first, because the new topic's journal record would use up the space reserved
                // for metadata.
                self.sends.log.check_accepts_messages()?;
                self.created_topic = true;
                self.sends.metadata.topic_for_send(Wanted {
                    topic: header.topic,
                    default_topic: header.default_topic,
                    queues: header.default_topic_queue_nums,
                    unit_mode: header.unit_mode,
                })
            }
        }
    }

    fn broker_forbidden(&self, what: &str) -> Refusal {
        let host = self.sends.identity.store_host.ip();
        Refusal::new(
            response::NO_PERMISSION,
            format!("the broker[{host}] sending {what} is forbidden"),
        )
    }

    fn plan_single<'c>(
        &self,
        mut plan: Plan<'c>,
        version: i32,
        scratch: &mut Vec<u8>,
    ) -> Result<Plan<'c>, Refusal> {
        if let Some(group) = name::group_of_retry_topic(plan.header.topic) {
            self.dead_letter_if_exhausted(&mut plan, group, version)?;
        }
        let cluster = (property::CLUSTER, self.sends.identity.cluster.as_str());
        let mut sent_properties = plan.header.properties.unwrap_or_default().as_bytes();
        let mut rewritten = rewrite(sent_properties, &[cluster], scratch)?;
        // Brokers add `CLUSTER`, so a message that already had it was consumed and is now being sent again. A consumer
        // may do that twice on purpose, for example to postpone a message twice. So turn deduplication off, unless a
        // property distinguishes a deliberate second send from a retried request.
        if rewritten.has_replaced {
            plan.dedup_rule.take_if(|_| {
                !dedup::can_deduplicate_resent(Properties::from_bytes(sent_properties))
            });
        }
        let mut with_mark = Vec::new();
        if rewritten.has_dedup_id
            && let Some(id) = plan.accept_dedup_id(Properties::from_bytes(sent_properties))
        {
            rewrite(sent_properties, &[(DEDUP_MARK, &id.mark())], &mut with_mark)?;
            sent_properties = &with_mark;
            scratch.truncate(rewritten.text.start);
            rewritten.text = rewrite(sent_properties, &[cluster], scratch)?.text;
        }
        let mut without_priority = Vec::new();
        // Priority selects the queue, except in retry and dead-letter topics, where it is only kept as a property.
        if let Some(priority) = rewritten.priority
            && ![name::RETRY_PREFIX, name::DLQ_PREFIX]
                .iter()
                .any(|prefix| plan.topic.starts_with(prefix))
        {
            if rewritten.is_half
                || rewritten.delay_level > 0
                || rewritten.is_timed
                || rewritten.ordered
            {
                // As in RocketMQ, a transactional, delayed, timed or ordered message loses its priority.
                rewrite(
                    sent_properties,
                    &[(property::PRIORITY, "")],
                    &mut without_priority,
                )?;
                sent_properties = &without_priority;
                rewritten.text = rewrite(sent_properties, &[cluster], scratch)?.text;
            } else if let Some(topic) = &self.last_topic {
                plan.queue_id = priority.min(topic.write_queue_nums - 1).max(0);
                plan.answered_queue_id = plan.queue_id;
            }
        }
        plan.ordered = rewritten.ordered;
        // A retry keeps `REPLY_TO_CLIENT`, but its sender is a consumer, and not the client that waits for the reply.
        plan.expects_reply =
            rewritten.expects_reply && !plan.header.topic.starts_with(name::RETRY_PREFIX);
        plan.properties = rewritten.text;
        if rewritten.is_half || rewritten.delay_level > 0 {
            self.plan_half_or_delayed(
                &mut plan,
                sent_properties,
                rewritten.is_half,
                rewritten.delay_level,
                scratch,
            )?;
        } else if rewritten.is_timed {
            self.plan_timed(&mut plan, Properties::from_bytes(sent_properties), scratch)?;
        }
        Ok(plan)
    }

    fn plan_half_or_delayed(
        &self,
        plan: &mut Plan<'_>,
        sent_properties: &[u8],
        is_half: bool,
        delay_level: i32,
        scratch: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        // Reserve disk space, because the message must be copied to the end of the log if its log file expires while it
        // waits.
        self.sends.waiting.reserve_for_waiting();
        let cluster = (property::CLUSTER, self.sends.identity.cluster.as_str());
        let real_topic = plan.topic.clone();
        let real_queue = plan.queue_id.to_string();
        let destination = [
            cluster,
            (property::REAL_TOPIC, real_topic.as_ref()),
            (property::REAL_QID, real_queue.as_str()),
        ];
        // When an old client retries a committed transactional message, the retry still has the half flag, and also a
        // delay level. Treat it as an ordinary delayed message.
        let is_retry = plan.header.reconsume_times.unwrap_or(0) > 0 && delay_level > 0;
        if is_half && !is_retry {
            refuse_timer(
                Properties::from_bytes(sent_properties),
                self.now_ms,
                "a transaction",
            )?;
            if self.config.broker.reject_transaction_message {
                return Err(self.broker_forbidden("transaction message"));
            }
            plan.properties = rewrite(sent_properties, &destination, scratch)?.text;
            // With deduplication, the transaction is counted later, once the message is known not to be a duplicate.
            if plan.dedup_rule.is_none() {
                self.sends.stats.transactions.of(plan.header.topic).begun();
            }
            plan.topic = Cow::Borrowed(name::TRANS_HALF_TOPIC);
            plan.queue_id = 0;
            plan.sys_flag =
                message_flag::with_transaction(plan.sys_flag, message_flag::TRANSACTION_NONE);
            return Ok(());
        }
        // The delay level is ignored if `sys_flag` marks the message as a prepared or rolled-back transaction.
        let transaction = message_flag::transaction(plan.sys_flag);
        let may_delay = matches!(
            transaction,
            message_flag::TRANSACTION_NONE | message_flag::TRANSACTION_COMMIT
        );
        if let Some(delay_queue) =
            delay_target(&self.sends.delay_levels, delay_level).filter(|_| may_delay)
        {
            let level_text = delay_queue.level.to_string();
            let [cluster, topic, queue] = destination;
            let delayed = [
                cluster,
                (property::DELAY, level_text.as_str()),
                topic,
                queue,
                // The delay level takes precedence over a timer. Remove the timer properties, so that a consumer does
                // not take them for the cause of the delay.
                (property::TIMER_DELAY_SEC, ""),
                (property::TIMER_DELAY_MS, ""),
                (property::TIMER_DELIVER_MS, ""),
            ];
            plan.properties = rewrite(sent_properties, &delayed, scratch)?.text;
            plan.topic = Cow::Borrowed(delay_queue.topic);
            plan.queue_id = delay_queue.queue_id;
        }
        Ok(())
    }

    fn plan_timed(
        &self,
        plan: &mut Plan<'_>,
        properties: Properties<'_>,
        scratch: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        // A consumer that fails on a timed message resends it with its timer properties, but it must not wait a second
        // time. So ignore the timer if the message has just become a dead letter, or if it is a retry that has
        // `TIMER_OUT_MS` from its first wait.
        let has_waited = || {
            plan.topic.starts_with(name::RETRY_PREFIX)
                && properties.get(property::TIMER_OUT_MS).is_some()
        };
        let has_become_dead_letter =
            plan.topic.starts_with(name::DLQ_PREFIX) && plan.topic != plan.header.topic;
        if has_become_dead_letter || has_waited() {
            return Ok(());
        }
        // A new transactional message cannot be timed. A retry is not refused, because it may only have inherited the
        // transaction flag from its original.
        if message_flag::transaction(plan.sys_flag) != message_flag::TRANSACTION_NONE
            && plan.header.reconsume_times.unwrap_or(0) == 0
        {
            refuse_timer(properties, self.now_ms, "a transaction")?;
        }
        let Some(due_ms) = validated_due_ms(properties, self.config, self.now_ms)? else {
            return Ok(());
        };
        self.sends.waiting.reserve_for_waiting();
        let mut queue = itoa::Buffer::new();
        let mut due = itoa::Buffer::new();
        let mut now = itoa::Buffer::new();
        let added = [
            (property::CLUSTER, self.sends.identity.cluster.as_str()),
            (property::REAL_TOPIC, &plan.topic),
            (property::REAL_QID, queue.format(plan.queue_id)),
            (property::TIMER_OUT_MS, due.format(due_ms)),
            (property::TIMER_ENQUEUE_MS, now.format(self.now_ms)),
            (property::TIMER_DEQUEUE_MS, ""),
            (property::TIMER_ROLL_TIMES, ""),
        ];
        // Replace the properties that `plan_single` has written.
        scratch.truncate(plan.properties.start);
        plan.properties = rewrite(properties.as_bytes(), &added, scratch)?.text;
        plan.sys_flag =
            message_flag::with_transaction(plan.sys_flag, message_flag::TRANSACTION_NONE);
        plan.topic = Cow::Borrowed(name::TIMER_TOPIC);
        plan.queue_id = 0;
        plan.due_ms = Some(due_ms);
        Ok(())
    }

    fn dead_letter_if_exhausted(
        &self,
        plan: &mut Plan<'_>,
        group: &str,
        version: i32,
    ) -> Result<(), Refusal> {
        let settings = self
            .sends
            .metadata
            .group_or_create(group)
            .ok_or_else(|| self.sends.metadata.group_missing(group))?;
        let limit = plan
            .header
            .max_reconsume_times
            .filter(|_| version >= RECONSUME_LIMIT_VERSION)
            .unwrap_or(settings.retry_max_times);
        if plan.header.reconsume_times.unwrap_or(0) >= limit {
            self.make_dead_letter(plan, group)?;
        }
        Ok(())
    }

    fn make_dead_letter(&self, plan: &mut Plan<'_>, group: &str) -> Result<(), Refusal> {
        plan.is_dead_letter = true;
        let topic = name::dlq_topic(group);
        let (queues, topic_sys_flag) = (1, 0);
        self.sends.metadata.topic_or_create(
            &topic,
            queues,
            perm::READ | perm::WRITE,
            topic_sys_flag,
        )?;
        plan.topic = Cow::Owned(topic);
        plan.queue_id = 0;
        Ok(())
    }

    /// A batch cannot be transactional, delayed or timed.
    fn plan_batch<'c>(
        &self,
        mut plan: Plan<'c>,
        is_from_grpc: bool,
        scratch: &mut Vec<u8>,
    ) -> Result<Plan<'c>, Refusal> {
        let illegal = || illegal_message(self.config);
        let shared = shared_properties(plan.header.properties.unwrap_or_default(), plan.body);
        let cluster = (property::CLUSTER, self.sends.identity.cluster.as_str());
        let rewritten = rewrite(shared.as_bytes(), &[cluster], scratch)?;
        let limit = usize::try_from(self.config.store.max_message_size).unwrap_or(0);
        let transactional =
            message_flag::transaction(plan.sys_flag) != message_flag::TRANSACTION_NONE;
        // For gRPC clients the limit applies to the bodies only, and `check_topic_rules` has checked it.
        let is_too_large = !is_from_grpc && plan.body.len() > limit;
        if is_too_large || transactional || rewritten.delay_level > 0 {
            return Err(illegal());
        }
        plan.properties = rewritten.text;
        plan.count = 0;
        if rewritten.is_timed {
            refuse_timer(Properties::new(&shared), self.now_ms, "a batch")?;
        }
        let shared_id = plan.accept_dedup_id(Properties::new(&shared));
        let mut has_dedup_ids = shared_id.is_some();
        for record in batch::records(plan.body) {
            let record = record
                .map_err(|error| Refusal::new(response::MESSAGE_ILLEGAL, error.to_string()))?;
            refuse_timer(
                Properties::from_bytes(record.properties),
                self.now_ms,
                "a batch",
            )?;
            has_dedup_ids |= plan
                .accept_dedup_id(Properties::from_bytes(record.properties))
                .is_some();
            plan.count += 1;
        }
        if plan.count * shared.len().saturating_sub(EXEMPT_SHARED_BYTES) > limit {
            let why = format!(
                "the properties of a batch are stored with each of its messages, and would take more than {limit} \
                 bytes (maxMessageSize): send fewer messages at once"
            );
            return Err(Refusal::new(response::MESSAGE_ILLEGAL, why));
        }
        if plan.count == 0 {
            return Err(Refusal::new(
                response::MESSAGE_ILLEGAL,
                "the batch holds no message",
            ));
        }
        // Number the messages, so that an id shared by the whole batch does not make them duplicates of each other.
        let needs_index = plan.dedup_rule.is_some_and(|rule| {
            dedup::needs_batch_index(rule, Properties::new(&shared), plan.body)
        });
        if needs_index || has_dedup_ids {
            for (index, record) in batch::records(plan.body).flatten().enumerate() {
                let id = SentId::of(Properties::from_bytes(record.properties)).or(shared_id);
                let mark = id.map(SentId::mark).unwrap_or_default();
                let index = if needs_index {
                    format!("{index:08}")
                } else {
                    String::new()
                };
                let added = [cluster, (dedup::BATCH_INDEX, &index), (DEDUP_MARK, &mark)];
                plan.properties_by_message
                    .push(rewrite(shared.as_bytes(), &added, scratch)?.text);
            }
            // The longest decides whether the messages fit into a log file.
            let longest = plan
                .properties_by_message
                .iter()
                .max_by_key(|range| range.len());
            plan.properties = longest.cloned().unwrap_or_default();
        }
        Ok(plan)
    }

    pub(crate) fn messages<'m>(
        &self,
        plan: &'m Plan<'_>,
        scratch: &'m [u8],
        out: &mut Vec<AppendMessage<'m>>,
    ) {
        let properties = scratch.get(plan.properties.clone()).unwrap_or_default();
        let message = AppendMessage {
            topic: &plan.topic,
            queue_id: plan.queue_id,
            flag: plan.header.flag,
            sys_flag: plan.sys_flag,
            born_timestamp: plan.header.born_timestamp,
            born_host: plan.born_host,
            store_host: self.sends.identity.store_host,
            reconsume_times: plan.header.reconsume_times.unwrap_or(0),
            prepared_transaction_offset: 0,
            body: plan.body,
            properties,
            appended_properties: &[],
            joins_previous: false,
        };
        if !plan.header.batch {
            out.push(message);
            return;
        }
        // `flatten` drops nothing: planning has already parsed every record.
        for (index, record) in batch::records(plan.body).flatten().enumerate() {
            let own_range = plan.properties_by_message.get(index).cloned();
            let properties = own_range
                .and_then(|range| scratch.get(range))
                .unwrap_or(properties);
            let own_born_time = plan.born_times.get(index).copied();
            out.push(AppendMessage {
                born_timestamp: own_born_time.unwrap_or(message.born_timestamp),
                flag: record.flag,
                body: record.body,
                properties: record.properties,
                appended_properties: properties,
                joins_previous: index > 0,
                ..message
            });
        }
    }
}

fn parse_born_times(text: &str, count: usize) -> Result<Vec<i64>, Refusal> {
    let times = text.split(',').take(count + 1).map(str::parse);
    match times.collect::<Result<Vec<_>, _>>() {
        Ok(times) if times.len() == count => Ok(times),
        _ => Err(Refusal::new(
            response::MESSAGE_ILLEGAL,
            format!(
                "{BORN_TIMES_FIELD} must have a number for each of the batch's {count} messages"
            ),
        )),
    }
}

/// Selects which of the batch's properties are added to each of its messages. RocketMQ 5.x clients give a batch its own
/// id, keys and tag, which must not replace those of the messages. So a property is left out if any message has it,
/// unless it is an instruction to the broker.
fn shared_properties<'t>(text: &'t str, body: &[u8]) -> Cow<'t, str> {
    let batch_properties = Properties::new(text);
    let is_for_broker = |name: &str| [property::WAIT, property::DELAY].contains(&name);
    if batch_properties.iter().all(|(name, _)| is_for_broker(name)) {
        return Cow::Borrowed(text);
    }
    let records = batch::records(body).map_while(Result::ok);
    let texts = records.filter_map(|record| std::str::from_utf8(record.properties).ok());
    let per_message_names: HashSet<&str> = texts
        .flat_map(|text| Properties::new(text).iter().map(|(name, _)| name))
        .collect();
    let mut shared = PropertiesBuf::new();
    for (name, value) in batch_properties
        .iter()
        .filter(|(name, _)| is_for_broker(name) || !per_message_names.contains(name))
    {
        shared.push(name, value);
    }
    Cow::Owned(shared.as_str().to_owned())
}

/// Formats a topic's settings for error messages, as RocketMQ does.
pub(crate) fn topic_text(topic: &TopicConfig) -> String {
    format!(
        "TopicConfig [topicName={}, readQueueNums={}, writeQueueNums={}, perm={}, topicFilterType={}, topicSysFlag={}, \
         order={}]",
        topic.topic_name,
        topic.read_queue_nums,
        topic.write_queue_nums,
        perm::text(topic.perm),
        topic.topic_filter_type,
        topic.topic_sys_flag,
        topic.order
    )
}

/// `yyyy-MM-dd HH:mm:ss,SSS` in the machine's time zone.
pub(crate) fn local_time(ms: i64) -> String {
    let time = jiff::Timestamp::from_millisecond(ms).unwrap_or(jiff::Timestamp::MAX);
    let zoned = time.to_zoned(minimq_protocol::time_zone::local());
    format!(
        "{},{:03}",
        zoned.strftime("%Y-%m-%d %H:%M:%S"),
        ms.rem_euclid(1000)
    )
}

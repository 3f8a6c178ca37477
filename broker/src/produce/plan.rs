//! Checks a send request and plans the messages that are stored for it. All of this happens before the append lock is taken
//! (`SendMessageProcessor` of RocketMQ 4.9.8).

use std::borrow::Cow;
use std::collections::HashSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use minimq_protocol::body::{TopicConfig, TopicFilterType};
use minimq_protocol::code::response;
use minimq_protocol::header::SendMessageRequest;
use minimq_protocol::properties::{
    MAX_PROPERTIES_LEN, Properties, PropertiesBuf, name as property,
};
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::sys_flag::message as message_flag;
use minimq_protocol::{batch, name, perm};
use minimq_store::AppendMessage;

use crate::base::Refusal;
use crate::config::BrokerConfig;
use crate::dedup;
use crate::log::records::{
    delay_target, illegal_message, room_for_properties, room_in_file, shrink_to_fit,
};
use crate::metadata::Wanted;
use crate::waiting::{refuse_timer, validated_due_ms};

use super::properties::rewrite;
use super::{Sends, topic_rules};

/// First version whose `maxReconsumeTimes` counts (V3_4_9).
pub(crate) const RECONSUME_LIMIT_VERSION: i32 = 121;
/// So many bytes of the properties of a batch do not count to its size. Clients add them by themselves.
const USUAL_SHARED_BYTES: usize = 128;

/// What a producer has sent.
pub(crate) struct SendMessage<'c> {
    pub(crate) header: SendMessageRequest<'c>,
    pub(crate) body: &'c [u8],
    /// The sender's version.
    pub(crate) version: i32,
    /// The client of the proxy that has sent it.
    pub(crate) sdk_peer: Option<SocketAddr>,
}

/// A send that may be stored.
#[derive(Debug)]
pub(crate) struct Plan<'c> {
    /// The sender's address.
    born_host: SocketAddr,
    pub(crate) header: SendMessageRequest<'c>,
    pub(crate) body: &'c [u8],
    /// Topic and queue it is stored under.
    pub(crate) topic: Cow<'c, str>,
    pub(crate) queue_id: i32,
    pub(crate) sys_flag: i32,
    /// Where its properties lie in the scratch buffer.
    pub(crate) properties: Range<usize>,
    /// Each message of the batch has a text of its own there. They have one length, and follow each other.
    is_numbered: bool,
    /// The queue in the answer to the sender.
    pub(crate) answered_queue_id: i32,
    pub(crate) waits: bool,
    /// Consumed in order with others.
    pub(crate) ordered: bool,
    /// Its sender waits for a reply.
    pub(crate) asks: bool,
    /// When it is due, if it is timed.
    pub(crate) due_ms: Option<i64>,
    /// Messages it consists of.
    pub(crate) count: usize,
    /// Its topic was made for it.
    pub(crate) made_topic: bool,
    /// It was sent to a retry topic, and has no attempts left or no room for another one.
    pub(crate) is_dead_letter: bool,
    /// Its topic's `dedup.window`.
    pub(super) dedup_window_ms: Option<i64>,
}

/// What all plans of one read share.
pub(crate) struct Planner<'p> {
    pub(super) sends: &'p Sends,
    pub(super) config: &'p BrokerConfig,
    pub(super) peer: std::net::SocketAddr,
    pub(crate) now_ms: i64,
    /// The topic of the last send that may be sent to: the next one is likely to have the same.
    pub(super) last_topic: Option<Arc<TopicConfig>>,
    /// That topic's `dedup.window`.
    pub(super) dedup_window_ms: Option<i64>,
    /// The last requested topic was just created, or another task is creating it.
    pub(super) made_topic: bool,
}

impl Planner<'_> {
    /// Checks a request and plans its messages; its properties are written to `scratch`.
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
            body,
            topic: Cow::Borrowed(header.topic),
            queue_id,
            sys_flag: header.sys_flag | multi_tag,
            properties: 0..0,
            answered_queue_id: queue_id,
            waits: true,
            ordered: false,
            asks: false,
            due_ms: None,
            count: 1,
            is_dead_letter: false,
            is_numbered: false,
            dedup_window_ms: self.dedup_window_ms,
            made_topic: std::mem::take(&mut self.made_topic),
            header,
        };
        let mut plan = if plan.header.batch {
            self.batch(plan, sdk_peer.is_some(), scratch)?
        } else {
            self.single(plan, version, scratch)?
        };
        match name::group_of_retry_topic(plan.header.topic).filter(|_| !plan.header.batch) {
            Some(group) => self.fit_retry(&mut plan, group, scratch)?,
            None => self.check_room_for_letter(&plan)?,
        }
        Ok(plan)
    }

    /// Refuses a message whose dead letter would not fit into a log file.
    fn check_room_for_letter(&self, plan: &Plan<'_>) -> Result<(), Refusal> {
        let origin_len = property::RETRY_TOPIC.len() + plan.header.topic.len() + 2;
        if plan.properties.len() + origin_len <= room_in_file(&self.sends.store, plan.body) {
            return Ok(());
        }
        let remark = format!(
            "{} (the message and its dead letter must each fit into a log file of {} bytes: see mappedFileSizeCommitLog)",
            illegal_message(self.config).remark,
            self.sends.store.log().file_size()
        );
        Err(Refusal::new(response::MESSAGE_ILLEGAL, remark))
    }

    /// Makes a consumer's copy a dead letter at once if the properties that were added to it have no room.
    fn fit_retry(
        &self,
        plan: &mut Plan<'_>,
        group: &str,
        scratch: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let room = room_for_properties(&self.sends.store, plan.body);
        if plan.properties.len() <= room {
            return Ok(());
        }
        let sent = plan.header.properties.unwrap_or_default().as_bytes();
        // A committed message keeps the mark of its transaction.
        let stored = rewrite(sent, &[(property::TRAN_MSG, "")], scratch)?.text;
        let rest = shrink_to_fit(Properties::from_bytes(&scratch[stored]), |len| len <= room);
        if rest.as_str().len() > MAX_PROPERTIES_LEN {
            return Err(illegal_message(self.config));
        }
        tracing::warn!(
            group,
            "a message has no room for the properties of a retry: it becomes a dead letter"
        );
        plan.properties = rewrite(rest.as_str().as_bytes(), &[], scratch)?.text;
        plan.due_ms = None;
        self.make_dead_letter(plan, group)
    }

    fn check_topic_rules(
        &self,
        header: &SendMessageRequest<'_>,
        body: &[u8],
        is_of_sdk: bool,
    ) -> Result<(), Refusal> {
        if is_of_sdk {
            let limit = usize::try_from(self.config.store.max_message_size).unwrap_or(0);
            topic_rules::check_bodies(header.batch, body, limit)?;
        }
        let Some(topic) = self.sends.topics.entry(header.topic) else {
            return Ok(());
        };
        if is_of_sdk {
            topic_rules::check_queue(&topic, header.queue_id)?;
        }
        match topic.extras.message_type() {
            Some(wanted) => topic_rules::check_type(wanted, header, body),
            None => Ok(()),
        }
    }

    /// The topic and queue a message is sent to: the checks of all sends.
    pub(crate) fn target(
        &mut self,
        header: &SendMessageRequest<'_>,
    ) -> Result<(&TopicConfig, i32), Refusal> {
        self.check_open()?;
        let topic = match self.last_topic.take() {
            Some(last) if last.topic_name == header.topic => last,
            _ => self.topic_of(header)?,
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
        let queue_id = match header.queue_id {
            given @ 0.. => given,
            _ if topic.write_queue_nums > 0 => self.sends.metadata.any_queue(topic),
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

    /// A slave refuses every send, whatever else is wrong with it.
    pub(crate) fn check_master(&self) -> Result<(), Refusal> {
        if self.config.is_slave() {
            return Err(Refusal::unavailable(
                RefusalKind::NotMaster,
                "This broker is a slave (brokerRole): its master takes the messages",
            ));
        }
        Ok(())
    }

    fn check_open(&self) -> Result<(), Refusal> {
        let opens = self.config.broker.start_accept_send_request_time_stamp;
        if self.now_ms < opens {
            return Err(Refusal::error(format!(
                "broker unable to service, until {}",
                local_time(opens)
            )));
        }
        Ok(())
    }

    fn topic_of(&mut self, header: &SendMessageRequest<'_>) -> Result<Arc<TopicConfig>, Refusal> {
        // A topic that is known has a valid name.
        let known = self.sends.topics.with_entry(header.topic, |topic| {
            (topic.base.clone(), dedup::window_ms(&topic.extras))
        });
        let (known, window_ms) = known.unzip();
        self.dedup_window_ms = window_ms.flatten();
        if known.is_none() {
            name::validate_topic(header.topic)
                .map_err(|error| Refusal::error(error.to_string()))?;
        }
        if self.sends.log.tables().catalog.may_refuse_sends() {
            self.sends.check_scaling(header.topic, known.is_none())?;
        }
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
            // As in RocketMQ, only routes obey a topic's permission. But nobody would read what the catalog has closed or moved.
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
                // A send that a full disk refuses must not leave a topic, whose record would take the room kept for the journal.
                self.sends.log.refuse_messages()?;
                self.made_topic = true;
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

    fn single<'c>(
        &self,
        mut plan: Plan<'c>,
        version: i32,
        scratch: &mut Vec<u8>,
    ) -> Result<Plan<'c>, Refusal> {
        if let Some(group) = name::group_of_retry_topic(plan.header.topic) {
            self.dead_letter(&mut plan, group, version)?;
        }
        let cluster = (property::CLUSTER, self.sends.identity.cluster.as_str());
        let mut text = plan.header.properties.unwrap_or_default().as_bytes();
        let mut found = rewrite(text, &[cluster], scratch)?;
        // Only a message that was received names a cluster.
        if found.has_replaced {
            plan.dedup_window_ms
                .take_if(|_| !dedup::can_deduplicate_resent(Properties::from_bytes(text)));
        }
        let mut without_priority = Vec::new();
        // A retry or a dead letter keeps its priority, and has the queues of its group.
        if let Some(priority) = found.priority
            && ![name::RETRY_PREFIX, name::DLQ_PREFIX]
                .iter()
                .any(|prefix| plan.topic.starts_with(prefix))
        {
            if found.is_half || found.delay_level > 0 || found.is_timed || found.ordered {
                // As in RocketMQ, the other kind wins.
                rewrite(text, &[(property::PRIORITY, "")], &mut without_priority)?;
                text = &without_priority;
                found.text = rewrite(text, &[cluster], scratch)?.text;
            } else if let Some(topic) = &self.last_topic {
                plan.queue_id = priority.min(topic.write_queue_nums - 1).max(0);
                plan.answered_queue_id = plan.queue_id;
            }
        }
        plan.waits = found.waits;
        plan.ordered = found.ordered;
        // A request that a consumer sends to its retry topic is not that consumer's.
        plan.asks = found.asks && !plan.header.topic.starts_with(name::RETRY_PREFIX);
        plan.properties = found.text;
        if !found.is_half && found.delay_level <= 0 {
            if found.is_timed {
                self.timed(&mut plan, Properties::from_bytes(text), scratch)?;
            }
            return Ok(plan);
        }
        self.sends.waiting.reserve_for_waiting();
        let real = plan.topic.clone();
        let real_queue = plan.queue_id.to_string();
        let origin = [
            cluster,
            (property::REAL_TOPIC, real.as_ref()),
            (property::REAL_QID, real_queue.as_str()),
        ];
        // Old clients send retried half messages with a delay level. These are ordinary messages.
        let is_retry = plan.header.reconsume_times.unwrap_or(0) > 0 && found.delay_level > 0;
        if found.is_half && !is_retry {
            refuse_timer(Properties::from_bytes(text), self.now_ms, "a transaction")?;
            if self.config.broker.reject_transaction_message {
                return Err(self.broker_forbidden("transaction message"));
            }
            plan.properties = rewrite(text, &origin, scratch)?.text;
            // One that may be a repeat is counted when it is stored.
            if plan.dedup_window_ms.is_none() {
                self.sends.stats.transactions.of(plan.header.topic).begun();
            }
            plan.topic = Cow::Borrowed(name::TRANS_HALF_TOPIC);
            plan.queue_id = 0;
            plan.sys_flag =
                message_flag::with_transaction(plan.sys_flag, message_flag::TRANSACTION_NONE);
            return Ok(plan);
        }
        let transaction = message_flag::transaction(plan.sys_flag);
        let may_delay = matches!(
            transaction,
            message_flag::TRANSACTION_NONE | message_flag::TRANSACTION_COMMIT
        );
        if let Some(place) =
            delay_target(&self.sends.delay_levels, found.delay_level).filter(|_| may_delay)
        {
            let level_text = place.level.to_string();
            let [cluster, topic, queue] = origin;
            let delayed = [
                cluster,
                (property::DELAY, level_text.as_str()),
                topic,
                queue,
                // The level counts, and a consumer must not take these for the reason of the delay.
                (property::TIMER_DELAY_SEC, ""),
                (property::TIMER_DELAY_MS, ""),
                (property::TIMER_DELIVER_MS, ""),
            ];
            plan.properties = rewrite(text, &delayed, scratch)?.text;
            plan.topic = Cow::Borrowed(place.topic);
            plan.queue_id = place.queue_id;
        }
        Ok(plan)
    }

    /// Lets a message wait if it asks for a later time.
    fn timed(
        &self,
        plan: &mut Plan<'_>,
        properties: Properties<'_>,
        scratch: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        // A consumer that fails on a timed message sends it on with all its properties.
        let has_waited = || {
            plan.topic.starts_with(name::RETRY_PREFIX)
                && properties.get(property::TIMER_OUT_MS).is_some()
        };
        if plan.topic.starts_with(name::DLQ_PREFIX) && plan.topic != plan.header.topic
            || has_waited()
        {
            return Ok(());
        }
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
        scratch.truncate(plan.properties.start);
        plan.properties = rewrite(properties.as_bytes(), &added, scratch)?.text;
        plan.sys_flag =
            message_flag::with_transaction(plan.sys_flag, message_flag::TRANSACTION_NONE);
        plan.topic = Cow::Borrowed(name::TIMER_TOPIC);
        plan.queue_id = 0;
        plan.due_ms = Some(due_ms);
        Ok(())
    }

    /// A message that was sent to a retry topic too often becomes a dead letter.
    fn dead_letter(&self, plan: &mut Plan<'_>, group: &str, version: i32) -> Result<(), Refusal> {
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
        self.sends
            .metadata
            .topic_or_create(&topic, 1, perm::READ | perm::WRITE, 0)?;
        plan.topic = Cow::Owned(topic);
        plan.queue_id = 0;
        Ok(())
    }

    fn batch<'c>(
        &self,
        mut plan: Plan<'c>,
        is_of_sdk: bool,
        scratch: &mut Vec<u8>,
    ) -> Result<Plan<'c>, Refusal> {
        let illegal = || illegal_message(self.config);
        let shared = shared_properties(plan.header.properties.unwrap_or_default(), plan.body);
        let cluster = (property::CLUSTER, self.sends.identity.cluster.as_str());
        let found = rewrite(shared.as_bytes(), &[cluster], scratch)?;
        let limit = usize::try_from(self.config.store.max_message_size).unwrap_or(0);
        let transactional =
            message_flag::transaction(plan.sys_flag) != message_flag::TRANSACTION_NONE;
        // Of an SDK, only the bodies count: see `topic_rules`.
        let is_too_large = !is_of_sdk && plan.body.len() > limit;
        if is_too_large || transactional || found.delay_level > 0 {
            return Err(illegal());
        }
        plan.waits = found.waits;
        plan.properties = found.text;
        plan.count = 0;
        if found.is_timed {
            refuse_timer(Properties::new(&shared), self.now_ms, "a batch")?;
        }
        for record in batch::records(plan.body) {
            let record = record
                .map_err(|error| Refusal::new(response::MESSAGE_ILLEGAL, error.to_string()))?;
            refuse_timer(
                Properties::from_bytes(record.properties),
                self.now_ms,
                "a batch",
            )?;
            plan.count += 1;
        }
        if plan.count * shared.len().saturating_sub(USUAL_SHARED_BYTES) > limit {
            let why = format!(
                "the properties of a batch are stored with each of its messages, and would take more than {limit} bytes (maxMessageSize): send fewer messages at once"
            );
            return Err(Refusal::new(response::MESSAGE_ILLEGAL, why));
        }
        if plan.count == 0 {
            return Err(Refusal::new(
                response::MESSAGE_ILLEGAL,
                "the batch holds no message",
            ));
        }
        // An id of the whole batch must not make its messages repeats of each other.
        if plan.dedup_window_ms.is_some()
            && dedup::needs_batch_index(Properties::new(&shared), plan.body)
        {
            plan.is_numbered = true;
            for index in 0..plan.count {
                let added = [cluster, (dedup::BATCH_INDEX, &format!("{index:08}"))];
                let text = rewrite(shared.as_bytes(), &added, scratch)?.text;
                if index == 0 {
                    plan.properties = text;
                }
            }
        }
        Ok(plan)
    }

    /// Adds a plan's messages.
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
        // All were read without error when the plan was made.
        for (index, record) in batch::records(plan.body).flatten().enumerate() {
            let mut properties = properties;
            if plan.is_numbered {
                let start = plan.properties.start + index * properties.len();
                properties = scratch
                    .get(start..start + properties.len())
                    .unwrap_or_default();
            }
            out.push(AppendMessage {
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

/// The properties of a batch that are added to each of its messages. Clients of 5.x give the batch an id, keys and a tag of its
/// own, which must not replace those of the messages.
fn shared_properties<'t>(text: &'t str, body: &[u8]) -> Cow<'t, str> {
    let of_batch = Properties::new(text);
    let is_for_broker = |name: &str| [property::WAIT, property::DELAY].contains(&name);
    if of_batch.iter().all(|(name, _)| is_for_broker(name)) {
        return Cow::Borrowed(text);
    }
    let records = batch::records(body).map_while(Result::ok);
    let texts = records.filter_map(|record| std::str::from_utf8(record.properties).ok());
    let own: HashSet<&str> = texts
        .flat_map(|text| Properties::new(text).iter().map(|(name, _)| name))
        .collect();
    let mut shared = PropertiesBuf::new();
    for (name, value) in of_batch
        .iter()
        .filter(|(name, _)| is_for_broker(name) || !own.contains(name))
    {
        shared.push(name, value);
    }
    Cow::Owned(shared.as_str().to_owned())
}

/// A topic's settings as remarks show them.
pub(crate) fn topic_text(topic: &TopicConfig) -> String {
    format!(
        "TopicConfig [topicName={}, readQueueNums={}, writeQueueNums={}, perm={}, topicFilterType={}, topicSysFlag={}, order={}]",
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

//! Registers a gRPC client with the brokers. The proxy records the topics that the client publishes and subscribes to,
//! reports them in heartbeats, and unregisters the client when it terminates. Any call can trigger the registration,
//! because the proxy may have restarted since the client started.
//!
//! To *describe* is to send the request `DESCRIBE_FOR_SDK`. A broker then checks the client's rights and returns the
//! settings of a topic and a group.
//!
//! 1. When the client first uses a topic, `ensure_publishing` or `ensure_subscribed` describes the topic, and records
//!    it in `session.member.activity`.
//! 2. `send_heartbeat` reports the activity to the masters of all the client's topics. For each topic, a producer is
//!    reported as a member of a producer group with the topic's name. Brokers send transaction checks to that group.
//! 3. `terminate` unregisters the client from its groups, and clears the activity.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use minimq_common::byte_count::Charge;
use minimq_common::clock::Clock;
use minimq_protocol::body::{
    ClientVersions, ConsumeFromWhere, ConsumerData, HeartbeatData, MessageModel, ProducerData,
    SubscriptionData,
};
use minimq_protocol::code::request;
use minimq_protocol::filter::subscription::{ALL, TYPE_SQL92, TYPE_TAG};
use minimq_protocol::header::{
    DescribeForSdkRequest, DescribeForSdkResponse, EXISTING_GROUP, LARGEST_BODY,
    UnregisterClientRequest,
};
use minimq_protocol::message::dedup::WINDOW_FIELD;
use minimq_protocol::{Command, name};
use tokio::time::timeout;

use crate::calls::call::{Call, MissingTopic};
use crate::sessions::member::{Activity, PublishedTopic, SendRules, SubscribedTopic};
use crate::upstream::routes::Route;
use crate::wire::status::{Refusal, Result, code, success};
use crate::wire::{FILTER_SQL, FilterExpression, HeartbeatRequest, Outcome, message_type};

/// A filter in the brokers' form: its type and its text.
pub(crate) type Filter<'a> = (&'static str, &'a str);

pub(crate) fn filter_of(filter: &Option<FilterExpression>) -> Filter<'_> {
    match filter {
        Some(filter) if filter.kind == FILTER_SQL => (TYPE_SQL92, &filter.expression),
        Some(filter) if !filter.expression.trim().is_empty() => (TYPE_TAG, &filter.expression),
        _ => (TYPE_TAG, ALL),
    }
}

/// The answer to a describe request: the topic's `rules`, and the group's order and retry settings.
pub(crate) struct Description {
    pub(crate) rules: SendRules,
    pub(crate) is_ordered: bool,
    pub(crate) max_attempts: i32,
    pub(crate) retry_delays_ms: Vec<i64>,
}

impl Description {
    fn from_answer(answer: &Command) -> Self {
        let header: DescribeForSdkResponse<'_> = answer.header().unwrap_or_default();
        let topic_type = message_type::ALL
            .into_iter()
            .find(|(_, name)| Some(*name) == header.message_type);
        Self {
            rules: SendRules {
                only_type: topic_type.map(|(number, _)| number),
                has_dedup_window: answer.ext.contains(WINDOW_FIELD),
            },
            is_ordered: header.in_order,
            max_attempts: header.attempts,
            retry_delays_ms: header
                .pauses
                .unwrap_or_default()
                .split(',')
                .filter_map(|ms| ms.parse().ok())
                .collect(),
        }
    }
}

pub(crate) fn no_master() -> Refusal {
    Refusal::transient("no broker has a master now")
}

impl Call {
    pub(crate) fn with_short_timeout(&self) -> Self {
        self.with_timeout(self.time_left().min(self.context.timings.short_timeout))
    }

    /// Sends `request` to `masters` in turn, healthy ones first, until one answers. Returns that master too.
    pub(crate) async fn call_any(
        &self,
        mut masters: Vec<Arc<str>>,
        request: &Command,
    ) -> Result<(Arc<str>, Command)> {
        let mut refusal = no_master();
        masters.sort_by_cached_key(|address| self.context.routes.is_suspect(address));
        let count = masters.len();
        for (index, address) in masters.into_iter().enumerate() {
            // Only the last master may use all the remaining time.
            let call = if index + 1 < count {
                self.with_short_timeout()
            } else {
                self.clone()
            };
            match call.call_broker(&address, request.clone()).await {
                Err(failed) if failed.is_transient() => refusal = failed,
                // No broker in this master's cluster has the group. The next master may be in another cluster.
                Err(failed) if failed.code == code::CONSUMER_GROUP_NOT_FOUND => refusal = failed,
                Err(failed) => return Err(failed),
                Ok(answer) => return Ok((address, answer)),
            }
        }
        Err(refusal)
    }

    pub(crate) async fn describe_at(
        &self,
        masters: Vec<Arc<str>>,
        query: &DescribeForSdkRequest<'_>,
    ) -> Result<Description> {
        let request = Command::request_with(request::DESCRIBE_FOR_SDK, query);
        let (address, answer) = self.call_any(masters, &request).await?;
        if let Some(Ok(limit)) = answer.ext.get(LARGEST_BODY).map(str::parse) {
            self.context.body_limit.record_broker_limit(&address, limit);
        }
        Ok(Description::from_answer(&answer))
    }

    /// Asks all masters for their `maxMessageSize`, which `describe_at` records.
    pub(crate) async fn refresh_body_limit(&self) {
        if !self.context.body_limit.can_grow() {
            return;
        }
        let call = self.with_timeout(self.time_left().min(self.context.timings.route_refresh) / 2);
        if let Ok(Ok(masters)) = timeout(call.time_left(), self.context.routes.all_masters()).await
        {
            let query = DescribeForSdkRequest::default();
            join_all(
                masters
                    .into_iter()
                    .map(|address| call.describe_at(vec![address], &query)),
            )
            .await;
        }
    }

    /// Sends a heartbeat or a pop without letting the broker create `group` with default settings. If the broker lacks
    /// the group, a describe request makes it copy the group's settings from the other brokers, and `request` is sent
    /// again.
    pub(crate) async fn call_with_group(
        &self,
        address: &Arc<str>,
        group: &str,
        request: Command,
    ) -> Result<Command> {
        match self
            .call_broker(address, request.clone().with_ext(EXISTING_GROUP, "true"))
            .await
        {
            Err(refusal) if refusal.code == code::CONSUMER_GROUP_NOT_FOUND => {}
            other => return other,
        }
        let query = DescribeForSdkRequest {
            consumer_group: Some(group),
            ..Default::default()
        };
        Box::pin(self.describe_at(vec![address.clone()], &query)).await?;
        self.call_broker(address, request).await
    }

    /// The route and description of a topic. The topic is created if necessary. A consumer passes its group and filter,
    /// so that the broker checks these too. Transient failures are retried while the call has time left.
    pub(crate) async fn describe(
        &self,
        topic: &str,
        consumer: Option<(&str, Filter<'_>)>,
    ) -> Result<(Arc<Route>, Description)> {
        let query = DescribeForSdkRequest {
            topic: Some(topic),
            creates: false,
            new_topic_queues: None,
            consumer_group: consumer.map(|(group, _)| group),
            exp_type: consumer.map(|(_, (kind, _))| kind),
            exp: consumer.map(|(_, (_, text))| text),
        };
        let mut route = self.route(topic).await?;
        loop {
            if route.brokers.is_empty() {
                route = self.create_topic(topic).await?;
            }
            match self
                .describe_at(route.masters().cloned().collect(), &query)
                .await
            {
                Ok(description) => return Ok((route, description)),
                Err(refusal) => route = self.backoff_and_refresh_route(topic, refusal).await?,
            }
        }
    }

    /// The refusal for a call that does not create its missing topic.
    pub(crate) async fn refuse_missing_topic(&self, topic: &str) -> Refusal {
        let missing = || {
            let reason = format!(
                "topic {topic} does not exist: check its name, or ask again after its first message"
            );
            Refusal::new(code::TOPIC_NOT_FOUND, reason)
        };
        self.authorize_missing_topic(topic)
            .await
            .err()
            .unwrap_or_else(missing)
    }

    /// Lets a broker check the client's rights, so that only a permitted client learns that the topic is missing.
    async fn authorize_missing_topic(&self, topic: &str) -> Result<()> {
        let query = DescribeForSdkRequest {
            topic: Some(topic),
            ..Default::default()
        };
        let masters = self.context.routes.local_cluster_masters().await?;
        self.describe_at(masters, &query).await.map(drop)
    }

    /// Creates a topic at all brokers of one cluster that allow automatic creation. They must all get it at once,
    /// because adding brokers later would change the queue of a FIFO message group, and so break its order.
    async fn create_topic(&self, topic: &str) -> Result<Arc<Route>> {
        if self.missing_topic == MissingTopic::Refuse {
            return Err(self.refuse_missing_topic(topic).await);
        }
        // The brokers that allow automatic creation are those that have the template topic.
        let template = self.fresh_route(name::AUTO_CREATE_TOPIC).await?;
        let masters = self.context.routes.masters_for_new_topic(&template);
        let is_retry_or_dlq = name::group_of_dlq_topic(topic)
            .or(name::group_of_retry_topic(topic))
            .is_some();
        let mut reason = if is_retry_or_dlq {
            "a broker creates it when its group needs it".to_owned()
        } else {
            let cluster = self.context.config.cluster_name.as_ref();
            let of_cluster = cluster
                .map(|name| format!(" of cluster {name} (rocketMQClusterName)"))
                .unwrap_or_default();
            format!(
                "if it was created, start its broker sets (see `mqadmin cluster status`). Otherwise create it with \
                 `mqadmin topic create {topic}`, or set autoCreateTopicEnable=true at the brokers{of_cluster}"
            )
        };
        if is_retry_or_dlq || masters.is_empty() {
            self.authorize_missing_topic(topic).await?;
        } else {
            let query = DescribeForSdkRequest {
                topic: Some(topic),
                creates: true,
                ..Default::default()
            };
            let request = Command::request_with(request::DESCRIBE_FOR_SDK, &query);
            // Leave half of the time for fetching the route, in case a broker hangs.
            let call = self.with_timeout(self.time_left() / 2);
            let answers = join_all(
                masters
                    .iter()
                    .map(|address| call.call_broker(address, request.clone())),
            )
            .await;
            self.context.routes.invalidate(topic);
            let route = self.fresh_route(topic).await?;
            if !route.brokers.is_empty() {
                return Ok(route);
            }
            match answers.into_iter().find_map(Result::err) {
                Some(refusal) if refusal.code != code::TOPIC_NOT_FOUND => return Err(refusal),
                // A broker has declined to create the topic, so the reason above applies.
                Some(_) => {}
                None => {
                    if let Some(route) = self.wait_for_new_route(topic).await? {
                        return Ok(route);
                    }
                    reason = "the brokers have created it, but the name servers do not know it yet"
                        .to_owned()
                }
            }
        }
        Err(Refusal::new(
            code::TOPIC_NOT_FOUND,
            format!("topic {topic} does not exist: {reason}"),
        ))
    }

    /// Waits briefly for the route of a topic that the brokers have. They answer before its registration has ended, if
    /// a name server is slow.
    pub(crate) async fn wait_for_new_route(&self, topic: &str) -> Result<Option<Arc<Route>>> {
        let wait = self.with_short_timeout();
        while wait.back_off().await {
            self.context.routes.invalidate(topic);
            let route = self.fresh_route(topic).await?;
            if !route.brokers.is_empty() {
                return Ok(Some(route));
            }
        }
        Ok(None)
    }

    /// Registers the client as a producer of `topic` if necessary, and returns the topic's rules for sends. `topic` is
    /// the name at the brokers, and `requested_name` the client's name for it, which may lack the namespace.
    pub(crate) async fn ensure_publishing(
        &self,
        topic: &str,
        requested_name: &str,
    ) -> Result<SendRules> {
        if let Some(known) = self.session.member.activity.lock().published.get(topic) {
            return Ok(known.rules);
        }
        Box::pin(self.register_publisher(topic, requested_name)).await
    }

    /// Describes the topic. If the client publishes to it, also updates the session's copy of its rules for sends.
    pub(crate) async fn refresh_description(
        &self,
        topic: &str,
    ) -> Result<(Arc<Route>, Description)> {
        let (route, description) = self.describe(topic, None).await?;
        if let Some(known) = self.session.member.activity.lock().published.get_mut(topic) {
            known.rules = description.rules;
        }
        Ok((route, description))
    }

    fn charge_subscription(&self, len: usize) -> Result<[Charge; 2]> {
        self.context
            .memory
            .charge_subscription(&self.session.member.subscription_bytes, len)
    }

    async fn register_publisher(&self, topic: &str, requested_name: &str) -> Result<SendRules> {
        let data = HeartbeatData {
            client_id: self.session.member.identity.client_id.clone(),
            consumer_data_set: Vec::new(),
            producer_data_set: vec![ProducerData {
                group_name: topic.to_owned(),
            }],
        };
        let charges = self.charge_subscription(topic.len())?;
        loop {
            let (route, Description { rules, .. }) = self.describe(topic, None).await?;
            // Describing succeeds even for a client that may only subscribe. The heartbeat checks the right to publish.
            match self.heartbeat_at(route.masters(), &data).await {
                Ok(()) => {
                    let published = PublishedTopic {
                        rules,
                        requested_name: requested_name.to_owned(),
                        _charges: charges,
                    };
                    self.session
                        .member
                        .activity
                        .lock()
                        .published
                        .insert(topic.to_owned(), published);
                    self.session.member.topics_changed.notify_waiters();
                    return Ok(rules);
                }
                Err(refusal) => self.backoff_and_refresh_route(topic, refusal).await?,
            };
        }
    }

    /// Records the client's subscription. Returns whether it is new or its filter has changed. Unlike
    /// `ensure_publishing`, this sends no heartbeat.
    pub(crate) async fn ensure_subscribed(
        &self,
        group: &str,
        topic: &str,
        (kind, text): Filter<'_>,
        is_push: bool,
    ) -> Result<bool> {
        let activity = &self.session.member.activity;
        let is_same = |known: &SubscribedTopic| {
            (&*known.data.expression_type, &*known.data.sub_string) == (kind, text)
        };
        if activity
            .lock()
            .subscriptions
            .get(topic)
            .is_some_and(is_same)
        {
            return Ok(false);
        }
        self.describe(topic, Some((group, (kind, text)))).await?;
        let data = SubscriptionData {
            expression_type: kind.to_owned(),
            sub_string: text.to_owned(),
            sub_version: Clock::system().now_ms(),
            topic: topic.to_owned(),
            ..Default::default()
        };
        let mut activity = activity.lock();
        // Release the old subscription's memory first, so that a client at its limit can change a filter.
        activity.subscriptions.remove(topic);
        let subscription = SubscribedTopic {
            data,
            _charges: self.charge_subscription(topic.len() + text.len())?,
        };
        activity.group = Some(group.to_owned());
        activity.is_push = is_push;
        activity
            .subscriptions
            .insert(topic.to_owned(), subscription);
        Ok(true)
    }

    pub(crate) fn heartbeat_data(&self) -> HeartbeatData {
        let member = &self.session.member;
        let activity = member.activity.lock();
        let consumer = activity.group.clone().map(|group_name| ConsumerData {
            consume_from_where: Some(ConsumeFromWhere::ConsumeFromLastOffset),
            consume_type: Some(activity.consume_type()),
            group_name,
            message_model: Some(MessageModel::Clustering),
            subscription_data_set: activity.subscription_data().collect(),
            unit_mode: false,
        });
        HeartbeatData {
            client_id: member.identity.client_id.clone(),
            consumer_data_set: consumer.into_iter().collect(),
            producer_data_set: activity
                .published
                .keys()
                .map(|topic| ProducerData {
                    group_name: topic.clone(),
                })
                .collect(),
        }
    }

    /// The masters of all topics that the client publishes or subscribes to.
    pub(crate) async fn masters(&self) -> BTreeSet<Arc<str>> {
        let topics = {
            let activity = self.session.member.activity.lock();
            activity
                .published
                .keys()
                .chain(activity.subscriptions.keys())
                .cloned()
                .collect::<Vec<_>>()
        };
        let call = self.with_short_timeout();
        let routes = join_all(topics.iter().map(|topic| call.route(topic))).await;
        routes
            .iter()
            .flatten()
            .flat_map(|route| route.masters().cloned())
            .collect()
    }

    /// Sends `request` to all `masters`. Fails if all of them refuse, or if any refuses it as unauthorized. If `group`
    /// is given, the request does not create that group with default settings.
    async fn call_all(
        &self,
        masters: impl Iterator<Item = &Arc<str>>,
        group: Option<&str>,
        request: Command,
    ) -> Result<()> {
        let call = self.with_short_timeout();
        let answers = match group {
            Some(group) => {
                join_all(
                    masters.map(|address| call.call_with_group(address, group, request.clone())),
                )
                .await
            }
            None => {
                join_all(masters.map(|address| call.call_broker(address, request.clone()))).await
            }
        };
        let any_succeeded = answers.iter().any(Result::is_ok);
        let refusals = answers.into_iter().filter_map(Result::err);
        let mut decisive =
            refusals.filter(|refusal| !any_succeeded || refusal.code == code::UNAUTHORIZED);
        decisive.next().map_or(Ok(()), Err)
    }

    async fn heartbeat_at(
        &self,
        masters: impl Iterator<Item = &Arc<str>>,
        data: &HeartbeatData,
    ) -> Result<()> {
        let request = Command::request(request::HEART_BEAT)
            .with_ext(ClientVersions::FIELD, &self.session.member.version);
        let group = data
            .consumer_data_set
            .first()
            .map(|consumer| &*consumer.group_name);
        self.call_all(masters, group, request.with_body(data.to_wire()))
            .await
    }

    /// Sends a heartbeat to the masters of the client's topics. Only an authorization failure is an error: an
    /// unreachable broker gets the next heartbeat.
    pub(crate) async fn send_heartbeat(&self) -> Result<()> {
        // Wake the task that watches the client's rights at the brokers, so that it covers the current topics.
        self.session.member.topics_changed.notify_waiters();
        ignore_unless_unauthorized(
            self.heartbeat_at(self.masters().await.iter(), &self.heartbeat_data())
                .await,
        )
    }
}

fn ignore_unless_unauthorized(result: Result<()>) -> Result<()> {
    result.or_else(|refusal| {
        if refusal.code == code::UNAUTHORIZED {
            Err(refusal)
        } else {
            Ok(())
        }
    })
}

pub(crate) async fn heartbeat(call: &Call, heartbeat: HeartbeatRequest) -> Result<Outcome> {
    // `send_heartbeat` reaches only the masters of the topics that this proxy knows, and a push consumer may have more.
    call.heartbeat_at_other_masters(&heartbeat).await;
    let data = call.heartbeat_data();
    let is_admitted = call.slot.as_ref().is_some_and(|slot| slot.is_admitted());
    if !is_admitted && data.consumer_data_set.is_empty() && data.producer_data_set.is_empty() {
        // The client has no topics yet, so `send_heartbeat` would reach no broker. Ask one master anyway, so that the
        // client's account is checked.
        let routes = &call.context.routes;
        let masters = timeout(
            call.with_short_timeout().time_left(),
            routes.local_cluster_masters(),
        )
        .await;
        let masters = masters.ok().and_then(Result::ok).unwrap_or_default();
        let master = masters
            .iter()
            .min_by_key(|address| routes.is_suspect(address));
        ignore_unless_unauthorized(call.heartbeat_at(master.into_iter(), &data).await)?;
    }
    call.send_heartbeat().await.map(|()| success())
}

pub(crate) async fn terminate(call: &Call, termination: HeartbeatRequest) -> Result<Outcome> {
    // A consumer may have topics that this proxy does not know, so unregister it at all other masters too.
    call.unregister_at_other_masters(&termination).await;
    let masters = call.masters().await;
    let data = call.heartbeat_data();
    if masters.is_empty() {
        return Ok(success());
    }
    let header = UnregisterClientRequest {
        client_id: &data.client_id,
        producer_group: None,
        consumer_group: data
            .consumer_data_set
            .first()
            .map(|consumer| &*consumer.group_name),
    };
    let request = Command::request_with(request::UNREGISTER_CLIENT, &header);
    // Anybody who knows the client id could make this call, so forget the client only if a broker accepts the request.
    // Otherwise the client stays registered until its session ends.
    if let Err(refusal) = call.call_all(masters.iter(), None, request).await {
        return ignore_unless_unauthorized(Err(refusal)).map(|()| success());
    }
    for producer in &data.producer_data_set {
        let header = UnregisterClientRequest {
            producer_group: Some(&producer.group_name),
            consumer_group: None,
            ..header
        };
        masters.iter().for_each(|address| {
            call.send_oneway(
                address,
                Command::request_with(request::UNREGISTER_CLIENT, &header),
            )
        });
    }
    // Changing `terminations` ends the client's waiting receive calls.
    let mut activity = call.session.member.activity.lock();
    *activity = Activity {
        terminations: activity.terminations + 1,
        ..Default::default()
    };
    Ok(success())
}

//! The lifecycle of the consumer behind `PushConsumer`, `PullConsumer` and `Receiver`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::{Arc, Once};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all, try_join_all};
use minimq_protocol::body::{
    ConsumeMessageDirectlyResult, ConsumeType, ConsumerData, ConsumerRunningInfo, MessageQueue,
};
use minimq_protocol::message::MessageView;
use minimq_protocol::name;

use super::group_checks::{watch_absent_sets, watch_subscriptions};
use super::handler::{Handler, HandlerFn};
use super::inspection::running_info;
use super::membership::Membership;
use super::pulling::{AssignedQueue, Assignment, follow_group_pause, keep_balanced};
use super::receiving::{Inbox, handle_each, report_stalls};
use super::settings::Settings;
use crate::connection::core::{ConsumerMember, Core};
use crate::error::{Error, Result};
use crate::message::delivery::Delivery;
use crate::message::filter::{Filter, FilterUpload, Subscription};
use crate::observing::stats::ConsumerFigures;
use crate::observing::trace::{TraceKind, Tracer};
use crate::producer::start_tracer;

/// What a builder has collected for a consumer that has not started yet.
pub(super) struct ConsumerSpec {
    pub(super) core: Arc<Core>,
    pub(super) group: String,
    pub(super) settings: Settings,
    /// By topic.
    pub(super) filters: BTreeMap<String, Filter>,
    /// The manually assigned queues, with namespaced topics. `None` if queues come from rebalancing.
    pub(super) manual_queues: Option<Vec<MessageQueue>>,
}

pub(super) enum Mode {
    Pulling(Arc<Assignment>),
    Receiving(Arc<Inbox>),
}

pub(super) struct Consumer {
    pub(super) membership: Arc<Membership>,
    pub(super) mode: Mode,
    /// `None` for a `PullConsumer` or a `Receiver`.
    handler: Option<Arc<Handler>>,
    tracer: Option<Arc<Tracer>>,
    stop: Once,
}

/// Keeps a consumer running. Dropping the handle stops the consumer, even if that happens outside the tokio runtime.
pub(super) struct ConsumerHandle(Arc<Consumer>);

impl Deref for ConsumerHandle {
    type Target = Arc<Consumer>;

    fn deref(&self) -> &Arc<Consumer> {
        &self.0
    }
}

impl Drop for ConsumerHandle {
    fn drop(&mut self) {
        self.0.begin_stop();
    }
}

impl ConsumerSpec {
    pub(super) fn new(core: Arc<Core>, group: String) -> Self {
        Self {
            core,
            group,
            settings: Settings::default(),
            filters: BTreeMap::new(),
            manual_queues: None,
        }
    }

    /// If the future is dropped before it completes, the consumer leaves the group.
    pub(super) async fn start(self, handler: Option<HandlerFn>) -> Result<Arc<ConsumerHandle>> {
        let manual_queues = self.manual_queues.clone().unwrap_or_default();
        let consumer = self.build(handler).await?;
        let membership = consumer.membership.clone();
        let subscribed = membership.topics();
        let mut topics = BTreeSet::from_iter(subscribed.iter().map(|topic| topic.name()));
        topics.extend(manual_queues.iter().map(|queue| &*queue.topic));
        // Prepare the topics before joining the group. Once this consumer has joined, the other members give up queues
        // to it, and those queues would sit idle during the preparation.
        try_join_all(Vec::from_iter(
            topics
                .into_iter()
                .map(|topic| consumer.prepare_topic(topic)),
        ))
        .await?;
        // From here on, an early return drops `handle`, which stops the consumer.
        let handle = consumer.register()?;
        for topic in &subscribed {
            membership.check_filter(&topic.subscription).await?;
        }
        // `check_filter` has already uploaded any WebAssembly filters.
        membership.core.heartbeat_without_uploads().await;
        match &handle.mode {
            Mode::Pulling(assignment) => {
                join_all(
                    subscribed
                        .iter()
                        .map(|topic| assignment.commit_start_offsets(topic.name())),
                )
                .await;
                // The list is empty if the queues come from rebalancing.
                assignment.replace_all(manual_queues);
                membership.spawn(keep_balanced(assignment.clone()));
                membership.spawn(follow_group_pause(assignment.clone()));
                assignment.start().await;
            }
            Mode::Receiving(inbox) => {
                membership.spawn(inbox.clone().follow_routes());
                membership.spawn(report_stalls(inbox.clone()));
                inbox.wait_for_start_offsets().await;
                if let Some(handler) = &handle.handler {
                    membership.spawn(handle_each(inbox.clone(), handler.clone()));
                }
            }
        }
        membership.spawn(watch_absent_sets(membership.clone()));
        let is_manually_assigned =
            matches!(&handle.mode, Mode::Pulling(assignment) if assignment.is_manual);
        if !is_manually_assigned && !membership.settings.broadcast {
            membership.spawn(watch_subscriptions(membership.clone()));
        }
        membership.health.mark_started();
        Ok(Arc::new(handle))
    }

    /// The consumer does not join the group yet.
    async fn build(self, handler: Option<HandlerFn>) -> Result<Arc<Consumer>> {
        let Self {
            core, mut settings, ..
        } = self;
        core.check_open()?;
        let group = core.add_namespace(&self.group);
        name::check_group(&group)?;
        if group == name::DEFAULT_CONSUMER_GROUP {
            return Err(Error::invalid(
                "consumer group",
                format!("{group} is reserved"),
            ));
        }
        settings.check()?;
        let mut subscriptions = Vec::new();
        for (topic, filter) in self.filters {
            subscriptions.push(new_subscription(&core, &topic, filter)?);
        }
        let gets_retries =
            !settings.broadcast && (handler.is_some() || settings.receiving.is_some());
        if gets_retries {
            subscriptions.push(Subscription::new(name::retry_topic(&group), Filter::all())?);
        }
        wait_for_predecessor(&core, &group).await?;
        let tracer = settings
            .trace
            .as_ref()
            .map(|topic| start_tracer(&core, &group, TraceKind::Consume, topic))
            .transpose()?;
        if let Some(tracer) = &tracer {
            settings.hooks.push(tracer.clone());
        }
        let membership = Membership::new(core, group, settings);
        membership.check_running()?;
        for subscription in subscriptions {
            membership.subscribe(subscription);
        }
        let handler = handler.map(|function| Handler::new(membership.clone(), function));
        let mode = match membership.settings.receiving {
            Some(receiving) => Mode::Receiving(Inbox::new(membership.clone(), receiving)),
            None => Mode::Pulling(
                Assignment::open(
                    membership.clone(),
                    handler.clone(),
                    self.manual_queues.is_some(),
                )
                .await?,
            ),
        };
        Ok(Arc::new(Consumer {
            membership,
            mode,
            handler,
            tracer,
            stop: Once::new(),
        }))
    }
}

fn new_subscription(core: &Core, topic: &str, filter: Filter) -> Result<Subscription> {
    let topic = core.add_namespace(topic);
    name::check_topic(&topic)?;
    Subscription::new(topic, filter)
}

/// Fails if this client has a running consumer of the group, and waits for a consumer that is stopping. Brokers
/// cannot tell two such consumers apart, so the new one would get the queue locks of the one that is still draining.
async fn wait_for_predecessor(core: &Core, group: &str) -> Result<()> {
    let predecessor = core
        .consumers
        .get(group)
        .map(|member| member.value().clone());
    match predecessor {
        Some(member) if member.is_stopping() => member.stop().await,
        Some(_) => return Err(group_taken_error(group)),
        None => {}
    }
    Ok(())
}

fn group_taken_error(group: &str) -> Error {
    Error::GroupTaken {
        kind: "consumer",
        group: group.to_owned(),
    }
}

impl Consumer {
    /// Fetches the topic's route. In pull mode, also notes where the group would start, for `commit_start_offsets` to
    /// store later. The topic need not exist yet.
    async fn prepare_topic(&self, topic: &str) -> Result<()> {
        let route = self.membership.core.route(topic).await;
        if let Mode::Pulling(assignment) = &self.mode {
            assignment.record_start_offsets(topic).await;
        }
        match route {
            Ok(_) | Err(Error::RoutePending { .. }) => {}
            Err(Error::TopicNotFound { .. }) if topic.starts_with(name::RETRY_PREFIX) => {}
            Err(Error::TopicNotFound { .. }) => {
                tracing::warn!(
                    %topic,
                    group = self.membership.group,
                    "the topic does not exist yet; it is consumed once it does"
                );
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Adds the consumer to the client, whose heartbeats then include the group.
    fn register(self: Arc<Self>) -> Result<ConsumerHandle> {
        let Membership { core, group, .. } = &*self.membership;
        match core.consumers.entry(group.clone()) {
            dashmap::Entry::Occupied(_) => return Err(group_taken_error(group)),
            dashmap::Entry::Vacant(entry) => {
                _ = entry.insert(Arc::new(RegisteredConsumer(self.clone())))
            }
        }
        let handle = ConsumerHandle(self);
        // Check again: if the client began to shut down before the insertion, that shutdown will not stop this
        // consumer.
        handle.membership.core.check_open()?;
        Ok(handle)
    }

    pub(super) async fn subscribe(&self, topic: &str, filter: Filter) -> Result<()> {
        let membership = &self.membership;
        membership.check_running()?;
        let subscription = new_subscription(&membership.core, topic, filter)?;
        if let Err(error) = self.prepare_topic(&subscription.topic).await {
            tracing::warn!(%topic, %error, "the topic is consumed once its route is known");
        }
        if let Err(refused) = membership.check_filter(&subscription).await {
            // Roll back: some filter servers may already have accepted the new filter, and a heartbeat uploads the old
            // one again.
            membership.core.heartbeat().await;
            return Err(refused);
        }
        let topic = subscription.topic.clone();
        membership.subscribe(subscription);
        membership.core.heartbeat().await;
        membership.changed.notify_one();
        match &self.mode {
            Mode::Pulling(assignment) => assignment.commit_start_offsets(&topic).await,
            Mode::Receiving(inbox) => inbox.wait_for_start_offsets().await,
        }
        Ok(())
    }

    pub(super) async fn unsubscribe(&self, topic: &str) {
        let membership = &self.membership;
        membership.unsubscribe(&membership.core.add_namespace(topic));
        membership.changed.notify_one();
        membership.core.heartbeat().await;
    }

    fn queues(&self) -> Vec<Arc<AssignedQueue>> {
        match &self.mode {
            Mode::Pulling(assignment) => assignment.active(),
            Mode::Receiving(_) => Vec::new(),
        }
    }

    pub(super) fn positions(&self) -> BTreeMap<MessageQueue, i64> {
        self.queues()
            .iter()
            .map(|queue| ((*queue.queue).clone(), queue.committable()))
            .collect()
    }

    pub(super) fn unfinished(&self) -> usize {
        match &self.mode {
            Mode::Pulling(assignment) => assignment.unfinished_message_count(),
            Mode::Receiving(inbox) => inbox.unfinished(),
        }
    }

    pub(super) async fn stats(&self) -> ConsumerFigures {
        let lag = match &self.mode {
            _ if !self.membership.is_assignment_known() => None,
            Mode::Pulling(assignment) => assignment.lag().await,
            Mode::Receiving(inbox) => inbox.lag().await,
        };
        self.membership
            .stats
            .totals
            .snapshot(self.unfinished() as u64, lag)
    }

    pub(super) async fn commit(&self) -> Result<()> {
        self.membership.health.check_runtime()?;
        match &self.mode {
            Mode::Pulling(assignment) => assignment.commit().await,
            Mode::Receiving(inbox) => {
                inbox.flush().await;
                self.membership.health.check_runtime()?;
                self.membership.health.check_commits()
            }
        }
    }

    pub(super) async fn stop(self: &Arc<Self>) -> Result<()> {
        self.begin_stop();
        self.membership.stopped.cancelled().await;
        self.membership.health.check_runtime()?;
        self.membership.health.check_commits()
    }

    /// The stop runs in its own task, so that cancelling a caller cannot leave it half done.
    fn begin_stop(self: &Arc<Self>) {
        self.stop.call_once(|| {
            self.membership.health.mark_stopping();
            self.membership.stopping.cancel();
            let watch = self.membership.runtime_watch();
            let consumer = self.clone();
            self.membership.core.spawn_cleanup(async move {
                consumer.drain_and_leave().await;
                drop(watch);
            });
        });
    }

    async fn drain_and_leave(&self) {
        let Membership {
            core,
            group,
            health,
            ..
        } = &*self.membership;
        match &self.mode {
            Mode::Pulling(assignment) => assignment.wait_until_drained().await,
            Mode::Receiving(inbox) => inbox.wait_until_drained().await,
        }
        core.consumers.remove(group);
        core.unregister_consumer(group).await;
        match &self.mode {
            Mode::Pulling(assignment) => assignment.wait_until_handed_over().await,
            Mode::Receiving(inbox) => inbox.wait_until_handed_over().await,
        }
        if let Some(tracer) = &self.tracer {
            tracer.flush().await;
        }
        health.mark_stopped();
    }

    fn consume_type(&self) -> ConsumeType {
        match (&self.mode, &self.handler) {
            (Mode::Receiving(_), _) => ConsumeType::ConsumePop,
            (Mode::Pulling(_), None) => ConsumeType::ConsumeActively,
            (Mode::Pulling(_), Some(_)) => ConsumeType::ConsumePassively,
        }
    }
}

/// The consumer as the client sees it, for heartbeats and for requests from brokers and admin tools.
struct RegisteredConsumer(Arc<Consumer>);

impl ConsumerMember for RegisteredConsumer {
    fn heartbeat(&self) -> ConsumerData {
        let membership = &self.0.membership;
        ConsumerData {
            consume_from_where: Some(membership.settings.start_from().to_wire()),
            consume_type: Some(self.0.consume_type()),
            group_name: membership.group.clone(),
            message_model: Some(membership.settings.model()),
            subscription_data_set: membership.subscription_data(),
            unit_mode: false,
        }
    }

    fn topics(&self) -> Vec<String> {
        let mut topics = BTreeSet::from_iter(
            self.0
                .membership
                .topics()
                .iter()
                .map(|topic| topic.name().to_owned()),
        );
        if let Mode::Pulling(assignment) = &self.0.mode {
            topics.extend(assignment.topics());
        }
        topics.into_iter().collect()
    }

    fn request_rebalance(&self) {
        self.0.membership.changed.notify_one();
    }

    fn uploads(&self) -> Vec<FilterUpload> {
        let membership = &self.0.membership;
        membership
            .topics()
            .iter()
            .filter_map(|topic| topic.subscription.filter_upload(&membership.group))
            .collect()
    }

    fn reset_offsets(
        &self,
        topic: String,
        mut offsets: BTreeMap<MessageQueue, i64>,
        chosen_ms: Option<i64>,
    ) -> BoxFuture<'static, ()> {
        let consumer = self.0.clone();
        async move {
            let Mode::Pulling(assignment) = &consumer.mode else {
                return;
            };
            let group = &consumer.membership.group;
            offsets.retain(|queue, _| {
                queue.topic == topic && assignment.check_assigned(queue).is_ok()
            });
            tracing::info!(group, %topic, "a broker moves the offsets of {} queues", offsets.len());
            let seeks = offsets
                .iter()
                .map(|(queue, offset)| assignment.follow_seek(queue, *offset, chosen_ms));
            for error in join_all(seeks).await.into_iter().filter_map(Result::err) {
                tracing::warn!(group, %error, "an offset was not moved");
            }
        }
        .boxed()
    }

    fn offsets(&self, topic: &str) -> BTreeMap<MessageQueue, i64> {
        let mut positions = self.0.positions();
        positions.retain(|queue, _| queue.topic == topic);
        positions
    }

    fn running_info(&self) -> ConsumerRunningInfo {
        running_info(
            &self.0.membership,
            self.0.consume_type(),
            &self.topics(),
            &self.0.queues(),
        )
    }

    fn consume_directly(
        &self,
        message: MessageView,
        broker: Option<String>,
    ) -> BoxFuture<'static, Option<ConsumeMessageDirectlyResult>> {
        let handler = self.0.handler.clone();
        async move {
            let handler = handler?;
            let queue = Arc::new(MessageQueue::new(
                message.topic(),
                broker.unwrap_or_default(),
                message.queue_id(),
            ));
            // The queue's bounds are unknown.
            let (min_offset, max_offset) = (0, 0);
            match Delivery::new(
                &handler.membership.core.settings,
                message,
                Some(&queue),
                min_offset,
                max_offset,
            ) {
                Ok(delivery) => Some(handler.consume_directly(delivery).await),
                Err(error) => {
                    tracing::warn!(%error, "a message to be consumed directly cannot be read");
                    None
                }
            }
        }
        .boxed()
    }

    fn is_stopping(&self) -> bool {
        self.0.membership.stopping.is_cancelled()
    }

    fn stop(&self) -> BoxFuture<'static, ()> {
        let consumer = self.0.clone();
        // The only possible error, a lost commit, has already been logged.
        async move { _ = consumer.stop().await }.boxed()
    }
}

//! The state that all tasks of one consumer share, in pull mode and in receive mode.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use minimq_protocol::body::{CheckClientRequestBody, SubscriptionData};
use minimq_protocol::code::request;
use minimq_protocol::header::error_text;
use minimq_protocol::{Command, name};
use parking_lot::RwLock;
use tokio::sync::{Notify, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::absent_sets::TopicBrokerSets;
use super::budget::MemoryBudget;
use super::health::{Health, HealthIndicator};
use super::liveness::LivenessMonitor;
use super::settings::Settings;
use super::stats::Stats;
use super::status::{ConsumerPart, ConsumerStatus};
use crate::connection::core::Core;
use crate::error::{Error, Result};
use crate::message::delivery::Delivery;
use crate::message::filter::Subscription;
use crate::routes::route::Route;

pub(super) struct Membership {
    pub(super) core: Arc<Core>,
    /// Includes the client's namespace, as all names inside the consumer do.
    pub(super) group: String,
    pub(super) settings: Settings,
    topics: RwLock<BTreeMap<String, SubscribedTopic>>,
    /// In pull mode, the topics that brokers have called FIFO when they were asked for locks.
    fifo_topics: RwLock<BTreeSet<String>>,
    /// Notified when subscriptions, routes or the group's members have changed.
    pub(super) changed: Notify,
    /// Whether the application has paused fetching.
    pub(super) suspended: watch::Sender<bool>,
    pub(super) budget: Arc<MemoryBudget>,
    pub(super) health: Arc<Health>,
    pub(super) liveness: Arc<LivenessMonitor>,
    pub(super) stats: Stats,
    /// Cancelled when the consumer begins to stop. `stopped` is cancelled when the stop is complete.
    pub(super) stopping: CancellationToken,
    pub(super) stopped: CancellationToken,
    /// Ends the `RuntimeWatch` of a consumer that has failed to start.
    _stopped_on_drop: DropGuard,
}

/// Signals `stopped` when it is dropped. Keep it in a task of the client's runtime until the consumer has stopped: a
/// runtime that ends drops its tasks, which is the only sign of its end. Callers on other runtimes would otherwise wait
/// for ever.
pub(super) struct RuntimeWatch {
    health: Arc<Health>,
    stopping: CancellationToken,
    stopped: CancellationToken,
}

impl RuntimeWatch {
    async fn run(self) {
        self.stopped.cancelled().await;
    }
}

impl Drop for RuntimeWatch {
    fn drop(&mut self) {
        self.health.mark_runtime_ended();
        self.stopping.cancel();
        self.stopped.cancel();
    }
}

#[derive(Clone)]
pub(super) struct SubscribedTopic {
    pub(super) subscription: Arc<Subscription>,
    /// Reports whether the topic's queues could be found and shared out.
    pub(super) indicator: Arc<HealthIndicator>,
    pub(super) broker_sets: Arc<TopicBrokerSets>,
}

impl SubscribedTopic {
    pub(super) fn name(&self) -> &str {
        &self.subscription.topic
    }

    pub(super) fn is_retry_topic(&self) -> bool {
        self.name().starts_with(name::RETRY_PREFIX)
    }

    /// Skips the retry topic, whose route includes every broker that knows the group, even one without messages for the
    /// group.
    pub(super) fn record_route(&self, route: &Route, health: &Arc<Health>) {
        if !self.is_retry_topic() {
            self.broker_sets.record_route(self.name(), route, health);
        }
    }

    pub(super) fn report_health(&self, result: &Result<()>) {
        match result {
            Ok(()) => self.indicator.report_healthy(),
            // Brokers create the retry topic on demand, so its absence is no problem.
            Err(Error::TopicNotFound { .. }) if self.is_retry_topic() => {
                self.indicator.report_healthy()
            }
            Err(error) => self.indicator.report_failure(error),
        }
    }
}

impl Membership {
    pub(super) fn new(core: Arc<Core>, group: String, settings: Settings) -> Arc<Self> {
        let stopped = CancellationToken::new();
        let membership = Arc::new(Self {
            topics: RwLock::default(),
            fifo_topics: RwLock::default(),
            changed: Notify::new(),
            suspended: watch::Sender::new(false),
            budget: MemoryBudget::new(settings.limits.bytes),
            health: Health::new(group.clone()),
            liveness: LivenessMonitor::new(core.clone(), stopped.clone()),
            stats: Stats::default(),
            _stopped_on_drop: stopped.clone().drop_guard(),
            stopping: CancellationToken::new(),
            stopped,
            core,
            group,
            settings,
        });
        let watch = membership.runtime_watch();
        membership.core.runtime.spawn(watch.run());
        membership
    }

    pub(super) fn runtime_watch(&self) -> RuntimeWatch {
        RuntimeWatch {
            health: self.health.clone(),
            stopping: self.stopping.clone(),
            stopped: self.stopped.clone(),
        }
    }

    /// Whether the handler gets the messages of the topic's queues in order, in pull mode.
    pub(super) fn is_ordered(&self, topic: &str) -> bool {
        self.settings.is_ordered || self.fifo_topics.read().contains(topic)
    }

    pub(super) fn record_fifo_topics<'t>(&self, topics: impl Iterator<Item = &'t str>) {
        self.fifo_topics.write().extend(topics.map(str::to_owned));
    }

    /// Fails once the consumer has begun to stop.
    pub(super) fn check_running(&self) -> Result<()> {
        if !self.stopping.is_cancelled() {
            return Ok(());
        }
        self.health.check_runtime()?;
        Err(Error::Closed)
    }

    /// The task is cancelled when the consumer begins to stop.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.core
            .runtime
            .spawn(self.stopping.clone().run_until_cancelled_owned(task));
    }

    pub(super) fn report_dead_letter(&self, delivery: &Delivery) {
        tracing::warn!(
            id = delivery.id(),
            topic = delivery.topic(),
            group = self.group,
            error = delivery.error_to_report().as_deref().map(error_text),
            "the message is now a dead letter"
        );
        let dead_letters = &self.stats.totals.dead_letters;
        dead_letters.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn status(&self) -> ConsumerStatus {
        self.health.status(self.budget.used())
    }

    pub(super) fn topics(&self) -> Vec<SubscribedTopic> {
        self.topics.read().values().cloned().collect()
    }

    /// Whether the consumer is running, knows which queues or brokers to read, and has not been denied access.
    pub(super) fn is_assignment_known(&self) -> bool {
        let are_topics_healthy = self
            .topics()
            .iter()
            .all(|topic| topic.indicator.is_healthy());
        let is_refused = self
            .status()
            .problems
            .iter()
            .any(|problem| problem.error.is_access_failure());
        are_topics_healthy && !is_refused && !self.stopping.is_cancelled()
    }

    pub(super) fn subscription(&self, topic: &str) -> Option<Arc<Subscription>> {
        Some(self.topics.read().get(topic)?.subscription.clone())
    }

    pub(super) fn subscription_data(&self) -> Vec<SubscriptionData> {
        self.topics
            .read()
            .values()
            .map(|topic| topic.subscription.to_subscription_data())
            .collect()
    }

    pub(super) fn subscribe(&self, subscription: Subscription) {
        let mut topics = self.topics.write();
        let name = subscription.topic.clone();
        let (indicator, broker_sets) = match topics.get(&name) {
            Some(old) => {
                // Brokers keep the subscription with the highest version.
                subscription.supersede(&old.subscription);
                (old.indicator.clone(), old.broker_sets.clone())
            }
            None => (
                Arc::new(self.health.indicator(ConsumerPart::Topic(name.clone()))),
                Arc::default(),
            ),
        };
        let subscription = Arc::new(subscription);
        topics.insert(
            name,
            SubscribedTopic {
                subscription,
                indicator,
                broker_sets,
            },
        );
    }

    pub(super) fn unsubscribe(&self, topic: &str) {
        self.topics.write().remove(topic);
    }

    /// Asks the server that will run a filter to validate it: a broker for an SQL expression, the filter servers for a
    /// WebAssembly module. If no server answers, the filter is accepted.
    pub(super) async fn check_filter(&self, subscription: &Subscription) -> Result<()> {
        // Only a WebAssembly filter has a module to upload.
        if let Some(upload) = subscription.filter_upload(&self.group) {
            if self.settings.receiving.is_some() {
                return Err(Error::invalid(
                    "filter",
                    "a consumer that receives cannot upload one: deploy it with `mqadmin filter deploy`",
                ));
            }
            return self.core.upload_to_all(&upload).await;
        }
        if !subscription.is_sql() {
            return Ok(());
        }
        let Some(route) = self.core.routes.get(&subscription.topic) else {
            return Ok(());
        };
        let Some(addr) = route.any_broker() else {
            return Ok(());
        };
        let body = CheckClientRequestBody {
            client_id: self.core.client_id.clone(),
            group: self.group.clone(),
            subscription_data: Some(subscription.to_subscription_data()),
        };
        let request = Command::request(request::CHECK_CLIENT_CONFIG).with_body(body.to_wire());
        match self
            .core
            .call(addr, request, self.core.settings.request_timeout)
            .await
        {
            Err(refused @ Error::Refused { .. }) => Err(refused),
            // If the broker is unreachable, an invalid expression is refused at the first pull instead.
            _ => Ok(()),
        }
    }
}

//! Builder of a [`Producer`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use dashmap::{DashMap, DashSet};
use minimq_protocol::message::compression::{CompressionType, DEFAULT_LEVEL, DEFAULT_THRESHOLD};
use minimq_protocol::name;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::batching::Batching;
use super::compression::MAX_OFF_THREAD;
use super::contained_hook::PanicSafeHook;
use super::handle::Producer;
use super::open_batches::Batcher;
use super::pending_queues::PendingQueues;
use super::queue_choice::QueueSelector;
use super::settings::Settings;
use super::shared::ProducerState;
use super::trace_sender;
use crate::connection::core::{Core, TRACE_GROUP_PREFIX};
use crate::error::{Error, Result};
use crate::message::delivery::Delivery;
use crate::message::transaction_state::{TransactionChecker, TransactionState};
use crate::observing::hooks::SendHook;
use crate::observing::stats::SendCounters;
use crate::observing::trace::{TraceKind, Tracer};
use crate::settings::time_limits;
use crate::system::shutdown::Shutdown;

/// Maximum number of concurrent transaction checks. Further checks are ignored, and the broker repeats them.
const MAX_TRANSACTION_CHECKS: usize = 2000;

impl Settings {
    /// Clamps "unlimited" values such as `Duration::MAX` so that arithmetic on them cannot overflow.
    fn validate_and_clamp(&mut self) -> Result<()> {
        self.timeout = time_limits::checked("timeout", self.timeout)?;
        if let Some(timeout) = &mut self.attempt_timeout {
            *timeout = time_limits::checked("attempt_timeout", *timeout)?;
        }
        for (setting, is_positive) in [
            ("max_in_flight", self.max_in_flight > 0),
            ("max_message_size", self.max_message_size > 0),
            ("new_topic_queues", self.new_topic_queues > 0),
        ] {
            if !is_positive {
                return Err(Error::invalid(setting, "must be at least 1"));
            }
        }
        let max_permits = u32::try_from(Semaphore::MAX_PERMITS).unwrap_or(u32::MAX);
        self.max_in_flight = self.max_in_flight.min(max_permits);
        if let Some(batching) = &self.batching {
            batching.check(self.max_message_size)?;
        }
        match (self.compression, self.compression_level) {
            (CompressionType::Zlib, ..0 | 10..) => {
                Err(Error::invalid("compression", "zlib has the levels 0 to 9"))
            }
            (CompressionType::Zstd, 23..) => {
                Err(Error::invalid("compression", "zstd has levels up to 22"))
            }
            _ => Ok(()),
        }
    }
}

/// Settings of a [`Producer`]. Time limits must be at least 1 ms, and `Duration::MAX` means none.
#[must_use = "a builder does nothing until `build` is called"]
pub struct ProducerBuilder {
    core: Arc<Core>,
    group: String,
    settings: Settings,
    /// Whether the application has asked for compression, instead of leaving the default.
    wants_compression: bool,
    avoid_slow_brokers: bool,
    checker: Option<TransactionChecker>,
    hooks: Vec<Arc<dyn SendHook>>,
    /// `None` if tracing is off. An empty name selects the default trace topic.
    trace_topic: Option<String>,
}

impl ProducerBuilder {
    pub(crate) fn new(core: Arc<Core>, group: String) -> Self {
        use minimq_protocol::code::response::*;
        Self {
            core,
            group,
            settings: Settings {
                timeout: Duration::from_secs(3),
                attempt_timeout: None,
                retries: 2,
                retry_codes: vec![
                    SYSTEM_ERROR,
                    SYSTEM_BUSY,
                    SERVICE_NOT_AVAILABLE,
                    NO_PERMISSION,
                    TOPIC_NOT_EXIST,
                    NO_BUYER_ID,
                    NOT_IN_CURRENT_UNIT,
                    FLOW_CONTROL,
                ],
                max_message_size: 4 << 20,
                compression_threshold: DEFAULT_THRESHOLD,
                compression: CompressionType::Zlib,
                compression_level: DEFAULT_LEVEL,
                new_topic_queues: 4,
                max_in_flight: 4096,
                batching: None,
            },
            wants_compression: false,
            avoid_slow_brokers: false,
            checker: None,
            hooks: Vec::new(),
            trace_topic: None,
        }
    }

    /// Time limit of a send with all its waits and attempts: 3 s by default. A batched send may take longer by
    /// [`Batching::linger`].
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.settings.timeout = timeout;
        self
    }

    /// Timeout of one attempt.
    ///
    /// By default, an attempt gets a third of [`timeout`](Self::timeout), at most 30 s, if the send could try another
    /// broker and has not timed out before. Otherwise it may take all the remaining time.
    ///
    /// A broker may store the message even after the attempt has timed out. Pass `Duration::MAX` to never give up
    /// early.
    ///
    /// After a broker has timed out, sends that can choose their broker avoid that broker until it answers again.
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.settings.attempt_timeout = Some(timeout);
        self
    }

    /// Maximum number of retries: 2 by default. An attempt does not count if it certainly reached no broker, or was
    /// refused because the master is changing. Such attempts are repeated until the timeout.
    pub fn retries(mut self, retries: u32) -> Self {
        self.settings.retries = retries;
        self
    }

    /// The broker response codes after which another attempt is made. Default: `SYSTEM_ERROR` (1), `SYSTEM_BUSY` (2),
    /// `SERVICE_NOT_AVAILABLE` (14), `NO_PERMISSION` (16), `TOPIC_NOT_EXIST` (17), `NO_BUYER_ID` (204),
    /// `NOT_IN_CURRENT_UNIT` (205) and `FLOW_CONTROL` (215).
    ///
    /// The codes of [`Error::Unconfirmed`], 10 to 12, are not among them. That message is stored, so each further
    /// attempt adds a copy, unless the topic deduplicates it.
    pub fn retry_codes(mut self, codes: impl IntoIterator<Item = i32>) -> Self {
        self.settings.retry_codes = codes.into_iter().collect();
        self
    }

    /// Maximum size of a message's body, and of a whole batch: 4 MiB by default.
    pub fn max_message_size(mut self, bytes: usize) -> Self {
        self.settings.max_message_size = bytes;
        self
    }

    /// Bodies of at least this size are compressed: 4096 bytes by default. `usize::MAX` turns compression off. A
    /// body is sent as it is if it does not shrink or, from 16 KiB on, if a sample of it does not.
    pub fn compress_from(mut self, bytes: usize) -> Self {
        self.settings.compression_threshold = bytes;
        self.wants_compression = true;
        self
    }

    /// How bodies are compressed. Default: zlib, level 1. RocketMQ consumers before 4.9.4 can read only zlib. Each
    /// codec needs the Cargo feature of the same name; without the feature `zlib`, the default is not to compress.
    pub fn compression(mut self, kind: CompressionType, level: i32) -> Self {
        self.wants_compression = true;
        self.settings.compression = kind;
        self.settings.compression_level = level;
        self
    }

    /// How many queues each broker creates for a new topic: 4 by default.
    pub fn new_topic_queues(mut self, queues: i32) -> Self {
        self.settings.new_topic_queues = queues;
        self
    }

    /// Maximum number of sends awaiting an answer: 4096 by default. Further sends wait. A batch counts as one send.
    ///
    /// The buffer for batching holds this many messages, or two full batches if that is more.
    pub fn max_in_flight(mut self, sends: u32) -> Self {
        self.settings.max_in_flight = sends;
        self
    }

    /// Sets when [`Producer::send_batched`] sends the messages it has collected.
    pub fn batching(mut self, batching: Batching) -> Self {
        self.settings.batching = Some(batching);
        self
    }

    /// Avoids brokers that were slow or failed, for up to 10 minutes. Off by default.
    pub fn avoid_slow_brokers(mut self, on: bool) -> Self {
        self.avoid_slow_brokers = on;
        self
    }

    /// Sets the callback that tells the broker whether to commit or roll back a transaction whose outcome it has not
    /// received. The broker may ask about a transaction of any producer in the group, so the answer must come from
    /// shared state, such as a database. It is not called for a transaction that is still running in this process.
    pub fn transaction_checker<F, Fut>(mut self, checker: F) -> Self
    where
        F: Fn(Delivery) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = TransactionState> + Send + 'static,
    {
        self.checker = Some(Arc::new(move |delivery| Box::pin(checker(delivery))));
        self
    }

    /// Adds a hook. Hooks run in the order in which they were added. A panic in a hook is logged. A panic in
    /// [`before`](SendHook::before) also fails the send with [`Error::Forbidden`].
    pub fn hook(mut self, hook: impl SendHook + 'static) -> Self {
        self.hooks.push(Arc::new(PanicSafeHook(hook)));
        self
    }

    /// Records sent messages, and where they were stored, in the topic `RMQ_SYS_TRACE_TOPIC`. Off by default.
    pub fn trace(mut self, on: bool) -> Self {
        self.trace_topic = on.then(String::new);
        self
    }

    /// As [`trace`](Self::trace), but records in this topic.
    pub fn trace_to(mut self, topic: impl Into<String>) -> Self {
        self.trace_topic = Some(topic.into());
        self
    }

    /// Creates the producer. It connects to brokers at the first send, or with [`Producer::warm_up`].
    pub async fn build(mut self) -> Result<Producer> {
        let group = self.core.add_namespace(&self.group);
        let tracer = match self.trace_topic.take() {
            Some(topic) => Some(start_tracer(
                &self.core,
                &group,
                TraceKind::Produce,
                &topic,
            )?),
            None => None,
        };
        self.build_with_tracer(tracer)
    }

    fn build_with_tracer(mut self, tracer: Option<Arc<Tracer>>) -> Result<Producer> {
        let group = self.core.add_namespace(&self.group);
        name::check_group(&group)?;
        if group == name::DEFAULT_PRODUCER_GROUP {
            return Err(Error::invalid(
                "producer group",
                format!("{group} is reserved"),
            ));
        }
        self.settings.validate_and_clamp()?;
        // Ordered batched sends always batch, with the default limits if none were set.
        let mut keyed_batching = self.settings.batching.unwrap_or_default();
        keyed_batching.max_bytes = keyed_batching.max_bytes.min(self.settings.max_message_size);
        let (features, codec) = (self.core.settings.features, self.settings.compression);
        // A missing codec is an error only if the application has asked for compression. A threshold of `usize::MAX`
        // turns compression off.
        match features.require(codec.feature(), "compression") {
            Err(_) if !self.wants_compression => self.settings.compression_threshold = usize::MAX,
            Err(missing) if self.settings.compression_threshold != usize::MAX => {
                return Err(missing);
            }
            _ => {}
        }
        let mut hooks = self.hooks;
        hooks.extend(tracer.clone().map(|tracer| tracer as Arc<dyn SendHook>));
        Producer::start(Arc::new(ProducerState {
            hooks,
            tracer,
            queue_selector: QueueSelector::new(self.avoid_slow_brokers),
            in_flight: Arc::new(Semaphore::new(self.settings.max_in_flight as usize)),
            topics: DashMap::new(),
            request_topics: DashSet::new(),
            destinations: DashMap::new(),
            transaction_check_permits: Arc::new(Semaphore::new(MAX_TRANSACTION_CHECKS)),
            shutdown: Shutdown::default(),
            hung_brokers: Arc::default(),
            has_left_group: AtomicBool::new(false),
            stopping: CancellationToken::new(),
            batcher: self
                .settings
                .batching
                .map(|batching| Batcher::new(batching, self.settings.max_in_flight as usize)),
            pending_queues: PendingQueues::new(
                keyed_batching,
                self.settings.max_in_flight as usize,
            ),
            quota_wait_queues: Default::default(),
            batch_tasks: TaskTracker::new(),
            core: self.core,
            group,
            settings: self.settings,
            delay_levels: DashMap::new(),
            keyed_queues: DashMap::new(),
            dedup_topics: Default::default(),
            large_batch_limits: DashMap::new(),
            compression_permits: Arc::new(Semaphore::new(MAX_OFF_THREAD)),
            send_counters: SendCounters::default(),
            transaction_checker: self.checker,
        }))
    }
}

impl std::fmt::Debug for ProducerBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProducerBuilder")
            .field("group", &self.group)
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}

/// Starts a tracer with a producer of its own. An empty `topic` selects the default trace topic. Tracing ends when the
/// tracer is dropped.
pub(crate) fn start_tracer(
    core: &Arc<Core>,
    group: &str,
    kind: TraceKind,
    topic: &str,
) -> Result<Arc<Tracer>> {
    static NEXT_TRACER_ID: AtomicU32 = AtomicU32::new(0);
    let topic = if topic.is_empty() {
        name::TRACE_TOPIC.to_owned()
    } else {
        topic.to_owned()
    };
    name::check_topic(&core.add_namespace(&topic))?;
    let kind = match kind {
        TraceKind::Produce => "PRODUCE",
        TraceKind::Consume => "CONSUME",
    };
    let tracer_id = NEXT_TRACER_ID.fetch_add(1, Ordering::Relaxed);
    let plain_group = core.strip_namespace(group).replace('%', "-");
    let producer = ProducerBuilder::new(
        core.clone(),
        format!("{TRACE_GROUP_PREFIX}{plain_group}-{kind}-{tracer_id}"),
    )
    .timeout(trace_sender::SEND_TIMEOUT)
    .max_message_size(trace_sender::MAX_MESSAGE_BYTES)
    .build_with_tracer(None)?;
    let (tracer, records) = Tracer::new(topic.clone(), core.settings.namespace.clone());
    tokio::spawn(trace_sender::send_records(producer, topic, records));
    Ok(tracer)
}

//! The settings shared by all kinds of consumer, with their defaults and validation.

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::body::{ConsumeFromWhere, MessageModel, MessageQueue};

use crate::consumer::process_queue::BufferLimits;
use crate::consumer::rebalance::Allocation;
use crate::error::{Error, Result};
use crate::observing::hooks::ConsumeHook;

/// Lower bound of all periods, so that a period of zero does not cause a busy loop.
pub(super) const MIN_PERIOD: Duration = Duration::from_millis(10);
/// The longest time for which a broker is asked to hold a pull. Without a limit, the broker's deadline could overflow.
pub(super) const MAX_HOLD: Duration = Duration::from_secs(3600);
pub(super) const MAX_INVISIBLE: Duration =
    Duration::from_millis(minimq_protocol::header::LONGEST_INVISIBLE_MS as u64);

/// Where a new group starts. A group that has run before continues at its stored offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StartFrom {
    /// At the oldest message that the topic still has. This is the default, except for a broadcasting member.
    Beginning,
    /// At the end: the group gets every message that is sent after its first consumer has finished starting, and none
    /// that was stored before that start began. This is the default for a broadcasting member.
    ///
    /// A broker that is unavailable during the start may deliver older messages too. So does a broker of RocketMQ, if
    /// all the queue's messages are still in its memory.
    End,
    /// At the first message stored at or after this time, in ms since 1970.
    Time(i64),
}

impl StartFrom {
    pub(crate) fn to_wire(self) -> ConsumeFromWhere {
        match self {
            Self::End => ConsumeFromWhere::ConsumeFromLastOffset,
            Self::Beginning => ConsumeFromWhere::ConsumeFromFirstOffset,
            Self::Time(_) => ConsumeFromWhere::ConsumeFromTimestamp,
        }
    }
}

/// Called with a topic and all its queues that are now assigned to this consumer.
pub(crate) type AssignmentCallback = Arc<dyn Fn(&str, &[MessageQueue]) + Send + Sync>;

#[derive(Clone, Copy)]
pub(crate) struct ReceiveSettings {
    pub(crate) invisible_time: Duration,
    /// Whether the broker keeps extending the invisible time while the consumer is alive.
    pub(crate) auto_renew: bool,
    pub(crate) in_order: bool,
}

impl Default for ReceiveSettings {
    fn default() -> Self {
        Self {
            invisible_time: Duration::from_secs(30),
            auto_renew: false,
            in_order: false,
        }
    }
}

#[derive(Clone)]
pub(crate) struct Settings {
    /// `None` in pull mode.
    pub(crate) receiving: Option<ReceiveSettings>,
    pub(crate) broadcast: bool,
    pub(crate) is_ordered: bool,
    /// `None` if the application has not chosen.
    pub(crate) from: Option<StartFrom>,
    pub(crate) allocation: Allocation,
    pub(crate) concurrency: usize,
    /// The most messages that one handler call gets.
    pub(crate) handler_batch: usize,
    pub(crate) pull_batch: Option<i32>,
    pub(crate) limits: BufferLimits,
    pub(crate) pull_pause: Duration,
    pub(crate) handler_timeout: Option<Duration>,
    pub(crate) max_retries: Option<i32>,
    /// How long an ordered queue pauses after its handler has failed.
    pub(crate) suspend_time: Duration,
    pub(crate) commit_every: Duration,
    pub(crate) rebalance_every: Duration,
    /// How long a broker may hold a long poll.
    pub(crate) pull_hold: Duration,
    pub(crate) drain: Option<Duration>,
    pub(crate) on_assignment: Option<AssignmentCallback>,
    pub(crate) hooks: Vec<Arc<dyn ConsumeHook>>,
    /// The topic for message traces. Empty means the default topic, and `None` disables tracing.
    pub(crate) trace: Option<String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            receiving: None,
            broadcast: false,
            is_ordered: false,
            from: None,
            allocation: Allocation::Average,
            concurrency: 20,
            handler_batch: 1,
            pull_batch: None,
            limits: BufferLimits {
                messages: 1000,
                bytes: 100 << 20,
                span: Some(2000),
            },
            pull_pause: Duration::ZERO,
            handler_timeout: None,
            max_retries: None,
            suspend_time: Duration::from_secs(1),
            commit_every: Duration::from_secs(5),
            rebalance_every: Duration::from_secs(20),
            pull_hold: Duration::from_secs(15),
            drain: None,
            on_assignment: None,
            hooks: Vec::new(),
            trace: None,
        }
    }
}

impl Settings {
    /// How long a stop, a seek or a rebalance waits for the application to finish its messages. If the application has
    /// set no drain time, a rebalance first lets handlers run until their timeout, and only then begins this wait.
    pub(crate) fn drain(&self) -> Duration {
        self.drain.unwrap_or(Duration::from_secs(10))
    }

    /// A group must process every message. A broadcasting member is new with each new machine, and would then repeat
    /// the topic's whole history.
    pub(crate) fn start_from(&self) -> StartFrom {
        match self.from {
            Some(from) => from,
            None if self.broadcast => StartFrom::End,
            None => StartFrom::Beginning,
        }
    }

    /// Whether a message that has failed after so many retries has reached the limit that the application has set.
    pub(crate) fn is_out_of_retries(&self, retries: i32) -> bool {
        self.max_retries.is_some_and(|max| retries >= max)
    }

    pub(crate) fn model(&self) -> MessageModel {
        if self.broadcast {
            MessageModel::Broadcasting
        } else {
            MessageModel::Clustering
        }
    }

    /// Large pulls are cheaper for the broker. The default shrinks with the buffer's limit, so that one pull does not
    /// exceed the limit by much.
    pub(crate) fn pull_batch(&self) -> i32 {
        let default_batch = (self.limits.messages / 2).clamp(32, 256);
        self.pull_batch.unwrap_or(default_batch as i32)
    }

    /// Limits a pull's answer to a quarter of the memory budget, so that one answer does not use up a small budget.
    /// With a large budget, returns `None`, which leaves the limit to the broker.
    pub(crate) fn pull_bytes(&self) -> Option<i32> {
        const MAX_ANSWER_BYTES: usize = 16 << 20;
        let bytes = self.limits.bytes.div_ceil(4);
        (bytes < MAX_ANSWER_BYTES).then_some(bytes as i32)
    }

    pub(crate) fn handler_timeout(&self) -> Duration {
        match self.handler_timeout {
            Some(time) => time,
            None if self.is_ordered && self.receiving.is_none() => Duration::MAX,
            None => Duration::from_secs(15 * 60),
        }
    }

    pub(crate) fn check(&self) -> Result<()> {
        let check_range = |what: &'static str, value: usize, max: usize| {
            if (1..=max).contains(&value) {
                return Ok(());
            }
            Err(Error::invalid(
                what,
                format!("must be from 1 to {max}, is {value}"),
            ))
        };
        if let Some(receiving) = self.receiving {
            check_range(
                "invisible time in ms",
                receiving
                    .invisible_time
                    .as_millis()
                    .try_into()
                    .unwrap_or(usize::MAX),
                MAX_INVISIBLE.as_millis() as usize,
            )?;
            if self.broadcast {
                return Err(Error::invalid(
                    "receiving",
                    "broadcasting needs pulling; or give each member a group of its own",
                ));
            }
            if matches!(self.start_from(), StartFrom::Time(_)) {
                return Err(Error::invalid(
                    "receiving",
                    "StartFrom::Time needs pulling; or move the group with `mqadmin group seek`",
                ));
            }
        }
        check_range("concurrency", self.concurrency, 65_535)?;
        check_range("handler batch size", self.handler_batch, 1024)?;
        check_range(
            "pull batch size",
            usize::try_from(self.pull_batch()).unwrap_or(0),
            1024,
        )?;
        check_range("messages held per queue", self.limits.messages, 1 << 20)?;
        check_range("max_held_bytes", self.limits.bytes, usize::MAX)
    }
}

//! The risks of changes to topics and groups. [`Risk::reaction`] says what each kind of command does about a risk.

use minimq_protocol::body::{RetryPolicy, SubscriptionGroupConfig};

use crate::connection::context::Context;
use crate::operations::shorter_time::retention_text;

/// The kind of command that makes a change.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Caller {
    /// A flat command, which behaves as in RocketMQ.
    #[default]
    RocketMqStyle,
    NounVerb,
    Console,
    Import,
    Apply,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reaction {
    Warn,
    /// The change is refused. For `apply`, `--allow-loss` overrides this.
    Refuse,
    /// The change is made by the steps of `topic resize`.
    Resize,
}

#[derive(Debug, thiserror::Error)]
pub enum Risk {
    #[error(
        "{written} queues are written and {read} are read, so nobody gets the messages of the others"
    )]
    UnreadQueues { written: i32, read: i32 },
    #[error("only {after} of {before} queues would still be read")]
    FewerQueues { before: i32, after: i32 },
    #[error(
        "the queues that go still have messages ({summary}). `mqadmin topic resize` keeps them readable until those \
         are gone"
    )]
    HiddenMessages { summary: String },
    #[error("messages would no longer be kept for {}", retention_text(*old_hours))]
    ShorterRetention { old_hours: i64 },
    #[error(
        "reserve.time={hours} does not keep messages for ever, but only for fileReservedTime: give a long time such as \
         36500d"
    )]
    NoUnlimitedRetention { hours: i64 },
    #[error("{set} is down or does not tell, and may keep messages for longer now")]
    UnknownRetention { set: String },
    #[error(
        "this changes the writable queues of an ordered topic, so a new message can pass an earlier one with the same \
         key. To keep the order, {}",
        if *has_catalog {
            "use `mqadmin topic resize`"
        } else {
            "pause its producers until its groups have no lag. With a catalog, `topic resize` and `broker drain` do \
             that"
        }
    )]
    MovedKeys { has_catalog: bool },
    #[error(
        "this removes its order configuration, so producers move keys to other queues whenever a set has no master. To \
         keep it, leave `order` on"
    )]
    NoOrderConfig,
    #[error(
        "its order configuration still names {set}, so sends with the keys of those queues fail. To move the keys, use \
         `mqadmin topic resize --sets`"
    )]
    ClosedOrderedSet { set: String },
    #[error("its sends stay paused until `mqadmin topic resize` or `broker drain` has finished")]
    StillPaused,
    #[error("without a retry queue, failed messages are dropped")]
    NoRetryQueue,
    #[error("exponentialRetryPolicy needs `type: EXPONENTIAL`")]
    IgnoredRetryPolicy,
    #[error("this turns consumeMessageOrderly off, so the group no longer gets messages in order")]
    UnorderedGroup,
}

impl Risk {
    pub fn reaction(&self, caller: Caller) -> Reaction {
        use Caller::{Apply, Console, Import, NounVerb};
        match (self, caller) {
            (Self::MovedKeys { has_catalog: true }, NounVerb | Apply) => Reaction::Resize,
            // A web page cannot wait for a resize to finish.
            (Self::MovedKeys { has_catalog: true }, Console) => Reaction::Refuse,
            (
                Self::MovedKeys { .. }
                | Self::NoOrderConfig
                | Self::NoUnlimitedRetention { .. }
                | Self::ClosedOrderedSet { .. }
                | Self::StillPaused
                | Self::UnorderedGroup,
                _,
            ) => Reaction::Warn,
            (Self::HiddenMessages { .. }, NounVerb | Console | Import) | (_, Apply) => {
                Reaction::Refuse
            }
            (risk, Import) if risk.concerns_stored_messages() => Reaction::Refuse,
            _ => Reaction::Warn,
        }
    }

    /// Whether the risk affects only stored messages, and so is harmless in an empty topic.
    pub(super) fn concerns_stored_messages(&self) -> bool {
        matches!(
            self,
            Self::FewerQueues { .. }
                | Self::ShorterRetention { .. }
                | Self::UnknownRetention { .. }
        )
    }

    /// The YAML keys, below the topic or group in a cluster file, of the setting that causes the risk.
    pub fn setting_path(&self) -> &'static [&'static str] {
        match self {
            Self::UnreadQueues { .. } | Self::MovedKeys { .. } | Self::StillPaused => {
                &["writeQueueNums"]
            }
            Self::FewerQueues { .. } | Self::HiddenMessages { .. } => &["readQueueNums"],
            Self::ShorterRetention { .. }
            | Self::UnknownRetention { .. }
            | Self::NoUnlimitedRetention { .. } => &["attributes", "reserve.time"],
            Self::ClosedOrderedSet { .. } => &["perm"],
            Self::NoOrderConfig => &["order"],
            Self::NoRetryQueue => &["retryQueueNums"],
            Self::IgnoredRetryPolicy => &["groupRetryPolicy"],
            Self::UnorderedGroup => &["consumeMessageOrderly"],
        }
    }

    /// The risks that a change of a group introduces. A risk that `before` already has is omitted.
    pub fn of_group(
        before: Option<&SubscriptionGroupConfig>,
        after: &SubscriptionGroupConfig,
    ) -> Vec<Self> {
        let becomes_true = |condition: fn(&SubscriptionGroupConfig) -> bool| {
            condition(after) && !before.is_some_and(condition)
        };
        let mut risks = Vec::new();
        if becomes_true(|group| group.retry_queue_nums == 0) {
            risks.push(Self::NoRetryQueue);
        }
        if becomes_true(|group| {
            group
                .group_retry_policy
                .as_ref()
                .is_some_and(has_ignored_exponential_settings)
        }) {
            risks.push(Self::IgnoredRetryPolicy);
        }
        if before.is_some() && becomes_true(|group| group.consume_message_orderly != Some(true)) {
            risks.push(Self::UnorderedGroup);
        }
        risks
    }
}

/// Whether a policy has exponential settings that are ignored because it lacks a type.
pub fn has_ignored_exponential_settings(policy: &RetryPolicy) -> bool {
    policy.kind.is_none() && policy.exponential.is_some()
}

pub fn warn_of_group_risks(
    cx: &Context,
    before: Option<&SubscriptionGroupConfig>,
    after: &SubscriptionGroupConfig,
) {
    for risk in Risk::of_group(before, after) {
        cx.reach.warn(format!("group {}: {risk}", after.group_name));
    }
}

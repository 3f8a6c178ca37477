//! What a filter can read of its subscription, and the errors of starting and running an instance.

use std::sync::Arc;
use std::time::Duration;

use crate::explained::describe_error;

/// The subscription that a filter belongs to. The filter can read the group and the class name.
#[derive(Debug, Clone, Default)]
pub struct FilterContext {
    /// Topic of the subscription. For a retried message, a deployed filter sees this topic instead of the retry topic.
    pub topic: Arc<str>,
    /// Consumer group.
    pub group: Arc<str>,
    /// The filter's name in the subscription. RocketMQ calls it a class name, because its filters are Java classes.
    pub class_name: Arc<str>,
}

/// Why an instance could not be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InstanceError {
    /// The limit of instances is reached.
    #[error("{0} filter instances run already, that is the limit (maxFilterInstances)")]
    TooMany(usize),
    /// The module's start function, `_initialize` or `init` failed, or its memory would exceed the limit.
    #[error("{0}")]
    Start(Failure),
}

/// Why a filter did not decide on a message. After any failure except [`Failure::Guest`], the instance must be
/// replaced.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The filter returned an error.
    #[error("the filter answered {}", describe_error(*.code, .text.as_deref()))]
    Guest {
        /// Its negative return value.
        code: i32,
        /// Its own explanation, as one line of bounded length.
        text: Option<String>,
    },
    /// The filter exceeded this time limit while starting or while processing a message.
    #[error("the filter took longer than {} ms", .0.as_millis())]
    TimedOut(Duration),
    /// The filter called `abort`, or panicked, with this text.
    #[error("the filter aborted: {0}")]
    Aborted(String),
    /// The filter trapped.
    #[error("the filter trapped: {0}")]
    Trapped(String),
}

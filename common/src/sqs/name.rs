//! The names of queues, and of their topics.

use std::fmt;

use super::error::{Error, Result};

const FIFO_SUFFIX: &str = ".fifo";
/// A topic's name cannot have a dot.
const FIFO_TOPIC_SUFFIX: &str = "|fifo";
const MAX_LEN: usize = 80;
/// The account in URLs and ARNs. A cluster has only one.
const ACCOUNT: &str = "000000000000";

/// A valid name of a queue. It is displayed as clients of SQS write it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueName {
    topic: String,
}

impl QueueName {
    /// # Errors
    /// The name breaks Amazon's rules.
    pub fn new(name: &str) -> Result<Self> {
        let topic = match name.strip_suffix(FIFO_SUFFIX) {
            Some(stem) => format!("{stem}{FIFO_TOPIC_SUFFIX}"),
            None => name.to_owned(),
        };
        Self::of_topic(&topic).filter(|_| !name.contains('|')).ok_or_else(|| {
            Error::invalid(format!(
                "\"{name:.200}\" is no name of a queue, which has 1 to {MAX_LEN} characters of a-zA-Z0-9_- and may end \
                 with {FIFO_SUFFIX}"
            ))
        })
    }

    /// Only the URL's last segment counts, so a URL stays valid at any address of the cluster.
    ///
    /// # Errors
    /// The URL is missing, or does not end with a valid name.
    pub fn of_url(url: Option<&str>) -> Result<Self> {
        let url = url.ok_or_else(|| Error::missing("QueueUrl"))?;
        Self::new(url.rsplit('/').next().unwrap_or_default())
    }

    pub(super) fn of_arn(arn: &str) -> Option<Self> {
        Self::new(arn.strip_prefix("arn:")?.rsplit(':').next()?).ok()
    }

    /// `None` if SQS cannot name this topic.
    pub fn of_topic(topic: &str) -> Option<Self> {
        let stem = topic.strip_suffix(FIFO_TOPIC_SUFFIX).unwrap_or(topic);
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
        (!stem.is_empty() && topic.len() <= MAX_LEN && stem.bytes().all(is_allowed)).then(|| Self {
            topic: topic.to_owned(),
        })
    }

    /// The name of the queue's topic, and of its group.
    pub fn topic(&self) -> &str {
        &self.topic
    }

    pub fn is_fifo(&self) -> bool {
        self.topic.ends_with(FIFO_TOPIC_SUFFIX)
    }

    /// `origin` is a scheme and a host, such as `https://mq1:8081`.
    pub fn url(&self, origin: &str) -> String {
        format!("{origin}/{ACCOUNT}/{self}")
    }

    pub fn arn(&self, region: &str) -> String {
        format!("arn:aws:sqs:{region}:{ACCOUNT}:{self}")
    }
}

impl fmt::Display for QueueName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.topic.strip_suffix(FIFO_TOPIC_SUFFIX) {
            Some(stem) => write!(out, "{stem}{FIFO_SUFFIX}"),
            None => out.write_str(&self.topic),
        }
    }
}

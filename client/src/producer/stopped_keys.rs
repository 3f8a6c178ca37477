//! The keys at which a batched send has failed. An application that has many sends under way starts further ones before
//! it hears of the failure. They would leave a gap in the key's order, so the key takes only the failed message again.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use parking_lot::Mutex;

use crate::error::{Error, Result};

#[derive(Default)]
pub(super) struct StoppedKeys {
    by_topic_and_key: Mutex<HashMap<(String, String), FailedMessage>>,
    body_hasher: RandomState,
}

struct FailedMessage {
    body_hash: u64,
    error: Error,
}

impl StoppedKeys {
    /// Stops the key at a message that was sent. That is earlier than every message that was refused meanwhile.
    pub(super) fn stop_at_sent(&self, topic: &str, key: &str, body: &[u8], error: &Error) {
        let failed = self.failed_message(body, error);
        let mut stopped = self.by_topic_and_key.lock();
        stopped.insert((topic.to_owned(), key.to_owned()), failed);
    }

    /// Stops the key at a message that has not got into the buffer, unless an earlier one has stopped it.
    pub(super) fn stop_at_refused(&self, topic: &str, key: &str, body: &[u8], error: &Error) {
        let failed = self.failed_message(body, error);
        let mut stopped = self.by_topic_and_key.lock();
        stopped
            .entry((topic.to_owned(), key.to_owned()))
            .or_insert(failed);
    }

    fn failed_message(&self, body: &[u8], error: &Error) -> FailedMessage {
        FailedMessage {
            body_hash: self.body_hasher.hash_one(body),
            error: error.clone(),
        }
    }

    /// Fails if the key has stopped at another message. The message at which it has stopped resumes it.
    pub(super) fn admit(&self, topic: &str, key: &str, body: &[u8]) -> Result<()> {
        let mut stopped = self.by_topic_and_key.lock();
        if stopped.is_empty() {
            return Ok(());
        }
        let topic_and_key = (topic.to_owned(), key.to_owned());
        if let Some(failed) = stopped.get(&topic_and_key)
            && failed.body_hash != self.body_hasher.hash_one(body)
        {
            return Err(Error::EarlierFailed {
                source: Box::new(failed.error.clone()),
            });
        }
        stopped.remove(&topic_and_key);
        Ok(())
    }

    pub(super) fn resume(&self, topic: &str, key: &str) {
        let mut stopped = self.by_topic_and_key.lock();
        stopped.remove(&(topic.to_owned(), key.to_owned()));
    }
}

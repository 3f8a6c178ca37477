//! Helpers for `minimq demo` that run a consumer and record what it receives.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use minimq_client::{Client, Delivery, Filter, PushConsumer, PushConsumerBuilder, StartFrom};

use super::{error_text, poll_until};

/// The values that a consumer has received. Clones share the list.
#[derive(Debug)]
pub(super) struct Seen<T>(Arc<Mutex<Vec<T>>>);

impl<T> Clone for Seen<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Default for Seen<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T: Clone + Ord> Seen<T> {
    fn list(&self) -> MutexGuard<'_, Vec<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, value: T) {
        self.list().push(value);
    }

    pub(super) fn len(&self) -> usize {
        self.list().len()
    }

    /// All values, in the order of arrival.
    pub(super) fn all(&self) -> Vec<T> {
        self.list().clone()
    }

    pub(super) fn sorted(&self) -> Vec<T> {
        let mut all = self.all();
        all.sort();
        all
    }

    pub(super) async fn wait(&self, count: usize) -> Result<(), String> {
        // `poll_until` needs no description, because its error is replaced.
        let waited = poll_until("", async || (self.len() >= count).then_some(())).await;
        waited.map_err(|_| format!("only {} of {count} messages came", self.len()))
    }
}

pub(super) fn consumer_from_beginning(
    client: &Client,
    group: &str,
    topic: &str,
    filter: Filter,
) -> PushConsumerBuilder {
    let consumer = client.push_consumer(group).subscribe(topic, filter);
    consumer.start_from(StartFrom::Beginning)
}

pub(super) async fn start_recording<T: Clone + Ord + Send + 'static>(
    consumer: PushConsumerBuilder,
    extract: impl Fn(&Delivery) -> T + Send + Sync + 'static,
) -> Result<(PushConsumer, Seen<T>), String> {
    let seen = Seen::default();
    let seen_in_handler = seen.clone();
    let consumer = consumer.run(move |message| {
        seen_in_handler.add(extract(&message));
        async {}
    });
    Ok((consumer.await.map_err(error_text)?, seen))
}

pub(super) fn body(message: &Delivery) -> String {
    String::from_utf8_lossy(message.body()).into_owned()
}

/// -1 if the property is missing.
pub(super) fn sequence_id(message: &Delivery) -> i64 {
    message
        .property("SequenceId")
        .and_then(|text| text.parse().ok())
        .unwrap_or(-1)
}

//! Tries a `--where` filter expression on the newest messages of a topic before it is attached to a consumer group, to
//! show how many messages it would keep.

use std::cell::RefCell;
use std::time::Duration;

use minimq_client::MessageQueue;
use minimq_sql::UnreadableBody;
use serde_json::{Value, json};

use super::body_text::json_of;
use super::reading::QueueScan;
use super::where_filter::{WhereEvaluator, WhereFilter};
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::output::text;

/// The number of messages to sample, divided equally among the queues.
const SAMPLE_SIZE: usize = 1000;
/// The time limit of a trial, so that large messages or a hung broker cannot delay attaching the filter.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Verdicts {
    messages: u64,
    kept: u64,
    failed: u64,
    first_failure: Option<UnreadableBody>,
}

impl Verdicts {
    fn add(&mut self, verdict: Result<bool, UnreadableBody>) {
        self.messages += 1;
        match verdict {
            Ok(is_kept) => self.kept += u64::from(is_kept),
            Err(error) => {
                self.failed += 1;
                self.first_failure.get_or_insert(error);
            }
        }
    }
}

pub struct Trial {
    evaluator: WhereEvaluator,
    verdicts: RefCell<Verdicts>,
    /// Why the sample is incomplete.
    read_error: Option<String>,
}

impl Trial {
    /// A read error is recorded instead of returned, because the filter can be attached even if the topic cannot be
    /// read.
    pub async fn run(cx: &Context, condition: &WhereFilter, topic: &str) -> Self {
        let mut trial = Self {
            evaluator: condition.new_evaluator(),
            verdicts: RefCell::default(),
            read_error: None,
        };
        let outcome = tokio::time::timeout(TIMEOUT, trial.read_topic(cx, topic)).await;
        trial.read_error = match outcome {
            Ok(read) => read.err().map(|failure| failure.describe()),
            Err(_) => Some(format!("reading took more than {} s", TIMEOUT.as_secs())),
        };
        trial
    }

    async fn read_topic(&self, cx: &Context, topic: &str) -> Result<(), Failure> {
        let route = cx.admin.topic_route(topic).await?;
        let queues = Vec::from_iter(route.readable.iter());
        if queues.is_empty() {
            return Err(Failure::Refused(format!("no queue of {topic} may be read")));
        }
        let count_per_queue = SAMPLE_SIZE.div_ceil(queues.len()) as i64;
        let outcomes = cx
            .map_concurrently(&queues, |queue| self.read_queue(cx, queue, count_per_queue))
            .await;
        outcomes.into_iter().collect()
    }

    async fn read_queue(
        &self,
        cx: &Context,
        queue: &MessageQueue,
        count: i64,
    ) -> Result<(), Failure> {
        let end = cx.admin.max_offset(queue).await?;
        let start = cx.admin.min_offset(queue).await?.max(end - count);
        QueueScan::new(queue, start, end)
            .run(cx, |message| {
                self.verdicts
                    .borrow_mut()
                    .add(self.evaluator.keeps(message.record()));
                Ok(true)
            })
            .await
    }

    pub fn summary(&self) -> String {
        let Verdicts { messages, kept, .. } = *self.verdicts.borrow();
        let result = format!(
            "the expression would keep {kept} of the {}",
            text::count(messages, "newest message")
        );
        match (messages, &self.read_error) {
            (0, None) => "the topic has no messages to try the expression on".to_owned(),
            (0, Some(error)) => {
                format!("the expression was not tried on the topic's messages: {error}")
            }
            (_, None) => result,
            (_, Some(error)) => format!("{result}; others were not read: {error}"),
        }
    }

    /// Warnings for the user, such as about bodies that the expression could not read.
    pub fn hints(&self) -> Vec<String> {
        let verdicts = self.verdicts.borrow();
        let failures = verdicts.first_failure.iter().map(|error| {
            format!(
                "the error policy would decide on {}, the first because {error}",
                text::count(verdicts.failed, "message")
            )
        });
        failures.chain(self.evaluator.hints()).collect()
    }

    pub fn json(&self) -> Value {
        let Verdicts {
            messages,
            kept,
            failed,
            ..
        } = *self.verdicts.borrow();
        json!({
            "messages": messages, "kept": kept, "failed": failed, "error": self.read_error,
            "mismatches": json_of(&self.evaluator.mismatches().kinds), "hints": self.hints(),
        })
    }
}

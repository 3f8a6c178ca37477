//! Dry runs: requests that would change something are recorded instead of sent.

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::internal::request_traits::Trait;
use parking_lot::Mutex;

use super::Admin;

/// How many requests are recorded. Further ones are only counted as done.
const MAX_PLANNED: usize = 100_000;

/// A request that a dry run did not send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedRequest {
    /// Where it would have gone.
    pub addr: String,
    /// Its code.
    pub code: i32,
    /// Its header fields.
    pub fields: Vec<(String, String)>,
    /// Its body, if that is text.
    pub body: String,
}

/// The requests that a dry run has recorded.
#[derive(Debug, Default)]
pub(super) struct Plan {
    requests: Mutex<Vec<PlannedRequest>>,
}

impl Admin {
    /// Makes this a dry run: requests that change something are recorded instead of sent, see
    /// [`planned`](Self::planned), and reported as successful. Other requests are sent.
    pub fn dry_run(mut self) -> Self {
        self.plan = Some(Arc::default());
        self
    }

    /// The recorded requests.
    pub fn planned(&self) -> Vec<PlannedRequest> {
        self.plan
            .as_ref()
            .map(|plan| plan.requests.lock().clone())
            .unwrap_or_default()
    }

    /// If this is a dry run and the request changes something: records it and returns an answer for it.
    pub(super) fn write_down(&self, addr: &str, request: &Command) -> Option<Command> {
        let plan = self.plan.as_ref()?;
        if !Trait::Changes.applies_to(request.code) {
            return None;
        }
        let mut requests = plan.requests.lock();
        if requests.len() < MAX_PLANNED {
            let fields = request.ext.iter();
            requests.push(PlannedRequest {
                addr: addr.to_owned(),
                code: request.code,
                fields: fields
                    .map(|(key, value)| (key.to_owned(), value.to_owned()))
                    .collect(),
                body: std::str::from_utf8(&request.body)
                    .unwrap_or_default()
                    .to_owned(),
            });
        }
        // The answers to these contain fields: nothing was changed.
        Some(
            Command::request(0)
                .with_ext("wipeTopicCount", "0")
                .with_ext("addTopicCount", "0")
                .with_ext("brokerRole", "")
                .with_ext("logEnd", "0"),
        )
    }
}

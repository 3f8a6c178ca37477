//! The admin client's dry-run mode: requests that would change something are recorded instead of sent.

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::code::traits::Trait;
use parking_lot::Mutex;

use super::Admin;

/// Requests beyond this number are reported as successful without being recorded.
const MAX_PLANNED: usize = 100_000;

/// A request that a dry run did not send.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct PlannedRequest {
    /// The address to which the request would have been sent.
    pub addr: String,
    /// The request code.
    pub code: i32,
    /// The header fields.
    pub fields: Vec<(String, String)>,
    /// The body, or an empty string if it is not UTF-8.
    pub body: String,
}

#[derive(Debug, Default)]
pub(super) struct DryRunLog {
    requests: Mutex<Vec<PlannedRequest>>,
}

impl Admin {
    /// Makes this a dry run: requests that change something are recorded instead of sent, and reported as successful.
    /// [`planned`](Self::planned) lists them. Other requests are sent.
    pub fn dry_run(mut self) -> Self {
        self.dry_run_log = Some(Arc::default());
        self
    }

    /// The recorded requests.
    pub fn planned(&self) -> Vec<PlannedRequest> {
        self.dry_run_log
            .as_ref()
            .map(|log| log.requests.lock().clone())
            .unwrap_or_default()
    }

    /// In a dry run, returns a fake successful answer to a request that would change something. `None` means that the
    /// request must be sent.
    pub(super) fn record_if_dry_run(&self, addr: &str, request: &Command) -> Option<Command> {
        let log = self.dry_run_log.as_ref()?;
        if !Trait::Changes.applies_to(request.code) {
            return None;
        }
        let mut requests = log.requests.lock();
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
        // This command serves as the answer, and its code 0 means success. It has neutral values for the header fields
        // that some `Admin` methods parse.
        Some(
            Command::request(0)
                .with_ext("wipeTopicCount", "0")
                .with_ext("addTopicCount", "0")
                .with_ext("brokerRole", "")
                .with_ext("logEnd", "0"),
        )
    }
}

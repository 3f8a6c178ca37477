//! The state shared by all instances of a deployed filter.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::observer::Observer;

/// Lines wait here for `take_lines`. Beyond this limit, the oldest are discarded.
const MAX_BUFFERED_LINES: usize = 20;

/// A deployed filter's parameters and latest log lines.
#[derive(Debug)]
pub struct Deployment {
    parameters: BTreeMap<String, String>,
    lines: Mutex<VecDeque<String>>,
    /// Set only when `mqadmin` tests the filter. Log lines then go to the observer, and not to `Deployment::log` or the
    /// server's log.
    pub(crate) observer: Option<Arc<Observer>>,
}

// `UnwindSafe` is part of this type's public API, but the field `observer` prevents the automatic impl. The manual impl
// is correct, because the observer only collects log lines and parameter names, and a panic leaves these valid.
impl std::panic::UnwindSafe for Deployment {}

impl Deployment {
    /// Creates a deployment with these parameter values, keyed by name.
    pub fn new(parameters: BTreeMap<String, String>) -> Self {
        let lines = Mutex::default();
        Self {
            parameters,
            lines,
            observer: None,
        }
    }

    /// What the filter has logged since the last call. Control characters are escaped.
    pub fn take_lines(&self) -> Vec<String> {
        self.lines.lock().drain(..).collect()
    }

    pub(crate) fn parameter(&self, name: &[u8]) -> Option<&[u8]> {
        let name = std::str::from_utf8(name).ok()?;
        let value = self.parameters.get(name)?;
        if let Some(observer) = &self.observer {
            observer.record_read(name);
        }
        Some(value.as_bytes())
    }

    pub(crate) fn log(&self, line: String) {
        let mut lines = self.lines.lock();
        if lines.len() == MAX_BUFFERED_LINES {
            lines.pop_front();
        }
        lines.push_back(line);
    }

    /// For a test run: makes `observer` record the filter's log lines, and the parameters that it reads.
    #[must_use]
    pub fn observed_by(mut self, observer: Arc<Observer>) -> Self {
        observer.watch_parameters(self.parameters.keys().cloned());
        self.observer = Some(observer);
        self
    }
}

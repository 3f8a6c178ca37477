//! What the instances of a deployed filter share: its parameters, and its last log lines.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::observer::Observer;

/// Log lines that are kept until somebody takes them.
const LINES: usize = 20;

/// The surroundings of a filter that is attached to a group.
#[derive(Debug)]
pub struct Deployment {
    parameters: BTreeMap<String, String>,
    lines: Mutex<VecDeque<String>>,
    /// Only in a trial. It gets the log lines instead of `lines` and the log.
    pub(crate) observer: Option<Arc<Observer>>,
}

// Released programs may pass a deployment to `catch_unwind`. Its observer only collects lines and names, which a panic leaves valid.
impl std::panic::UnwindSafe for Deployment {}

impl Deployment {
    /// With these parameters, by name.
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
        if lines.len() == LINES {
            lines.pop_front();
        }
        lines.push_back(line);
    }
}

//! Records what a filter logs and which parameters it reads during a test run, so that `mqadmin` can show both to the
//! filter's author.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use crate::abi;
use crate::explained::sanitize_line;

/// A test run handles thousands of messages a second, so the total of its log lines is limited, not their rate.
const MAX_LINES: u64 = 1000;

/// A line that a filter has logged.
#[derive(Debug, PartialEq, Eq)]
pub struct LogLine {
    /// `ERROR`, `WARN`, `INFO` or `DEBUG`.
    pub level: &'static str,
    /// The line, without control characters.
    pub text: String,
}

/// Collects the log lines and parameter reads of all instances of one filter.
#[derive(Debug, Default)]
pub struct Observer(Mutex<Observed>);

#[derive(Debug, Default)]
struct Observed {
    lines: Vec<LogLine>,
    /// The total number of lines logged, including those drained by `take_lines` or dropped beyond `MAX_LINES`.
    line_count: u64,
    unread_parameters: BTreeSet<String>,
}

impl Observer {
    /// What the filter has logged since the last call.
    pub fn take_lines(&self) -> Vec<LogLine> {
        std::mem::take(&mut self.0.lock().lines)
    }

    /// How many lines were dropped because the limit on lines was reached.
    pub fn omitted_lines(&self) -> u64 {
        self.0.lock().line_count.saturating_sub(MAX_LINES)
    }

    /// The sorted names of the parameters that the filter has never asked for.
    pub fn unread_parameters(&self) -> Vec<String> {
        self.0.lock().unread_parameters.iter().cloned().collect()
    }

    pub(crate) fn watch_parameters(&self, names: impl Iterator<Item = String>) {
        self.0.lock().unread_parameters.extend(names);
    }

    pub(crate) fn record_read(&self, parameter: &str) {
        self.0.lock().unread_parameters.remove(parameter);
    }

    pub(crate) fn record_line(&self, level: i32, text: &[u8]) {
        let mut observed = self.0.lock();
        observed.line_count += 1;
        if observed.line_count <= MAX_LINES {
            observed.lines.push(LogLine {
                level: abi::level_name(level),
                text: sanitize_line(text),
            });
        }
    }
}

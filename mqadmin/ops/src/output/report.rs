//! The output of an `mqadmin` command: lines and tables for people, a JSON value for scripts, warnings and failures.
//! All output passes through here, where the control characters in users' text are escaped.

use std::io::Write;

use minimq_common::escape::{escape_line, escape_lines};
use serde_json::Value;

pub use super::table::{Colour, Row};
use super::{table, terminal};
use crate::failure::Failure;
use crate::process::{self, Stream};
use crate::wording;

/// The width of a terminal that does not report one.
const DEFAULT_WIDTH: usize = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OutputFormat {
    #[default]
    Text,
    Json,
}

#[derive(Debug)]
enum Block {
    Line(Option<Colour>, String),
    Table {
        headings: Vec<&'static str>,
        rows: Vec<Row>,
        /// Columns that are dropped on a narrow screen, in this order. With `None`, a stock command prints the table
        /// at its full width.
        optional_columns: Option<&'static [&'static str]>,
    },
}

#[derive(Debug, Default)]
pub struct Report {
    blocks: Vec<Block>,
    json: Value,
    /// The parts of the command that could not be done.
    failures: Vec<String>,
    warnings: Vec<String>,
    is_already_printed: bool,
    found_nothing: bool,
    effect: Option<String>,
}

impl Report {
    pub fn new(json: Value) -> Self {
        Self {
            json,
            ..Self::default()
        }
    }

    pub fn already_printed() -> Self {
        Self {
            is_already_printed: true,
            ..Self::default()
        }
    }

    /// One line of text. In JSON it is `{"done": line}`.
    pub fn done(line: impl Into<String>) -> Self {
        let line = line.into();
        Self::new(serde_json::json!({ "done": line })).line(line)
    }

    pub fn with_json(mut self, json: Value) -> Self {
        self.json = json;
        self
    }

    pub fn json(&self) -> &Value {
        &self.json
    }

    pub fn with_field(mut self, name: &str, value: Value) -> Self {
        if let Some(fields) = self.json.as_object_mut() {
            fields.insert(name.to_owned(), value);
        }
        self
    }

    pub fn wrap_json(mut self, wrap: impl FnOnce(Value) -> Value) -> Self {
        self.json = wrap(self.json);
        self
    }

    /// A placeholder for a section that could not be read.
    pub fn failed(failure: Failure) -> Self {
        Self::default().with_failure(failure.describe())
    }

    /// Appends another report: its text after an empty line, and its JSON as the field `name`.
    pub fn section(mut self, name: &str, part: Self) -> Self {
        if !self.blocks.is_empty() && !part.blocks.is_empty() {
            self = self.line("");
        }
        self.blocks.extend(part.blocks);
        self.with_field(name, part.json)
            .with_failures(part.failures)
            .with_warnings(part.warnings)
    }

    pub fn without_text(mut self) -> Self {
        self.blocks.clear();
        self
    }

    pub fn line(mut self, line: impl Into<String>) -> Self {
        self.blocks
            .push(Block::Line(None, escape_line(&line.into()).into_owned()));
        self
    }

    pub fn lines(self, lines: impl IntoIterator<Item = String>) -> Self {
        lines.into_iter().fold(self, Self::line)
    }

    /// Adds a text whose line breaks are kept, whereas `line` escapes them.
    pub fn paragraph(self, text: &str) -> Self {
        text.lines().fold(self, Self::line)
    }

    pub fn coloured_line(mut self, colour: Colour, line: impl Into<String>) -> Self {
        self.blocks.push(Block::Line(
            Some(colour),
            escape_line(&line.into()).into_owned(),
        ));
        self
    }

    /// Adds a table. With `optional_columns`, the table is fitted to the screen, and these columns are dropped first.
    pub fn table(
        mut self,
        headings: Vec<&'static str>,
        mut rows: Vec<Row>,
        optional_columns: Option<&'static [&'static str]>,
    ) -> Self {
        for cell in rows.iter_mut().flat_map(|row| &mut row.cells) {
            *cell = escape_line(cell).into_owned();
        }
        self.blocks.push(Block::Table {
            headings,
            rows,
            optional_columns,
        });
        self
    }

    /// Adds something that could not be done. The command then exits with status 4, for an incomplete result.
    pub fn with_failure(mut self, what: impl Into<String>) -> Self {
        self.failures.push(what.into());
        self
    }

    pub fn with_failures(mut self, what: impl IntoIterator<Item = String>) -> Self {
        self.failures.extend(what);
        self
    }

    /// Adds warnings. They go to standard error, and leave the exit status as it is.
    pub fn with_warnings(mut self, warnings: impl IntoIterator<Item = String>) -> Self {
        self.warnings.extend(warnings);
        self
    }

    /// Records whether a deleting command found nothing to delete. This matters in the *precheck*, the dry run before
    /// the user is asked to confirm. If the precheck finds nothing and has no failures, `mqadmin` ends without asking
    /// or running the command.
    pub fn found_nothing(mut self, found_nothing: bool) -> Self {
        self.found_nothing = found_nothing;
        self
    }

    /// Records what a destructive command would affect, in sentences without the last full stop. The question before
    /// the command shows that, and so does a dry run.
    pub fn with_effect(mut self, effect: impl Into<Option<String>>) -> Self {
        self.effect = effect.into();
        self
    }

    pub fn effect(&self) -> Option<&str> {
        self.effect.as_deref()
    }

    pub fn has_found_nothing(&self) -> bool {
        self.found_nothing && self.failures.is_empty()
    }

    /// Removes the warnings that the precheck has printed already, so that none appears twice.
    pub fn without_warnings(mut self, printed: &[String]) -> Self {
        self.warnings.retain(|warning| !printed.contains(warning));
        self
    }

    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    pub fn failures(&self) -> &[String] {
        &self.failures
    }

    /// `one_line` writes JSON without line breaks, for commands that print many documents.
    pub fn to_string_in(&self, form: OutputFormat, one_line: bool) -> String {
        if self.is_already_printed {
            return String::new();
        }
        let json = match form {
            OutputFormat::Text => return self.to_text(is_coloured()),
            OutputFormat::Json if one_line => self.json.to_string(),
            OutputFormat::Json => serde_json::to_string_pretty(&self.json).unwrap_or_default(),
        };
        format!("{}\n", escape_lines(&json))
    }

    fn to_text(&self, coloured: bool) -> String {
        let mut out = String::new();
        for block in &self.blocks {
            match block {
                Block::Line(Some(colour), line) if coloured => {
                    out.push_str(&colour.paint(line));
                    out.push('\n');
                }
                Block::Line(_, line) => {
                    out.push_str(line);
                    out.push('\n');
                }
                Block::Table {
                    headings,
                    rows,
                    optional_columns,
                } => {
                    let (mut headings, mut rows) = (headings.clone(), rows.clone());
                    let mut optional = optional_columns.unwrap_or_default().to_vec();
                    let mut width = optional_columns.and_then(|_| terminal::width());
                    if wording::is_plain() {
                        table::reword(&mut headings, &mut rows);
                        optional.extend(wording::OPTIONAL_COLUMNS);
                        table::reword(&mut optional, &mut []);
                        let is_terminal = process::is_terminal(Stream::Output);
                        width = terminal::width().or(is_terminal.then_some(DEFAULT_WIDTH));
                    }
                    let width = width.unwrap_or(usize::MAX);
                    table::append(&mut out, headings, rows, &optional, width, coloured);
                }
            }
        }
        out
    }
}

fn is_coloured() -> bool {
    process::is_terminal(Stream::Output)
        && process::variable_os("NO_COLOR").is_none_or(|v| v.is_empty())
}

/// Prints one line to standard error.
pub fn warn(line: &str) {
    process::write_error(&format!("{}\n", escape_line(line)));
}

pub fn print_line(line: &str) -> Result<(), Failure> {
    print(&format!("{}\n", escape_line(line)))
}

/// Prints our own text, or text that is escaped already, to standard output. A closed pipe returns `ReaderGone`, which
/// ends the command silently with status 0.
pub fn print(text: &str) -> Result<(), Failure> {
    print_bytes(text.as_bytes())
}

/// As [`print()`], for output that need not be text, such as a message's body.
pub fn print_bytes(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = process::StandardOutput;
    let written = out.write_all(bytes).and_then(|()| out.flush());
    written.map_err(|error| Failure::of_output("cannot write to standard output", error))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn colour_is_there_only_where_it_is_wanted() {
        let row = Row {
            cells: vec!["broker-a".to_owned()],
            colour: Some(Colour::Red),
        };
        let report = Report::new(json!({ "a": 1 }))
            .coloured_line(Colour::Green, "well")
            .table(vec!["Broker"], vec![row], None);
        assert_eq!(report.to_text(false), "well\nBroker\nbroker-a\n");
        let coloured = report.to_text(true);
        assert!(coloured.contains("\x1b[32mwell\x1b[0m\n"), "{coloured:?}");
        assert!(
            coloured.contains("\x1b[31mbroker-a\x1b[0m\n"),
            "{coloured:?}"
        );
        assert_eq!(report.to_string_in(OutputFormat::Json, true), "{\"a\":1}\n");
        assert_eq!(
            Report::already_printed().to_string_in(OutputFormat::Json, true),
            ""
        );
    }
}

//! Reports the likely mistakes in a where expression: values of the wrong type, and properties that no message has.
//! Filter servers send the report to brokers, and brokers to admin tools.
//!
//! Mismatches are counted as one *kind* if they have the same path, the same type and the same suggested correction.

use std::cmp::Reverse;

use crate::body::body;
use crate::message::properties::name::{KEYS, TAGS};

/// A report keeps only this many of the most frequent kinds, because each kind becomes a metric series.
pub const MAX_KINDS: usize = 16;
/// Longer paths and hints are truncated, so that one frame can hold a broker's reports on a thousand filters.
const MAX_TEXT_BYTES: usize = 240;
/// The value of `found` for a property that no message has.
const MISSING: &str = "missing";

body! {
    #[derive(Eq)]
    pub struct MismatchCount: Standard {
        /// How to correct the expression.
        hint: String = "hint";
        /// How many messages had this kind of mismatch.
        messages: i64 = "messages";
        /// A path or a property's name.
        path: String = "path";
        /// The type that was found: `text`, `number`, `boolean`, `array`, `object` or `missing`.
        found: String = "type";
    }
}

impl MismatchCount {
    pub fn missing_property(name: &str, messages: i64) -> Self {
        let hint = match name {
            TAGS | KEYS => "let the producer set it, or leave out the condition".to_owned(),
            _ => format!(
                "write $.{} for a field of the body, or '{name}' in quotes for a text",
                name.trim_start_matches('$')
            ),
        };
        Self {
            hint,
            messages,
            path: name.to_owned(),
            found: MISSING.to_owned(),
        }
    }

    pub fn is_missing_property(&self) -> bool {
        self.found == MISSING
    }

    /// Describes the mismatch, its frequency among `checked` messages, and the correction.
    pub fn describe(&self, checked: i64) -> String {
        let Self {
            hint,
            messages,
            path,
            found,
        } = self;
        let noun = if checked == 1 { "message" } else { "messages" };
        if self.is_missing_property() {
            format!("the property {path} is missing in {messages} of {checked} {noun}: {hint}")
        } else {
            format!("{path} has the type {found} in {messages} of {checked} {noun}: {hint}")
        }
    }
}

body! {
    #[derive(Eq)]
    pub struct MismatchReport: Standard {
        /// The number of messages that were evaluated without an error.
        checked: i64 = "checked";
        /// The counts by kind, most frequent first.
        kinds: Vec<MismatchCount> = "kinds";
        /// The number of messages with at least one value of the wrong type.
        mistyped: i64 = "mistyped";
    }
}

impl MismatchReport {
    /// The header field that carries the report as JSON, in the answer to `JUDGE_MESSAGES`.
    pub const FIELD: &str = "mismatches";

    /// Merges in a report that covers other messages.
    pub fn add(&mut self, other: &Self) {
        self.checked += other.checked;
        self.mistyped += other.mistyped;
        self.add_kinds(other.kinds.iter().cloned());
    }

    pub fn add_kinds(&mut self, kinds: impl Iterator<Item = MismatchCount>) {
        for mut new in kinds {
            (new.path, new.hint) = (
                truncate_to_one_line(&new.path),
                truncate_to_one_line(&new.hint),
            );
            let known = self.kinds.iter_mut().find(|known| {
                known.path == new.path && known.found == new.found && known.hint == new.hint
            });
            match known {
                Some(known) => known.messages += new.messages,
                None => self.kinds.push(new),
            }
        }
        // Report a missing property only if every message lacks it. Otherwise it is optional rather than misspelt.
        self.kinds
            .retain(|kind| !kind.is_missing_property() || kind.messages == self.checked);
        self.kinds.sort_by_key(|kind| Reverse(kind.messages));
        self.kinds.truncate(MAX_KINDS);
    }

    /// A line for each kind.
    pub fn descriptions(&self) -> impl Iterator<Item = String> {
        self.kinds.iter().map(|kind| kind.describe(self.checked))
    }
}

fn truncate_to_one_line(text: &str) -> String {
    text.char_indices()
        .take_while(|(at, _)| *at < MAX_TEXT_BYTES)
        .map(|(_, c)| if c.is_control() { ' ' } else { c })
        .collect()
}

//! The `--where` option: a filter expression over a message's JSON body and properties, such as `$.total > 100`.
//! `mqadmin` evaluates it locally, with the same result as a filter server.

use std::cell::RefCell;
use std::str::FromStr;

use minimq_protocol::filter::mismatches::MismatchReport;
use minimq_protocol::message::MessageView;
use minimq_sql::{DEFAULT_MAX_BODY, MismatchCounter, UnreadableBody, WhereExpression};

use crate::options::values::WrongValue;

/// One example for each form of expression that users often get wrong.
const EXAMPLES: [&str; 5] = [
    "$.total > 100 AND $.paid = TRUE",
    "$.country IN ('DE', 'FR')",
    "$.tags[*] = 'vip'",
    "$.email LIKE '%@shop.example'",
    "region IS NOT NULL",
];

#[derive(Clone)]
pub struct WhereFilter(WhereExpression);

impl FromStr for WhereFilter {
    type Err = WrongValue;

    fn from_str(text: &str) -> Result<Self, WrongValue> {
        Self::parse(text).map_err(|error| WrongValue(format!("is invalid: {error}")))
    }
}

impl WhereFilter {
    pub fn parse(text: &str) -> Result<Self, String> {
        let parsed = WhereExpression::parse(text).map(Self);
        parsed.map_err(|error| format!("{error}. Examples: {}", EXAMPLES.join("; ")))
    }

    pub fn text(&self) -> &str {
        self.0.text()
    }

    pub fn new_evaluator(&self) -> WhereEvaluator {
        WhereEvaluator {
            expression: self.0.clone(),
            mismatch_counter: RefCell::default(),
        }
    }
}

/// Evaluates an expression on messages, and counts *mismatches*: values that the expression could not compare, as
/// opposed to values for which it is false.
pub struct WhereEvaluator {
    pub expression: WhereExpression,
    mismatch_counter: RefCell<MismatchCounter>,
}

impl WhereEvaluator {
    pub fn keeps(&self, message: &MessageView) -> Result<bool, UnreadableBody> {
        self.expression.keeps(
            message,
            DEFAULT_MAX_BODY,
            &mut self.mismatch_counter.borrow_mut(),
        )
    }

    pub fn mismatches(&self) -> MismatchReport {
        self.expression.mismatches(&self.mismatch_counter.borrow())
    }

    /// A line for each kind of mismatch, and a warning if `<` or `>` compares a quoted number or time as text.
    pub fn warnings(&self) -> Vec<String> {
        let text_order_warnings = self.expression.text_order_warnings();
        self.mismatches()
            .descriptions()
            .chain(text_order_warnings)
            .collect()
    }

    /// The warnings, and a line for each JSON path or property in the expression that no message had.
    pub fn hints(&self) -> Vec<String> {
        let absences = self.expression.never_found(&self.mismatch_counter.borrow());
        [self.warnings(), absences].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_shows_examples_that_are_valid() {
        let error = WhereFilter::parse("'vip' IN $.tags").err().unwrap();
        for example in EXAMPLES {
            assert!(error.contains(example), "{error}");
            assert!(WhereFilter::parse(example).is_ok(), "{example}");
        }
    }

    #[test]
    fn numbers_and_times_that_are_ordered_as_texts_get_a_warning() {
        for (expression, warning) in [
            ("$.total > '100'", "leave out the quotes"),
            ("'1.5' <= price", "leave out the quotes"),
            (
                "$.items[*].price BETWEEN '1' AND '20'",
                "leave out the quotes",
            ),
            (
                "$.created BETWEEN '2026-12-01' AND '2026-12-24T18:00'",
                "one time zone",
            ),
            // These two get no warning.
            ("$.total > 100 AND $.id = '100' AND $.name < 'M'", ""),
            ("CAST($.created AS TEXT) >= '2026-12-01'", ""),
        ] {
            let warnings = WhereFilter::parse(expression)
                .unwrap()
                .new_evaluator()
                .warnings();
            assert_eq!(
                warnings.len(),
                usize::from(!warning.is_empty()),
                "{expression}"
            );
            assert!(warnings.concat().contains(warning), "{warnings:?}");
        }
    }
}

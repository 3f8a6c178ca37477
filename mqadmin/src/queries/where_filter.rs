//! The `--where` option: a filter expression over a message's JSON body and properties, such as `$.total > 100`.
//! `mqadmin` evaluates it locally, with the same result as a filter server.

use std::cell::RefCell;
use std::str::FromStr;

use minimq_protocol::internal::sql::{
    DEFAULT_MAX_BODY, MismatchCounter, MismatchReport, UnreadableBody, WhereExpression,
};
use minimq_protocol::message::MessageView;

use crate::options::values::WrongValue;

#[derive(Clone)]
pub(crate) struct WhereFilter(WhereExpression);

impl FromStr for WhereFilter {
    type Err = WrongValue;

    fn from_str(text: &str) -> Result<Self, WrongValue> {
        WhereExpression::parse(text)
            .map(Self)
            .map_err(|error| WrongValue(format!("is invalid: {error}")))
    }
}

impl WhereFilter {
    pub(crate) fn text(&self) -> &str {
        self.0.text()
    }

    pub(crate) fn new_evaluator(&self) -> WhereEvaluator {
        WhereEvaluator {
            expression: self.0.clone(),
            mismatch_counter: RefCell::default(),
        }
    }
}

/// Evaluates an expression on messages, and counts *mismatches*: values that the expression could not compare, as
/// opposed to values for which it is false.
pub(crate) struct WhereEvaluator {
    pub(crate) expression: WhereExpression,
    mismatch_counter: RefCell<MismatchCounter>,
}

impl WhereEvaluator {
    /// Whether the message passes the filter.
    pub(crate) fn keeps(&self, message: &MessageView) -> Result<bool, UnreadableBody> {
        self.expression.keeps(
            message,
            DEFAULT_MAX_BODY,
            &mut self.mismatch_counter.borrow_mut(),
        )
    }

    pub(crate) fn mismatches(&self) -> MismatchReport {
        self.expression.mismatches(&self.mismatch_counter.borrow())
    }

    /// Hints for the user: a line for each kind of mismatch, and for each JSON path or property in the expression that
    /// no message had.
    pub(crate) fn hints(&self) -> Vec<String> {
        let absences = self.expression.never_found(&self.mismatch_counter.borrow());
        self.mismatches().descriptions().chain(absences).collect()
    }
}

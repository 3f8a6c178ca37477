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

    pub(crate) fn start(&self) -> WhereEvaluator {
        WhereEvaluator {
            expression: self.0.clone(),
            tally: RefCell::default(),
        }
    }
}

/// Evaluates an expression on messages, and counts its mismatches: values that it could not compare.
pub(crate) struct WhereEvaluator {
    pub(crate) expression: WhereExpression,
    tally: RefCell<MismatchCounter>,
}

impl WhereEvaluator {
    pub(crate) fn keeps(&self, message: &MessageView) -> Result<bool, UnreadableBody> {
        self.expression
            .keeps(message, DEFAULT_MAX_BODY, &mut self.tally.borrow_mut())
    }

    pub(crate) fn mismatches(&self) -> MismatchReport {
        self.expression.mismatches(&self.tally.borrow())
    }

    /// A line for each kind of mismatch, and for each name that was never found.
    pub(crate) fn hints(&self) -> Vec<String> {
        let absences = self.expression.never_found(&self.tally.borrow());
        self.mismatches().descriptions().chain(absences).collect()
    }
}

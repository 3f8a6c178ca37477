//! The value of `--where`, which decides here as it would on a filter server.

use std::cell::RefCell;
use std::str::FromStr;

use minimq_protocol::internal::sql::{
    DEFAULT_MAX_BODY, MismatchReport, MismatchTally, UnreadableBody, WhereExpression,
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

    pub(crate) fn start(&self) -> WhereRun {
        WhereRun {
            expression: self.0.clone(),
            tally: RefCell::default(),
        }
    }
}

/// An expression, and the mismatches that it has met so far.
pub(crate) struct WhereRun {
    pub(crate) expression: WhereExpression,
    tally: RefCell<MismatchTally>,
}

impl WhereRun {
    pub(crate) fn keeps(&self, message: &MessageView) -> Result<bool, UnreadableBody> {
        self.expression
            .keeps(message, DEFAULT_MAX_BODY, &mut self.tally.borrow_mut())
    }

    pub(crate) fn mismatches(&self) -> MismatchReport {
        self.expression.mismatches(&self.tally.borrow())
    }

    /// A line for each kind of mismatch, and for each name that was never found.
    pub(crate) fn hints(&self) -> Vec<String> {
        let absences = self.expression.absences(&self.tally.borrow());
        self.mismatches().sentences().chain(absences).collect()
    }
}

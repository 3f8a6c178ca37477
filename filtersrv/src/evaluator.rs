//! One interface for the two kinds of filters: WebAssembly modules and `WHERE` expressions.

use std::sync::Arc;

use minimq_filter_engine::{Batch, Failure, Filter, FilterHash};
use minimq_protocol::filter::mismatches::MismatchReport;
use minimq_protocol::message::MessageView;
use minimq_protocol::message::sys_flag::message::is_compressed;
use minimq_sql::{MismatchCounter, UnreadableBody, WhereExpression};

/// An expression that reads bodies runs inline only for messages up to this size.
const MAX_INLINE_RECORD_BYTES: usize = 16 << 10;

#[derive(Clone)]
pub(crate) enum FilterCode {
    Module(Arc<Filter>),
    Expression(Expression),
}

#[derive(Clone)]
pub(crate) struct Expression {
    pub(crate) compiled: WhereExpression,
    /// Largest body after decompression.
    pub(crate) max_body: usize,
}

impl From<Arc<Filter>> for FilterCode {
    fn from(module: Arc<Filter>) -> Self {
        Self::Module(module)
    }
}

impl FilterCode {
    pub(crate) fn hash(&self) -> FilterHash {
        match self {
            Self::Module(module) => module.hash(),
            Self::Expression(expression) => FilterHash::of(expression.compiled.text().as_bytes()),
        }
    }

    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Module(module) => module.size(),
            Self::Expression(expression) => expression.compiled.text().len(),
        }
    }

    /// Reports the values whose type did not fit the expression. `None` for a module.
    pub(crate) fn mismatches(&self, counter: &MismatchCounter) -> Option<MismatchReport> {
        match self {
            Self::Module(_) => None,
            Self::Expression(expression) => Some(expression.compiled.mismatches(counter)),
        }
    }

    pub(crate) fn reads_bodies(&self) -> bool {
        match self {
            Self::Module(module) => module.reads_bodies(),
            Self::Expression(expression) => expression.compiled.reads_bodies(),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum EvaluationError {
    #[error("{0}")]
    Module(Failure),
    #[error(transparent)]
    Body(#[from] UnreadableBody),
}

impl EvaluationError {
    pub(crate) fn is_timeout(&self) -> bool {
        matches!(self, Self::Module(Failure::TimedOut(_)))
    }
}

/// A filter that is ready for a sequence of messages.
pub(crate) enum Evaluator<'f> {
    Module(Batch<'f>),
    Expression(&'f Expression),
}

impl Evaluator<'_> {
    pub(crate) fn keeps(
        &mut self,
        message: &MessageView,
        mismatches: &mut MismatchCounter,
    ) -> Result<bool, EvaluationError> {
        match self {
            Self::Module(batch) => batch
                .run_with_retry(message)
                .map_err(EvaluationError::Module),
            Self::Expression(Expression { compiled, max_body }) => {
                Ok(compiled.keeps(message, *max_body, mismatches)?)
            }
        }
    }

    /// Whether evaluating this message could take too long to run inline. Only an expression can, because it cannot be
    /// interrupted. A module is interrupted at its time limit.
    pub(crate) fn may_be_too_slow_inline(&self, message: &MessageView) -> bool {
        matches!(self, Self::Expression(expression) if expression.compiled.reads_bodies())
            && (message.size() > MAX_INLINE_RECORD_BYTES || is_compressed(message.sys_flag()))
    }

    pub(crate) fn needs_new_instance(&self) -> bool {
        matches!(self, Self::Module(batch) if batch.is_spent())
    }
}

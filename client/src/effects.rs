//! Keeps [`Error::never_sent`] right for a call that makes several requests. The error of one request knows nothing of the others.

use crate::error::{Error, Result};

/// Whether a call may have changed something so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Effects {
    #[default]
    None,
    Possible,
}

impl Effects {
    /// The effects of requests that change something.
    pub(crate) fn of<T>(results: &[Result<T>]) -> Self {
        let mut effects = Self::None;
        results.iter().for_each(|result| effects.record(result));
        effects
    }

    /// Adds the result of a request that changes something.
    pub(crate) fn record<T>(&mut self, result: &Result<T>) {
        if !result.as_ref().is_err_and(Error::never_sent) {
            *self = Self::Possible;
        }
    }

    /// Turns the error of one request into that of the whole call.
    pub(crate) fn error(self, error: Error) -> Error {
        match self {
            Self::Possible if error.never_sent() => Error::Interrupted {
                source: Box::new(error),
            },
            _ => error,
        }
    }

    /// Records the result of a change whose failure ends the call.
    pub(crate) fn check<T>(&mut self, result: Result<T>) -> Result<T> {
        self.record(&result);
        result.map_err(|error| self.error(error))
    }
}

//! Tracks whether a client call that makes several requests may already have changed something on a server.
//!
//! Applications take [`Error::never_sent`] to mean that a failed call is safe to repeat. But the failed request may be
//! unsent while another request of the same call has taken effect. The error is then wrapped, so that `never_sent` is
//! false.

use crate::error::{Error, Result};

/// Whether a call may have changed something so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum SideEffects {
    #[default]
    None,
    Possible,
}

impl SideEffects {
    /// Combines the results of several mutating requests.
    pub(crate) fn from_results<T>(results: &[Result<T>]) -> Self {
        let mut effects = Self::None;
        results.iter().for_each(|result| effects.record(result));
        effects
    }

    /// Records the result of one mutating request.
    pub(crate) fn record<T>(&mut self, result: &Result<T>) {
        if !result.as_ref().is_err_and(Error::never_sent) {
            *self = Self::Possible;
        }
    }

    /// Wraps a never-sent error in `Error::Interrupted` if another request may have taken effect.
    pub(crate) fn wrap_error(self, error: Error) -> Error {
        match self {
            Self::Possible if error.never_sent() => Error::Interrupted {
                source: Box::new(error),
            },
            _ => error,
        }
    }

    /// Records the result of a mutating request, and returns it with `wrap_error` applied.
    pub(crate) fn track<T>(&mut self, result: Result<T>) -> Result<T> {
        self.record(&result);
        result.map_err(|error| self.wrap_error(error))
    }
}

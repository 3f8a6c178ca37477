//! Keeps [`Error::never_sent`] correct for a call that makes several requests. Applications use it to decide whether
//! repeating the call is safe, so it must be false if any of the requests may have taken effect, even if the failed one
//! was never sent.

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
    pub(crate) fn of<T>(results: &[Result<T>]) -> Self {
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

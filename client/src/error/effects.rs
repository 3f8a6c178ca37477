//! Tracks whether a client call that makes several requests may already have changed something on a server.
//!
//! Applications take [`Error::never_sent`] to mean that a failed call is safe to repeat. If the failed request was
//! never sent, but another request of the same call may have taken effect, the error is wrapped in
//! `Error::Interrupted`, for which `never_sent` is false. Pass only the results of mutating requests to `SideEffects`.

use crate::error::{Error, Result};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum SideEffects {
    #[default]
    None,
    Possible,
}

impl SideEffects {
    pub(crate) fn from_results<T>(results: &[Result<T>]) -> Self {
        let mut effects = Self::None;
        results.iter().for_each(|result| effects.record(result));
        effects
    }

    pub(crate) fn record<T>(&mut self, result: &Result<T>) {
        if !result.as_ref().is_err_and(Error::never_sent) {
            *self = Self::Possible;
        }
    }

    pub(crate) fn wrap_error(self, error: Error) -> Error {
        match self {
            Self::Possible if error.never_sent() => Error::Interrupted {
                source: Box::new(error),
            },
            _ => error,
        }
    }

    pub(crate) fn track<T>(&mut self, result: Result<T>) -> Result<T> {
        self.record(&result);
        result.map_err(|error| self.wrap_error(error))
    }
}

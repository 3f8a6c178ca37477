//! Errors from parsing a JSON body, and from converting it to a typed value.

use thiserror::Error;

/// The text is not JSON, even for a tolerant reader, or it exceeds the [`Limits`](super::Limits).
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("JSON: {problem} at byte {at}")]
pub struct JsonError {
    /// Byte offset in the text.
    pub at: usize,
    pub problem: Problem,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Problem {
    /// The text ends inside a value.
    #[error("the text ends too early")]
    Ended,
    /// The named token was expected, but something else was found.
    #[error("expected {0}")]
    Expected(&'static str),
    /// A string has an unknown escape sequence.
    #[error("unknown escape")]
    Escape,
    /// There is text after the value.
    #[error("text after the end of the value")]
    Trailing,
    #[error("nested more than {0} deep")]
    TooDeep(usize),
    #[error("more than {0} keys and values")]
    TooMany(usize),
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BodyError {
    /// The body is empty, blank, or `null`.
    #[error("the body is empty")]
    Empty,
    /// The text is not JSON.
    #[error(transparent)]
    Json(#[from] JsonError),
    /// A value has the wrong type.
    #[error("{at}: expected {expected}, found {found}")]
    Mismatch {
        /// Path of the value, such as `brokerDatas[1].brokerAddrs`; `body` for the outermost one.
        at: String,
        expected: &'static str,
        /// The actual value, shortened.
        found: String,
    },
    /// The compressed form of a broker registration is broken.
    #[error("compressed registration: {0}")]
    Registration(String),
}

impl BodyError {
    /// Prepends `segment`, a member name or `[index]`, to the path of a `Mismatch`. Other errors are unchanged.
    pub(crate) fn with_parent(self, segment: &str) -> Self {
        match self {
            BodyError::Mismatch {
                at,
                expected,
                found,
            } => {
                let at = match at.as_str() {
                    "" | "body" => segment.to_owned(),
                    at if at.starts_with('[') => format!("{segment}{at}"),
                    at => format!("{segment}.{at}"),
                };
                BodyError::Mismatch {
                    at,
                    expected,
                    found,
                }
            }
            other => other,
        }
    }
}

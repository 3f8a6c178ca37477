//! The errors of SQS.

use serde::Deserialize;

pub type Result<T> = std::result::Result<T, Error>;

/// The variants have the names of Amazon's errors, by which SDKs choose their exceptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub enum ErrorCode {
    AccessDenied,
    BatchEntryIdsNotDistinct,
    BatchRequestTooLong,
    EmptyBatchRequest,
    IncompleteSignature,
    InvalidAction,
    InvalidAttributeName,
    InvalidAttributeValue,
    InvalidBatchEntryId,
    InvalidMessageContents,
    InvalidParameterValue,
    MessageNotInflight,
    MissingParameter,
    QueueDoesNotExist,
    QueueNameExists,
    ReceiptHandleIsInvalid,
    RequestThrottled,
    RequestTimeout,
    ServiceUnavailable,
    SignatureDoesNotMatch,
    TooManyEntriesInBatchRequest,
    UnsupportedOperation,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub code: ErrorCode,
    pub message: String,
}

impl ErrorCode {
    pub fn because(self, message: impl Into<String>) -> Error {
        Error {
            code: self,
            message: message.into(),
        }
    }
}

impl Error {
    pub fn invalid(message: impl Into<String>) -> Self {
        ErrorCode::InvalidParameterValue.because(message)
    }

    pub fn missing(parameter: &str) -> Self {
        ErrorCode::MissingParameter.because(format!("the request needs the parameter {parameter}"))
    }
}

/// Reads the JSON body of a request.
///
/// # Errors
/// The body is malformed, or has a parameter that the action does not take.
pub fn parse_request<'b, T: Deserialize<'b>>(body: &'b [u8]) -> Result<T> {
    serde_json::from_slice(body).map_err(|error| {
        Error::invalid(format!(
            "the request's JSON does not fit its action: {:.400}",
            error.to_string()
        ))
    })
}

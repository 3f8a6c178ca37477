//! Turns refusals into the errors of SQS, and those into responses.

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use minimq_common::sqs::{Error, ErrorCode};
use minimq_protocol::refusal::RefusalKind;
use serde_json::json;

use crate::http::error::{self as plain, ErrorName, to_json};
use crate::wire::status::{Refusal, code};

/// The status of an error, and its code in the older protocol if that differs from its name. SDKs still report that
/// code, and programs test for it.
fn status_and_older_code(code: ErrorCode) -> (StatusCode, Option<String>) {
    use ErrorCode::*;

    let of_service = |name: &str| Some(format!("AWS.SimpleQueueService.{name}"));
    match code {
        BatchEntryIdsNotDistinct
        | BatchRequestTooLong
        | EmptyBatchRequest
        | InvalidBatchEntryId
        | MessageNotInflight
        | TooManyEntriesInBatchRequest
        | UnsupportedOperation => (StatusCode::BAD_REQUEST, of_service(&format!("{code:?}"))),
        QueueDoesNotExist => (StatusCode::BAD_REQUEST, of_service("NonExistentQueue")),
        QueueNameExists => (
            StatusCode::BAD_REQUEST,
            Some("QueueAlreadyExists".to_owned()),
        ),
        IncompleteSignature
        | InvalidAction
        | InvalidAttributeName
        | InvalidAttributeValue
        | InvalidMessageContents
        | InvalidParameterValue
        | MissingParameter => (StatusCode::BAD_REQUEST, None),
        AccessDenied | RequestThrottled | SignatureDoesNotMatch => (StatusCode::FORBIDDEN, None),
        ReceiptHandleIsInvalid => (StatusCode::NOT_FOUND, None),
        RequestTimeout => (StatusCode::REQUEST_TIMEOUT, None),
        ServiceUnavailable => (StatusCode::SERVICE_UNAVAILABLE, None),
    }
}

pub(super) fn is_sender_fault(code: ErrorCode) -> bool {
    code != ErrorCode::ServiceUnavailable
}

pub(super) fn json_response(json: Vec<u8>) -> Response<Vec<u8>> {
    let mut response = Response::new(json);
    let content_type = HeaderValue::from_static("application/x-amz-json-1.0");
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

pub(super) fn error_response(Error { code, message }: Error) -> Response<Vec<u8>> {
    let (status, older_code) = status_and_older_code(code);
    let body = json!({ "__type": format!("com.amazonaws.sqs#{code:?}"), "message": message });
    let mut response = json_response(to_json(&body));
    *response.status_mut() = status;
    let fault = if is_sender_fault(code) {
        "Sender"
    } else {
        "Receiver"
    };
    let older_form = format!(
        "{};{fault}",
        older_code.unwrap_or_else(|| format!("{code:?}"))
    );
    let older_form = HeaderValue::try_from(older_form).expect("codes have only letters and dots");
    response
        .headers_mut()
        .insert("x-amzn-query-error", older_form);
    response
}

/// The answer to a client of the older protocol, in the XML that it can show.
pub(super) fn xml_refusal() -> Response<Vec<u8>> {
    const XML: &str = "<ErrorResponse><Error><Type>Sender</Type><Code>AWS.SimpleQueueService.UnsupportedOperation</Code>\
        <Message>mini-MQ offers only SQS, and only its JSON protocol: use an SDK of 2024 or later</Message>\
        </Error></ErrorResponse>\n";
    let mut response = Response::new(XML.into());
    *response.status_mut() = StatusCode::BAD_REQUEST;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("text/xml"));
    response
}

impl From<plain::Error> for Error {
    fn from(error: plain::Error) -> Self {
        let code = match error.name {
            ErrorName::Unauthenticated | ErrorName::Forbidden => ErrorCode::AccessDenied,
            ErrorName::RequestTimeout => ErrorCode::RequestTimeout,
            ErrorName::TooManyRequests => ErrorCode::RequestThrottled,
            ErrorName::Unavailable | ErrorName::OutcomeUnknown => ErrorCode::ServiceUnavailable,
            ErrorName::InvalidRequest
            | ErrorName::NotFound
            | ErrorName::MethodNotAllowed
            | ErrorName::StaleReceipts
            | ErrorName::TooLarge => ErrorCode::InvalidParameterValue,
        };
        code.because(error.message)
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        match (refusal.code, refusal.kind) {
            (_, Some(RefusalKind::Unauthenticated)) => {
                let reason = plain::reason_in_our_words(&refusal);
                ErrorCode::SignatureDoesNotMatch.because(format!(
                    "{reason}. Give a user as the access key and its password as the secret key, on a machine whose \
                     clock is right within 15 minutes"
                ))
            }
            (_, Some(RefusalKind::QueueExists)) => {
                ErrorCode::QueueNameExists.because(refusal.reason())
            }
            (code::TOPIC_NOT_FOUND, _) => ErrorCode::QueueDoesNotExist
                .because("the queue does not exist: check its name, or create it"),
            (code::INVALID_RECEIPT_HANDLE, _) => {
                ErrorCode::ReceiptHandleIsInvalid.because(refusal.reason())
            }
            (code::NOT_IMPLEMENTED, _) => ErrorCode::UnsupportedOperation.because(refusal.reason()),
            _ => plain::Error::from(refusal).into(),
        }
    }
}

//! The errors of HTTP requests: their names, statuses and JSON.

use http::header::{ALLOW, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, Response, StatusCode};
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::remark::Remark;
use serde::Serialize;

use crate::wire::status::{Refusal, Retry, code};

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum ErrorName {
    InvalidRequest,
    Unauthenticated,
    Forbidden,
    NotFound,
    MethodNotAllowed,
    RequestTimeout,
    StaleReceipts,
    TooLarge,
    TooManyRequests,
    Unavailable,
    /// A send has failed, but its messages may have been stored.
    OutcomeUnknown,
}

impl ErrorName {
    fn status(self) -> StatusCode {
        match self {
            Self::InvalidRequest => StatusCode::BAD_REQUEST,
            Self::Unauthenticated => StatusCode::UNAUTHORIZED,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Self::RequestTimeout => StatusCode::REQUEST_TIMEOUT,
            Self::StaleReceipts => StatusCode::CONFLICT,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::TooManyRequests => StatusCode::TOO_MANY_REQUESTS,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Error {
    #[serde(rename = "error")]
    pub(crate) name: ErrorName,
    pub(crate) message: String,
    may_be_stored: bool,
    /// The receipts that had no effect, for `StaleReceipts`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) stale: Vec<String>,
}

impl Error {
    pub(crate) fn new(name: ErrorName, message: impl Into<String>) -> Self {
        Self {
            name,
            message: message.into(),
            may_be_stored: name == ErrorName::OutcomeUnknown,
            stale: Vec::new(),
        }
    }

    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorName::InvalidRequest, message)
    }

    /// The error for a failed send, which says whether its messages may have been stored. Other requests need no such
    /// warning, because they can always be repeated safely.
    pub(super) fn of_store(refusal: Refusal) -> Self {
        if refusal.retry != Retry::OutcomeUnknown {
            return refusal.into();
        }
        let message = format!(
            "{}. The message may have been stored: send it again, with a dedupId if it must not be stored twice",
            refusal.reason()
        );
        Self::new(ErrorName::OutcomeUnknown, message)
    }

    pub(super) fn into_response(self) -> Response<Vec<u8>> {
        let mut response = json_response(to_json(&self));
        *response.status_mut() = self.name.status();
        let (name, value) = match self.name {
            ErrorName::Unauthenticated => (WWW_AUTHENTICATE, "Basic realm=\"mini-MQ\""),
            ErrorName::TooManyRequests | ErrorName::Unavailable => (RETRY_AFTER, "1"),
            ErrorName::MethodNotAllowed => (ALLOW, "POST"),
            _ => return response,
        };
        let headers = response.headers_mut();
        headers.insert(name, HeaderValue::from_static(value));
        response
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        let (name, remedy) = match refusal.code {
            code::UNAUTHORIZED if refusal.kind == Some(RefusalKind::Unauthenticated) => (
                ErrorName::Unauthenticated,
                ". Give a valid user and password, as in `curl -u USER:PASSWORD`",
            ),
            code::UNAUTHORIZED => (
                ErrorName::Forbidden,
                ". An administrator can add the right with `mqadmin user grant`",
            ),
            code::FORBIDDEN => (ErrorName::Forbidden, ""),
            code::TOPIC_NOT_FOUND | code::CONSUMER_GROUP_NOT_FOUND => (ErrorName::NotFound, ""),
            code::PAYLOAD_TOO_LARGE
            | code::MESSAGE_BODY_TOO_LARGE
            | code::MESSAGE_PROPERTIES_TOO_LARGE => (ErrorName::TooLarge, ""),
            code::TOO_MANY_REQUESTS => (ErrorName::TooManyRequests, ""),
            // This code and all higher ones are server errors.
            code::INTERNAL_SERVER_ERROR.. => (
                ErrorName::Unavailable,
                ". Try again; if this lasts, see `mqadmin cluster health`",
            ),
            _ => (ErrorName::InvalidRequest, ""),
        };
        Self::new(name, format!("{}{remedy}", reason_in_our_words(&refusal)))
    }
}

/// Without a full stop, so that a remedy can follow.
pub(crate) fn reason_in_our_words(refusal: &Refusal) -> String {
    let reason = match Remark::parse(refusal.reason()).sign_in_failure() {
        Some(failure) => failure.to_string(),
        None => refusal.reason().to_owned(),
    };
    reason.trim_end_matches('.').to_owned()
}

/// The JSON of a request's success.
pub(crate) enum Reply {
    /// A broker has allowed the request.
    Admitted(Vec<u8>),
    /// No broker has allowed anything, as for an empty list. So the client may have no rights at all.
    NothingToDo(Vec<u8>),
}

/// The answer that says no more than "done".
pub(crate) const DONE: &[u8] = b"{}\n";

/// The JSON of an answer. It ends with a line break, for those who read it in a terminal.
pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    let mut json = serde_json::to_vec(value).expect("answers have only texts as keys");
    json.push(b'\n');
    json
}

pub(super) fn json_response(json: Vec<u8>) -> Response<Vec<u8>> {
    let mut response = Response::new(json);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

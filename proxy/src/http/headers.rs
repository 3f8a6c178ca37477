//! Turns a request's headers into the properties of its message.

use http::header::CONNECTION;
use http::{HeaderMap, HeaderName};
use minimq_protocol::message::dedup::DEDUP_ID;
use percent_encoding::percent_decode_str;

use crate::http::error::{Error, Result};

const IDEMPOTENCY_KEY: &str = "idempotency-key";
const TRACE_CONTEXT: [&str; 2] = ["traceparent", "tracestate"];
/// The prefix of CloudEvents' headers.
const CLOUD_EVENTS: &str = "ce-";
const CREDENTIALS: [&str; 3] = ["authorization", "cookie", "proxy-authorization"];
const OF_THE_CONNECTION: [&str; 9] = [
    "connection",
    "content-length",
    "expect",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

pub(super) type Properties = Vec<(String, String)>;

pub(super) fn of_message(headers: &HeaderMap) -> Result<Properties> {
    refuse_encoded_body(headers)?;
    let mut properties = select(headers, |name| {
        name == "content-type" || TRACE_CONTEXT.contains(&name) || name.starts_with(CLOUD_EVENTS)
    })?;
    properties.extend(dedup_ids(headers)?);
    Ok(properties)
}

/// The properties that all messages of a batch share.
pub(super) fn of_batch(headers: &HeaderMap) -> Result<Properties> {
    let describes_one =
        |name: &&HeaderName| *name == IDEMPOTENCY_KEY || name.as_str().starts_with(CLOUD_EVENTS);
    if let Some(name) = headers.keys().find(describes_one) {
        return Err(Error::invalid(format!(
            "the header {name} describes a single message: in a batch, give each message its dedupId and properties"
        )));
    }
    refuse_encoded_body(headers)?;
    select(headers, |name| TRACE_CONTEXT.contains(&name))
}

/// Each sender has its own headers for the signature, so a consumer may need any of them.
pub(super) fn of_webhook(headers: &HeaderMap) -> Result<Properties> {
    // `Connection` may name further headers of the connection.
    let options = values(headers, &CONNECTION)?.join(",").to_lowercase();
    let mut properties = select(headers, |name| {
        let is_of_connection = OF_THE_CONNECTION.contains(&name)
            || options.split(',').any(|option| option.trim() == name);
        !is_of_connection && !CREDENTIALS.contains(&name)
    })?;
    properties.extend(dedup_ids(headers)?);
    Ok(properties)
}

fn refuse_encoded_body(headers: &HeaderMap) -> Result<()> {
    if headers
        .get_all("content-encoding")
        .iter()
        .all(|value| value == "identity")
    {
        return Ok(());
    }
    Err(Error::invalid(
        "a body is stored as it comes: leave out Content-Encoding, and name a compression in a property",
    ))
}

fn dedup_ids(headers: &HeaderMap) -> Result<Properties> {
    let ids = values(headers, &HeaderName::from_static(IDEMPOTENCY_KEY))?;
    Ok(ids
        .into_iter()
        .map(|id| (DEDUP_ID.to_owned(), id.to_owned()))
        .collect())
}

/// The values of a repeated header are joined by commas, and a tab becomes a space. Both mean the same in HTTP, and a
/// property cannot have a tab.
fn select(headers: &HeaderMap, is_wanted: impl Fn(&str) -> bool) -> Result<Properties> {
    let mut properties = Vec::new();
    for name in headers.keys().filter(|name| is_wanted(name.as_str())) {
        let mut value = values(headers, name)?.join(",").replace('\t', " ");
        if name.as_str().starts_with(CLOUD_EVENTS) {
            value = decode_attribute(&value).ok_or_else(|| not_utf8(name))?;
        }
        properties.push((name.to_string(), value));
    }
    Ok(properties)
}

fn values<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Result<Vec<&'h str>> {
    let values = headers.get_all(name).into_iter();
    values
        .map(|value| str::from_utf8(value.as_bytes()).map_err(|_| not_utf8(name)))
        .collect()
}

fn not_utf8(name: &HeaderName) -> Error {
    Error::invalid(format!("the header {name} is not UTF-8"))
}

/// Section 3.1.3.2 of CloudEvents' HTTP binding: a value may be in quotes, and is percent-encoded once.
fn decode_attribute(value: &str) -> Option<String> {
    let in_quotes = value
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'));
    let unquoted = in_quotes.map(|text| {
        let between_backslashes = text.split(r"\\").map(|piece| piece.replace('\\', ""));
        between_backslashes.collect::<Vec<_>>().join(r"\")
    });
    let decoded = percent_decode_str(unquoted.as_deref().unwrap_or(value)).decode_utf8();
    Some(decoded.ok()?.into_owned())
}

//! The routes `ack`, `extend`, `release`, `retry` and `reject`. A *receipt* is a receipt handle in URL-safe Base64, because a
//! handle has spaces.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::body::Incoming;
use minimq_protocol::header::LONGEST_INVISIBLE_MS;
use serde::Deserialize;

use crate::calls::call::Call;
use crate::calls::dispatch::MAX_REQUEST_BYTES;
use crate::calls::receive::MIN_INVISIBLE_MS;
use crate::calls::settle::{Settlement, settle_all};
use crate::http::body;
use crate::http::error::{DONE, Error, ErrorName, Reply, Result};
use crate::http::query::Query;
use crate::http::route::Route;
use crate::wire::Resource;
use crate::wire::status::code;

const DEFAULT_INVISIBLE_MS: i64 = 30_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Receipts {
    /// May be `null`, as Go writes an empty list, but must not be absent.
    #[serde(deserialize_with = "Option::deserialize")]
    receipts: Option<Vec<String>>,
}

pub(crate) fn encode_receipt(handle: &str) -> String {
    URL_SAFE_NO_PAD.encode(handle)
}

/// The handle in a receipt. Empty if the receipt is malformed, so that it is refused like any malformed handle.
pub(crate) fn decode_receipt(receipt: &str) -> String {
    String::from_utf8(URL_SAFE_NO_PAD.decode(receipt).unwrap_or_default()).unwrap_or_default()
}

pub(super) fn invisible_ms(query: &mut Query) -> Result<i64> {
    let given = query.millis("invisible", MIN_INVISIBLE_MS..=LONGEST_INVISIBLE_MS)?;
    Ok(given.unwrap_or(DEFAULT_INVISIBLE_MS))
}

pub(super) fn reason(query: &mut Query) -> Result<Option<String>> {
    query.ignore_if_empty("reason");
    query.text("reason")
}

pub(super) fn delay_ms(query: &mut Query) -> Result<Option<i64>> {
    query.millis("after", 0..=LONGEST_INVISIBLE_MS)
}

pub(super) async fn settle(
    call: &Call,
    route: &Route,
    settlement: Settlement,
    body: &mut Incoming,
) -> Result<Reply> {
    let (json, mut charge) = body::read(&call.context, body, MAX_REQUEST_BYTES).await?;
    let Receipts { receipts } =
        body::parse_json(&json, r#"{"receipts":["RECEIPT"]}"#).map_err(Error::invalid)?;
    let Some(receipts) = receipts.filter(|receipts| !receipts.is_empty()) else {
        return Ok(Reply::NothingToDo(DONE.to_vec()));
    };
    let handles: Vec<_> = receipts.iter().map(|text| decode_receipt(text)).collect();
    let group = Resource::named(&route.group);
    let topic = Resource::named(&route.topic);
    let call = call.with_timeout(call.context.timings.http_timeout);
    let results = settle_all(&call, &group, &topic, &handles, &settlement, &mut charge).await?;
    let mut stale = Vec::new();
    let mut cause = String::new();
    for (receipt, result) in receipts.into_iter().zip(results) {
        match result {
            Ok(()) => {}
            Err(refusal) if refusal.code == code::INVALID_RECEIPT_HANDLE => {
                stale.push(receipt);
                refusal.reason().clone_into(&mut cause);
            }
            Err(refusal) => return Err(refusal.into()),
        }
    }
    if stale.is_empty() {
        return Ok(Reply::Admitted(DONE.to_vec()));
    }
    let message = format!(
        "the receipts in `stale` had no effect: {cause}. Use a receipt with the topic and group of its receive, and \
         before `invisible` ends"
    );
    let mut error = Error::new(ErrorName::StaleReceipts, message);
    error.stale = stale;
    Err(error)
}

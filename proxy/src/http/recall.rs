//! The route `recall`, which cancels a timed message.

use hyper::body::Incoming;
use minimq_protocol::timer::RecallHandle;
use serde::Deserialize;

use crate::calls::call::Call;
use crate::calls::dispatch::MAX_REQUEST_BYTES;
use crate::calls::send;
use crate::http::body;
use crate::http::error::{DONE, Error, Result};
use crate::http::query::Query;
use crate::http::route::Route;
use crate::wire::{RecallMessageRequest, Resource};

/// The length of the message ids that this proxy and the classic clients make. Those of the SDKs are longer.
const SHORTEST_ID: usize = 32;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Recall {
    recall_handle: String,
}

pub(super) async fn recall(
    call: &Call,
    route: &Route,
    query: Query,
    body: &mut Incoming,
) -> Result<Vec<u8>> {
    query.finish()?;
    let (json, _charge) = body::read(&call.context, body, MAX_REQUEST_BYTES).await?;
    let Recall { recall_handle } =
        body::parse_json(&json, r#"{"recallHandle":"HANDLE"}"#).map_err(Error::invalid)?;
    // A broker cannot tell an unknown id from that of a message which was recalled long ago, and so reports success.
    if recall_handle
        .parse()
        .is_ok_and(|handle: RecallHandle| handle.id.len() < SHORTEST_ID)
    {
        return Err(Error::invalid(
            "the recall handle is cut short: give it whole, as the send has returned it",
        ));
    }
    let request = RecallMessageRequest {
        topic: Resource::named(&route.topic),
        recall_handle,
    };
    send::recall(
        &call.with_timeout(call.context.timings.http_timeout),
        request,
    )
    .await?;
    Ok(DONE.to_vec())
}

//! The route `recall`, which cancels a timed message.

use hyper::body::Incoming;
use serde::Deserialize;

use crate::calls::call::Call;
use crate::calls::dispatch::MAX_REQUEST_BYTES;
use crate::calls::send;
use crate::http::body;
use crate::http::error::{DONE, Error, Result};
use crate::http::query::Query;
use crate::http::route::Route;
use crate::wire::{RecallMessageRequest, Resource};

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

//! `DeleteMessage` and `ChangeMessageVisibility`, alone and in batches.

use futures_util::future::join_all;
use minimq_common::sqs::{Error, ErrorCode, QueueName, Result, number_within, parse_request};
use minimq_protocol::settings::attributes::SQS_VISIBILITY;
use serde::Deserialize;

use crate::calls::call::Call;
use crate::calls::settle::{Receipt, Settlement, is_stale};
use crate::http::error::{DONE, Reply};
use crate::http::settle::decode_receipt;
use crate::sessions::ack_batches::AckBatches;
use crate::sqs::batch::{self, Batch};
use crate::sqs::queues::cached_settings;
use crate::sqs::request::Request;
use crate::wire::Resource;
use crate::wire::status;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Settling {
    Delete,
    ChangeVisibility,
}

/// A request for one message, or an entry of a batch.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct Given {
    /// Only in a request.
    queue_url: Option<String>,
    /// Only in an entry.
    id: Option<String>,
    receipt_handle: Option<String>,
    visibility_timeout: Option<i64>,
}

pub(super) fn visibility_ms(seconds: i64) -> Result<i64> {
    Ok(
        number_within(&SQS_VISIBILITY, "VisibilityTimeout", Some(seconds))
            .map_err(Error::invalid)?
            * 1000,
    )
}

pub(super) async fn settle_one(request: &mut Request<'_>, settling: Settling) -> Result<Reply> {
    let mut given: Given = parse_request(&request.body)?;
    let (call, queue) = open(request, given.queue_url.take()).await?;
    settle_given(&call, &queue, settling, given, &AckBatches::default()).await?;
    Ok(Reply::Admitted(DONE.to_vec()))
}

pub(super) async fn settle_batch(request: &mut Request<'_>, settling: Settling) -> Result<Reply> {
    let mut batch: Batch<Given> = parse_request(&request.body)?;
    let url = batch.queue_url.take();
    let (ids, entries) = batch.into_entries(|entry| entry.id.take())?;
    let (call, queue) = open(request, url).await?;
    let batches = AckBatches::default();
    let results = entries
        .into_iter()
        .map(|given| settle_given(&call, &queue, settling, given, &batches));
    batch::reply(ids, join_all(results).await)
}

async fn open(request: &mut Request<'_>, url: Option<String>) -> Result<(Call, QueueName)> {
    let queue = QueueName::of_url(url.as_deref())?;
    let call = request.open_consumer_call(&queue)?;
    // A missing queue has an error of its own.
    cached_settings(request, &call, &queue).await?;
    Ok((call, queue))
}

async fn settle_given(
    call: &Call,
    queue: &QueueName,
    settling: Settling,
    given: Given,
    batches: &AckBatches,
) -> Result<()> {
    let settlement = match (settling, given.visibility_timeout) {
        _ if given.id.is_some() || given.queue_url.is_some() => {
            return Err(batch::misplaced_parameter());
        }
        (Settling::Delete, None) => Settlement::Acknowledge,
        (Settling::Delete, Some(_)) => {
            return Err(Error::invalid("a deletion takes no VisibilityTimeout"));
        }
        (Settling::ChangeVisibility, None) => return Err(Error::missing("VisibilityTimeout")),
        (Settling::ChangeVisibility, Some(seconds)) => Settlement::Extend {
            invisible_ms: visibility_ms(seconds)?,
        },
    };
    let handle = decode_receipt(
        &given
            .receipt_handle
            .ok_or_else(|| Error::missing("ReceiptHandle"))?,
    );
    match settle(call, queue, &handle, &settlement, batches).await {
        // As at Amazon, where the message may then come again too.
        Err(refusal) if is_stale(&refusal) && settling == Settling::Delete => Ok(()),
        Err(refusal) if is_stale(&refusal) => {
            Err(ErrorCode::MessageNotInflight.because(refusal.reason()))
        }
        result => Ok(result?),
    }
}

pub(super) async fn settle(
    call: &Call,
    queue: &QueueName,
    handle: &str,
    settlement: &Settlement,
    batches: &AckBatches,
) -> status::Result<()> {
    let name = Resource::named(queue.topic());
    Receipt::new(call, &name, &name, handle)?
        .settle(call, settlement, batches)
        .await
}

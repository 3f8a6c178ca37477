//! The actions that change a queue. The proxy only finds the brokers, which read and carry out the signed request.

use std::sync::Arc;

use minimq_common::sqs::{ChangeKind, Error, ErrorCode, QueueChange, QueueName, Result};
use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::header::SDK_AWS_REQUEST;

use crate::calls::call::Call;
use crate::calls::membership::no_master;
use crate::http::error::{DONE, Reply};
use crate::sqs::queues::{until_answered, url_reply};
use crate::sqs::request::Request;
use crate::upstream::routes::Route;
use crate::wire::status::{self, Refusal};

pub(super) async fn change(request: &mut Request<'_>, kind: ChangeKind) -> Result<Reply> {
    let QueueChange { queue, .. } = QueueChange::parse(kind, &request.body)?;
    let mut command = Command::request(kind.code()).with_body(request.body.clone());
    if let Some(canonical_form) = request.canonical_form() {
        command.ext.push(SDK_AWS_REQUEST, canonical_form);
    }
    let call = request.open_call()?;
    let changed = match kind {
        ChangeKind::Create => create(&call, &queue, &command).await,
        ChangeKind::Alter | ChangeKind::Purge => alter_or_purge(&call, &queue, &command).await,
        ChangeKind::Delete => delete(&call, &queue, &command).await,
    };
    call.context.queue_settings.invalidate(queue.topic());
    changed.map_err(error_of)?;
    Ok(match kind {
        ChangeKind::Create => url_reply(request, &queue),
        _ => Reply::Admitted(DONE.to_vec()),
    })
}

fn error_of(refusal: Refusal) -> Error {
    match (refusal.broker_code, refusal.kind) {
        (Some(response::INVALID_PARAMETER), _) => {
            ErrorCode::InvalidAttributeValue.because(refusal.reason())
        }
        (Some(response::ILLEGAL_OPERATION), None) => {
            ErrorCode::UnsupportedOperation.because(refusal.reason())
        }
        _ => refusal.into(),
    }
}

/// A cached route could lack a new set, or have one that no longer has the queue.
async fn current_route(call: &Call, queue: &QueueName) -> status::Result<Arc<Route>> {
    let cached = call.route(queue.topic()).await?;
    Ok(call
        .changed_route(queue.topic(), &cached)
        .await
        .unwrap_or(cached))
}

/// Asks each master in turn. With a catalog, the first one creates the queue at all sets, and the others answer once
/// they have it too. A FIFO queue is created at only one set, because each set deduplicates alone.
async fn create(call: &Call, queue: &QueueName, command: &Command) -> status::Result<()> {
    // Without a catalog, asking further sets would spread an existing topic to them.
    let route = current_route(call, queue).await?;
    if !route.brokers.is_empty() {
        return change_at_each_set(call, queue, &route, command).await;
    }
    let at_all_masters = || async {
        let mut masters = call.context.routes.local_cluster_masters().await?;
        if queue.is_fifo() && !masters.is_empty() {
            // By its name, so that the queues spread, and concurrent requests agree.
            let index = queue.topic().bytes().map(usize::from).sum::<usize>() % masters.len();
            masters = vec![masters.swap_remove(index)];
        }
        for address in &masters {
            call.call_broker(address, command.clone()).await?;
        }
        masters.first().map(drop).ok_or_else(no_master)
    };
    until_answered(call, at_all_masters).await?;
    if current_route(call, queue).await?.brokers.is_empty()
        && call.wait_for_new_route(queue.topic()).await?.is_none()
    {
        return Err(Refusal::transient(
            "the brokers have the queue, but the name servers do not know it yet",
        ));
    }
    Ok(())
}

async fn alter_or_purge(call: &Call, queue: &QueueName, command: &Command) -> status::Result<()> {
    let route = current_route(call, queue).await?;
    if route.brokers.is_empty() {
        return change_missing_queue(call, command).await;
    }
    change_at_each_set(call, queue, &route, command).await
}

async fn change_at_each_set(
    call: &Call,
    queue: &QueueName,
    route: &Route,
    command: &Command,
) -> status::Result<()> {
    for set in &route.brokers {
        call.call_master(queue.topic(), &set.name, command.clone())
            .await?;
    }
    Ok(())
}

/// Lets a broker check the client's rights, and say that the queue does not exist.
async fn change_missing_queue(call: &Call, command: &Command) -> status::Result<()> {
    call.call_any(call.context.routes.local_cluster_masters().await?, command)
        .await?;
    Err(Refusal::transient(
        "a broker has the queue, but the name servers do not know it yet",
    ))
}

/// One master deletes the queue at all sets, through the catalog.
async fn delete(call: &Call, queue: &QueueName, command: &Command) -> status::Result<()> {
    let route = current_route(call, queue).await?;
    let with_master = route.brokers.iter().find(|set| set.master().is_ok());
    let Some(set) = with_master.or(route.brokers.first()) else {
        return change_missing_queue(call, command).await;
    };
    call.call_master(queue.topic(), &set.name, command.clone())
        .await?;
    // The other sets follow within moments. One that is down does so when it returns.
    let wait = call.with_short_timeout();
    loop {
        call.context.routes.invalidate(queue.topic());
        let is_gone = |route: Arc<Route>| route.masters().next().is_none();
        if wait.fresh_route(queue.topic()).await.is_ok_and(is_gone) || !wait.back_off().await {
            return Ok(());
        }
    }
}

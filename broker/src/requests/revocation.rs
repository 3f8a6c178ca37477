//! Enforces revoked rights on clients that are already connected: refuses their long polls, removes them from their
//! groups, and disconnects filter servers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use minimq_common::acl::AccessLevel;
use minimq_protocol::Command;
use minimq_protocol::header::WATCH_RIGHTS;
use minimq_remoting::CloseReason;
use tokio::time::timeout;

use super::clients::on_consumer_left;
use super::context::{RequestContext, reserve_request_bytes, success};
use crate::base::{Refusal, may_block, spawn};
use crate::services::Broker;

/// The delay between the two checks of all clients after the access rules change. The first check can miss a request
/// that was authorised just before the change and had not yet begun its long poll.
const RECHECK_DELAY: Duration = Duration::from_millis(500);
const MAX_WATCH_MS: u64 = 600_000;

pub(crate) async fn enforce_revocations(broker: Arc<Broker>) {
    let Some(control) = &broker.access else {
        return;
    };
    let mut changes = control.changes();
    let enforcing = async {
        while changes.changed().await.is_ok() {
            may_block(|| evict_unauthorized(&broker));
            tokio::time::sleep(RECHECK_DELAY).await;
            may_block(|| evict_unauthorized(&broker));
        }
    };
    broker.stopping.run_until_cancelled(enforcing).await;
}

/// An evicted client's queue locks are left to expire, because the client may still be working on messages.
fn evict_unauthorized(broker: &Broker) {
    broker.pulls.refuse_unauthorized_polls();
    broker.receives.workers.check_rights();
    let clients = &broker.clients;
    for group in clients.consumer_groups() {
        for member in clients.members_of(&group) {
            let topics = member
                .topics
                .iter()
                .map(|topic| AccessLevel::Consume.on_topic(topic));
            let needed = topics.chain([AccessLevel::Consume.on_group(&group)]);
            if member.rights.require(needed).is_err()
                && clients.unregister_consumer(&group, &member.connection)
            {
                on_consumer_left(broker, &group);
                broker.notices.add(&group);
            }
        }
    }
    for (group, members) in clients.all_producers() {
        for member in members {
            // Producer groups need no right, so this only checks that the account is still valid.
            if member.rights.require([]).is_err() {
                clients.unregister_producer(&group, &member.connection);
            }
        }
    }
    for connection in broker.filter_servers.unauthorized() {
        connection.close(CloseReason::Requested(
            "its account may no longer register a filter server",
        ));
    }
}

/// Handles a heartbeat with [`WATCH_RIGHTS`]: a long poll that is refused as soon as the client loses a right that the
/// heartbeat needs. A proxy has no access rules of its own, so it sends this poll for each client, to learn when that
/// client's rights are revoked.
pub(super) fn watch_rights(
    cx: &mut RequestContext<'_, '_>,
    request: &Command,
) -> Result<(), Refusal> {
    let id = request.id();
    let millis = request
        .ext
        .get(WATCH_RIGHTS)
        .and_then(|text| text.parse().ok());
    let Some(millis) = millis.filter(|millis| *millis <= MAX_WATCH_MS) else {
        let why = format!("{WATCH_RIGHTS} must be from 0 to {MAX_WATCH_MS}");
        return Err(Refusal::error(why));
    };
    let memory_charge = reserve_request_bytes(cx.broker, request)?;
    // Copy the request, because the original would keep the connection's whole read buffer alive during the poll.
    let mut heartbeat =
        Command::request(request.code).with_body(Bytes::copy_from_slice(&request.body));
    for (name, value) in request.ext.iter() {
        heartbeat.ext.push(name, value);
    }
    let still_allowed = success(request);
    let watch_cancelled = cx.broker.stopping.child_token();
    // Dropping the previous guard cancels the connection's previous watch.
    cx.session.rights_watch = Some(watch_cancelled.clone().drop_guard());
    let rights = cx.rights.clone();
    let responder = cx.answers.later(id).held();
    spawn(async move {
        let _memory_charge = memory_charge;
        let revoked = rights.wait_until_denied(|rights| rights.require_named(&heartbeat));
        let watching = timeout(Duration::from_millis(millis), revoked);
        responder.respond(match watch_cancelled.run_until_cancelled(watching).await {
            Some(Ok(denied)) => Refusal::from(denied).to_answer(id),
            // The wait has timed out, or was cancelled.
            Some(Err(_)) | None => still_allowed,
        });
    });
    Ok(())
}

//! Ends what a client has at this broker when its right is withdrawn: what waits for it, and its places in groups.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use minimq_common::acl::internal::AccessLevel;
use minimq_protocol::Command;
use minimq_protocol::header::WATCH_RIGHTS;
use minimq_remoting::CloseReason;
use tokio::time::timeout;

use crate::base::{Refusal, may_block, spawn};
use crate::services::Broker;

use super::clients::consumer_group_left;
use super::context::{RequestContext, admit, success};

/// A request that was allowed just before a change may begin to wait just after it. So the search is repeated after this time.
const SECOND_LOOK: Duration = Duration::from_millis(500);
const LONGEST_WATCH_MS: u64 = 600_000;

/// Runs until the broker stops.
pub(crate) async fn enforce_withdrawals(broker: Arc<Broker>) {
    let Some(control) = &broker.access else {
        return;
    };
    let mut changes = control.changes();
    let enforcing = async {
        while changes.changed().await.is_ok() {
            may_block(|| end_without_right(&broker));
            tokio::time::sleep(SECOND_LOOK).await;
            may_block(|| end_without_right(&broker));
        }
    };
    broker.stopping.run_until_cancelled(enforcing).await;
}

/// Queue locks are left to expire, because their holder may still be working on messages.
fn end_without_right(broker: &Broker) {
    broker.pulls.refuse_unauthorized_polls();
    broker.receives.workers.check_rights();
    let clients = &broker.clients;
    for group in clients.consumer_groups() {
        for member in clients.members_of(&group) {
            let topics = member
                .topics
                .iter()
                .map(|topic| AccessLevel::Consume.on_topic(&topic.name));
            let needed = topics.chain([AccessLevel::Consume.on_group(&group)]);
            if member.rights.require(needed).is_err()
                && clients.unregister_consumer(&group, &member.connection)
            {
                consumer_group_left(broker, &group);
                broker.notices.add(&group);
            }
        }
    }
    for (group, members) in clients.all_producers() {
        for member in members {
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

/// Code 34 with [`WATCH_RIGHTS`]. A proxy has no accounts, and learns of a withdrawal in this way.
pub(super) fn watch_rights(
    cx: &mut RequestContext<'_, '_>,
    request: &Command,
) -> Result<(), Refusal> {
    let id = request.id();
    let millis = request
        .ext
        .get(WATCH_RIGHTS)
        .and_then(|text| text.parse().ok());
    let Some(millis) = millis.filter(|millis| *millis <= LONGEST_WATCH_MS) else {
        let why = format!("{WATCH_RIGHTS} must be from 0 to {LONGEST_WATCH_MS}");
        return Err(Refusal::error(why));
    };
    let admission = admit(cx.broker, request)?;
    // A copy does not keep the read buffer alive.
    let mut heartbeat =
        Command::request(request.code).with_body(Bytes::copy_from_slice(&request.body));
    for (name, value) in request.ext.iter() {
        heartbeat.ext.push(name, value);
    }
    let still_allowed = success(request);
    let ended = cx.broker.stopping.child_token();
    cx.session.rights_watch = Some(ended.clone().drop_guard());
    let rights = cx.rights.clone();
    let responder = cx.answers.later(id).held();
    spawn(async move {
        let _admission = admission;
        let withdrawn = rights.wait_until_denied(|rights| rights.require_named(&heartbeat));
        let watching = timeout(Duration::from_millis(millis), withdrawn);
        responder.respond(match ended.run_until_cancelled(watching).await {
            Some(Ok(denied)) => Refusal::from(denied).to_answer(id),
            Some(Err(_)) | None => still_allowed,
        });
    });
    Ok(())
}

//! Reports the stalled queues of a consumer in receive mode: those with a message that the application does not finish,
//! and ordered ones with a message that keeps failing.
//!
//! The records in `unsettled` show only which queues may be stalled. Each check asks the brokers of those queues
//! whether the group's settings demand ordered delivery, and for each queue's oldest unacknowledged offset.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::body::{ReceivedQueue, SubscriptionGroupConfig};
use minimq_protocol::code::request;
use minimq_protocol::header::GetSubscriptionGroupConfigRequest;
use minimq_protocol::json;

use super::inbox::Inbox;
use super::unsettled::QueueProgress;
use crate::admin::Admin;
use crate::consumer::membership::Membership;
use crate::consumer::status::ConsumerPart;
use crate::error::answers::body_of;
use crate::error::{Error, Result};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
struct GroupAtBroker {
    queues: Vec<ReceivedQueue>,
    is_ordered: bool,
}

/// Never returns. Brokers are queried only while a message is overdue or keeps failing.
pub(in crate::consumer) async fn report_stalls(inbox: Arc<Inbox>) {
    let (membership, unsettled) = (inbox.membership(), &inbox.settler.unsettled);
    let asks_for_order = membership
        .settings
        .receiving
        .is_some_and(|receiving| receiving.in_order);
    let mut indicators = BTreeMap::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let suspects = unsettled.lock().possibly_stalled_queues();
        let brokers = BTreeSet::from_iter(suspects.iter().map(|queue| queue.broker_name.clone()));
        let answers = brokers.into_iter().map(|broker| async move {
            // After an error, decide without the broker's data. The fetch requests already report an unreachable
            // broker.
            let group = fetch_group_state(membership, &broker)
                .await
                .unwrap_or_default();
            (broker, group)
        });
        let group_by_broker = BTreeMap::from_iter(join_all(answers).await);
        // The indicators that remain in `previous` are dropped at the end of this round, which clears their reports.
        let mut previous = std::mem::take(&mut indicators);
        for queue in suspects {
            let group = &group_by_broker[&queue.broker_name];
            let queue_state = group
                .queues
                .iter()
                .find(|queue_state| queue_state.queue == *queue);
            let progress = QueueProgress {
                oldest_offset: queue_state.map(|queue_state| queue_state.oldest_offset),
                is_ordered: asks_for_order
                    || group.is_ordered
                    || queue_state.is_some_and(|queue_state| queue_state.oldest_is_ordered),
            };
            let Some(error) = unsettled.lock().find_stall(&queue, &progress) else {
                continue;
            };
            let part = ConsumerPart::Queue((*queue).clone());
            let indicator = previous
                .remove(&queue)
                .unwrap_or_else(|| membership.health.indicator(part));
            indicator.report_failure(&error);
            indicators.insert(queue, indicator);
        }
    }
}

async fn fetch_group_state(membership: &Membership, broker_name: &str) -> Result<GroupAtBroker> {
    let Membership { core, group, .. } = membership;
    let addr = core
        .routes
        .master(broker_name)
        .ok_or_else(|| Error::broker_not_found(broker_name))?;
    let queues = Admin::new(core.clone())
        .received_queues_at(&addr, group)
        .await?;
    let header = GetSubscriptionGroupConfigRequest { group };
    let request = Command::request_with(request::GET_SUBSCRIPTIONGROUP_CONFIG, &header);
    let answer = core
        .call(&addr, request, core.settings.request_timeout)
        .await?;
    let settings: SubscriptionGroupConfig = body_of(&addr, &answer, json::decode)?;
    Ok(GroupAtBroker {
        queues,
        is_ordered: settings.consume_message_orderly == Some(true),
    })
}

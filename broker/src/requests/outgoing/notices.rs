//! Notifies the members of a consumer group when its membership has changed, so that they rebalance their queues.

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::NotifyConsumerIdsChangedRequest;

use crate::services::Broker;

/// Changes within this time cause one notification.
const DEBOUNCE: Duration = Duration::from_millis(20);

pub(crate) async fn send_notices(broker: Arc<Broker>) {
    loop {
        tokio::select! {
            () = broker.stopping.cancelled() => return,
            () = broker.notices.wait_for_added() => {}
        }
        tokio::time::sleep(DEBOUNCE).await;
        let changed_groups = broker.notices.take();
        if !broker
            .config
            .get()
            .broker
            .notify_consumer_ids_changed_enable
        {
            continue;
        }
        for group in changed_groups {
            for member in broker.clients.members_of(&group) {
                let header = NotifyConsumerIdsChangedRequest {
                    consumer_group: &group,
                };
                let notice = Command::request_with(request::NOTIFY_CONSUMER_IDS_CHANGED, &header)
                    .with_serialize(member.connection.peer_serialize());
                if let Err(error) = member.connection.oneway(notice) {
                    tracing::debug!(group, client = %member.client_id, %error, "a notice did not go out");
                }
            }
        }
    }
}

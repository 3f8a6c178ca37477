//! Finds out whether a group's lag consists of messages that its deployed filter drops. A master knows that only of the
//! messages that it has filtered itself, and a consumer need not commit an offset behind them.

use std::time::Duration;

use crate::connection::context::Context;
use crate::queries::lag::GroupLag;
use crate::queries::one_queue::message_at;
use crate::queries::progress::group_stats;

/// Each trial takes three requests. A real lag ends the trials at its first message.
const MAX_TRIED_MESSAGES: i64 = 1000;

/// Leaves out the topics in which a running group is late only with messages that it will never get.
pub(super) async fn without_dropped_messages(
    cx: &Context,
    group: &GroupLag,
    late_after: Duration,
) -> GroupLag {
    let mut rest = group.clone();
    for (topic, lag) in &group.topics {
        let is_doubtful = !group.members.is_empty()
            && lag.has_deployed_filter
            && lag.is_late(late_after)
            && lag.messages <= MAX_TRIED_MESSAGES;
        if is_doubtful && drops_whole_lag(cx, &group.group, topic).await == Some(true) {
            rest.topics.remove(topic);
        }
    }
    rest
}

/// `None` if a request fails.
async fn drops_whole_lag(cx: &Context, group: &str, topic: &str) -> Option<bool> {
    let route = cx.admin.topic_route(topic).await.ok()?;
    let stats = group_stats(cx, group, Some(topic)).await.ok()?;
    for (queue, offsets) in &stats.offset_table {
        let (_, addr) = route
            .each_broker()
            .find(|(set, _)| *set == queue.broker_name)?;
        for offset in offsets.consumer_offset..offsets.broker_offset {
            let message = message_at(cx, queue, offset).await.ok()??;
            if cx
                .admin
                .try_attached_filter(addr, group, &message)
                .await?
                .is_delivered?
            {
                return Some(false);
            }
        }
    }
    Some(true)
}

//! Holds back the buffered messages of a group that an operator has paused. A broker refuses the pulls of such a group,
//! but a queue with a full buffer does not pull, and would not notice. So the consumer regularly asks its brokers
//! whether the group is paused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::GetSubscriptionGroupConfigRequest;
use minimq_protocol::{Command, json};
use tokio::time::{Instant, sleep_until};

use super::assignment::Assignment;
use super::slot::QueueSlot;
use crate::consumer::membership::Membership;
use crate::consumer::process_queue::ProcessQueue;
use crate::error::answers::body_of;
use crate::error::{Error, Result};
use crate::routes::route::any_address;

/// How often the brokers are asked. It is also the time limit of each request, so that a hung broker does not delay the
/// next check at the other brokers.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Never returns.
pub(in crate::consumer) async fn follow_group_pause(assignment: Arc<Assignment>) {
    let membership = assignment.membership();
    // RocketMQ 4 brokers, for example, do not support the request.
    let mut unsupported_addrs = BTreeSet::new();
    let mut next_check = Instant::now() + CHECK_INTERVAL;
    loop {
        sleep_until(next_check).await;
        next_check = Instant::now() + CHECK_INTERVAL;
        let mut slots_by_addr = slots_to_check(&assignment);
        slots_by_addr.retain(|addr, _| !unsupported_addrs.contains(addr));
        let answers = join_all(
            slots_by_addr
                .keys()
                .map(|addr| is_paused_at(membership, addr)),
        )
        .await;
        for ((addr, slots), answer) in slots_by_addr.into_iter().zip(answers) {
            let is_paused = match answer {
                Ok(is_paused) => is_paused,
                Err(error) if error.code() == Some(response::REQUEST_CODE_NOT_SUPPORTED) => {
                    unsupported_addrs.insert(addr.clone());
                    false
                }
                // A group that was deleted during its pause is no longer paused.
                Err(error) if error.code() == Some(response::SUBSCRIPTION_GROUP_NOT_EXIST) => false,
                Err(_) => continue,
            };
            for slot in slots {
                set_paused(&assignment, &slot, &addr, is_paused);
            }
        }
    }
}

/// The queues that hold messages or are known to be paused, grouped by their broker's address.
fn slots_to_check(assignment: &Assignment) -> BTreeMap<String, Vec<Arc<QueueSlot>>> {
    let routes = &assignment.membership().core.routes;
    let mut by_address = BTreeMap::<_, Vec<_>>::new();
    for slot in assignment.slots() {
        if let Some(queue) = slot.owned()
            && (queue.with_buffer(ProcessQueue::len) > 0 || queue.is_group_paused())
            && let Some(addrs) = routes.broker(&slot.queue.broker_name)
            && let Some(addr) = any_address(&addrs)
        {
            by_address.entry(addr.to_owned()).or_default().push(slot);
        }
    }
    by_address
}

async fn is_paused_at(membership: &Membership, addr: &str) -> Result<bool> {
    let Membership { core, group, .. } = membership;
    let header = GetSubscriptionGroupConfigRequest { group };
    let request = Command::request_with(request::GET_SUBSCRIPTIONGROUP_CONFIG, &header);
    let answer = core.call(addr, request, CHECK_INTERVAL).await?;
    let settings: SubscriptionGroupConfig = body_of(addr, &answer, json::decode)?;
    Ok(!settings.consume_enable)
}

fn set_paused(assignment: &Assignment, slot: &QueueSlot, addr: &str, is_paused: bool) {
    let Some(queue) = slot.owned() else { return };
    if is_paused {
        queue.set_group_paused(true);
        let group = &assignment.membership().group;
        // Report the same problem as for a pull that the broker has refused.
        slot.indicator.report_failure(&Error::Refused {
            addr: addr.to_owned(),
            code: response::NO_PERMISSION,
            remark: format!(
                "subscription group no permission, {group}: the group is paused until `mqadmin group resume {group}`"
            ),
            kind: None,
        });
    } else if queue.is_group_paused() {
        queue.set_group_paused(false);
        slot.indicator.report_healthy();
        assignment.arrived().notify_waiters();
    }
}

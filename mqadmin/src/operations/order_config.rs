//! Makes the order configuration of a topic follow its queues. It is a list such as `broker-a:4;broker-b:4` at the name servers.

use std::collections::BTreeMap;

use minimq_client::Error;

use crate::context::Context;

/// By the name of a set.
pub(crate) type WriteQueues<'s> = BTreeMap<&'s str, i32>;

/// What becomes of the parts of the sets that a change does not name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OtherSets {
    Keep,
    Remove,
}

/// The parts keep their places, which decide the queue of a key.
pub(crate) fn with_queues(
    order_config: &str,
    mut write_queues: WriteQueues<'_>,
    others: OtherSets,
) -> String {
    let mut parts = Vec::new();
    for (set, old) in order_config
        .split(';')
        .filter_map(|part| part.split_once(':'))
    {
        match write_queues.remove(set) {
            Some(count) => parts.push(format!("{set}:{count}")),
            None if others == OtherSets::Keep => parts.push(format!("{set}:{old}")),
            None => {}
        }
    }
    parts.extend(
        write_queues
            .iter()
            .map(|(set, count)| format!("{set}:{count}")),
    );
    parts.join(";")
}

/// Sets it at every name server. `None` removes it.
pub(crate) async fn store(cx: &Context, topic: &str, value: Option<&str>) -> Result<(), Error> {
    match value {
        Some(value) => cx.admin.set_order_config(topic, value, true).await,
        None => cx.admin.delete_order_config(topic).await,
    }
}

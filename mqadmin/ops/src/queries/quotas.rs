//! Reads the quotas of topics, groups and accounts from several brokers, and finds those that currently throttle
//! clients.

use minimq_client::Error;
use minimq_protocol::body::{MASTER_ID, QuotaUsage};

use super::answers::is_unsupported_request;
use crate::connection::context::{BrokerAddress, Context};
use crate::failure::Failure;

/// A quota counts as limiting for this long after it has refused or delayed a request.
const LIMITING_WINDOW_MS: i64 = 60_000;

pub struct Quota {
    pub addr: String,
    /// The broker's name, or its address if no name server lists it.
    pub broker: String,
    pub is_at_slave: bool,
    pub usage: QuotaUsage,
}

impl Quota {
    pub fn is_limiting(&self) -> bool {
        self.usage
            .limited_ago_ms
            .is_some_and(|ago| ago < LIMITING_WINDOW_MS)
    }

    /// The current use of the quota: a rate, or a topic's bytes in the log.
    pub fn used(&self) -> f64 {
        self.usage
            .stored
            .map_or(self.usage.rate, |bytes| bytes as f64)
    }

    pub fn broker_label(&self) -> String {
        if self.is_at_slave {
            format!("{} (slave {})", self.broker, self.addr)
        } else {
            self.broker.clone()
        }
    }
}

/// The footnote of a table of quotas, if some of them limit bytes in the log instead of a rate.
pub fn totals_note(quotas: &[Quota]) -> Option<&'static str> {
    let has_log_bytes_quota = quotas.iter().any(|quota| quota.usage.stored.is_some());
    has_log_bytes_quota.then_some(
        "For log.bytes, the limit and the use are bytes in the log, not bytes per second.",
    )
}

/// The usage of each quota at a broker. Empty if the broker does not support quotas.
pub(super) async fn usage_at(cx: &Context, addr: &str) -> Result<Vec<QuotaUsage>, Error> {
    match cx.admin.quotas(addr).await {
        Err(error) if is_unsupported_request(&error) => Ok(Vec::new()),
        answer => Ok(answer?.quotas),
    }
}

/// The quotas of the brokers at `addrs`, the limiting ones first, and an error message for each broker that did not
/// answer. `registered` supplies the brokers' names and ids.
pub async fn quotas_at(
    cx: &Context,
    addrs: &[String],
    registered: &[BrokerAddress],
) -> Result<(Vec<Quota>, Vec<String>), Failure> {
    let (answers, failures) = cx.fan_out(addrs, |addr| usage_at(cx, addr)).await?;
    let mut all = Vec::new();
    for (addr, quotas) in answers {
        let broker = registered.iter().find(|broker| broker.addr == addr);
        all.extend(quotas.into_iter().map(|usage| Quota {
            addr: addr.to_owned(),
            broker: broker.map_or(addr, |broker| &broker.broker_name).to_owned(),
            is_at_slave: broker.is_some_and(|broker| broker.id != MASTER_ID),
            usage,
        }));
    }
    // A slave has the same quotas as its master. To avoid duplicates, list a slave's quota only if it has been used
    // there, or if that slave is the only broker queried.
    all.retain(|quota| !quota.is_at_slave || quota.usage.used > 0 || addrs.len() == 1);
    all.sort_by_key(|quota| !quota.is_limiting());
    Ok((all, failures))
}

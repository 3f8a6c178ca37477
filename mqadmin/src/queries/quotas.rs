//! The quotas of several brokers, and which of them limit somebody.

use minimq_client::Error;
use minimq_protocol::body::QuotaUsage;

use super::answers::is_foreign;
use crate::connection::context::{BrokerAddress, Context};
use crate::failure::Failure;

/// A quota counts as limiting for this long after it has refused or held a request.
const RECENT_MS: i64 = 60_000;

/// A quota at one broker.
pub(crate) struct Quota {
    pub(crate) addr: String,
    /// The broker's name, or its address if no name server lists it.
    pub(crate) broker: String,
    pub(crate) is_at_slave: bool,
    pub(crate) usage: QuotaUsage,
}

impl Quota {
    pub(crate) fn is_limiting(&self) -> bool {
        self.usage.limited_ago_ms.is_some_and(|ago| ago < RECENT_MS)
    }

    pub(crate) fn place(&self) -> String {
        if self.is_at_slave {
            format!("{} (slave {})", self.broker, self.addr)
        } else {
            self.broker.clone()
        }
    }
}

/// A broker that knows no quotas has none.
pub(super) async fn usage_at(cx: &Context, addr: &str) -> Result<Vec<QuotaUsage>, Error> {
    match cx.admin.quotas(addr).await {
        Err(error) if is_foreign(&error) => Ok(Vec::new()),
        answer => Ok(answer?.quotas),
    }
}

/// The quotas at these brokers, the limiting ones first, and the errors of those that did not answer. `known` gives the brokers their
/// names. A slave has the quotas of its master, so they are listed only if it has applied them.
pub(crate) async fn quotas_at(
    cx: &Context,
    addrs: &[String],
    known: &[BrokerAddress],
) -> Result<(Vec<Quota>, Vec<String>), Failure> {
    let (answers, missing) = cx.fan_out(addrs, |addr| usage_at(cx, addr)).await?;
    let mut all = Vec::new();
    for (addr, quotas) in answers {
        let place = known.iter().find(|place| place.addr == addr);
        all.extend(quotas.into_iter().map(|usage| Quota {
            addr: addr.to_owned(),
            broker: place.map_or(addr, |place| &place.broker_name).to_owned(),
            is_at_slave: place.is_some_and(|place| place.id != 0),
            usage,
        }));
    }
    all.retain(|quota| !quota.is_at_slave || quota.usage.used > 0 || addrs.len() == 1);
    all.sort_by_key(|quota| !quota.is_limiting());
    Ok((all, missing))
}

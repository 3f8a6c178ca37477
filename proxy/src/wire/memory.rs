//! Memory accounting of the proxy: limits the bytes held for gRPC requests, responses and subscriptions, and returns
//! free memory to the operating system when the load drops.

use std::time::Duration;

use minimq_common::byte_count::{ByteCount, Charge};

use crate::wire::status::{Refusal, Result, code};

/// The estimated memory of one connection, including the state kept for its client.
pub(crate) const CONNECTION_BYTES: usize = 64 << 10;
/// The estimated memory of one open call.
pub(crate) const CALL_BYTES: usize = 8 << 10;
/// Free memory is returned only after the load has dropped by at least this much.
const MIN_RELEASE_BYTES: usize = 1 << 20;
/// The estimated memory of a subscription or a producer's topic, without its strings.
const SUBSCRIPTION_BYTES: usize = 256;
/// Each subscription is in memory three times: once in the client's session, and twice in the task that watches the
/// client's access rights.
const SUBSCRIPTION_COPIES: usize = 3;
/// One client's subscriptions may take `MemoryBudget::limit` divided by this number, which leaves room for other
/// clients.
const CLIENT_SHARE_DIVISOR: u64 = 4;

pub(crate) struct MemoryBudget {
    /// `grpcMaxPendingBytes`. Applies separately to requests, responses and subscriptions, so that one kind cannot
    /// starve the others.
    pub(crate) limit: u64,
    pub(crate) requests: ByteCount,
    pub(crate) responses: ByteCount,
    /// The topics and filters that sessions keep.
    pub(crate) subscriptions: ByteCount,
    /// The estimated memory of connections and calls. It counts towards the load that `release_when_idle` watches.
    /// `limit` does not apply, because the number of connections and calls is limited instead.
    pub(crate) overhead: ByteCount,
}

impl MemoryBudget {
    pub(crate) fn new(limit: u64) -> Self {
        Self {
            limit,
            requests: ByteCount::default(),
            responses: ByteCount::default(),
            subscriptions: ByteCount::default(),
            overhead: ByteCount::default(),
        }
    }

    pub(crate) fn new_request(&self) -> RequestCharge {
        RequestCharge {
            charge: self.requests.charge(0),
            limit: self.limit,
        }
    }

    /// `len` is the length of the subscription's topic and filter.
    pub(crate) fn charge_subscription(
        &self,
        client_bytes: &ByteCount,
        len: usize,
    ) -> Result<[Charge; 2]> {
        let bytes = SUBSCRIPTION_COPIES * (SUBSCRIPTION_BYTES + len);
        let share = self.limit / CLIENT_SHARE_DIVISOR;
        let mut client_charge = client_bytes.charge(0);
        let mut total_charge = self.subscriptions.charge(0);
        if client_charge.try_add(bytes, share) && total_charge.try_add(bytes, self.limit) {
            return Ok([client_charge, total_charge]);
        }
        let reason = format!(
            "too many topics and filters: the proxy keeps {} bytes of them, and {share} for one client \
             (grpcMaxPendingBytes)",
            self.limit
        );
        Err(Refusal::new(code::TOO_MANY_REQUESTS, reason))
    }

    /// Gives memory back whenever the load has been at most half of its peak for a whole period. Under a steady load it
    /// does nothing, because the pages would be needed again at once.
    pub(crate) async fn release_when_idle(&self, period: Duration, release: fn()) {
        let mut peak = 0;
        loop {
            tokio::time::sleep(period).await;
            let load = self.requests.take_peak()
                + self.responses.take_peak()
                + self.subscriptions.take_peak()
                + self.overhead.take_peak();
            peak = load.max(peak);
            if load <= peak / 2 && peak - load >= MIN_RELEASE_BYTES {
                let _ = tokio::task::spawn_blocking(release).await;
                // A client's connections to brokers close some seconds after it has left, so their memory is not free
                // yet. Lower the peak only gradually, so that the next periods release that memory too.
                peak -= (peak - load) / 4;
            }
        }
    }
}

pub(crate) struct RequestCharge {
    charge: Charge,
    limit: u64,
}

impl RequestCharge {
    pub(crate) fn add(&mut self, bytes: usize) -> Result<()> {
        if self.charge.try_add(bytes, self.limit) {
            return Ok(());
        }
        let reason = format!(
            "the open requests of the proxy have {} bytes, no more are allowed (grpcMaxPendingBytes)",
            self.limit
        );
        Err(Refusal::new(code::TOO_MANY_REQUESTS, reason))
    }
}

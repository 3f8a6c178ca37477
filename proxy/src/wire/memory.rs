//! Counts the memory that clients make the proxy hold, and gives it back to the system when they have gone.

use std::time::Duration;

use minimq_common::internal::{ByteCount, Charge};

use crate::wire::status::{Refusal, Result, code};

/// Roughly what a connection with its client takes, and what an open call takes.
pub(crate) const CONNECTION_BYTES: usize = 64 << 10;
pub(crate) const CALL_BYTES: usize = 8 << 10;
/// Less than this is not worth giving back.
const LEAST_RELEASED: usize = 1 << 20;
/// Roughly what a subscription or a producer's topic takes beside its texts.
const SUBSCRIPTION_BYTES: usize = 256;
/// The session has one copy of a subscription, and the watch on the client's rights has two.
const SUBSCRIPTION_COPIES: usize = 3;
/// The subscriptions of one client may take this fraction of the limit, so that it leaves room for the others.
const CLIENT_SHARE: u64 = 4;

pub(crate) struct Memory {
    /// `grpcMaxPendingBytes`. It applies to each of the next three, so that one kind cannot shut out the others.
    pub(crate) limit: u64,
    pub(crate) requests: ByteCount,
    pub(crate) responses: ByteCount,
    /// The topics and filters that sessions keep.
    pub(crate) subscriptions: ByteCount,
    /// Connections and calls, which are limited by their number.
    pub(crate) overhead: ByteCount,
}

impl Memory {
    pub(crate) fn new(limit: u64) -> Self {
        Self {
            limit,
            requests: ByteCount::default(),
            responses: ByteCount::default(),
            subscriptions: ByteCount::default(),
            overhead: ByteCount::default(),
        }
    }

    pub(crate) fn new_request(&self) -> Pending {
        Pending {
            charge: self.requests.charge(0),
            limit: self.limit,
        }
    }

    /// Counts a subscription or a producer's topic whose texts have this length, for the proxy and for its client.
    pub(crate) fn charge_subscription(
        &self,
        of_client: &ByteCount,
        len: usize,
    ) -> Result<[Charge; 2]> {
        let bytes = SUBSCRIPTION_COPIES * (SUBSCRIPTION_BYTES + len);
        let share = self.limit / CLIENT_SHARE;
        let mut own = of_client.charge(0);
        let mut total = self.subscriptions.charge(0);
        if own.try_add(bytes, share) && total.try_add(bytes, self.limit) {
            return Ok([own, total]);
        }
        let why = format!(
            "too many topics and filters: the proxy keeps {} bytes of them, and {share} for one client (grpcMaxPendingBytes)",
            self.limit
        );
        Err(Refusal::new(code::TOO_MANY_REQUESTS, why))
    }

    /// Gives memory back whenever the load has been at most half of its peak for a whole period. Under a steady load it does
    /// nothing, because the pages would be needed again at once.
    pub(crate) async fn release_when_idle(&self, period: Duration, release: fn()) {
        let mut peak = 0;
        loop {
            tokio::time::sleep(period).await;
            let load = self.requests.take_peak()
                + self.responses.take_peak()
                + self.subscriptions.take_peak()
                + self.overhead.take_peak();
            peak = load.max(peak);
            if load <= peak / 2 && peak - load >= LEAST_RELEASED {
                let _ = tokio::task::spawn_blocking(release).await;
                // Not down to the load at once: connections to brokers end some seconds after their clients.
                peak -= (peak - load) / 4;
            }
        }
    }
}

/// The bytes of a request. They count to `grpcMaxPendingBytes` until this is dropped.
pub(crate) struct Pending {
    charge: Charge,
    limit: u64,
}

impl Pending {
    pub(crate) fn add(&mut self, bytes: usize) -> Result<()> {
        if self.charge.try_add(bytes, self.limit) {
            return Ok(());
        }
        let why = format!(
            "the open requests of the proxy have {} bytes, no more are allowed (grpcMaxPendingBytes)",
            self.limit
        );
        Err(Refusal::new(code::TOO_MANY_REQUESTS, why))
    }
}

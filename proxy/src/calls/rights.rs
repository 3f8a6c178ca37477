//! Detects that a gRPC client has lost an access right. The proxy has no ACL of its own: only brokers check rights.
//!
//! An admitted client's slot must not outlast its rights, even if the client makes no further call that a broker could
//! refuse. So the proxy keeps a *watch* open at each of the client's brokers. A watch is a heartbeat on behalf of the
//! client, which the broker holds like a long poll. If a broker refuses it as unauthorized, the slot is revoked.

use std::sync::Arc;

use futures_util::future::try_join_all;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::WATCH_RIGHTS;
use tokio::time::{sleep, timeout};

use crate::calls::call::Call;
use crate::wire::status::{Refusal, Result, code};

impl Call {
    /// Called when a broker has authorized this call. The first such call admits the client, and starts the watches.
    pub(crate) fn admit(&self) {
        // An anonymous client has no right to lose.
        if let Some(slot) = &self.slot
            && slot.admit()
            && self.session.member.identity.access_key.is_some()
        {
            // The task that `revoke_after` starts ends when the slot is dropped, so it must not hold the slot.
            let call = self.without_slot();
            let authenticating_broker = slot.authenticating_broker();
            slot.revoke_after(async move {
                let refusal = wait_for_revocation(&call, authenticating_broker).await;
                // Forget all the client's topics. Its next calls add back the topics for which it still has rights.
                let mut activity = call.session.member.activity.lock();
                activity.published.clear();
                activity.subscriptions.clear();
                activity.group = None;
                refusal
            });
        }
    }
}

/// Returns the first authorization failure from any master that hosts the client's topics. Restarts the watches when
/// those topics or masters change.
async fn wait_for_revocation(call: &Call, authenticating_broker: Option<Arc<str>>) -> Refusal {
    let timings = &call.context.timings;
    let current_masters = async || call.with_timeout(timings.short_timeout).masters().await;
    loop {
        let heartbeat = call.heartbeat_data();
        let masters = current_masters().await;
        // With `WATCH_RIGHTS`, the broker holds the heartbeat for the given time, unless a right is revoked.
        let request = Command::request(request::HEART_BEAT)
            .with_ext(WATCH_RIGHTS, &timings.rights_watch.as_millis().to_string())
            .with_body(heartbeat.to_wire());
        let topics_or_masters_changed = async {
            loop {
                let topics_changed = call.session.member.topics_changed.notified();
                if call.heartbeat_data() != heartbeat || current_masters().await != masters {
                    return;
                }
                let _ = timeout(timings.route_refresh, topics_changed).await;
            }
        };
        // A client without topics has no masters to watch, but its account can still be deleted. In that case, watch
        // the broker that first accepted the account.
        let fallback_broker = authenticating_broker
            .as_ref()
            .filter(|_| masters.is_empty());
        let brokers = masters.iter().chain(fallback_broker);
        let watches = try_join_all(brokers.map(|address| watch_broker(call, address, &request)));
        tokio::select! {
            Err(refusal) = watches => return refusal,
            // Debounce, because a starting client may add many topics in a row.
            () = topics_or_masters_changed => sleep(timings.rights_pause).await,
        }
    }
}

/// Repeats the watch until the broker refuses it as `UNAUTHORIZED`, so it never returns `Ok`.
async fn watch_broker(call: &Call, address: &Arc<str>, request: &Command) -> Result<()> {
    let timings = &call.context.timings;
    loop {
        let call = call.with_timeout(timings.rights_watch + timings.poll_grace);
        match call.call_broker(address, request.clone()).await {
            Err(refusal) if refusal.code == code::UNAUTHORIZED => return Err(refusal),
            _ => sleep(timings.rights_pause).await,
        }
    }
}

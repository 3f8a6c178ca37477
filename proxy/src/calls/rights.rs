//! Watches the rights of an admitted client at its brokers, and withdraws its place when it loses one.

use std::sync::Arc;

use futures_util::future::try_join_all;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::WATCH_RIGHTS;
use tokio::time::{sleep, timeout};

use crate::calls::call::Call;
use crate::wire::status::{Refusal, Result, code};

impl Call {
    /// A broker has allowed this call.
    pub(crate) fn admit(&self) {
        // A client without an account has no right to lose.
        if let Some(place) = &self.place
            && place.admit()
            && self.session.member.identity.access_key.is_some()
        {
            let call = self.without_place();
            let known_at = place.known_at();
            place.withdraw_after(async move {
                let refusal = first_refusal(&call, known_at).await;
                // Its next calls bring back what it still may do.
                let mut activity = call.session.member.activity.lock();
                activity.published.clear();
                activity.subscriptions.clear();
                activity.group = None;
                refusal
            });
        }
    }
}

/// Keeps a heartbeat waiting at each master of the client, and replaces them when its topics or masters change.
async fn first_refusal(call: &Call, known_at: Option<Arc<str>>) -> Refusal {
    let timings = &call.context.timings;
    let masters_now = async || call.with_timeout(timings.short_request).masters().await;
    loop {
        let data = call.heartbeat_data();
        let masters = masters_now().await;
        let request = Command::request(request::HEART_BEAT)
            .with_ext(WATCH_RIGHTS, &timings.rights_watch.as_millis().to_string())
            .with_body(data.to_wire());
        let changed = async {
            loop {
                let woken = call.session.member.topics_changed.notified();
                if call.heartbeat_data() != data || masters_now().await != masters {
                    return;
                }
                let _ = timeout(timings.route_refresh, woken).await;
            }
        };
        // A client without topics can still lose its account.
        let without_topics = known_at.as_ref().filter(|_| masters.is_empty());
        let brokers = masters.iter().chain(without_topics);
        let watches = try_join_all(brokers.map(|address| watch_at(call, address, &request)));
        tokio::select! {
            Err(refusal) = watches => return refusal,
            // The pause gathers the changes of a client that begins with many topics.
            () = changed => sleep(timings.rights_pause).await,
        }
    }
}

/// Ends only for a missing right. A broker that is away withdraws nothing.
async fn watch_at(call: &Call, address: &Arc<str>, request: &Command) -> Result<()> {
    let timings = &call.context.timings;
    loop {
        let call = call.with_timeout(timings.rights_watch + timings.poll_grace);
        match call.ask(address, request.clone()).await {
            Err(refusal) if refusal.code == code::UNAUTHORIZED => return Err(refusal),
            _ => sleep(timings.rights_pause).await,
        }
    }
}

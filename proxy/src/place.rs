//! A client's place at the proxy. It keeps that from its first call that a broker allows, until a right that it uses is withdrawn.
//! Before that, the place lasts only as long as its calls.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use futures_util::future::try_join_all;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::WATCH_RIGHTS;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::call::Call;
use crate::link::Link;
use crate::session::Identity;
use crate::status::{Refusal, Result, code};

/// The place of one client on one connection. Its calls share it, and the connection has it too once it is admitted.
pub(crate) struct Place {
    link: Weak<Link>,
    pub(crate) identity: Identity,
    is_admitted: AtomicBool,
    /// The refusal that has ended it.
    withdrawal: (
        watch::Sender<Option<Refusal>>,
        watch::Receiver<Option<Refusal>>,
    ),
}

impl Drop for Place {
    fn drop(&mut self) {
        if let Some(link) = self.link.upgrade() {
            link.unbind(self);
        }
    }
}

impl Place {
    pub(crate) fn new(link: &Arc<Link>, identity: Identity) -> Arc<Self> {
        Arc::new(Self {
            link: Arc::downgrade(link),
            identity,
            is_admitted: AtomicBool::new(false),
            withdrawal: watch::channel(None),
        })
    }

    /// A broker has allowed this call.
    pub(crate) fn admit(self: &Arc<Self>, call: &Call) {
        if self.is_admitted.swap(true, Ordering::Relaxed) {
            return;
        }
        if let Some(link) = self.link.upgrade() {
            link.keep(self);
        }
        // A client without an account has no right to lose.
        if self.identity.access_key.is_some() {
            self.start_watch(call.without_place());
        }
    }

    /// The access control of a broker has refused a call.
    pub(crate) fn note_refusal(&self) {
        if let Some(link) = self.link.upgrade() {
            link.refused.notify_one();
        }
    }

    /// Waits until the client has lost this place.
    pub(crate) async fn withdrawn(&self) -> Refusal {
        let mut receiver = self.withdrawal.1.clone();
        loop {
            if let Some(refusal) = receiver.borrow_and_update().clone() {
                return refusal;
            }
            // It cannot fail, because `self` has the sender.
            let _ = receiver.changed().await;
        }
    }

    fn start_watch(self: &Arc<Self>, call: Call) {
        let place = Arc::downgrade(self);
        let sender = self.withdrawal.0.clone();
        tokio::spawn(async move {
            let refusal = tokio::select! {
                () = sender.closed() => return,
                refusal = first_refusal(&call) => refusal,
            };
            {
                // Its next calls bring back what it still may do.
                let mut activity = call.session.member.activity.lock();
                activity.published.clear();
                activity.subscriptions.clear();
                activity.group = None;
            }
            if let Some(place) = place.upgrade()
                && let Some(link) = place.link.upgrade()
            {
                link.unbind(&place);
                place.note_refusal();
            }
            sender.send_replace(Some(refusal));
        });
    }
}

/// Keeps a heartbeat waiting at each master of the client, and replaces them when its topics or masters change.
async fn first_refusal(call: &Call) -> Refusal {
    let timings = &call.state.timings;
    let masters_now = async || call.with_timeout(timings.short_request).masters().await;
    loop {
        let data = call.heartbeat_data();
        let masters = masters_now().await;
        let request = Command::request(request::HEART_BEAT)
            .with_ext(WATCH_RIGHTS, &timings.rights_watch.as_millis().to_string())
            .with_body(data.to_wire());
        let changed = async {
            loop {
                sleep(timings.rights_pause).await;
                if call.heartbeat_data() != data || masters_now().await != masters {
                    return;
                }
            }
        };
        tokio::select! {
            Err(refusal) = watch_at_all(call, &masters, &request) => return refusal,
            () = changed => {}
        }
    }
}

async fn watch_at_all(call: &Call, masters: &BTreeSet<Arc<str>>, request: &Command) -> Result<()> {
    // A client without topics can lose only its account, which any master knows.
    while masters.is_empty() {
        let routes = &call.state.routes;
        let all = routes.all_masters().await.unwrap_or_default();
        if let Some(address) = all.iter().min_by_key(|address| routes.is_suspect(address)) {
            watch_once(call, address, request).await?;
        }
        sleep(call.state.timings.rights_pause).await;
    }
    try_join_all(
        masters
            .iter()
            .map(|address| keep_watching(call, address, request)),
    )
    .await?;
    Ok(())
}

async fn keep_watching(call: &Call, address: &Arc<str>, request: &Command) -> Result<()> {
    loop {
        watch_once(call, address, request).await?;
        sleep(call.state.timings.rights_pause).await;
    }
}

/// Fails only for a missing right. A broker that is away withdraws nothing.
async fn watch_once(call: &Call, address: &Arc<str>, request: &Command) -> Result<()> {
    let timings = &call.state.timings;
    let call = call.with_timeout(timings.rights_watch + timings.poll_grace);
    match call.ask(address, request.clone()).await {
        Err(refusal) if refusal.code == code::UNAUTHORIZED => Err(refusal),
        _ => Ok(()),
    }
}

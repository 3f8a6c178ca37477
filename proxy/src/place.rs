//! A client's place at the proxy. It keeps that from its first call that a broker allows, until a right that it uses is withdrawn.
//! Before that, the place lasts only as long as its calls.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use futures_util::future::try_join_all;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::WATCH_RIGHTS;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::ack_batches::AckBatches;
use crate::call::Call;
use crate::link::Link;
use crate::session::Identity;
use crate::status::{Refusal, Result, code};

/// The place of one client on one connection. Its calls share it, and the connection has it too once it is admitted.
pub(crate) struct Place {
    link: Weak<Link>,
    pub(crate) identity: Identity,
    pub(crate) ack_batches: AckBatches,
    /// The first broker that has accepted its account. Other brokers may have other accounts.
    known_at: OnceLock<Arc<str>>,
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
            ack_batches: AckBatches::default(),
            known_at: OnceLock::new(),
            is_admitted: AtomicBool::new(false),
            withdrawal: watch::channel(None),
        })
    }

    /// This broker has accepted the client's account.
    pub(crate) fn note_known_at(&self, address: &Arc<str>) {
        self.known_at.get_or_init(|| address.clone());
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.is_admitted.load(Ordering::Relaxed)
    }

    /// A broker has allowed this call.
    pub(crate) fn admit(self: &Arc<Self>, call: &Call) {
        if self.is_admitted() || self.is_admitted.swap(true, Ordering::Relaxed) {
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
        let known_at = self.known_at.get().cloned();
        tokio::spawn(async move {
            let refusal = tokio::select! {
                () = sender.closed() => return,
                refusal = first_refusal(&call, known_at) => refusal,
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
async fn first_refusal(call: &Call, known_at: Option<Arc<str>>) -> Refusal {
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
    let timings = &call.state.timings;
    loop {
        let call = call.with_timeout(timings.rights_watch + timings.poll_grace);
        match call.ask(address, request.clone()).await {
            Err(refusal) if refusal.code == code::UNAUTHORIZED => return Err(refusal),
            _ => sleep(timings.rights_pause).await,
        }
    }
}

//! A client's place at the proxy. It keeps that from its first call that a broker allows, until a right that it uses is withdrawn.
//! Before that, the place lasts only as long as its calls.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::sessions::ack_batches::AckBatches;
use crate::sessions::member::Identity;
use crate::sessions::session::{Session, Sessions};
use crate::wire::headers::Headers;
use crate::wire::status::{Refusal, Result};

/// The place of one client on one connection. Its calls share it, and the connection has it too once it is admitted.
pub(crate) struct Place {
    places: Weak<Places>,
    identity: Identity,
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
        if let Some(places) = self.places.upgrade() {
            places.unbind(self);
        }
    }
}

impl Place {
    fn new(places: &Arc<Places>, identity: Identity) -> Arc<Self> {
        Arc::new(Self {
            places: Arc::downgrade(places),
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

    pub(crate) fn known_at(&self) -> Option<Arc<str>> {
        self.known_at.get().cloned()
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.is_admitted.load(Ordering::Relaxed)
    }

    /// Lets the place outlast its calls. Returns whether that is new.
    pub(crate) fn admit(self: &Arc<Self>) -> bool {
        if self.is_admitted() || self.is_admitted.swap(true, Ordering::Relaxed) {
            return false;
        }
        if let Some(places) = self.places.upgrade() {
            places.keep(self);
        }
        true
    }

    /// The access control of a broker has refused a call.
    pub(crate) fn note_refusal(&self) {
        if let Some(places) = self.places.upgrade() {
            places.refused.notify_one();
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

    /// Runs `watch` as long as the place lasts. Its result ends the place.
    pub(crate) fn withdraw_after(
        self: &Arc<Self>,
        watch: impl Future<Output = Refusal> + Send + 'static,
    ) {
        let place = Arc::downgrade(self);
        let sender = self.withdrawal.0.clone();
        tokio::spawn(async move {
            let refusal = tokio::select! {
                () = sender.closed() => return,
                refusal = watch => refusal,
            };
            if let Some(place) = place.upgrade()
                && let Some(places) = place.places.upgrade()
            {
                places.unbind(&place);
                place.note_refusal();
            }
            sender.send_replace(Some(refusal));
        });
    }
}

/// One client on one connection.
pub(crate) struct ClientBinding {
    pub(crate) session: Arc<Session>,
    pub(crate) place: Arc<Place>,
}

/// What a connection knows of a client. It goes with the client's place.
struct Bound {
    session: Arc<Session>,
    place: Weak<Place>,
    /// Keeps the place between calls. A place that ends takes the lock of the bindings, so this is never dropped under it.
    kept: Option<Arc<Place>>,
    /// Whether it has made a call since the last look.
    is_used: bool,
}

/// The clients of one connection.
pub(crate) struct Places {
    sessions: Arc<Sessions>,
    bindings: Mutex<HashMap<Identity, Bound>>,
    /// Notified when access control has refused one of its clients.
    pub(crate) refused: Notify,
}

impl Places {
    pub(crate) fn new(sessions: Arc<Sessions>) -> Arc<Self> {
        Arc::new(Self {
            sessions,
            bindings: Mutex::default(),
            refused: Notify::new(),
        })
    }

    pub(crate) fn bind(
        self: &Arc<Self>,
        identity: Identity,
        headers: &Headers,
    ) -> Result<ClientBinding> {
        let mut bindings = self.bindings.lock();
        if let Some(bound) = bindings.get_mut(&identity)
            && let Some(place) = bound.place.upgrade()
        {
            bound.is_used = true;
            return Ok(ClientBinding {
                session: bound.session.clone(),
                place,
            });
        }
        let binding = ClientBinding {
            session: self.sessions.open(&identity, headers)?,
            place: Place::new(self, identity.clone()),
        };
        let bound = Bound {
            session: binding.session.clone(),
            place: Arc::downgrade(&binding.place),
            kept: None,
            is_used: true,
        };
        bindings.insert(identity, bound);
        Ok(binding)
    }

    /// Keeps a place until it is idle or the connection ends.
    fn keep(&self, place: &Arc<Place>) {
        if let Some(bound) = self.bindings.lock().get_mut(&place.identity)
            && std::ptr::eq(bound.place.as_ptr(), &**place)
        {
            bound.kept = Some(place.clone());
        }
    }

    /// Forgets the client of a place, unless it has a newer one.
    fn unbind(&self, place: &Place) {
        let mut bindings = self.bindings.lock();
        let bound = bindings.get(&place.identity);
        if bound.is_some_and(|bound| std::ptr::eq(bound.place.as_ptr(), place)) {
            let removed = bindings.remove(&place.identity);
            drop(bindings);
            drop(removed);
        }
    }

    pub(crate) fn has_admitted(&self) -> bool {
        self.bindings
            .lock()
            .values()
            .any(|bound| bound.kept.is_some())
    }

    /// Forgets the clients that have made no call since the last time.
    pub(crate) fn forget_unused(&self) {
        let unused: Vec<_> = self
            .bindings
            .lock()
            .extract_if(|_, binding| !std::mem::take(&mut binding.is_used))
            .collect();
        drop(unused);
    }

    /// The connection has ended. The sessions of its admitted clients linger.
    pub(crate) fn close(&self) {
        let bindings = std::mem::take(&mut *self.bindings.lock());
        for binding in bindings.into_values() {
            if binding.kept.is_some() {
                self.sessions.linger(binding.session);
            }
        }
    }
}

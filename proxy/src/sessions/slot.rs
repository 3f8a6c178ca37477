//! The slots of one connection. Until a client is admitted, its slot lasts only as long as its calls, so that
//! unauthorized clients hold no resources.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::sessions::ack_batches::AckBatches;
use crate::sessions::member::{Identity, Member};
use crate::sessions::session::{Session, Sessions};
use crate::wire::headers::Headers;
use crate::wire::status::{Refusal, Result};

/// Held by each of the client's open calls and, once the client is admitted, by the connection too.
pub(crate) struct ClientSlot {
    slots: Weak<ClientSlots>,
    identity: Identity,
    pub(crate) ack_batches: AckBatches,
    /// The first broker that has accepted the client's account. If the client has no topics, the proxy watches this
    /// broker to learn whether the account is deleted.
    authenticating_broker: OnceLock<Arc<str>>,
    is_admitted: AtomicBool,
    /// Carries the refusal when the client loses a right, which *revokes* the slot. Dropping the slot drops the
    /// receiver, which closes the channel and so ends the task of `revoke_after`.
    revocation: (
        watch::Sender<Option<Refusal>>,
        watch::Receiver<Option<Refusal>>,
    ),
}

impl Drop for ClientSlot {
    fn drop(&mut self) {
        if let Some(slots) = self.slots.upgrade() {
            slots.unbind(self);
        }
    }
}

impl ClientSlot {
    fn new(slots: &Arc<ClientSlots>, identity: Identity) -> Arc<Self> {
        Arc::new(Self {
            slots: Arc::downgrade(slots),
            identity,
            ack_batches: AckBatches::default(),
            authenticating_broker: OnceLock::new(),
            is_admitted: AtomicBool::new(false),
            revocation: watch::channel(None),
        })
    }

    pub(crate) fn set_authenticating_broker(&self, address: &Arc<str>) {
        self.authenticating_broker.get_or_init(|| address.clone());
    }

    pub(crate) fn authenticating_broker(&self) -> Option<Arc<str>> {
        self.authenticating_broker.get().cloned()
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.is_admitted.load(Ordering::Relaxed)
    }

    /// Returns false if the client was already admitted.
    pub(crate) fn admit(self: &Arc<Self>) -> bool {
        // The plain load avoids an atomic write on every call.
        if self.is_admitted() || self.is_admitted.swap(true, Ordering::Relaxed) {
            return false;
        }
        if let Some(slots) = self.slots.upgrade() {
            slots.keep_alive(self);
        }
        true
    }

    pub(crate) fn record_refusal(&self) {
        if let Some(slots) = self.slots.upgrade() {
            slots.refused.notify_one();
        }
    }

    pub(crate) async fn revoked(&self) -> Refusal {
        let (_, receiver) = &self.revocation;
        let mut receiver = receiver.clone();
        loop {
            if let Some(refusal) = receiver.borrow_and_update().clone() {
                return refusal;
            }
            // `self` owns the sender, so this cannot fail.
            let _ = receiver.changed().await;
        }
    }

    /// Spawns `until_denied`, and revokes the slot with the refusal that it returns.
    pub(crate) fn revoke_after(
        self: &Arc<Self>,
        until_denied: impl Future<Output = Refusal> + Send + 'static,
    ) {
        let slot = Arc::downgrade(self);
        let sender = self.revocation.0.clone();
        tokio::spawn(async move {
            let refusal = tokio::select! {
                () = sender.closed() => return,
                refusal = until_denied => refusal,
            };
            if let Some(slot) = slot.upgrade()
                && let Some(slots) = slot.slots.upgrade()
            {
                slots.unbind(&slot);
                slot.record_refusal();
            }
            sender.send_replace(Some(refusal));
        });
    }
}

pub(crate) struct ClientBinding {
    pub(crate) session: Arc<Session>,
    pub(crate) slot: Arc<ClientSlot>,
}

/// The connection's record of one client. Removed when the client's slot is dropped.
struct SlotEntry {
    session: Arc<Session>,
    slot: Weak<ClientSlot>,
    /// Keeps the slot alive between calls. Must not be dropped while `bindings` is locked, because dropping a slot
    /// takes that lock.
    admitted_slot: Option<Arc<ClientSlot>>,
    /// Whether the client has made a call since the last check for idle clients.
    is_used: bool,
}

pub(crate) struct ClientSlots {
    sessions: Arc<Sessions>,
    bindings: Mutex<HashMap<Identity, SlotEntry>>,
    /// Notified when a client on this connection is refused for lack of credentials or rights. The connection may then
    /// be closed to make room for others.
    pub(crate) refused: Notify,
}

impl ClientSlots {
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
        if let Some(entry) = bindings.get_mut(&identity)
            && let Some(slot) = entry.slot.upgrade()
        {
            entry.is_used = true;
            return Ok(ClientBinding {
                session: entry.session.clone(),
                slot,
            });
        }
        let binding = ClientBinding {
            session: self
                .sessions
                .open(&identity, || Member::of_sdk(&identity, headers))?,
            slot: ClientSlot::new(self, identity.clone()),
        };
        let entry = SlotEntry {
            session: binding.session.clone(),
            slot: Arc::downgrade(&binding.slot),
            admitted_slot: None,
            is_used: true,
        };
        bindings.insert(identity, entry);
        Ok(binding)
    }

    fn keep_alive(&self, slot: &Arc<ClientSlot>) {
        if let Some(entry) = self.bindings.lock().get_mut(&slot.identity)
            && std::ptr::eq(entry.slot.as_ptr(), &**slot)
        {
            entry.admitted_slot = Some(slot.clone());
        }
    }

    /// Removes the connection's entry for this slot's client, unless the client has a newer slot.
    fn unbind(&self, slot: &ClientSlot) {
        let mut bindings = self.bindings.lock();
        let entry = bindings.get(&slot.identity);
        if entry.is_some_and(|entry| std::ptr::eq(entry.slot.as_ptr(), slot)) {
            let removed = bindings.remove(&slot.identity);
            // Release the lock first: see `SlotEntry::admitted_slot`.
            drop(bindings);
            drop(removed);
        }
    }

    pub(crate) fn has_admitted(&self) -> bool {
        self.bindings
            .lock()
            .values()
            .any(|entry| entry.admitted_slot.is_some())
    }

    /// Forgets the clients that have made no call since this method last ran.
    pub(crate) fn forget_idle_clients(&self) {
        let unused: Vec<_> = self
            .bindings
            .lock()
            .extract_if(|_, entry| !std::mem::take(&mut entry.is_used))
            .collect();
        // Dropped after the lock is released, because dropping a slot takes that lock.
        drop(unused);
    }

    /// Called when the connection has ended. The sessions of admitted clients are kept for a while, in case they
    /// reconnect.
    pub(crate) fn close(&self) {
        let bindings = std::mem::take(&mut *self.bindings.lock());
        for entry in bindings.into_values() {
            if entry.admitted_slot.is_some() {
                self.sessions.linger(entry.session);
            }
        }
    }
}

//! Detects when this name server's routes may be stale, or *in doubt*.
//!
//! Routes are built from the registrations at this name server, whereas Raft records the elected masters separately. A
//! route may be stale in three cases:
//!
//! - After a start, an elected master has not registered yet (`has_masters_in`). Lookups then wait, for a limited time.
//! - A name server with an empty Raft log lacks the order configurations that its peers have (`watch_orders`).
//! - A name server without a Raft leader may have missed an election. The sets that this may affect are in doubt too
//!   (`watch_sets`).
//!
//! In the last two cases, a client that asks for an affected route is disconnected, so that it asks another name
//! server.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Consensus;
use crate::registry::View;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Consensus {
    /// Whether every set with an elected master also has a registered master in `view`.
    pub(crate) fn has_masters_in(&self, view: &View) -> bool {
        if self.raft.get().is_none() {
            // Raft has not started, so the state machine is not loaded. Only an empty Raft log then proves that no
            // master is missing.
            return self.log.read(|content| content.last().is_none());
        }
        self.state_machine.read(|sets| {
            let mut with_master = sets.iter().filter(|(_, set)| set.master.is_some());
            with_master.all(|(name, _)| view.has_master(name))
        })
    }

    /// Whether a broker has ever taken part in elections or had a catalog, as far as that can be known yet.
    pub(crate) fn may_know_sets(&self) -> bool {
        if self.raft.get().is_none() {
            return self.log.read(|content| content.last().is_some());
        }
        self.state_machine.read(|sets| sets.iter().next().is_some())
            || !self.clusters_with_catalog().is_empty()
    }

    pub(crate) fn has_sets_in_doubt(&self) -> bool {
        !self.sets_with_uncertain_master.load().is_empty()
    }

    /// Whether other name servers may know a better route of this topic. While a set is in doubt, that is so for the
    /// set's topics, and for topics that are unknown here.
    pub(crate) fn is_route_in_doubt(&self, view: &View, topic: &str) -> bool {
        if self.lacks_order_configs.load(Ordering::Relaxed) {
            return true;
        }
        let sets = self.sets_with_uncertain_master.load();
        !sets.is_empty()
            && view.route(topic).is_none_or(|route| {
                let mut queues = route.queues().iter();
                queues.any(|queue| sets.contains(&**queue.broker.name()))
            })
    }

    /// Sets `lacks_order_configs` while peers have order configurations that this name server has not replicated yet. A
    /// route that lacks its order configuration would make producers map message keys to different queues.
    pub(super) async fn watch_orders(&self) -> Infallible {
        // Poll while the local log is empty, and after that until the peers' configurations have arrived.
        while self.log.read(|content| content.last().is_none())
            || self.lacks_order_configs.load(Ordering::Relaxed)
                && self.applied_catalogs().orders().next().is_none()
        {
            let mut others_have_orders = false;
            for id in self.peers.ids().filter(|id| *id != self.id) {
                others_have_orders |= self
                    .network
                    .hello(id)
                    .await
                    .is_ok_and(|hello| hello.has_orders);
            }
            self.lacks_order_configs
                .store(others_have_orders, Ordering::Relaxed);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.lacks_order_configs.store(false, Ordering::Relaxed);
        std::future::pending().await
    }

    /// Keeps the sets in doubt (`sets_with_uncertain_master`) up to date. Never returns.
    ///
    /// Without a Raft leader, this name server learns of no elections. A set's route is still safe while all its
    /// in-sync brokers send heartbeats here. If one of them is silent, the route may be useless: either the master is
    /// waiting for the silent broker and accepts no messages, or the other name servers have changed the set's master
    /// or in-sync set.
    pub(super) async fn watch_sets(&self) {
        let heartbeat_timeout_ms = self.brokers.lock().heartbeat_timeout_ms;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let (now, mut in_doubt) = (self.now_ms(), BTreeSet::new());
            // `now` counts from this server's start. Give the brokers one timeout to send their first heartbeats.
            if now > heartbeat_timeout_ms && self.leader().is_none() {
                let brokers = self.brokers.lock();
                self.state_machine.read(|sets| {
                    for (name, set) in sets.iter() {
                        if !set
                            .in_sync
                            .iter()
                            .all(|id| brokers.is_alive(name, *id, now))
                        {
                            in_doubt.insert(name.to_owned());
                        }
                    }
                });
            }
            for name in in_doubt.difference(&self.sets_with_uncertain_master.load()) {
                tracing::warn!(
                    "this name server knows no leader and does not hear all brokers in sync of {name}: it closes the \
                     connections of clients that ask for routes to it, so that they ask another name server"
                );
            }
            self.sets_with_uncertain_master.store(Arc::new(in_doubt));
        }
    }
}

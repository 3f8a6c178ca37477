//! Detects when this name server's routes may be stale: right after a start, and while it is partitioned from its Raft
//! group.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Consensus;
use crate::registry::View;

const TICK: Duration = Duration::from_millis(250);

impl Consensus {
    /// Whether all elected masters have registered in `view`.
    pub(crate) fn has_masters_in(&self, view: &View) -> bool {
        if self.raft.get().is_none() {
            // The log is not applied yet, so only an empty log proves that no master is missing.
            return self.log.read(|content| content.last().is_none());
        }
        self.machine.read(|sets| {
            let mut with_master = sets.iter().filter(|(_, set)| set.master.is_some());
            with_master.all(|(name, _)| view.has_master(name))
        })
    }

    /// Whether other name servers may know a newer master.
    pub(crate) fn has_sets_in_doubt(&self) -> bool {
        !self.in_doubt.load().is_empty()
    }

    /// Whether other name servers may know a better route of this topic.
    pub(crate) fn is_route_in_doubt(&self, view: &View, topic: &str) -> bool {
        if self.lacks_orders.load(Ordering::Relaxed) {
            return true;
        }
        let sets = self.in_doubt.load();
        !sets.is_empty()
            && view.route(topic).is_none_or(|route| {
                let mut queues = route.queues().iter();
                queues.any(|queue| sets.contains(&**queue.broker.name()))
            })
    }

    /// Sets `lacks_orders` while peers have order configurations (the queue lists of ordered topics) that this name
    /// server has not replicated. Routes without them would send message keys to different queues.
    pub(super) async fn watch_orders(&self) -> Infallible {
        // Poll while the local log is empty, and after that until the peers' configurations have arrived.
        while self.log.read(|content| content.last().is_none())
            || self.lacks_orders.load(Ordering::Relaxed)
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
            self.lacks_orders
                .store(others_have_orders, Ordering::Relaxed);
            tokio::time::sleep(TICK).await;
        }
        self.lacks_orders.store(false, Ordering::Relaxed);
        std::future::pending().await
    }

    /// Keeps `in_doubt` up to date. Never returns.
    ///
    /// A master needs every broker of its in-sync set until Raft commits a change. So without a leader, a broker set is
    /// in doubt if an in-sync broker is silent: either its master accepts no messages, or a majority elsewhere has
    /// changed the set.
    pub(super) async fn watch_sets(&self) {
        let silence_ms = self.brokers.lock().heartbeat_timeout_ms;
        loop {
            tokio::time::sleep(TICK).await;
            let (now, mut in_doubt) = (self.now_ms(), BTreeSet::new());
            // `now` counts from the start: give the brokers one timeout to report.
            if now > silence_ms && self.leader().is_none() {
                let brokers = self.brokers.lock();
                self.machine.read(|sets| {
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
            for name in in_doubt.difference(&self.in_doubt.load()) {
                tracing::warn!(
                    "this name server knows no leader and does not hear all brokers in sync of {name}: it closes the \
                     connections of clients that ask for routes to it, so that they ask another name server"
                );
            }
            self.in_doubt.store(Arc::new(in_doubt));
        }
    }
}

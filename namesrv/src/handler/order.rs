//! Reads and writes order configurations. If the topic is in a catalog, its configuration is stored there. Otherwise it
//! is in this name server's local KV file.

use minimq_protocol::body::KvTable;
use minimq_protocol::catalog::map;
use tokio::runtime::Handle;

use super::kv::log_and_refuse;
use super::{Refusal, State};
use crate::catalog::OrderChange;
use crate::kv_config::ORDER_TOPIC_CONFIG;

/// Maximum number of configurations that one call of `migrate_orders_to_catalog` moves. The call holds `order_lock`,
/// which blocks operators' changes.
const MAX_MIGRATED_PER_ROUND: usize = 50;

impl State {
    pub(super) fn order_of(&self, topic: &str) -> Option<String> {
        // Read the file first. A migration adds the value to the catalog and then removes it from the file, so reading
        // in the other order could miss it in both.
        let local = self.kv.get(ORDER_TOPIC_CONFIG, topic);
        self.catalogs().order_of(topic).or(local)
    }

    /// All order configurations. `None` if there is neither a catalog nor a KV namespace for them.
    pub(super) fn orders(&self) -> Option<KvTable> {
        let mut orders = self.kv.list(ORDER_TOPIC_CONFIG);
        let catalogs = self.catalogs();
        if catalogs.is_used() {
            orders
                .get_or_insert_default()
                .table
                .extend(catalogs.orders());
        }
        orders
    }

    /// Stores the configuration that an admin tool requests. RocketMQ's tool lists all sets of the cluster, in
    /// arbitrary order. So inactive sets are left out, and the old configuration is kept if the request only reorders
    /// its sets.
    pub(super) fn validate_and_store_order(
        &self,
        topic: &str,
        requested: &str,
    ) -> Result<(), Refusal> {
        let order = self
            .catalogs()
            .corrected_order(topic, self.order_of(topic), requested)
            .map_err(Refusal::error)?;
        self.store_order(topic, Some(order))
    }

    /// Stores a topic's configuration, or removes it (`None`). Blocks until the change is on disk.
    pub(super) fn store_order(&self, topic: &str, order: Option<String>) -> Result<(), Refusal> {
        let _one_at_a_time = self.order_lock.lock();
        let change = order.clone().map_or(OrderChange::Remove, OrderChange::Set);
        let is_in_catalog = match self.store_in_catalog(topic, change) {
            Ok(is_in_catalog) => is_in_catalog,
            // The catalog already has a value, which takes precedence over the file. Storing the change locally would
            // have no effect.
            Err(refusal) if self.catalogs().order_of(topic).is_some() => {
                return Err(Refusal::error(refusal));
            }
            // There may be no leader. Store the value in the local
            // file, from which `migrate_orders_to_catalog` moves it later.
            Err(_) => false,
        };
        let order_for_file = order.filter(|_| !is_in_catalog);
        match order_for_file {
            Some(order) => self.kv.put(ORDER_TOPIC_CONFIG, topic, &order),
            None => self.kv.delete(ORDER_TOPIC_CONFIG, topic),
        }
        .map_err(log_and_refuse)
    }

    /// Moves order configurations from the local file to the catalog, if the catalog has their topics. A value that is
    /// already in the catalog wins. Blocks the thread.
    pub(crate) fn migrate_orders_to_catalog(&self) {
        let _one_at_a_time = self.order_lock.lock();
        let catalogs = self.catalogs();
        let local = self.kv.list(ORDER_TOPIC_CONFIG).unwrap_or_default().table;
        for (topic, order) in local
            .into_iter()
            .filter(|(topic, _)| catalogs.has_topic(topic))
            .take(MAX_MIGRATED_PER_ROUND)
        {
            if self.store_in_catalog(&topic, OrderChange::Adopt(order)) != Ok(true) {
                return;
            }
            if let Err(error) = self.kv.delete(ORDER_TOPIC_CONFIG, &topic) {
                return tracing::error!(
                    "the order configuration of {topic} stays in its file: {error}"
                );
            }
            tracing::info!("the order configuration of {topic} is in the catalog from now on");
        }
    }

    /// Returns whether a catalog has taken the change.
    fn store_in_catalog(&self, topic: &str, change: OrderChange) -> Result<bool, map::Refusal> {
        match self
            .consensus
            .as_ref()
            .filter(|_| self.catalogs().is_used())
        {
            Some(consensus) => Handle::current().block_on(consensus.change_order(topic, change)),
            None => Ok(false),
        }
    }
}

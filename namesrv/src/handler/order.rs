//! Order configurations. That of a topic in a catalog is part of its entry. Any other is in this name server's own KV configuration.

use minimq_protocol::body::KvTable;
use minimq_protocol::internal::catalog::map;
use tokio::runtime::Handle;

use super::kv::not_stored;
use super::{Refusal, State};
use crate::catalog::OrderChange;
use crate::kv_config::ORDER_TOPIC_CONFIG;

/// In one round. Operators' changes wait meanwhile.
const MAX_ADOPTED: usize = 50;

impl State {
    pub(super) fn order_of(&self, topic: &str) -> Option<String> {
        // The file is read first, because a configuration may be on its way from there into the catalog.
        let own = self.kv.get(ORDER_TOPIC_CONFIG, topic);
        self.catalogs().order_of(topic).or(own)
    }

    /// `None` if this name server knows nothing about order.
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

    pub(super) fn set_order(&self, topic: &str, wanted: &str) -> Result<(), Refusal> {
        let order = self
            .catalogs()
            .corrected_order(topic, self.order_of(topic), wanted)
            .map_err(Refusal::error)?;
        self.store_order(topic, Some(order))
    }

    /// `None` removes it. Blocks until the change is on disk.
    pub(super) fn store_order(&self, topic: &str, order: Option<String>) -> Result<(), Refusal> {
        let _one_at_a_time = self.changing_order.lock();
        let change = order.clone().map_or(OrderChange::Remove, OrderChange::Set);
        let is_in_catalog = match self.ask_leader(topic, change) {
            Ok(is_in_catalog) => is_in_catalog,
            Err(refusal) if self.catalogs().order_of(topic).is_some() => {
                return Err(Refusal::error(refusal));
            }
            // The leader may have an earlier release. The catalog adopts the configuration later.
            Err(_) => false,
        };
        match order.filter(|_| !is_in_catalog) {
            Some(order) => self.kv.put(ORDER_TOPIC_CONFIG, topic, &order),
            None => self.kv.delete(ORDER_TOPIC_CONFIG, topic),
        }
        .map_err(not_stored)
    }

    /// Moves order configurations from the file into the entries of their topics, unchanged. Blocks.
    pub(crate) fn hand_in_orders(&self) {
        let _one_at_a_time = self.changing_order.lock();
        let catalogs = self.catalogs();
        let own = self.kv.list(ORDER_TOPIC_CONFIG).unwrap_or_default().table;
        for (topic, order) in own
            .into_iter()
            .filter(|(topic, _)| catalogs.has_topic(topic))
            .take(MAX_ADOPTED)
        {
            if self.ask_leader(&topic, OrderChange::Adopt(order)) != Ok(true) {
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

    fn ask_leader(&self, topic: &str, change: OrderChange) -> Result<bool, map::Refusal> {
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

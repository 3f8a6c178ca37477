//! The broker's table of consumer group configurations. Implementing `Item` lets the generic `Table` store them. Each
//! entry has a `base`, the settings of RocketMQ 4.x, and *extras*, the settings that RocketMQ 5.x adds, such as
//! attributes.

use std::sync::Arc;

use minimq_protocol::body::{
    BodyError, DataVersion, FullGroupTable, GroupExtras, SubscriptionGroupConfig,
    SubscriptionGroupWrapper,
};
use minimq_protocol::internal::attributes::{AttributeError, Owner};

use crate::base::decode_table;

use super::table::{Entries, Item, Table};

/// The built-in groups that every master has.
pub(crate) fn system_groups() -> [SubscriptionGroupConfig; 7] {
    minimq_protocol::name::BUILT_IN_GROUPS.map(SubscriptionGroupConfig::new)
}

impl Item for SubscriptionGroupConfig {
    type Extras = GroupExtras;

    fn name(&self) -> &str {
        &self.group_name
    }

    fn read(json: &[u8]) -> Result<(DataVersion, Entries<Self>), BodyError> {
        let mut table: FullGroupTable = decode_table(json)?;
        // The map key overrides the name inside the entry.
        for (name, group) in &mut table.subscription_group_table {
            Arc::make_mut(&mut group.base).group_name.clone_from(name);
        }
        Ok((table.data_version, table.subscription_group_table))
    }

    fn remove_unsupported(extras: &mut GroupExtras) -> Vec<AttributeError> {
        // Attributes are validated by the kind of their owner, here a group.
        Owner::Group.remove_unsupported(&mut extras.attributes)
    }
}

/// All consumer groups of the broker.
pub(crate) type GroupTable = Table<SubscriptionGroupConfig>;

impl GroupTable {
    /// The table as the body of `GET_ALL_SUBSCRIPTIONGROUP_CONFIG`.
    pub(crate) fn to_body(&self) -> FullGroupTable {
        let (data_version, subscription_group_table) = self.entries();
        FullGroupTable {
            data_version,
            subscription_group_table,
        }
    }

    /// The table as RocketMQ 4.x's `SubscriptionGroupWrapper`, which lacks the extras.
    pub fn to_wrapper(&self) -> SubscriptionGroupWrapper {
        let (data_version, subscription_group_table) = self.to_map();
        SubscriptionGroupWrapper {
            data_version,
            subscription_group_table,
        }
    }
}

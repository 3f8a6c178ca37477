//! The table of consumer groups.

use std::sync::Arc;

use minimq_protocol::body::{
    BodyError, DataVersion, FullGroupTable, GroupExtras, SubscriptionGroupConfig,
    SubscriptionGroupWrapper,
};
use minimq_protocol::internal::attributes::{AttributeError, Owner};

use crate::base::decode_table;

use super::table::{Entries, Item, Table};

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
        Owner::Group.remove_unsupported(&mut extras.attributes)
    }
}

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

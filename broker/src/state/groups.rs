//! The table of consumer groups.

use minimq_protocol::body::{
    BodyError, DataVersion, SubscriptionGroupConfig, SubscriptionGroupWrapper,
};
use minimq_protocol::settings::attributes::{AttributeError, Owner};

use super::table::{Entries, Item, Table};
use crate::base::decode_table;

pub(crate) fn system_groups() -> [SubscriptionGroupConfig; 7] {
    minimq_protocol::name::BUILT_IN_GROUPS.map(SubscriptionGroupConfig::new)
}

impl Item for SubscriptionGroupConfig {
    fn name(&self) -> &str {
        &self.group_name
    }

    fn read(json: &[u8]) -> Result<(DataVersion, Entries<Self>), BodyError> {
        let mut table: SubscriptionGroupWrapper = decode_table(json)?;
        // The map key overrides the name inside the entry.
        for (name, group) in &mut table.subscription_group_table {
            group.group_name.clone_from(name);
        }
        Ok((table.data_version, table.subscription_group_table))
    }

    fn remove_unsupported(&mut self) -> Vec<AttributeError> {
        Owner::Group.remove_unsupported(&mut self.attributes)
    }
}

pub(crate) type GroupTable = Table<SubscriptionGroupConfig>;

impl GroupTable {
    /// The table as the body of `GET_ALL_SUBSCRIPTIONGROUP_CONFIG`.
    pub fn to_body(&self) -> SubscriptionGroupWrapper {
        let (data_version, subscription_group_table) = self.entries();
        SubscriptionGroupWrapper {
            data_version,
            subscription_group_table,
        }
    }
}

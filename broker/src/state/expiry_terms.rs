//! The table of retention periods and corrections, which decide when each part of the commit log expires. Masters
//! record them, so that no message expires early after a failover or a restore.

use std::collections::BTreeMap;

use minimq_journal::{Change, Corrections, ExpiryEdit, RetentionPeriod};

use crate::base::RwLock;

/// Empty as long as all masters have had correct clocks and the default retention.
#[derive(Debug, Default)]
pub(crate) struct ExpiryTable(RwLock<Content>);

#[derive(Debug, Default)]
struct Content {
    retention_periods: Vec<RetentionPeriod>,
    corrections: BTreeMap<i64, Corrections>,
}

impl ExpiryTable {
    pub(crate) fn retention_periods(&self) -> Vec<RetentionPeriod> {
        self.0.read().retention_periods.clone()
    }

    /// The corrections, by the random id of the broker that has made them.
    pub(crate) fn corrections(&self) -> BTreeMap<i64, Corrections> {
        self.0.read().corrections.clone()
    }

    pub(crate) fn apply(&self, edit: ExpiryEdit) {
        let mut content = self.0.write();
        match edit {
            ExpiryEdit::RetentionPeriods(periods) => content.retention_periods = periods,
            ExpiryEdit::Corrections {
                broker_id,
                corrections,
            } => _ = content.corrections.insert(broker_id, corrections),
        }
    }

    pub(super) fn changes(&self) -> Vec<Change> {
        let periods = Some(self.retention_periods()).filter(|periods| !periods.is_empty());
        self.corrections()
            .into_iter()
            .map(|(broker_id, corrections)| ExpiryEdit::Corrections {
                broker_id,
                corrections,
            })
            .chain(periods.map(ExpiryEdit::RetentionPeriods))
            .map(Change::Expiry)
            .collect()
    }

    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}

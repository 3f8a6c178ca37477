//! Takes a snapshot of the stats of all brokers and the lag of all consumer groups. The web console takes one for its
//! home page, and periodically for its plots. Each snapshot also updates the roster.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use minimq_ops::connection::context;
use minimq_ops::connection::context::{BrokerAddress, Context};
use minimq_ops::failure::Failure;
use minimq_ops::output::text;
use minimq_ops::queries::lag;
use minimq_ops::queries::lag::{GroupLag, Scope};
use minimq_ops::queries::overview::{BrokerState, broker_states};
use minimq_protocol::body::MASTER_ID;

use super::roster::Roster;

pub(super) type StatsTable = BTreeMap<String, String>;

pub(super) struct StatsSnapshot {
    /// When the brokers were asked, ms since 1970.
    pub(super) time_ms: i64,
    pub(super) brokers: Vec<BrokerState>,
    pub(super) addresses: Vec<BrokerAddress>,
    pub(super) sets_without_master: BTreeSet<String>,
    pub(super) groups: Vec<GroupLag>,
    /// The errors of masters that did not report their groups.
    pub(super) errors: Vec<String>,
}

impl StatsSnapshot {
    pub(super) async fn take(cx: &Context, roster: &RefCell<Roster>) -> Result<Self, Failure> {
        let time_ms = text::now_ms();
        let brokers = broker_states(cx).await?;
        let addresses: Vec<BrokerAddress> = brokers
            .iter()
            .map(|broker| broker.address.clone())
            .collect();
        update_roster(cx, roster).await?;
        let sets_without_master = roster.borrow().sets_without_master(&addresses);
        // Record the filter servers only while some master is healthy. During an outage, name servers may withhold the
        // topic routes that list the filter servers, which would then seem missing.
        if brokers
            .iter()
            .any(|broker| broker.address.id == MASTER_ID && broker.state.is_healthy())
            && let Ok(found) = cx.admin.filter_servers().await
        {
            let addrs = found.into_values().flatten();
            roster.borrow_mut().record_filter_servers(addrs, time_ms);
        }
        let (groups, errors) = lag::read(cx, &reachable_masters(&brokers), Scope::All)
            .await
            .unwrap_or_else(|failure| (Vec::new(), vec![failure.describe()]));
        Ok(Self {
            time_ms,
            brokers,
            addresses,
            sets_without_master,
            groups,
            errors,
        })
    }

    fn masters(&self) -> impl Iterator<Item = &BrokerState> {
        self.brokers
            .iter()
            .filter(|broker| broker.address.id == MASTER_ID)
    }

    pub(super) fn master_stats(&self) -> impl Iterator<Item = (&str, &StatsTable)> {
        self.masters()
            .filter_map(|broker| Some((broker.address.addr.as_str(), broker.stats.as_ref().ok()?)))
    }

    /// Whether each broker set has a master that answers.
    pub(super) fn has_all_masters(&self) -> bool {
        !self.brokers.is_empty()
            && self.sets_without_master.is_empty()
            && self.masters().all(|broker| !broker.state.is_unreachable())
    }

    pub(super) fn has_all_stats(&self) -> bool {
        self.has_all_masters() && self.masters().all(|broker| broker.stats.is_ok())
    }

    pub(super) fn has_all_groups(&self) -> bool {
        self.has_all_masters() && self.errors.is_empty()
    }

    pub(super) fn total_lag(&self) -> i64 {
        let lags = self.groups.iter().map(|group| group.total.messages);
        lags.fold(0, i64::saturating_add)
    }
}

/// Records the currently registered brokers in the roster, and returns them.
pub(super) async fn update_roster(
    cx: &Context,
    roster: &RefCell<Roster>,
) -> Result<Vec<BrokerAddress>, Failure> {
    let topology = cx.topology().await?;
    let addresses = context::brokers_in(&topology.info, None)?;
    let mut roster = roster.borrow_mut();
    roster.record_brokers(&addresses, text::now_ms());
    roster.record_absent_sets(&topology.info);
    roster.forget_retired_sets(|set| topology.is_retired(set));
    Ok(addresses)
}

/// Omits the masters that have just failed to answer, because asking them again would only delay the page.
fn reachable_masters(brokers: &[BrokerState]) -> Vec<String> {
    brokers
        .iter()
        .filter(|broker| broker.address.id == MASTER_ID && !broker.state.is_unreachable())
        .map(|broker| broker.address.addr.clone())
        .collect()
}

//! Reads the present figures of all brokers and groups. The overview shows such a reading, and the plots keep a sample of it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use super::roster::Roster;
use crate::connection::context::{self, Context, Place};
use crate::failure::Failure;
use crate::output::text;
use crate::queries::lag::{self, GroupLag, Scope};
use crate::queries::overview::{BrokerState, broker_states};

/// The figures that a broker reports, by name.
pub(super) type Figures = BTreeMap<String, String>;

/// The cluster at one moment.
pub(super) struct Reading {
    /// When the brokers were asked, ms since 1970.
    pub(super) time_ms: i64,
    pub(super) brokers: Vec<BrokerState>,
    pub(super) places: Vec<Place>,
    pub(super) sets_without_master: BTreeSet<String>,
    pub(super) groups: Vec<GroupLag>,
    /// The errors of masters that did not report their groups.
    pub(super) errors: Vec<String>,
}

impl Reading {
    /// Sends two requests to each master and one to each slave.
    pub(super) async fn take(cx: &Context, roster: &RefCell<Roster>) -> Result<Self, Failure> {
        let time_ms = text::now_ms();
        let brokers = broker_states(cx).await?;
        let places: Vec<Place> = brokers.iter().map(|one| one.place.clone()).collect();
        update_roster(cx, roster).await?;
        let sets_without_master = roster.borrow().sets_without_master(&places);
        // Filter servers are found through routes, which name servers may withhold during an outage.
        if brokers
            .iter()
            .any(|broker| broker.place.id == 0 && broker.state.is_well())
            && let Ok(found) = cx.admin.filter_servers().await
        {
            let addrs = found.into_values().flatten();
            roster.borrow_mut().note_filter_servers(addrs, time_ms);
        }
        let (groups, errors) = lag::read(cx, &reachable_masters(&brokers), Scope::All)
            .await
            .unwrap_or_else(|failure| (Vec::new(), vec![failure.describe()]));
        Ok(Self {
            time_ms,
            brokers,
            places,
            sets_without_master,
            groups,
            errors,
        })
    }

    fn masters(&self) -> impl Iterator<Item = &BrokerState> {
        self.brokers.iter().filter(|one| one.place.id == 0)
    }

    /// The address and the figures of each master that has reported them.
    pub(super) fn master_figures(&self) -> impl Iterator<Item = (&str, &Figures)> {
        self.masters()
            .filter_map(|one| Some((one.place.addr.as_str(), one.figures.as_ref().ok()?)))
    }

    /// Whether each broker set has a master that answers.
    pub(super) fn has_all_masters(&self) -> bool {
        !self.brokers.is_empty()
            && self.sets_without_master.is_empty()
            && self.masters().all(|one| !one.state.is_away())
    }

    pub(super) fn has_all_figures(&self) -> bool {
        self.has_all_masters() && self.masters().all(|one| one.figures.is_ok())
    }

    pub(super) fn has_all_groups(&self) -> bool {
        self.has_all_masters() && self.errors.is_empty()
    }

    pub(super) fn total_lag(&self) -> i64 {
        let lags = self.groups.iter().map(|group| group.total.messages);
        lags.fold(0, i64::saturating_add)
    }
}

/// Tells the roster which brokers the name servers know now, and returns these brokers.
pub(super) async fn update_roster(
    cx: &Context,
    roster: &RefCell<Roster>,
) -> Result<Vec<Place>, Failure> {
    let topology = cx.topology().await?;
    let places = context::places(&topology.info, None)?;
    let mut roster = roster.borrow_mut();
    roster.note_brokers(&places, text::now_ms());
    roster.note_absent_sets(&topology.info);
    roster.forget_missing_of(|set| topology.is_retired(set));
    Ok(places)
}

/// The addresses of the masters that have just answered. Asking the others again would only delay a page.
fn reachable_masters(brokers: &[BrokerState]) -> Vec<String> {
    brokers
        .iter()
        .filter(|one| one.place.id == 0 && !one.state.is_away())
        .map(|one| one.place.addr.clone())
        .collect()
}

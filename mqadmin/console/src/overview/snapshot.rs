//! Reads the data for the web console's home page, and renders its table of lagging consumer groups.

use std::cmp::Reverse;

use maud::{Markup, Render};
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::queries::cluster::ClusterState;
use minimq_ops::queries::dead_letters;
use minimq_ops::queries::lag::GroupLag;
use tokio::time::timeout;

use super::servers::{self, MissingServer};
use super::sets::{self, ClusterSets};
use crate::lag;
use crate::page::{MAX_WAIT, Table, empty, group_link, number};
use crate::plot::sparkline;
use crate::reading::StatsSnapshot;
use crate::samples::Samples;
use crate::site::Site;

const MAX_LAGGING_GROUPS: usize = 5;

pub(super) struct Overview {
    pub(super) stats: StatsSnapshot,
    pub(super) topics: Vec<String>,
    pub(super) sets: Vec<ClusterSets>,
    pub(super) state: ClusterState,
    pub(super) missing_servers: Vec<MissingServer>,
    /// Only the groups that have dead letters, each with its count.
    pub(super) dead_letters: Vec<(String, i64)>,
    pub(super) dead_letter_errors: Vec<String>,
}

impl Overview {
    pub(super) async fn read(site: &Site) -> Result<Self, Failure> {
        let cx = &site.cx;
        let all_clusters = None;
        let (stats, topics, sets, state, (dead_letters, dead_letter_errors)) = tokio::join!(
            StatsSnapshot::take(cx, &site.roster),
            cx.admin.topics(),
            sets::read(cx),
            ClusterState::read(cx, all_clusters),
            count_dead_letters(cx),
        );
        let stats = stats?;
        let (mut state, roster) = (state?, site.roster.borrow());
        // The roster remembers the servers that have stopped, which the name servers forget.
        roster.merge_into(&mut state);
        Ok(Self {
            stats,
            topics: topics?,
            sets,
            missing_servers: servers::missing_filter_servers(&roster, state.layout),
            state,
            dead_letters,
            dead_letter_errors,
        })
    }

    pub(super) fn lagging(&self) -> Vec<&GroupLag> {
        let mut groups = Vec::from_iter(
            self.stats
                .groups
                .iter()
                .filter(|group| group.total.messages > 0),
        );
        groups.sort_by_key(|group| Reverse((group.total.oldest_age, group.total.messages)));
        groups
    }

    pub(super) fn lag_table(&self, samples: &Samples) -> Markup {
        let mut groups = self.lagging();
        groups.truncate(MAX_LAGGING_GROUPS);
        if groups.is_empty() {
            return empty(if self.stats.has_all_groups() {
                "No group is behind."
            } else {
                "The lag is unknown, because not every master has reported its groups."
            });
        }
        let table = Table::of(&groups)
            .text("Group", |group| group_link(&group.group))
            .right_aligned("Members", |group| lag::member_count_cell(group));
        lag::add_columns(table, |group| &group.total)
            .text("Lag history", |group| {
                sparkline(&samples.times, samples.groups.series(&group.group), number)
            })
            .render()
    }
}

/// The dead-letter count of each group, and the errors that make the counts incomplete.
async fn count_dead_letters(cx: &Context) -> (Vec<(String, i64)>, Vec<String>) {
    let reason = match timeout(MAX_WAIT, dead_letters::counts_by_group(cx)).await {
        Ok(Ok(counted)) => return counted,
        Ok(Err(failure)) => failure.describe(),
        Err(_) => format!("counting took more than {} s", MAX_WAIT.as_secs()),
    };
    (Vec::new(), vec![reason])
}

//! Evaluates the risks of a planned change to one topic, before the change is sent.

use std::collections::BTreeMap;

use minimq_protocol::body::TopicConfig;
use minimq_protocol::perm::is_writable;
use minimq_protocol::report::remains::RemainsQuery;

use super::catalog::topics::PlannedConfigs;
use super::order::{
    consumed_in_order, is_declared_ordered, may_have_messages, moves_keys, moves_routed_keys,
    routed_writable_queues, writable_queues,
};
use super::order_config::parse_order_config;
use super::risks::{Caller, Reaction, Risk};
use super::scaling::resize::resize_to;
use super::shorter_time::current_hours_if_shortened;
use crate::connection::context::Context;
use crate::connection::topology::CatalogView;
use crate::failure::Failure;
use crate::queries::by_name::find;
use crate::queries::placements::TopicBySet;
use crate::queries::remains::summary;
use crate::queries::topics::reserve_hours;

/// A topic's configuration at each broker set before and after a change.
///
/// Without a catalog, `before` and `after` are keyed by the master's address. With one, they are keyed by set name,
/// because they also cover sets that have no master.
pub struct TopicPlan<'p> {
    pub name: &'p str,
    pub catalog: Option<&'p CatalogView>,
    /// The current configuration. With a catalog, it covers all sets.
    pub before: &'p TopicBySet,
    /// The planned configuration. Sets that are not listed keep their queues.
    pub after: &'p PlannedConfigs,
    /// The new retention (`reserve.time`), if the change sets one.
    pub retention_hours: Option<i64>,
}

impl TopicPlan<'_> {
    /// Reacts to each risk: warns, refuses, or performs an order-preserving resize. On success, the caller may send the
    /// change.
    pub async fn handle_risks(&self, cx: &Context, caller: Caller) -> Result<(), Failure> {
        let name = self.name;
        let risks = self.risks(cx).await;
        let needs_resize = risks
            .iter()
            .any(|risk| risk.reaction(caller) == Reaction::Resize);
        for risk in risks {
            match risk.reaction(caller) {
                Reaction::Refuse if caller == Caller::Import => {
                    return Err(Failure::Refused(format!(
                        "{risk}: if you mean that, use `mqadmin topic alter {name}`"
                    )));
                }
                // A resize lifts the refusal to remove queues with unconsumed messages, because it keeps those queues
                // readable until they are consumed.
                Reaction::Refuse if !needs_resize => {
                    return Err(Failure::Refused(format!(
                        "topic {name} is not changed: {risk}"
                    )));
                }
                Reaction::Warn
                    if !risk.concerns_stored_messages() || self.may_have_messages(cx).await =>
                {
                    cx.reach.warn(format!("topic {name}: {risk}"));
                }
                _ => {}
            }
        }
        match self.catalog.filter(|_| needs_resize) {
            Some(catalog) => resize_to(cx, &catalog.cluster, name, self.after).await,
            None => Ok(()),
        }
    }

    pub async fn risks(&self, cx: &Context) -> Vec<Risk> {
        let mut risks = Vec::new();
        let write_only_queues = |topic: &TopicConfig| {
            writable_queues(topic)
                .saturating_sub(topic.read_queue_nums)
                .max(0)
        };
        for (set, after) in self.after {
            let before = self.before.get(set);
            let read_queues = after.read_queue_nums;
            if write_only_queues(after) > before.map_or(0, write_only_queues) {
                risks.push(Risk::UnreadQueues {
                    written: after.write_queue_nums,
                    read: read_queues,
                });
            }
            if let Some(before) = before.filter(|before| before.read_queue_nums > read_queues) {
                risks.extend(self.hidden_messages_risk(cx, set, read_queues).await);
                risks.push(Risk::FewerQueues {
                    before: before.read_queue_nums,
                    after: read_queues,
                });
            }
        }
        for (set, before) in self.before {
            risks.extend(self.shorter_retention_risk(cx, set, before).await);
        }
        // Users who set -1 or 0 may expect it to mean "for ever", but both mean the broker's default.
        if let Some(hours @ (-1 | 0)) = self.retention_hours
            && self
                .before
                .values()
                .all(|before| reserve_hours(before) != Some(hours))
        {
            risks.push(Risk::NoUnlimitedRetention { hours });
        }
        risks.extend(self.closed_ordered_set_risks(cx).await);
        if self.is_paused(cx).await {
            risks.push(Risk::StillPaused);
        } else if self.moves_keys(cx).await
            && self.may_have_messages(cx).await
            && self.is_ordered(cx).await
        {
            risks.push(Risk::MovedKeys {
                has_catalog: self.catalog.is_some(),
            });
        }
        risks
    }

    /// The address of a set's master. Without a catalog, the key `set` is that address already.
    fn master_of<'s>(&'s self, set: &'s String) -> Option<&'s String> {
        self.catalog
            .map_or(Some(set), |catalog| catalog.master_of(set))
    }

    /// `first_queue` is the first queue that would no longer be read. `None` if those queues have no remains, if there
    /// is no catalog, or if the set's master cannot be asked.
    async fn hidden_messages_risk(
        &self,
        cx: &Context,
        set: &str,
        first_queue: i32,
    ) -> Option<Risk> {
        let mut query = RemainsQuery::default();
        query.first_queues = Some(BTreeMap::from([(self.name.to_owned(), first_queue)]));
        let master = self.catalog?.master_of(set)?;
        let remaining = cx.admin.count_remains(master, &query).await.ok()?.items;
        (!remaining.is_empty()).then(|| Risk::HiddenMessages {
            summary: summary(&remaining),
        })
    }

    async fn shorter_retention_risk(
        &self,
        cx: &Context,
        set: &String,
        before: &TopicConfig,
    ) -> Option<Risk> {
        let hours = self.retention_hours?;
        // With a catalog, a topic's attributes apply to all sets, so the retention also changes at sets that `after`
        // does not list.
        let is_changed = self.catalog.is_some() || self.after.contains_key(set);
        if !is_changed || reserve_hours(before) == Some(hours) {
            return None;
        }
        if let Some(master) = self.master_of(set)
            && let Ok(old_hours) = current_hours_if_shortened(cx, master, before, hours).await
        {
            return old_hours.map(|old_hours| Risk::ShorterRetention { old_hours });
        }
        // The master could not be asked. The change is known to be safe only if the topic has its own `reserve.time`,
        // and the new one is longer.
        let is_longer = reserve_hours(before).is_some_and(|old| (1..hours).contains(&old));
        (!is_longer).then(|| Risk::UnknownRetention { set: set.clone() })
    }

    /// A risk for each set that becomes unwritable while the topic's order configuration still names it. RocketMQ
    /// producers keep sending to such a set.
    async fn closed_ordered_set_risks(&self, cx: &Context) -> Vec<Risk> {
        let writable_before = self.writable_sets(cx).await;
        let becomes_unwritable = |key: &String| {
            self.after
                .get(key)
                .is_some_and(|topic| !is_writable(topic.perm))
        };
        // There is a risk only if some sets close and others stay open. Closing the whole topic only pauses its
        // producers.
        if writable_before.values().all(becomes_unwritable)
            || !writable_before.values().any(becomes_unwritable)
        {
            return Vec::new();
        }
        let config = cx
            .admin
            .order_config(self.name)
            .await
            .ok()
            .flatten()
            .unwrap_or_default();
        let closed = parse_order_config(&config).filter(|&(set, queues)| {
            queues > 0 && writable_before.get(set).is_some_and(becomes_unwritable)
        });
        closed
            .map(|(set, _)| Risk::ClosedOrderedSet {
                set: set.to_owned(),
            })
            .collect()
    }

    /// The sets that take the topic's sends before the change: each set's name, and its key in `after`.
    async fn writable_sets(&self, cx: &Context) -> BTreeMap<String, String> {
        if self.catalog.is_some() {
            let writable = self
                .before
                .iter()
                .filter(|(_, topic)| is_writable(topic.perm));
            return writable
                .map(|(set, _)| (set.clone(), set.clone()))
                .collect();
        }
        // `before` covers only the masters that the command names, while the route has all sets.
        let Ok(route) = cx.admin.topic_route(self.name).await else {
            return BTreeMap::new();
        };
        route
            .each_broker()
            .filter(|(set, _)| routed_writable_queues(&route, set) > 0)
            .map(|(set, addr)| (set.to_owned(), addr.to_owned()))
            .collect()
    }

    /// Whether an unfinished resize has paused the topic's sends.
    async fn is_paused(&self, cx: &Context) -> bool {
        let Some(catalog) = self.catalog.filter(|_| !self.before.is_empty()) else {
            return false;
        };
        let entry = cx.admin.topic_entry(&catalog.proposer, self.name).await;
        matches!(entry, Ok(Some(entry)) if entry.is_paused())
    }

    /// Whether the list of writable queues changes, so that producers map message keys to other queues.
    async fn moves_keys(&self, cx: &Context) -> bool {
        let before = self
            .before
            .iter()
            .map(|(set, topic)| (set.as_str(), writable_queues(topic)));
        let after = self
            .after
            .iter()
            .map(|(set, topic)| (set.as_str(), writable_queues(topic)));
        let (mut before, mut after) = (BTreeMap::from_iter(before), BTreeMap::from_iter(after));
        let Some(catalog) = self.catalog else {
            // Without a catalog, `before` covers only the masters that the command names, so compare with the topic's
            // route, which has all sets.
            return before != after && moves_routed_keys(cx, self.name, &after).await;
        };
        before.retain(|set, _| catalog.is_active(set));
        after.retain(|set, _| catalog.is_active(set));
        moves_keys(before, &after)
    }

    /// Whether the topic has messages, or might have some at a set whose master is down.
    async fn may_have_messages(&self, cx: &Context) -> bool {
        self.before.keys().any(|set| self.master_of(set).is_none())
            || may_have_messages(cx, self.name).await
    }

    /// Whether the topic is declared as ordered, or a group consumes it in order at any master.
    async fn is_ordered(&self, cx: &Context) -> bool {
        let Ok(route) = cx.admin.topic_route(self.name).await else {
            return is_declared_ordered(cx, self.name, self.before.values().next()).await;
        };
        for (_, master) in route.each_broker() {
            let topic = find::<TopicConfig>(cx, master, self.name)
                .await
                .ok()
                .flatten();
            if is_declared_ordered(cx, self.name, topic.as_ref()).await
                || consumed_in_order(cx, master)
                    .await
                    .is_ok_and(|topics| topics.contains(self.name))
            {
                return true;
            }
        }
        false
    }
}

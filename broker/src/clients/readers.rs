//! Tells a pull or a receive which filter its reader has, and which other filters of its group it must respect.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use minimq_protocol::body::{ConsumeType, SubscriptionData};
use minimq_protocol::filter::subscription::TYPE_TAG;

use super::contest::{Contest, Others};
use super::filters_in_use::{Filter, FilterUser, Reason, Use};
use super::registry::{ClientRegistry, Tables, subscription_limit_refusal};
use super::subscription::Subscription;
use crate::base::Refusal;

/// Requests can add filters to a group's topic up to this number. Each may be evaluated for each message.
const MAX_FILTERS: usize = 256;
/// How long the filter of a receive counts after the receive's wait, if no heartbeat has it.
const RECEIVE_COUNTS_MS: i64 = 30_000;
/// A worker may be busy for as long as its messages are invisible. Its filter counts during that time, up to this one.
const MAX_BUSY_MS: i64 = 120_000;
/// Added to a receive's time, so that most receives need not write to the registry.
const SLACK_MS: i64 = 1_000;
/// How long the receivers of a group may need to find a new master. Proxies send no heartbeats to slaves.
const FINDING_MASTER_MS: i64 = 5_000;

/// The valid filter that a pull or a receive carries.
#[derive(Clone, Copy)]
pub(crate) struct CarriedFilter<'r> {
    pub(crate) group: &'r str,
    pub(crate) topic: &'r str,
    pub(crate) expression_type: Option<&'r str>,
    pub(crate) text: &'r str,
}

impl CarriedFilter<'_> {
    fn is(&self, subscription: &Subscription) -> bool {
        !subscription.data.class_filter_mode
            && subscription.has_expression(self.expression_type, self.text)
    }
}

/// Who reads, as far as filters are concerned.
#[derive(Debug, Clone)]
pub(crate) enum Reader {
    Known {
        user: FilterUser,
        subscription: Arc<Subscription>,
    },
    /// A consumer that pulls without a filter, and whose heartbeat has yet to come. It may have any of its group's.
    Unknown,
    /// It cannot make its group skip what a member wants.
    Harmless,
}

impl Reader {
    /// Tells apart the filters of requests that wait at the same time. Equal filters usually have the same id.
    pub(crate) fn filter_id(&self) -> Option<usize> {
        match self {
            Self::Known { subscription, .. } => Some(Arc::as_ptr(subscription).addr()),
            Self::Unknown | Self::Harmless => None,
        }
    }
}

/// A receive, as far as it shows that a filter is in use.
pub(crate) struct Receive<'r> {
    pub(crate) user: FilterUser,
    /// Called only if no heartbeat has the filter.
    pub(crate) client_id: &'r dyn Fn() -> Arc<str>,
    pub(crate) wait_ms: i64,
    pub(crate) invisible_ms: i64,
}

impl Tables {
    fn find_or_compile(
        &self,
        carried: CarriedFilter<'_>,
        limit: u64,
    ) -> Result<Arc<Subscription>, Refusal> {
        let mut filters = self.filters.of(carried.group, carried.topic).iter();
        if let Some(known) = filters.find(|filter| carried.is(&filter.subscription)) {
            return Ok(known.subscription.clone());
        }
        if self.filters.of(carried.group, carried.topic).len() >= MAX_FILTERS {
            return Err(Refusal::error(format!(
                "group {} already reads topic {} with {MAX_FILTERS} filters: give each filter a group of its own",
                carried.group, carried.topic
            )));
        }
        let data = SubscriptionData {
            topic: carried.topic.to_owned(),
            expression_type: carried.expression_type.unwrap_or(TYPE_TAG).to_owned(),
            sub_string: carried.text.to_owned(),
            ..Default::default()
        };
        if (self.bytes.get() + Subscription::bytes_for(&data)) as u64 > limit {
            return Err(subscription_limit_refusal(limit));
        }
        Ok(Arc::new(Subscription::new(data, &self.bytes)))
    }
}

impl ClientRegistry {
    /// For a pull that carries no filter: its reader, and that reader's own subscription if the broker can tell it.
    pub(crate) fn reader_by_heartbeat(
        &self,
        (group, topic): (&str, &str),
        connection: u64,
        sub_version: i64,
    ) -> (Reader, Option<Arc<Subscription>>) {
        let tables = self.tables.read();
        let filters = tables.filters.of(group, topic);
        match (
            tables.filters.of_member((group, topic), connection),
            filters,
        ) {
            // A newer version than that of the last heartbeat may mean another filter.
            (Some((own, version)), _) if version >= sub_version || filters.len() == 1 => {
                let (user, subscription) = (FilterUser::Consumer(connection), own.clone());
                (Reader::Known { user, subscription }, Some(own.clone()))
            }
            (_, [only]) => (Reader::Unknown, Some(only.subscription.clone())),
            _ => (Reader::Unknown, None),
        }
    }

    /// For a pull that carries its filter. `limit` is `maxSubscriptionBytes`.
    pub(crate) fn reader_of_pull(
        &self,
        carried: CarriedFilter<'_>,
        connection: u64,
        limit: u64,
    ) -> Result<Reader, Refusal> {
        let CarriedFilter { group, topic, .. } = carried;
        let user = FilterUser::Consumer(connection);
        let tables = self.tables.read();
        let own = tables.filters.of_member((group, topic), connection);
        if let Some((own, _)) = own.filter(|(own, _)| carried.is(own)) {
            let subscription = own.clone();
            return Ok(Reader::Known { user, subscription });
        }
        // If the application pulls by itself, its heartbeats may name the topic with `*`, whatever its pulls ask for.
        let puller = tables
            .consumers
            .get(group)
            .filter(|group| group.consume_type == Some(ConsumeType::ConsumeActively))
            .and_then(|group| group.members.get(&connection))
            .filter(|member| member.subscribes_to(topic));
        if puller.is_none() && tables.filters.of(group, topic).is_empty() {
            return Ok(Reader::Harmless);
        }
        let subscription = tables.find_or_compile(carried, limit)?;
        if let Some(client_id) = puller.map(|member| member.client_id.clone()) {
            let version = own.map_or(0, |(_, version)| version);
            drop(tables);
            let mut tables = self.tables.write();
            // It may have left while the lock was free.
            if tables.is_member(group, connection) {
                let reason = Reason::Member { version };
                let used = Use { client_id, reason };
                tables.filters.add(group, subscription.clone(), user, used);
            }
        }
        Ok(Reader::Known { user, subscription })
    }

    /// Makes the filter of a receive count for its group. `limit` is `maxSubscriptionBytes`.
    pub(crate) fn reader_of_receive(
        &self,
        carried: CarriedFilter<'_>,
        receive: &Receive<'_>,
        now_ms: i64,
        limit: u64,
    ) -> Result<Reader, Refusal> {
        let CarriedFilter { group, topic, .. } = carried;
        let user = receive.user;
        let needed_ms =
            now_ms + receive.wait_ms + receive.invisible_ms.clamp(RECEIVE_COUNTS_MS, MAX_BUSY_MS);
        let counts_already = |tables: &Tables| {
            tables.filters.of(group, topic).iter().any(|filter| {
                match filter.uses.get(&user).map(|used| used.reason) {
                    // A member's heartbeats say which filter it has.
                    Some(Reason::Member { .. }) => true,
                    Some(Reason::Received { until_ms }) => {
                        until_ms >= needed_ms && carried.is(&filter.subscription)
                    }
                    Some(Reason::Absent { .. }) | None => false,
                }
            })
        };
        let tables = self.tables.read();
        let subscription = tables.find_or_compile(carried, limit)?;
        if !counts_already(&tables) {
            drop(tables);
            let used = Use {
                client_id: (receive.client_id)(),
                reason: Reason::Received {
                    until_ms: needed_ms + SLACK_MS,
                },
            };
            let mut tables = self.tables.write();
            if !counts_already(&tables) {
                tables.filters.add(group, subscription.clone(), user, used);
            }
        }
        Ok(Reader::Known { user, subscription })
    }

    pub(crate) fn filters_differ(&self, group: &str, topic: &str) -> bool {
        self.tables.read().filters.of(group, topic).len() > 1
    }

    /// Whether the group's filters differ for any topic.
    pub(crate) fn has_differing_filters(&self, group: &str) -> bool {
        self.tables.read().filters.differ_in(group)
    }

    /// `None` if the reader may drop whatever its own filter rejects.
    pub(crate) fn contest(&self, (group, topic): (&str, &str), reader: &Reader) -> Option<Contest> {
        let own = match reader {
            Reader::Known { subscription, .. } if subscription.takes_all() => return None,
            Reader::Known { user, subscription } => Some((*user, subscription)),
            Reader::Unknown => None,
            Reader::Harmless => return None,
        };
        let tables = self.tables.read();
        let is_of_another = |filter: &&Filter| {
            own.is_none_or(|(user, subscription)| {
                let is_reader_alone = matches!(user, FilterUser::Consumer(_))
                    && filter.uses.keys().all(|other| *other == user);
                !is_reader_alone && !filter.subscription.selects_like(subscription)
            })
        };
        let filters = tables.filters.of(group, topic);
        if own.is_none() && filters.len() < 2 {
            return None;
        }
        let others = filters.iter().filter(is_of_another);
        let others = others.map(|filter| &filter.subscription);
        let others = Vec::from_iter(others.filter(|other| other.is_evaluated_here()).cloned());
        if others.is_empty() || tables.broadcasts(group) {
            return None;
        }
        Some(Contest {
            reader: own.map_or_else(|| others.clone(), |(_, own)| vec![own.clone()]),
            others: Others::Known(others),
        })
    }

    /// Like [`Self::contest`], but a broker that has just become master does not know all receivers yet.
    pub(crate) fn contest_of_receive(
        &self,
        names: (&str, &str),
        reader: &Reader,
        now_ms: i64,
    ) -> Option<Contest> {
        let since_slave_ms = now_ms.saturating_sub(self.last_slave_ms.load(Ordering::Relaxed));
        match reader {
            Reader::Known { subscription, .. }
                if (0..FINDING_MASTER_MS).contains(&since_slave_ms)
                    && !subscription.takes_all() =>
            {
                Some(Contest {
                    reader: vec![subscription.clone()],
                    others: Others::Unheard,
                })
            }
            _ => self.contest(names, reader),
        }
    }

    /// Called regularly while this broker is a slave.
    pub(crate) fn record_being_slave(&self, now_ms: i64) {
        self.last_slave_ms.store(now_ms, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use minimq_protocol::message::properties::Properties;

    use super::*;

    const NOW_MS: i64 = 1_000_000;

    fn receive(clients: &ClientRegistry, text: &str) -> Result<Reader, Refusal> {
        let carried = CarriedFilter {
            group: "G",
            topic: "T",
            expression_type: None,
            text,
        };
        let receive = Receive {
            user: FilterUser::HttpWorkers(1),
            client_id: &|| "workers".into(),
            wait_ms: 0,
            invisible_ms: 1_000,
        };
        clients.reader_of_receive(carried, &receive, NOW_MS, u64::MAX)
    }

    #[test]
    fn a_new_master_lets_receives_skip_nothing_until_the_others_can_have_found_it() {
        let clients = ClientRegistry::default();
        let reader = receive(&clients, "Paid").unwrap();
        let contest_at = |now_ms| clients.contest_of_receive(("G", "T"), &reader, now_ms);
        assert!(contest_at(NOW_MS).is_none());
        clients.record_being_slave(NOW_MS);
        let untagged = Properties::default();
        assert!(contest_at(NOW_MS).unwrap().is_for_others(untagged));
        assert!(contest_at(NOW_MS + FINDING_MASTER_MS).is_none());
    }

    #[test]
    fn the_filters_of_receives_are_limited_and_free_their_memory() {
        let clients = ClientRegistry::default();
        for number in 0..MAX_FILTERS {
            receive(&clients, &format!("Tag{number}")).unwrap();
        }
        assert!(receive(&clients, "Another").is_err());
        assert!(receive(&clients, "Tag0").is_ok());
        clients.review_subscriptions(NOW_MS + RECEIVE_COUNTS_MS + SLACK_MS);
        assert_eq!(clients.tables.read().bytes.get(), 0);
    }
}

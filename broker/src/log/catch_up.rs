//! Whether the tables have caught up with the cluster's catalog. `catalog/` decides that, and the services below it ask here.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use minimq_protocol::body::{FullTopicTable, TopicConfig};
use minimq_protocol::internal::catalog::entries::Placement;
use minimq_protocol::name::AUTO_CREATE_TOPIC;

use crate::base::OrderedWatch;
use crate::state::{CatalogCopy, system_topics};

use super::Log;

/// What a broker may do with the settings that it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Requests wait until it has caught up.
    Waiting,
    /// It serves, but drops no messages by a filter or a topic's time. It has waited in vain, or has yet to check its copy.
    Stale,
    /// It has caught up, or knows of no catalog.
    Current,
    /// Its set has to join the catalog first.
    AdminsOnly,
}

impl Phase {
    fn serves(self) -> bool {
        matches!(self, Self::Stale | Self::Current)
    }
}

/// A phase within a term. A term begins with a start, a change of role, or the news that there is a catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TermPhase {
    pub(crate) term: u64,
    pub(crate) phase: Phase,
}

pub(crate) struct CatchUp {
    copy: Arc<CatalogCopy>,
    state: OrderedWatch<TermPhase>,
    /// This and the next repeat the phase for the paths of messages, which take no lock for it.
    serves: AtomicBool,
    is_current: AtomicBool,
    /// A name server has said that the cluster has a catalog.
    is_announced: AtomicBool,
    has_heard_name_server: AtomicBool,
    /// This master had caught up as a slave.
    was_current_slave: AtomicBool,
}

impl Log {
    /// The topics for which clients may be sent to this broker.
    pub(crate) fn routed_topics(&self) -> FullTopicTable {
        let mut body = self.tables().topics.to_body();
        let topics = &mut body.topic_config_table;
        topics.retain(|_, topic| !self.catch_up.has_left(topic));
        if self.catch_up.state().phase == Phase::AdminsOnly {
            // Tools find a broker by its system topics.
            let system = system_topics(&self.config());
            topics.retain(|name, _| {
                name != AUTO_CREATE_TOPIC && system.iter().any(|topic| topic.topic_name == *name)
            });
        }
        body
    }
}

impl CatchUp {
    pub(super) fn new(copy: Arc<CatalogCopy>) -> Self {
        let catch_up = Self {
            copy,
            state: OrderedWatch::new(TermPhase {
                term: 0,
                phase: Phase::Current,
            }),
            serves: true.into(),
            is_current: true.into(),
            is_announced: false.into(),
            has_heard_name_server: false.into(),
            was_current_slave: false.into(),
        };
        catch_up.begin_term(catch_up.has_catalog());
        catch_up
    }

    /// Whether the cluster has a catalog, or had one that this set has joined.
    pub(crate) fn has_catalog(&self) -> bool {
        self.is_announced.load(Ordering::Acquire) || self.copy.version().is_some()
    }

    /// Whether producers and consumers are served.
    pub(crate) fn serves(&self) -> bool {
        self.serves.load(Ordering::Acquire)
    }

    /// Whether settings may drop messages.
    pub(crate) fn is_current(&self) -> bool {
        self.is_current.load(Ordering::Acquire)
    }

    /// Whether this master waits after a failover. After a start, its tables may also have been edited by hand.
    pub(crate) fn waits_after_failover(&self) -> bool {
        self.state().phase == Phase::Waiting && self.was_current_slave.load(Ordering::Acquire)
    }

    pub(crate) fn state(&self) -> TermPhase {
        self.state.get()
    }

    pub(crate) async fn until(&self, is_reached: impl Fn(TermPhase) -> bool) -> TermPhase {
        self.state.until(is_reached).await
    }

    /// Whether the catalog has taken a topic away from this set, which only keeps its messages.
    pub(crate) fn has_left(&self, topic: &TopicConfig) -> bool {
        Placement::of(topic) == Placement::NONE && self.has_catalog()
    }

    /// Takes what a name server says. A broker that has served before there was a catalog goes on.
    pub(crate) fn hear_name_server(&self, has_catalog: bool) {
        let is_start = !self.has_heard_name_server.swap(true, Ordering::AcqRel);
        if has_catalog
            && !self.is_announced.swap(true, Ordering::AcqRel)
            && self.copy.version().is_none()
        {
            self.begin_term(is_start);
        }
    }

    /// The leader of the name servers has no catalog.
    pub(crate) fn withdraw_announcement(&self) {
        self.is_announced.store(false, Ordering::Release);
    }

    /// This broker becomes master. In a handover it has all that the old master had.
    pub(crate) fn lead(&self, is_handover: bool) {
        self.was_current_slave
            .store(self.is_current(), Ordering::Release);
        self.begin_term(!is_handover && (self.copy.version().is_some() || !self.is_current()));
    }

    /// This broker is no longer master.
    pub(crate) fn follow(&self) {
        self.begin_term(false);
    }

    fn begin_term(&self, waits: bool) {
        self.change(|state| {
            state.term += 1;
            if waits && state.phase != Phase::AdminsOnly {
                state.phase = Phase::Waiting;
            }
        });
    }

    /// Changes the phase, unless the term is over. Returns the phase before.
    pub(crate) fn advance(&self, term: u64, next: impl FnOnce(Phase) -> Phase) -> Phase {
        let mut before = Phase::Current;
        self.change(|state| {
            before = state.phase;
            if state.term == term {
                state.phase = next(before);
            }
        });
        before
    }

    fn change(&self, edit: impl FnOnce(&mut TermPhase)) {
        self.state.change(|state| {
            edit(state);
            self.is_current
                .store(state.phase == Phase::Current, Ordering::Release);
            self.serves.store(state.phase.serves(), Ordering::Release);
        });
    }
}

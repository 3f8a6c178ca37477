//! Tracks whether this broker's tables have caught up with the catalog.
//!
//! After a start or a failover, the local copy may be outdated, so the broker normally begins in `Phase::Waiting`. The
//! `catalog` module then calls `advance` to move it on:
//!
//! - to `Current`, once it has caught up or the cluster turns out to have no catalog;
//! - to `Stale`, if it begins to serve from its copy before it has caught up;
//! - to `AdminsOnly`, if there is a catalog that its set has not joined.
//!
//! The phase decides whether the broker serves clients, and whether filters and retention may drop messages. Dropping
//! cannot be undone, so it needs current settings.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use minimq_protocol::body::{TopicConfig, TopicConfigWrapper};
use minimq_protocol::catalog::entries::Placement;
use minimq_protocol::name::AUTO_CREATE_TOPIC;

use super::Log;
use crate::base::OrderedWatch;
use crate::state::{CatalogCopy, system_topics};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Requests wait until the broker has caught up.
    Waiting,
    /// The broker serves clients, but drops no messages by a filter or a topic's retention time. Either it has given
    /// up waiting for the catalog, or it serves early after a failover (see `waits_after_failover`).
    Stale,
    /// The broker has caught up, or knows of no catalog.
    Current,
    /// Producers and consumers are refused until this broker set has joined the catalog.
    AdminsOnly,
}

impl Phase {
    fn serves(self) -> bool {
        matches!(self, Self::Stale | Self::Current)
    }
}

/// The term is a local counter that increases at startup, on a change of role, and when the broker learns of a catalog.
/// Catch-up work that began in an earlier term cannot change the phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TermPhase {
    pub(crate) term: u64,
    pub(crate) phase: Phase,
}

pub(crate) struct CatalogCatchUp {
    catalog_copy: Arc<CatalogCopy>,
    state: OrderedWatch<TermPhase>,
    /// `serves` and `is_current` cache the phase, so that the message paths need no lock.
    serves: AtomicBool,
    is_current: AtomicBool,
    /// A name server has announced that the cluster has a catalog.
    is_announced: AtomicBool,
    has_name_server_answer: AtomicBool,
    /// This master had caught up as a slave.
    was_current_slave: AtomicBool,
}

impl Log {
    /// The topics to register with the name servers.
    pub(crate) fn routed_topics(&self) -> TopicConfigWrapper {
        let mut body = self.tables().topics.to_body();
        let topics = &mut body.topic_config_table;
        topics.retain(|_, topic| !self.catch_up.is_unassigned(topic));
        if self.catch_up.state().phase == Phase::AdminsOnly {
            // Register only the system topics, so that admin tools find this broker but clients do not.
            let system = system_topics(&self.config());
            topics.retain(|name, _| {
                name != AUTO_CREATE_TOPIC && system.iter().any(|topic| topic.topic_name == *name)
            });
        }
        body
    }
}

impl CatalogCatchUp {
    pub(super) fn new(catalog_copy: Arc<CatalogCopy>) -> Self {
        let catch_up = Self {
            catalog_copy,
            state: OrderedWatch::new(TermPhase {
                term: 0,
                phase: Phase::Current,
            }),
            serves: true.into(),
            is_current: true.into(),
            is_announced: false.into(),
            has_name_server_answer: false.into(),
            was_current_slave: false.into(),
        };
        catch_up.begin_term(catch_up.has_catalog());
        catch_up
    }

    /// Whether the cluster has a catalog, or had one that this set has joined.
    pub(crate) fn has_catalog(&self) -> bool {
        self.is_announced.load(Ordering::Acquire) || self.has_local_copy()
    }

    fn has_local_copy(&self) -> bool {
        self.catalog_copy.version().is_some()
    }

    pub(crate) fn serves(&self) -> bool {
        self.serves.load(Ordering::Acquire) && !self.is_fenced()
    }

    /// A fence applies in every phase.
    pub(crate) fn is_fenced(&self) -> bool {
        self.catalog_copy.is_fenced.load(Ordering::Acquire)
    }

    pub(crate) fn is_current(&self) -> bool {
        self.is_current.load(Ordering::Acquire)
    }

    /// Whether this master is in `Phase::Waiting` after a failover, having been caught up as a slave. It may then serve
    /// once the leader of the name servers confirms that the local copy is up to date. A restarted broker must read the
    /// whole catalog first, because its tables may have been edited by hand.
    pub(crate) fn waits_after_failover(&self) -> bool {
        self.state().phase == Phase::Waiting && self.was_current_slave.load(Ordering::Acquire)
    }

    pub(crate) fn state(&self) -> TermPhase {
        self.state.get()
    }

    pub(crate) async fn wait_until(&self, is_reached: impl Fn(TermPhase) -> bool) -> TermPhase {
        self.state.until(is_reached).await
    }

    /// Whether the catalog no longer assigns this topic to this set. The set then only keeps the topic's stored
    /// messages.
    pub(crate) fn is_unassigned(&self, topic: &TopicConfig) -> bool {
        Placement::of(topic) == Placement::NONE && self.has_catalog()
    }

    /// Records whether a name server has a catalog. If the first answer after the start announces the catalog, requests
    /// wait. If a later answer does, the broker keeps serving.
    pub(crate) fn on_name_server_answer(&self, has_catalog: bool) {
        let is_first_answer = !self.has_name_server_answer.swap(true, Ordering::AcqRel);
        if has_catalog && !self.is_announced.swap(true, Ordering::AcqRel) && !self.has_local_copy()
        {
            self.begin_term(is_first_answer);
        }
    }

    /// Called when the leader of the name servers turns out to have no catalog.
    pub(crate) fn withdraw_announcement(&self) {
        self.is_announced.store(false, Ordering::Release);
    }

    /// Makes requests wait for the catalog. They need not wait after a handover, because the new master has the old
    /// master's whole log. Nor do they wait at a broker that is `Current` without a local copy: it knows of no catalog.
    pub(crate) fn on_become_master(&self, is_handover: bool) {
        self.was_current_slave
            .store(self.is_current(), Ordering::Release);
        let waits = !is_handover && (self.has_local_copy() || !self.is_current());
        self.begin_term(waits);
    }

    pub(crate) fn on_become_slave(&self) {
        let waits = false;
        self.begin_term(waits);
    }

    /// If `waits`, requests wait until the broker has caught up. Otherwise the phase stays.
    fn begin_term(&self, waits: bool) {
        self.change(|state| {
            state.term += 1;
            if waits && state.phase != Phase::AdminsOnly {
                state.phase = Phase::Waiting;
            }
        });
    }

    /// Changes the phase, unless `term` is over. Returns the previous phase.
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

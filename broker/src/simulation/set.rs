//! One broker set, with its model and its audit. Sets share only the network.

use std::sync::{Arc, Weak};
use std::time::Duration;

use fastrand::Rng;

use crate::services::Broker;

use super::archive::ArchiveAudit;
use super::audit::Audit;
use super::host::Host;
use super::model::Model;
use super::network::Network;
use super::scenario::{Roles, Scenario};
use super::{Shared, now_ms, tables};

/// Reading all tables takes long, and a difference rarely heals.
const TICKS_PER_COMPARISON: u32 = 25;
const TICKS_PER_SNAPSHOT: u32 = 250;
const MEAN_CHECKPOINT_MS: u32 = 1_500;

pub(super) struct Set {
    pub(super) scenario: Scenario,
    pub(super) rng: Rng,
    pub(super) hosts: Vec<Host>,
    pub(super) network: Shared<Network>,
    pub(super) model: Shared<Model>,
    pub(super) audit: Audit,
    pub(super) archive: Shared<ArchiveAudit>,
    /// The broker that was last seen as master.
    last_master: Weak<Broker>,
    /// No partition ends by chance before this time.
    pub(super) heals_after_ms: i64,
    ticks: u32,
}

impl Set {
    pub(super) fn start(scenario: Scenario, network: &Shared<Network>, rng: Rng) -> Self {
        network.get().scenarios.push(scenario);
        let model = Shared::new(Model::new(scenario));
        let archive = Shared::new(ArchiveAudit::new(&scenario));
        let host = |id| Host::new(id, network.clone(), model.clone(), archive.clone());
        let mut hosts = Vec::from_iter((0..scenario.roles.members()).map(host));
        hosts.iter_mut().for_each(Host::start);
        Self {
            scenario,
            rng,
            hosts,
            network: network.clone(),
            model,
            audit: Audit::default(),
            archive,
            last_master: Weak::new(),
            heals_after_ms: 0,
            ticks: 0,
        }
    }

    pub(super) fn master(&self) -> Option<usize> {
        self.hosts.iter().position(Host::takes_messages)
    }

    /// It may take no messages yet, and still confirm what its predecessor has written.
    fn elected_master(&self) -> Option<&Host> {
        if self.scenario.roles != Roles::Elected {
            return None;
        }
        let id = self.network.get().elected_set().master?;
        let host = self.hosts.get(id as usize)?;
        (host.is_up() && !host.broker().config.get().is_slave()).then_some(host)
    }

    pub(super) fn note(&self, event: String) {
        self.model.get().note(event);
    }

    pub(super) fn tick(&mut self, tick: Duration) {
        self.ticks += 1;
        for host in &mut self.hosts {
            host.tick(
                tick,
                self.rng.u32(..MEAN_CHECKPOINT_MS) < tick.as_millis() as u32,
            );
        }
        let mut masters = self.hosts.iter().filter(|host| host.takes_messages());
        let master = masters.next();
        assert!(masters.next().is_none(), "two masters take messages");
        let mut model = self.model.get();
        let former = std::mem::replace(&mut model.master, master.map(|host| host.id));
        for host in self.hosts.iter().filter(|host| host.stall.is_some()) {
            model.stalled_ms[host.id] += tick.as_millis() as i64;
            model.disturbed_ms = now_ms();
        }
        let has_slow_disk = self.hosts.iter().any(|host| host.syncs.are_slow());
        if former != model.master || has_slow_disk || master.is_none_or(|host| host.has_small_disk)
        {
            model.disturbed_ms = now_ms();
        }
        if let Some(master) = master {
            self.audit
                .read_log(master.broker(), master.confirmed(), &model);
        }
        if let Some(master) = master.or_else(|| self.elected_master()) {
            self.last_master = Arc::downgrade(master.broker());
        }
        // Slaves confirm the last segments of a master while it hands over. These release its log before the successor shows them.
        let is_last_master =
            |host: &&Host| host.is_up() && Arc::as_ptr(host.broker()) == self.last_master.as_ptr();
        if let Some(host) = self.hosts.iter().find(is_last_master) {
            self.archive.get().read_log(host.broker(), host.confirmed());
        }
        if self.ticks.is_multiple_of(TICKS_PER_COMPARISON) {
            self.audit.compare_tables(&self.hosts);
        }
        if self.ticks.is_multiple_of(TICKS_PER_SNAPSHOT) {
            self.check_snapshot();
        }
    }

    pub(super) fn check_snapshot(&self) {
        if let Some(master) = self.master() {
            tables::check_snapshot(self.hosts[master].broker().log.tables());
        }
    }
}

//! One simulated broker set, with its model and its audits. Each tick runs the brokers and then the audits. Sets share
//! only the network.

use std::sync::{Arc, Weak};
use std::time::Duration;

use fastrand::Rng;
use minimq_namesrv::consensus::state::BrokerSet;

use crate::services::Broker;

use super::archive::ArchiveAudit;
use super::audit::Audit;
use super::host::Host;
use super::model::Model;
use super::name_servers::NameServerGroup;
use super::network::Network;
use super::scenario::{Scenario, Topology};
use super::{Shared, now_ms, tables};

/// How often the replicas' tables are compared. Comparing is slow, and a difference rarely disappears between two
/// checks.
const TICKS_PER_COMPARISON: u32 = 25;
const TICKS_PER_SNAPSHOT_CHECK: u32 = 250;
const MEAN_CHECKPOINT_MS: u32 = 1_500;

pub(super) struct SimulatedSet {
    pub(super) scenario: Scenario,
    pub(super) rng: Rng,
    pub(super) hosts: Vec<Host>,
    pub(super) network: Shared<Network>,
    pub(super) name_servers: NameServerGroup,
    /// The epoch whose master was last asked to hand over its role.
    pub(super) handover_epoch: Option<i64>,
    pub(super) model: Shared<Model>,
    pub(super) audit: Audit,
    pub(super) archive: Shared<ArchiveAudit>,
    last_master: Weak<Broker>,
    /// The last committed roles that have a master.
    last_roles: BrokerSet,
    /// The running hosts whose logs were not intact when the name servers committed `last_roles`.
    pub(super) doubtful_when_last_chosen: Vec<usize>,
    /// The simulation heals faults at random times, but it heals no network partition before this time.
    pub(super) heals_after_ms: i64,
    ticks: u32,
}

impl SimulatedSet {
    pub(super) fn start(
        scenario: Scenario,
        network: &Shared<Network>,
        name_servers: &NameServerGroup,
        rng: Rng,
    ) -> Self {
        let model = Shared::new(Model::new(scenario));
        let archive = Shared::new(ArchiveAudit::new(&scenario));
        let host = |id| Host::new(id, network.clone(), model.clone(), archive.clone());
        let mut hosts = Vec::from_iter((0..scenario.topology.members()).map(host));
        if network.get().has_whole_nodes {
            for (host, server) in hosts.iter_mut().zip(&name_servers.servers) {
                host.name_server = Some(server.clone());
            }
        }
        hosts.iter_mut().for_each(Host::start);
        Self {
            scenario,
            rng,
            hosts,
            network: network.clone(),
            name_servers: name_servers.clone(),
            handover_epoch: None,
            model,
            audit: Audit::default(),
            archive,
            last_master: Weak::new(),
            last_roles: BrokerSet::default(),
            doubtful_when_last_chosen: Vec::new(),
            heals_after_ms: 0,
            ticks: 0,
        }
    }

    pub(super) fn master(&self) -> Option<usize> {
        self.hosts.iter().position(Host::accepts_writes)
    }

    /// The roles that the name servers have committed for this set.
    pub(super) fn committed(&self) -> BrokerSet {
        self.name_servers.committed(self.scenario.name)
    }

    /// The running master that the name servers have elected. It may not accept writes yet, but can already confirm its
    /// predecessor's records.
    fn elected_master(&self) -> Option<&Host> {
        if self.scenario.topology != Topology::Elected {
            return None;
        }
        let id = self.committed().master?;
        let host = self.hosts.get(id as usize)?;
        (host.is_up() && !host.broker().config.get().is_slave()).then_some(host)
    }

    pub(super) fn log_event(&self, event: String) {
        self.model.get().log_event(event);
    }

    fn observe_roles(&mut self) {
        let roles = self.committed();
        if roles.master.is_some() && roles != self.last_roles {
            let is_doubtful = |host: &&Host| host.is_up() && !host.is_log_intact();
            let doubtful = self.hosts.iter().filter(is_doubtful);
            self.doubtful_when_last_chosen = doubtful.map(|host| host.id).collect();
            self.last_roles = roles;
        }
    }

    pub(super) fn tick(&mut self, tick: Duration) {
        self.ticks += 1;
        self.observe_roles();
        for host in &mut self.hosts {
            let writes_checkpoint = self.rng.u32(..MEAN_CHECKPOINT_MS) < tick.as_millis() as u32;
            host.tick(tick, writes_checkpoint);
        }
        let mut masters = self.hosts.iter().filter(|host| host.accepts_writes());
        let master = masters.next();
        assert!(masters.next().is_none(), "two masters take messages");
        let mut model = self.model.get();
        let former_master = std::mem::replace(&mut model.master, master.map(|host| host.id));
        // Pauses, a changed or missing master, and slow or full disks count as ongoing faults, which relax some of the
        // model's checks.
        for host in self.hosts.iter().filter(|host| host.stall.is_some()) {
            model.stalled_ms[host.id] += tick.as_millis() as i64;
            model.last_fault_ms = now_ms();
        }
        let has_slow_disk = self.hosts.iter().any(|host| host.syncs.is_slow());
        if former_master != model.master
            || has_slow_disk
            || master.is_none_or(|host| host.has_small_disk)
        {
            model.last_fault_ms = now_ms();
        }
        if let Some(master) = master {
            self.audit
                .read_log(master.broker(), master.confirmed_offset(), &model);
        }
        if let Some(master) = master.or_else(|| self.elected_master()) {
            self.last_master = Arc::downgrade(master.broker());
        }
        // The audit of the archive learns of uploads from a master's log. Keep reading the last master's log even after
        // that broker has stopped accepting writes for a handover. Its last uploads still get confirmed, so it may
        // delete the log files that they cover. The audit must know of those uploads by then, but the successor's log
        // may not show them yet.
        let is_last_master =
            |host: &&Host| host.is_up() && Arc::as_ptr(host.broker()) == self.last_master.as_ptr();
        if let Some(host) = self.hosts.iter().find(is_last_master) {
            self.archive
                .get()
                .read_log(host.broker(), host.confirmed_offset());
        }
        if self.ticks.is_multiple_of(TICKS_PER_COMPARISON) {
            self.audit.compare_tables(&self.hosts);
        }
        if self.ticks.is_multiple_of(TICKS_PER_SNAPSHOT_CHECK) {
            self.check_snapshot();
        }
    }

    pub(super) fn check_snapshot(&self) {
        if let Some(master) = self.master() {
            tables::check_snapshot(self.hosts[master].broker().log.tables());
        }
    }
}

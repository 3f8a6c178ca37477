//! What `mqadmin` has observed about one node.

use std::collections::BTreeMap;

use minimq_protocol::body::{HaRuntimeInfo, MASTER_ID};
use minimq_protocol::header::MINIMQ_VERSION;
use minimq_protocol::report::health::{
    DEPLOYMENT, Deployment, Impact, NEEDS_NO_SLAVE, PeerAddresses, Problem, ProblemKind,
    SYNC_MICROS,
};

use super::name_server::NameServer;
use crate::connection::context::{BrokerAddress, Context};
use crate::output::report::Colour;
use crate::queries::brokers::config;
use crate::queries::health::Health;
use crate::queries::overview::{BrokerState, size};

/// A broker's state in a set whose master is elected, as reported by the leader of the name servers.
#[derive(Clone, Copy)]
pub struct Membership {
    pub(super) id: i64,
    pub(super) is_in_sync: bool,
    pub(super) is_alive: bool,
}

pub struct Node {
    pub broker: BrokerState,
    pub is_registered: bool,
    /// The broker's configuration. Empty if it could not be read.
    pub config: BTreeMap<String, String>,
    pub replication: Option<HaRuntimeInfo>,
    pub membership: Option<Membership>,
    /// The node's entry in the `--peers` option of `minimq node`.
    pub peer: Option<PeerAddresses>,
    /// The name server in the same process, if `mqadmin` was given its address.
    pub name_server: Option<NameServer>,
}

impl Node {
    pub fn absent(address: BrokerAddress) -> Self {
        Self {
            broker: BrokerState::absent(address),
            is_registered: false,
            config: BTreeMap::new(),
            replication: None,
            membership: None,
            peer: None,
            name_server: None,
        }
    }

    pub(super) async fn read_registered(cx: &Context, address: &BrokerAddress) -> Self {
        let mut node = Self::absent(address.clone());
        node.is_registered = true;
        node.query_broker(cx).await;
        node
    }

    pub(super) async fn query_broker(&mut self, cx: &Context) {
        self.broker = BrokerState::read(cx, &self.broker.address).await;
        if self.broker.stats.is_ok() {
            let (config, replication) =
                tokio::join!(config(cx, self.addr()), cx.admin.replication(self.addr()));
            self.config = config.unwrap_or_default();
            self.replication = replication.ok();
        }
    }

    pub fn addr(&self) -> &str {
        &self.broker.address.addr
    }

    /// The node's name in `--peers`, or else its broker name.
    pub fn name(&self) -> &str {
        self.peer
            .as_ref()
            .map_or(&self.broker.address.broker_name, |peer| &peer.name)
    }

    /// The text that identifies the node in a diagnosis.
    pub fn title(&self) -> String {
        let BrokerAddress {
            broker_name,
            id,
            addr,
            ..
        } = &self.broker.address;
        match &self.peer {
            Some(peer) => format!("node {} ({broker_name} at {addr})", peer.name),
            None if !self.is_registered && self.membership.is_none() => {
                format!("{broker_name} at {addr}")
            }
            None => format!("{broker_name} ({id}) at {addr}"),
        }
    }

    pub(super) fn deployment(&self) -> Option<Deployment> {
        Deployment::from_field(self.broker.stat(DEPLOYMENT))
    }

    pub fn name_server_addr(&self) -> Option<&str> {
        self.peer.as_ref()?.name_server.as_deref()
    }

    pub fn is_broker_reachable(&self) -> bool {
        !self.broker.state.is_unreachable()
    }

    pub fn is_running(&self) -> bool {
        self.is_broker_reachable()
            || self
                .name_server
                .as_ref()
                .is_some_and(|server| !server.state.is_unreachable())
    }

    pub fn is_master(&self) -> bool {
        self.is_registered && self.broker.address.id == MASTER_ID
    }

    pub fn uses_elections(&self) -> bool {
        self.has_setting("enableControllerMode", "true")
    }

    /// Whether the broker, as master, needs a slave in order to confirm a send.
    pub fn needs_slave(&self) -> bool {
        self.has_setting("brokerRole", "SYNC_MASTER") && !self.has_stat(NEEDS_NO_SLAVE)
    }

    pub(super) fn has_setting(&self, key: &str, value: &str) -> bool {
        self.config.get(key).is_some_and(|actual| actual == value)
    }

    pub fn has_stat(&self, flag: &str) -> bool {
        self.broker.stat(flag).is_some()
    }

    /// Whether the node has a name server that cannot vote. A name server that was not queried is assumed to vote as
    /// long as its node is running.
    pub(super) fn has_lost_vote(&self) -> bool {
        let can_vote = || {
            self.name_server
                .as_ref()
                .map_or(self.is_running(), NameServer::can_vote)
        };
        self.name_server_addr().is_some() && !can_vote()
    }

    pub fn problems(&self) -> impl Iterator<Item = &Problem> {
        let name_server_problems = self
            .name_server
            .iter()
            .flat_map(|server| server.state.problems());
        self.broker
            .state
            .problems()
            .iter()
            .chain(name_server_problems)
    }

    /// The broker's most severe problem of this kind, ignoring warnings. Brokers list the worst problem first.
    pub fn failure(&self, kind: ProblemKind) -> Option<&Problem> {
        let mut problems = self.broker.state.problems().iter();
        problems.find(|problem| problem.kind == kind && problem.impact != Impact::Warning)
    }

    /// Whether the broker reports that its disk has reached the configured limit.
    pub fn is_disk_full(&self) -> bool {
        self.broker.stat("diskFull") == Some("true")
    }

    /// A hung disk shows in missing stats: a broker omits its store's, such as the log's end, if reading would block.
    pub(super) fn disk_hangs(&self) -> bool {
        self.failure(ProblemKind::Disk).is_some() && self.broker.log_end().is_none()
    }

    /// Whether the broker answers and is among its set's in-sync replicas. `None` without election state.
    pub fn is_in_sync(&self) -> Option<bool> {
        self.membership
            .map(|member| member.is_in_sync && self.is_broker_reachable())
    }

    /// Whether the set could rely on this node after losing another. The node must be able to store messages, and be in
    /// sync or report a disk problem.
    ///
    /// A node that can store messages despite a disk problem is merely slow, and rejoins the in-sync replicas when the
    /// set needs it.
    pub(super) fn is_dependable(&self) -> bool {
        let can_store = !self.is_disk_full()
            && !self.disk_hangs()
            && self.failure(ProblemKind::Sends).is_none();
        can_store && (self.is_in_sync() == Some(true) || self.failure(ProblemKind::Disk).is_some())
    }

    pub fn role(&self) -> Option<&'static str> {
        let role = if self.is_master() { "master" } else { "slave" };
        (self.is_registered && self.is_broker_reachable()).then_some(role)
    }

    /// A short status label, and a colour unless the node is healthy.
    pub fn health(&self) -> (&'static str, Option<Colour>) {
        let has_failure = self
            .problems()
            .any(|problem| problem.impact != Impact::Warning);
        match self.broker.state {
            // The node's name server answers, but its broker does not.
            Health::Unreachable(_) if self.is_running() => ("TROUBLE", Some(Colour::Red)),
            Health::Unreachable(_) if !self.is_registered && self.peer.is_none() => {
                ("MISSING", Some(Colour::Red))
            }
            _ if self.disk_hangs() => ("DISK HANGS", Some(Colour::Red)),
            _ if self.is_disk_full() => ("DISK FULL", Some(Colour::Red)),
            _ if has_failure => ("TROUBLE", Some(Colour::Red)),
            _ => (self.broker.health_label(), self.broker.colour()),
        }
    }

    pub fn version(&self) -> Option<&str> {
        self.broker
            .stat(MINIMQ_VERSION)
            .or(self.broker.stat("brokerVersionDesc"))
    }

    /// The typical duration of the broker's recent fsyncs.
    pub fn fsync_micros(&self) -> Option<u64> {
        self.broker.stat(SYNC_MICROS)?.parse().ok()
    }

    /// The used fraction of the disk, if the broker reports it.
    pub fn disk_usage(&self) -> Option<f64> {
        self.has_stat("commitLogDiskRatio")
            .then(|| self.broker.disk_usage())
    }

    pub fn lag_text(&self) -> Option<String> {
        self.broker.lag_bytes.map(size)
    }

    pub fn fsync_time_text(&self) -> Option<String> {
        self.fsync_micros()
            .map(|micros| format!("{:.1} ms", micros as f64 / 1000.0))
    }

    pub fn disk_text(&self) -> Option<String> {
        self.disk_usage()
            .map(|used| format!("{:.0} %", used * 100.0))
    }
}

//! Builds the configuration of each broker. From lowest to highest precedence: the cluster's defaults (`presets`), the
//! user's settings, and the `fixed` ones that the user cannot override.

use std::net::IpAddr;
use std::path::Path;

use minimq_broker::{BrokerConfig, BrokerSources, Program, StoreAccess};
use minimq_common::config::Config;
use minimq_remoting::address::own_ip;

use super::ClusterBuilder;
use crate::data::{ARCHIVE_FOLDER, Data};
use crate::defaults::broker_name;
use crate::error::ClusterError;
use crate::key_values::{Settings, setting};
use crate::ports::Ports;
use crate::roles::broker::{Presets, placement};
use crate::security;

pub(super) struct BrokerPlan<'a> {
    pub(super) folder: &'a Path,
    /// The broker's position in the cluster: masters come first, then the first slave of each, and so on.
    pub(super) index: usize,
    pub(super) name_servers: String,
    pub(super) metrics_port: u16,
}

impl<'a> BrokerPlan<'a> {
    /// The plan for broker 0, without name servers or metrics port. It is used to read settings before any server has
    /// started.
    pub(super) fn first(folder: &'a Path) -> Self {
        Self {
            folder,
            index: 0,
            name_servers: String::new(),
            metrics_port: 0,
        }
    }
}

impl ClusterBuilder {
    /// The first broker's configuration, from which the settings of logging and of the other servers are derived.
    pub(crate) fn first_broker_config(&self) -> Result<Config<BrokerConfig>, ClusterError> {
        match &self.data {
            Data::Folder(folder) => {
                self.broker_config(&BrokerPlan::first(folder), StoreAccess::Read)
            }
            Data::Temporary => {
                self.broker_config(&BrokerPlan::first(Path::new("")), StoreAccess::None)
            }
        }
    }

    pub(super) fn broker_config(
        &self,
        plan: &BrokerPlan<'_>,
        access: StoreAccess,
    ) -> Result<Config<BrokerConfig>, ClusterError> {
        // 0 for a master, 1 for its first slave, and so on. `self.brokers` is the number of sets.
        let broker_id = plan.index / self.brokers;
        let sources = BrokerSources {
            program: Program::Cluster,
            presets: self.presets(plan),
            user: self.config_sources.clone(),
            fixed: match broker_id {
                0 => Vec::new(),
                id if self.elects_masters() => vec![setting("brokerId", id)],
                id => vec![setting("brokerRole", "SLAVE"), setting("brokerId", id)],
            },
            objection: &|key, value| self.why_ignored(key, value),
        };
        let config = sources.load(access)?;
        config.override_with(security::trust_own_roles);
        Ok(config)
    }

    pub(super) fn advertised_host(&self) -> IpAddr {
        match self.host.is_unspecified() {
            true => own_ip(),
            false => self.host,
        }
    }

    fn presets(&self, plan: &BrokerPlan<'_>) -> Settings {
        let (set_index, broker_id) = (plan.index % self.brokers, plan.index / self.brokers);
        let name = broker_name(set_index);
        let root = match broker_id {
            0 => plan.folder.join(&name),
            id => plan.folder.join(format!("{name}-slave-{id}")),
        };
        let role = if self.replicas > 1 {
            "SYNC_MASTER"
        } else {
            "ASYNC_MASTER"
        };
        let mut presets = Presets {
            set: &name,
            advertised_host: self.advertised_host().to_string(),
            proxy_port: self.ports.proxy(),
            metrics_port: plan.metrics_port,
            log_file_size: self.commit_log_file_size(),
            archive: Some(plan.folder.join(ARCHIVE_FOLDER)),
        }
        .settings();
        let listen = (self.host, self.ports.broker(plan.index)).into();
        presets.extend(placement(listen, &root, &plan.name_servers));
        presets.extend([
            // A development machine's disk may be nearly full, so the brokers ignore the percentage in use. Instead,
            // the cluster requires a minimum of free space when it starts.
            setting("diskSpaceWarningLevelRatio", 100),
            setting("diskSpaceCleanForciblyRatio", 100),
            setting("brokerRole", role),
            setting("enableControllerMode", self.elects_masters()),
        ]);
        if self.data == Data::Temporary {
            // No later start opens this folder, so a sync would protect nothing.
            presets.push(setting("flushDiskType", "ASYNC_FLUSH"));
        }
        presets
    }

    /// Returns the reason if the cluster ignores a key that the user has set. The user's file or environment is often
    /// meant for a standalone broker, and must not point this cluster at that broker's store or name servers.
    fn why_ignored(&self, key: &str, value: &str) -> Option<&'static str> {
        let is_loopback = |host: &str| {
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        };
        Some(match key {
            "namesrvAddr" => "it has no effect, because minimq runs its own name servers",
            "bindAddress" => "it has no effect: use --host",
            "storePathRootDir" | "storePathCommitLog" => {
                "it has no effect: choose the folder with --data"
            }
            "archiveLocation" if self.data == Data::Temporary => {
                "it has no effect with a temporary folder: use --data"
            }
            "brokerRole" | "brokerId" | "enableControllerMode" | "haMasterAddress" => {
                "it has no effect: use --replicas and --name-servers"
            }
            "brokerIP1" if self.host.is_loopback() && !is_loopback(value.trim()) => {
                "it has no effect while the cluster listens on loopback only: add --host 0.0.0.0"
            }
            "listenPort" | "grpcServerPort" | "metricsPromExporterPort"
                if self.ports != Ports::Usual =>
            {
                "it has no effect, because --port chooses the ports"
            }
            "listenPort" | "metricsPromExporterPort" | "authConfigPath"
                if self.brokers * self.replicas > 1 =>
            {
                "it has no effect, because each of several brokers needs a value of its own"
            }
            "brokerName" if self.brokers > 1 => {
                "it has no effect, because each of several sets needs a name of its own"
            }
            _ => return None,
        })
    }
}

//! Derives the configuration of the roles from the options, the node's slot, its data folder and the cluster key.
//!
//! A node has one broker, so `ports().broker(0)` and `metrics(Some(0))` are that broker's ports; `metrics(None)` is the
//! name server's.

use std::net::SocketAddr;

use minimq_broker::{BrokerConfig, BrokerSources, Program, StoreAccess};
use minimq_client::{ClientTls, Credentials};
use minimq_common::config::{Config, Section, Sources};
use minimq_namesrv::InNode;
use minimq_protocol::report::health::{Deployment, PeerAddresses, ProblemList};
use minimq_remoting::address::own_ip;
use tokio::sync::watch;

use super::folder::NodeFolder;
use super::key::ClusterKey;
use super::options::{Options, remedy_for_derived};
use super::peers::{NodeTopology, Peer};
use crate::data::LOG_FILE_SIZE;
use crate::key_values::{Settings as Pairs, setting};
use crate::ports::internal_ip;
use crate::roles::broker::{Presets, placement};
use crate::roles::name_servers;
use crate::roles::name_servers::{Group, Setup};
use crate::security;

pub(super) const MIN_IN_SYNC: &str = "minInSyncReplicas";

pub(super) struct Settings<'o> {
    pub(super) options: &'o Options,
    pub(super) topology: NodeTopology,
    pub(super) folder: NodeFolder,
    /// `None` with `--insecure`.
    pub(super) key: Option<ClusterKey>,
}

impl Settings<'_> {
    /// The host by which clients reach this node's broker and filter server.
    pub(super) fn advertised_host(&self) -> &str {
        self.options
            .setting("brokerIP1")
            .unwrap_or(&self.topology.local_peer().host)
    }

    pub(super) fn account(&self) -> Option<Credentials> {
        self.key.as_ref().map(|key| key.active.credentials())
    }

    pub(super) fn local_broker_address(&self) -> SocketAddr {
        SocketAddr::new(
            internal_ip(self.topology.listen),
            self.topology.local_peer().ports().broker(0),
        )
    }

    /// The TLS settings that all roles share. The roles do not verify each other's host names, so they must trust no CA
    /// but the cluster's own.
    pub(super) fn tls_settings(&self) -> Pairs {
        let mode = self.options.setting("tls.server.mode");
        if self.key.is_none() {
            // With `--insecure`, each role generates a certificate, which nobody can verify.
            return mode.map_or_else(Vec::new, |mode| {
                vec![
                    setting("tls.server.mode", mode),
                    setting("tls.client.authServer", false),
                ]
            });
        }
        vec![
            setting("tls.server.mode", mode.unwrap_or("enforcing")),
            setting("tls.server.certPath", self.folder.certificate().display()),
            setting("tls.server.keyPath", self.folder.certificate().display()),
            setting("tls.enable", true),
            setting("tls.client.authServer", true),
            setting(
                "tls.client.trustCertPath",
                self.folder.ca_certificates().display(),
            ),
        ]
    }

    /// The TLS settings for the connections that the node itself opens.
    pub(super) fn client_tls(&self) -> ClientTls {
        let keys = self.tls_settings();
        ClientTls::of_server(|name| {
            keys.iter()
                .find(|(key, _)| key == name)
                .map(|(_, value)| value.clone())
        })
    }

    /// The broker keys that the operator may override.
    fn broker_defaults(&self) -> Pairs {
        let (topology, ports) = (&self.topology, self.topology.local_peer().ports());
        let node_ips = [own_ip()]
            .into_iter()
            .chain(topology.known_addresses.iter().copied())
            .map(|ip| ip.to_string());
        let trusted_proxies = Vec::from_iter(
            ["127.0.0.1".to_owned(), "::1".to_owned()]
                .into_iter()
                .chain(node_ips),
        );
        let mut defaults = Presets {
            set: &topology.set,
            advertised_host: topology.local_peer().host.clone(),
            proxy_port: ports.proxy(),
            metrics_port: ports.metrics(Some(0)),
            log_file_size: LOG_FILE_SIZE,
            archive: self.folder.local_archive(),
        }
        .settings();
        defaults.extend([
            // Always start with a majority, because `quickFailover` takes effect only if this value is above 1 when the
            // broker starts. If new peers are still copying the log, the node lowers the value afterwards.
            setting(MIN_IN_SYNC, topology.majority()),
            setting("trustedProxies", trusted_proxies.join(",")),
            setting("metricsExporterType", "PROM"),
        ]);
        if topology.listen.is_loopback() {
            defaults.push(setting("metricsPromExporterHost", topology.listen));
        }
        defaults
    }

    /// The broker keys that the operator cannot override.
    fn derived_broker_keys(&self) -> Pairs {
        let topology = &self.topology;
        let listen = (topology.listen, topology.local_peer().ports().broker(0)).into();
        let mut derived = placement(listen, &self.folder.store(), &topology.name_server_list());
        derived.extend([
            setting("brokerId", topology.slot),
            setting("enableControllerMode", true),
        ]);
        derived.extend(self.tls_settings());
        derived.push(setting("authenticationEnabled", self.key.is_some()));
        if let Some(key) = &self.key {
            derived.extend([
                setting("authorizationEnabled", true),
                setting("accessKey", key.active.account()),
                setting("secretKey", &key.active.secret),
            ]);
        }
        derived
    }

    pub(super) fn load_broker_config(&self) -> Result<Config<BrokerConfig>, String> {
        if self.key.is_some() && self.options.setting("tls.server.mode") == Some("disabled") {
            return Err("--set tls.server.mode=disabled: nodes with a key reach each other over TLS. Use permissive, or \
                        --insecure".to_owned());
        }
        let mut operator_keys = Sources::default().with_environment();
        for (key, value) in self.options.settings() {
            operator_keys.set_key(key, value);
        }
        let sources = BrokerSources {
            program: Program::Node,
            presets: self.broker_defaults(),
            user: operator_keys,
            fixed: self.derived_broker_keys(),
            objection: &|key, _| why_variable_is_ignored(key),
        };
        let config = sources
            .load(StoreAccess::Write)
            .map_err(|error| error.to_string())?;
        config.get().check()?;
        Ok(config)
    }

    /// The keys of the broker that also apply to the name server and the filter server.
    fn shared_settings(&self, broker: &BrokerConfig) -> Pairs {
        let mut shared = self.tls_settings();
        shared.extend(security::account_settings(broker));
        broker.show(&mut |key, value| {
            if key.name.starts_with("metrics") && key.name != "metricsPromExporterPort" {
                shared.extend(
                    value
                        .filter(|value| !value.is_empty())
                        .map(|value| setting(key.name, value)),
                );
            }
        });
        shared
    }

    /// Describes this node and its peers, so that tools can also list nodes that no longer answer.
    pub(super) fn deployment(&self, broker: &BrokerConfig) -> Deployment {
        let mut deployment = Deployment::default();
        deployment
            .cluster
            .clone_from(&broker.broker.broker_cluster_name);
        deployment.set.clone_from(&self.topology.set);
        deployment.id = self.topology.slot as i64;
        for peer in &self.topology.peers {
            let mut addresses = PeerAddresses::default();
            addresses.name = peer.name();
            addresses.broker = peer.address_with(peer.ports().broker(0));
            addresses.name_server = self.topology.is_in_first_set().then(|| peer.address());
            deployment.peers.push(addresses);
        }
        deployment
    }

    pub(super) fn start_name_server(
        &self,
        broker: &BrokerConfig,
        problems: watch::Receiver<ProblemList>,
    ) -> Result<minimq_namesrv::Running, String> {
        let topology = &self.topology;
        let mut settings = self.shared_settings(broker);
        // Without this setting, stock producers would send an ordered topic's messages to other broker sets during a
        // failover, and so break their order.
        settings.push(setting("orderMessageEnable", true));
        let deployment = self.deployment(broker);
        let setup = Setup {
            settings,
            keeps_catalog: true,
            users: security::name_server_user_settings(broker),
            node: Some(InNode {
                set_size: deployment.peers.len(),
                problems,
            }),
            deployment: Some(deployment),
        };
        let group = Group {
            peers: topology.peers.iter().map(Peer::address).collect(),
            local_index: topology.slot,
        };
        let listen = SocketAddr::new(topology.listen, topology.local_peer().port);
        // A node has one name server, so its index in the data folder is 0.
        let folder = name_servers::server_folder(self.folder.path(), 0);
        name_servers::start_member(
            &group,
            (listen, topology.local_peer().ports().metrics(None)),
            &folder,
            &setup,
        )
        .map_err(|error| error.to_string())
    }

    pub(super) fn filter_server_settings(&self, broker: &BrokerConfig) -> Pairs {
        let mut settings = self.shared_settings(broker);
        settings.extend(security::filter_server_settings(broker));
        settings.push(setting(
            "allowFilterUploads",
            self.options.allow_filter_uploads,
        ));
        settings
    }

    /// The proxy's configuration: the broker's, with the proxy's own server certificate if the options give one.
    pub(super) fn proxy_config(&self, broker: &BrokerConfig) -> BrokerConfig {
        let mut config = broker.clone();
        if let Some(certificate) = &self.options.proxy_cert {
            // The proxy still presents the node's certificate when it connects to other servers.
            (config.client_tls.cert, config.client_tls.key) =
                (config.tls_cert.take(), config.tls_key.take());
            (config.tls_cert, config.tls_key) =
                (Some(certificate.clone()), self.options.proxy_key.clone());
        }
        config
    }

    pub(super) fn connection(&self) -> minimq_ops::setup::Setup {
        minimq_ops::setup::Setup {
            name_servers: self.topology.name_server_list(),
            tls: self.tls_settings(),
            account: self.account(),
        }
    }
}

fn why_variable_is_ignored(key: &str) -> Option<&'static str> {
    match key {
        // The node itself needs these keys for its folder, port checks, certificate and other servers, and does not
        // look for them in the environment.
        "brokerName" | "brokerIP1" | "grpcServerPort" | "tls.server.mode" => {
            Some("it has no effect, because a node takes this key only from --set")
        }
        _ => remedy_for_derived(key)
            .map(|_| "it has no effect, because a node derives this key from its options"),
    }
}

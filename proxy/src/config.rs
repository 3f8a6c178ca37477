//! The configuration keys of the proxy, with RocketMQ's names where it has them.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use minimq_common::access_address::AccessAddress;
use minimq_common::clock::Clock;
use minimq_common::config::{Config, ConfigError, Invalid, Sources, Value};
use minimq_common::grpc::GrpcKeys;
use minimq_common::listen::{LOOPBACK, Listens, host_of};
use minimq_common::logging::LogConfig;
use minimq_common::monitoring::MonitoringKeys;
use minimq_common::{names, tls};
use minimq_remoting::{ClientTls, ServerTls};

minimq_common::config! {
    /// All keys.
    pub struct ProxyConfig {
        /// Name servers, host:port separated by ;. Default: the variable NAMESRV_ADDR.
        namesrv_addr: Option<String> = None, "namesrvAddr", important;
        /// Address to listen on. The default is all addresses if remotingAccessAddr names an address other than loopback.
        bind_address: IpAddr = LOOPBACK, "bindAddress", important, derived(Listens::default_bind_ip);
        /// Largest body of a message. Unless this is set, the proxy follows the brokers.
        max_message_size: usize = 4_194_304, "maxMessageSize", important, range(1..=16_000_000);
        /// The cluster in which topics are created on first use. Default: DefaultCluster, or else the first one that
        /// allows it.
        cluster_name: Option<String> = None, "rocketMQClusterName";
        /// The broker set to which the gateway leads RocketMQ's classic clients. Default: the only one.
        gateway_set: Option<String> = None, "gatewayBrokerName";
        /// The HOST:PORT that those clients dial; a host alone gets grpcServerPort. Default: the value of the set's
        /// master.
        access_address: Option<String> = None, "remotingAccessAddr";
        /// Only false. The brokers check the signature of each client.
        acl_enable: bool = false, "aclEnable";
        /// Port for metrics; 0 takes a free one.
        metrics_port: u16 = 5560, "metricsPromExporterPort", important;

        /// TLS on the port: disabled, permissive or enforcing.
        tls_mode: String = "permissive".into(), "tls.server.mode";
        /// Whether the proxy makes a certificate at each start. Default: true, unless tls.server.certPath is set.
        tls_test_mode: Option<bool> = None, "tls.test.mode.enable";
        /// Certificate chain, PEM.
        tls_cert: Option<PathBuf> = None, "tls.server.certPath";
        /// Its private key, PEM.
        tls_key: Option<PathBuf> = None, "tls.server.keyPath";
        /// Password of that key.
        tls_key_password: Option<String> = None, "tls.server.keyPassword", secret;
        /// Certificates of clients: none, optional or require. The SDKs have no setting for one.
        tls_client_auth: String = "none".into(), "tls.server.need.client.auth";
        /// Whether certificates of clients are checked.
        tls_auth_client: bool = false, "tls.server.authClient";
        /// Certificates for checking those of clients, PEM.
        tls_trust: Option<PathBuf> = None, "tls.server.trustCertPath";
    }
    with {
        /// The port and its limits.
        grpc: GrpcKeys,
        /// TLS towards name servers and brokers.
        client_tls: tls::ClientKeys,
        /// Metrics and health.
        monitoring: MonitoringKeys,
        /// The log.
        logging: LogConfig,
    }
}

impl Listens for ProxyConfig {
    const HOW_TO_OPEN: &'static str = "give the brokers users, and set bindAddress=0.0.0.0";

    fn bind_ip(&self) -> IpAddr {
        self.bind_address
    }

    /// Only the brokers check users, and a broker without any can join the cluster at any time.
    fn checks_users(&self) -> bool {
        false
    }

    fn own_hosts(&self) -> Vec<String> {
        Vec::from_iter(
            self.access_address
                .as_deref()
                .map(|address| host_of(address).to_owned()),
        )
    }
}

impl ProxyConfig {
    /// Reads and checks the keys.
    ///
    /// # Errors
    /// The first value that is wrong.
    pub fn load(sources: &Sources) -> Result<Config<Self>, ConfigError> {
        let complete_and_validate = |keys: &mut Self| {
            keys.namesrv_addr = keys.namesrv_addr.take().or_else(names::from_environment);
            // The real port may not be known before binding, and any port will do for this syntax check.
            if let Some(address) = keys.advertised_address(u16::MAX)
                && address.parse::<AccessAddress>().is_err()
            {
                return Err(Invalid::new("remotingAccessAddr", AccessAddress::EXPECTED));
            }
            if keys.access_address.is_some() && !keys.grpc.gateway_enable {
                return Err(Invalid::new(
                    "remotingAccessAddr",
                    "nothing, because gatewayEnable is false",
                ));
            }
            if keys.acl_enable {
                return Err(Invalid::new(
                    "aclEnable",
                    "false: set it at the brokers, since brokers check the signature of each client",
                ));
            }
            tls::check(keys)
        };
        Config::load_with(sources, complete_and_validate, Clock::system())
    }

    pub(crate) fn name_servers(&self) -> Result<Vec<String>, Invalid> {
        let list = names::parse_list(self.namesrv_addr.as_deref().unwrap_or_default());
        let invalid = || {
            Invalid::new(
                "namesrvAddr",
                "host:port of the name servers, separated by ; (option -n)",
            )
        };
        list.ok()
            .filter(|list| !list.is_empty())
            .ok_or_else(invalid)
    }

    pub(crate) fn listen_addr(&self) -> SocketAddr {
        SocketAddr::new(self.bind_address, self.grpc.port)
    }

    /// If `remotingAccessAddr` is only a host, as in RocketMQ's configuration files, `default_port` is appended.
    pub(crate) fn advertised_address(&self, default_port: u16) -> Option<String> {
        let address = self.access_address.as_deref()?.trim();
        Some(if address.contains(':') {
            address.to_owned()
        } else {
            format!("{address}:{default_port}")
        })
    }

    pub(crate) fn tls(&self) -> ServerTls {
        ServerTls::from_keys(tls::values(self))
    }

    pub(crate) fn client_tls(&self) -> ClientTls {
        ClientTls::of_server(tls::values(self))
    }
}

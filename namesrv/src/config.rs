//! The name server's configuration keys, with RocketMQ's names and defaults (`NamesrvConfig` of RocketMQ 4.9.8).
//!
//! The doc comments of the keys are also their user documentation. In them, "name servers that agree" are the Raft
//! group.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use minimq_common::config::{ByteSize, Invalid};
use minimq_common::listen::{LOOPBACK, Listens, host_of};
use minimq_common::logging::LogConfig;
use minimq_common::monitoring::MonitoringKeys;
use minimq_common::{memory, tls};
use minimq_remoting::{ClientTls, Limits, ServerTls};

use crate::consensus::peers::{Peers, ServerId};
use crate::registry::Rules;

minimq_common::config! {
    /// All keys.
    pub struct NamesrvConfig {
        /// Port to listen on; 0 takes a free one.
        listen_port: u16 = 9876, "listenPort", important;
        /// Address to listen on. The default is all addresses with aclEnable=true, or if controllerDLegerPeers gives this
        /// name server an address other than loopback.
        bind_address: IpAddr = LOOPBACK, "bindAddress", important, derived(Listens::default_bind_ip);
        /// File of the KV configuration.
        kv_config_path: PathBuf = home().join("namesrv/kvConfig.json"), "kvConfigPath", important;
        /// File that keeps changes made at run time; the file of -c unless set.
        config_store_path: PathBuf = home().join("namesrv/namesrv.properties"), "configStorePath", important;
        /// Whether routes carry the order configuration of their topic.
        order_message_enable: bool = false, "orderMessageEnable", mutable, important;
        /// Whether the answer to a registration contains the order configurations.
        return_order_topic_config_to_broker: bool = true, "returnOrderTopicConfigToBroker", mutable;
        /// Whether a master's changed registration deletes the topics that it does not contain.
        delete_topic_with_broker_registration: bool = false, "deleteTopicWithBrokerRegistration";
        /// Keys that requests may not change, separated by ; (besides the fixed ones).
        config_black_list: String = "configBlackList;configStorePath;kvConfigPath".into(), "configBlackList";
        /// Interval at which silent brokers are looked for, ms.
        scan_not_active_broker_interval: u64 = 10_000, "scanNotActiveBrokerInterval", range(10..=3_600_000);
        /// A broker that does not report for this long is removed, ms.
        broker_inactive_time: u32 = 120_000, "brokerInactiveTime", range(100..=86_400_000);
        /// For this long after the last broker of a set has left, `mqadmin` reports that its commands do not reach the
        /// set, ms.
        absent_broker_keep_time: u32 = 3_600_000, "absentBrokerKeepTime", mutable;
        /// Whether clients older than 4.9.4 get routes in standard JSON too. All known clients can read it.
        standard_json_for_all: bool = false, "standardJsonForAll", mutable;

        /// Whether this name server agrees with others on the master of each broker name.
        enable_controller_in_namesrv: bool = false, "enableControllerInNamesrv", important;
        /// All name servers that agree, as id-host:port separated by ;. Each of them needs the same list.
        controller_peers: String = String::new(), "controllerDLegerPeers", important;
        /// The id of this name server in that list.
        controller_self_id: String = String::new(), "controllerDLegerSelfId", important;
        /// Folder for the decisions of these name servers. Each id has a subfolder.
        controller_store_path: PathBuf = home().join("namesrv/controller"), "controllerStorePath";
        /// Whether a broker that lacks acknowledged messages may become master if no other can.
        enable_elect_unclean_master: bool = false, "enableElectUncleanMaster";
        /// Access key with which this name server signs its requests to the others.
        access_key: Option<String> = None, "accessKey";
        /// Secret key of that account.
        secret_key: Option<String> = None, "secretKey", secret;

        /// Port for metrics; 0 takes a free one.
        metrics_port: u16 = 5558, "metricsPromExporterPort", important;

        /// Whether changes, listings and requests for settings must be signed by an account of aclFile.
        acl_enable: bool = false, "aclEnable", important;
        /// File with the accounts, in the format of plain_acl.yml. Created without accounts if it is missing.
        acl_file: PathBuf = "conf/plain_acl.yml".into(), "aclFile";
        /// Access keys that may register brokers without being admin accounts, separated by ;.
        broker_access_keys: String = String::new(), "brokerAccessKeys";

        /// Most open connections. Further ones are closed at once.
        max_connections: usize = 10_000, "maxConnections", range(1..=1_000_000);
        /// Most topics of all brokers together. A registration that exceeds the limit is refused.
        max_topics: usize = 1_000_000, "maxTopics", range(1..=100_000_000);
        /// Most broker addresses. A registration that exceeds the limit is refused.
        max_brokers: usize = 10_000, "maxBrokers", range(1..=1_000_000);
        /// Most filter servers of one broker.
        max_filter_servers: usize = 256, "maxFilterServers", range(0..=100_000);
        /// Largest total size of all names, keys and values in the KV configuration.
        max_kv_config_size: ByteSize = ByteSize::mib(8), "maxKvConfigSize", range(ByteSize(1024)..=ByteSize(1 << 30));
        /// Most large requests (registrations, lists, changes of files) that run at the same time.
        max_slow_requests: usize = 4, "maxSlowRequests", range(1..=256);
        /// Most connections whose large requests may wait. Further ones get the answer "system busy".
        max_waiting_requests: usize = 512, "maxWaitingRequests", range(1..=100_000);
        /// A connection without traffic for this long is closed, seconds.
        server_channel_max_idle_time_seconds: u32 = 120, "serverChannelMaxIdleTimeSeconds", range(1..=86_400);
        /// Time that open requests have to finish when the name server stops, ms.
        shutdown_drain_time: u32 = 5_000, "shutdownDrainTime", range(0..=600_000);

        /// TLS on the port: disabled, permissive or enforcing.
        tls_mode: String = "permissive".into(), "tls.server.mode";
        /// Whether to use a certificate that is generated at each start, instead of the files below. Default: true,
        /// unless tls.server.certPath is set.
        tls_test_mode: Option<bool> = None, "tls.test.mode.enable";
        /// Whether clients have to send a certificate: none, optional or require.
        tls_client_auth: String = "none".into(), "tls.server.need.client.auth";
        /// Private key, PEM.
        tls_key: Option<PathBuf> = None, "tls.server.keyPath";
        /// Password of the private key.
        tls_key_password: Option<String> = None, "tls.server.keyPassword", secret;
        /// Certificate chain, PEM.
        tls_cert: Option<PathBuf> = None, "tls.server.certPath";
        /// Whether certificates of clients are checked.
        tls_auth_client: bool = false, "tls.server.authClient";
        /// Certificates of the authorities that may sign those of clients, PEM.
        tls_trust: Option<PathBuf> = None, "tls.server.trustCertPath";

        /// Name of the name servers that agree.
        controller_group: String = String::new(), "controllerDLegerGroup",
            ignored("the name servers in controllerDLegerPeers are the group");

        /// RocketMQ's folder, below which `conf/plain_acl.yml` may be. Default: `ROCKETMQ_HOME`.
        rocketmq_home: Option<PathBuf> = None, "rocketmqHome";
        /// Name of the environment that a test cluster falls back to.
        product_env_name: String = "center".into(), "productEnvName", ignored("there is no cluster-test mode");
        /// Answer unknown topics from the name servers of another environment.
        cluster_test: bool = false, "clusterTest", ignored("there is no cluster-test mode");
        /// Codec threads.
        server_worker_threads: i64 = 8, "serverWorkerThreads",
            ignored("requests run on their connection's task; there are no thread pools");
        /// Callback threads.
        server_callback_executor_threads: i64 = 0, "serverCallbackExecutorThreads",
            ignored("requests run on their connection's task; there are no thread pools");
        /// I/O threads.
        server_selector_threads: i64 = 3, "serverSelectorThreads",
            ignored("requests run on their connection's task; there are no thread pools");
        /// Outgoing one-way calls.
        server_oneway_semaphore_value: i64 = 256, "serverOnewaySemaphoreValue",
            ignored("the name server sends no requests");
        /// Outgoing calls.
        server_async_semaphore_value: i64 = 64, "serverAsyncSemaphoreValue",
            ignored("the name server sends no requests");
        /// Send buffer of a socket.
        server_socket_snd_buf_size: i64 = 0, "serverSocketSndBufSize", ignored("the kernel sizes socket buffers");
        /// Receive buffer of a socket.
        server_socket_rcv_buf_size: i64 = 0, "serverSocketRcvBufSize", ignored("the kernel sizes socket buffers");
        /// Buffered bytes at which writing pauses.
        write_buffer_high_water_mark: i64 = 0, "writeBufferHighWaterMark",
            ignored("the transport has limits of its own");
        /// Buffered bytes at which writing continues.
        write_buffer_low_water_mark: i64 = 0, "writeBufferLowWaterMark", ignored("the transport has limits of its own");
        /// Connections the kernel holds until they are accepted.
        server_socket_backlog: i64 = 1024, "serverSocketBacklog", ignored("it is always 1024");
        /// Pooled buffers.
        server_pooled_byte_buf_allocator_enable: bool = true, "serverPooledByteBufAllocatorEnable",
            ignored("buffers are always pooled");
        /// Native selector.
        use_epoll_native_selector: bool = false, "useEpollNativeSelector", ignored("epoll is always used");
    }
    with {
        /// TLS towards other servers.
        client_tls: tls::ClientKeys,
        /// Metrics and health.
        monitoring: MonitoringKeys,
        /// The log.
        logging: LogConfig,
    }
}

/// Keys that no request may change, whatever `configBlackList` says: they decide which files are read and written,
/// who may do what, and which keys are protected. RocketMQ protects the first four since CVE-2023-37582.
const FORBIDDEN: &[&str] = &[
    "configBlackList",
    "configStorePath",
    "kvConfigPath",
    "rocketmqHome",
    "aclEnable",
    "aclFile",
    "brokerAccessKeys",
    "accessKey",
    "secretKey",
    "enableControllerInNamesrv",
    "controllerDLegerPeers",
    "controllerDLegerSelfId",
    "controllerStorePath",
    "logDir",
];

/// Whether no request may change this key.
pub fn is_forbidden(key: &str, config: &NamesrvConfig) -> bool {
    let mut listed = config.config_black_list.split(';').map(str::trim);
    FORBIDDEN.contains(&key) || key.starts_with("tls.") || listed.any(|name| name == key)
}

fn home() -> PathBuf {
    std::env::home_dir().unwrap_or_else(|| PathBuf::from("."))
}

impl Listens for NamesrvConfig {
    const HOW_TO_OPEN: &'static str =
        "give it accounts (aclEnable=true), or open it to anyone with bindAddress=0.0.0.0";

    fn bind_ip(&self) -> IpAddr {
        self.bind_address
    }

    fn checks_users(&self) -> bool {
        self.acl_enable
    }

    fn own_hosts(&self) -> Vec<String> {
        let group = self.peers().ok().flatten();
        let own_address = group.iter().filter_map(|(id, peers)| peers.addr(*id));
        own_address
            .map(|address| host_of(address).to_owned())
            .collect()
    }
}

impl NamesrvConfig {
    /// Checks that involve several keys, for [`Config::load_with`](minimq_common::config::Config::load_with).
    ///
    /// # Errors
    /// A `tls.` key has an unknown value, or the keys of the Raft group are incomplete or wrong.
    pub fn finish(config: &mut Self) -> Result<(), Invalid> {
        config.peers()?;
        tls::check(config)
    }

    /// The id of this name server, and all members of its Raft group. `None` without `enableControllerInNamesrv`.
    ///
    /// # Errors
    /// The peer list is malformed or lacks this id, or the credentials are incomplete.
    pub fn peers(&self) -> Result<Option<(ServerId, Peers)>, Invalid> {
        // Without Raft, `accessKey` is not checked: it may come from an environment variable meant for another program.
        if !self.enable_controller_in_namesrv {
            return Ok(None);
        }
        if self.access_key.is_some() != self.secret_key.is_some() {
            let expected = "set together with accessKey, or neither of them";
            return Err(Invalid::new("secretKey", expected));
        }
        let peers = Peers::parse(&self.controller_peers);
        let peers = peers.map_err(|expected| Invalid::new("controllerDLegerPeers", expected))?;
        let local_id = ServerId::parse(&self.controller_self_id);
        let Some(local_id) = local_id.filter(|id| peers.addr(*id).is_some()) else {
            let ids: Vec<String> = peers.ids().map(|id| id.to_string()).collect();
            let expected = format!("an id in controllerDLegerPeers: {}", ids.join(" or "));
            return Err(Invalid::new("controllerDLegerSelfId", expected));
        };
        if self.acl_enable && self.access_key.is_none() {
            let expected =
                "an admin account: with aclEnable=true the other name servers require one";
            return Err(Invalid::new("accessKey", expected));
        }
        Ok(Some((local_id, peers)))
    }

    /// The address to listen on.
    pub fn listen_addr(&self) -> SocketAddr {
        SocketAddr::new(self.bind_address, self.listen_port)
    }

    /// Limits of connections.
    pub fn limits(&self) -> Limits {
        Limits {
            connections: self.max_connections,
            idle: Duration::from_secs(self.server_channel_max_idle_time_seconds.into()),
            // The limit of unsent answers per connection. It can be low, because an answer is either small or shares
            // its body with the answers to other clients.
            outbox_bytes: 32 << 20,
            // The limits of incomplete incoming frames and of unsent answers, for all connections together. Each limit
            // is also capped at a quarter of the available memory.
            begun_bytes_all: memory::at_most(128 << 20, 4),
            outbox_bytes_all: memory::at_most(256 << 20, 4),
            ..Limits::default()
        }
    }

    /// The limits and rules for the registry of brokers and their topics.
    pub fn rules(&self) -> Rules {
        Rules {
            max_topics: self.max_topics,
            max_brokers: self.max_brokers,
            max_filter_servers: self.max_filter_servers,
            inactive_ms: self.broker_inactive_time.into(),
            mirror_deletions: self.delete_topic_with_broker_registration,
            ..Rules::default()
        }
    }

    /// TLS settings of the port.
    pub fn tls(&self) -> ServerTls {
        ServerTls::from_keys(tls::values(self))
    }

    /// TLS settings for connecting to the other name servers. They are also this server's clients, so if it verifies
    /// the certificates of clients, it verifies theirs on outgoing connections too.
    pub(crate) fn client_tls(&self) -> ClientTls {
        let mut tls = ClientTls::of_server(tls::values(self));
        tls.auth_server |= self.tls_auth_client;
        tls
    }

    /// Access keys of the accounts that may register brokers.
    pub fn broker_accounts(&self) -> impl Iterator<Item = &str> {
        let keys = self.broker_access_keys.split(';').map(str::trim);
        keys.filter(|key| !key.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use minimq_common::config::Section;

    use super::*;
    use minimq_common::config::{Config, Sources, faults};

    fn load(settings: &[&str]) -> Result<Config<NamesrvConfig>, String> {
        let mut sources = Sources::default();
        for setting in settings {
            sources.set(setting).map_err(|error| error.to_string())?;
        }
        Config::load_with(
            &sources,
            NamesrvConfig::finish,
            minimq_common::clock::Clock::system(),
        )
        .map_err(|error| error.to_string())
    }

    #[test]
    fn the_declaration_has_no_faults() {
        assert_eq!(faults::<NamesrvConfig>(), Vec::<String>::new());
    }

    #[test]
    fn every_key_that_names_a_file_or_an_account_is_forbidden() {
        let config = NamesrvConfig::default();
        let mut unprotected = Vec::new();
        config.show(&mut |key, _| {
            let sensitive = [
                "Path",
                "File",
                "Dir",
                "acl",
                "AccessKey",
                "Home",
                "tls.",
                "BlackList",
            ];
            if sensitive.iter().any(|part| key.name.contains(part))
                && key.name != "logMaxFiles"
                && key.name != "logMaxFileSize"
                && !is_forbidden(key.name, &config)
            {
                unprotected.push(key.name);
            }
        });
        assert_eq!(unprotected, Vec::<&str>::new());
        assert!(!is_forbidden("orderMessageEnable", &config));
    }

    #[test]
    fn the_black_list_extends_the_fixed_list_of_forbidden_keys() {
        let config = load(&["configBlackList=orderMessageEnable; standardJsonForAll"]).unwrap();
        let config = config.get();
        for key in [
            "orderMessageEnable",
            "standardJsonForAll",
            "kvConfigPath",
            "configBlackList",
        ] {
            assert!(is_forbidden(key, &config), "{key}");
        }
        assert!(!is_forbidden("returnOrderTopicConfigToBroker", &config));
    }

    #[test]
    fn the_error_for_a_wrong_value_names_the_key() {
        for (setting, key) in [
            ("bindAddress=nowhere", "bindAddress"),
            ("tls.server.mode=off", "tls.server.mode"),
            (
                "tls.server.need.client.auth=yes",
                "tls.server.need.client.auth",
            ),
            ("listenPort=70000", "listenPort"),
        ] {
            let error = load(&[setting]).unwrap_err();
            assert!(error.contains(key), "{error}");
        }
        let config = load(&["bindAddress=[::1]", "listenPort=1"]).unwrap();
        assert_eq!(config.get().listen_addr(), "[::1]:1".parse().unwrap());
    }

    #[test]
    fn agreement_needs_a_valid_list_that_contains_the_own_id() {
        let load = |settings: &[&str]| {
            let on = ["enableControllerInNamesrv=true"];
            load(&[&on, settings].concat()).map_err(|error| error.to_string())
        };
        let peers = "controllerDLegerPeers=n0-127.0.0.1:1;n1-127.0.0.1:2;n2-127.0.0.1:3";
        for (settings, cause) in [
            (&[][..], "controllerDLegerPeers"),
            (&["controllerDLegerPeers=n0-a:1;n0-b:1"], "both have n0"),
            (&[peers], "n0 or n1 or n2"),
            (&[peers, "controllerDLegerSelfId=n3"], "n0 or n1 or n2"),
            (
                &[peers, "controllerDLegerSelfId=n2", "aclEnable=true"],
                "accessKey",
            ),
            (&["accessKey=a"], "secretKey"),
        ] {
            let error = load(settings).unwrap_err();
            assert!(error.contains(cause), "{settings:?}: {error}");
        }
        let config = load(&[peers, "controllerDLegerSelfId=n2"]).unwrap();
        let (local_id, peers) = config.get().peers().unwrap().unwrap();
        assert_eq!(peers.addr(local_id), Some("127.0.0.1:3"));
        // Without enableControllerInNamesrv the other keys are ignored.
        let unused = super::tests::load(&["controllerDLegerPeers=x", "accessKey=a"]).unwrap();
        assert!(unused.get().peers().unwrap().is_none());
    }
}

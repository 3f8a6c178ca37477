//! The configuration keys of the filter server. Keys have RocketMQ's names where RocketMQ has them.
//!
//! A key is declared as `field: type = default, "name in the file", options`. In defaults, `memory::at_most(bytes, n)`
//! caps `bytes` at 1/n of the available memory.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use minimq_common::acl::{AclSettings, USERS_FILE, UserSettings};
use minimq_common::config::{ByteSize, Config, Invalid};
use minimq_common::listen::{LOOPBACK, Listens, check_registries};
use minimq_common::logging::LogConfig;
use minimq_common::monitoring::MonitoringKeys;
use minimq_common::{memory, tls};
use minimq_filter_engine::EngineConfig;
use minimq_remoting::{ClientTls, Limits, ServerTls};
use minimq_sql::DEFAULT_MAX_BODY;

minimq_common::config! {
    /// All keys.
    pub struct FiltersrvConfig {
        /// Name servers, host:port separated by ;. Not used: the broker registers this filter server at them.
        namesrv_addr: Option<String> = None, "namesrvAddr", important;
        /// The broker whose messages are filtered, host:port.
        connect_which_broker: String = "127.0.0.1:10911".into(), "connectWhichBroker", important;
        /// Host name or address for consumers. Default: bindAddress, or this machine's address if the server listens on
        /// all.
        filter_server_ip: Option<String> = None, "filterServerIP", important;
        /// Port to listen on; 0 takes a free one.
        listen_port: u16 = 0, "listenPort", important;
        /// Address to listen on. The default is all addresses with access control, or if filterServerIP names an address
        /// other than loopback.
        bind_address: IpAddr = LOOPBACK, "bindAddress", important, derived(Listens::default_bind_ip);
        /// Whether consumers upload filters. false (repository mode): they name a module at filterClassRepertoryUrl.
        client_upload_filter_class_enable: bool = true, "clientUploadFilterClassEnable", important;
        /// Whether consumers may bring filters of their own, in either mode. false: only deployed filters run.
        allow_filter_uploads: bool = true, "allowFilterUploads";
        /// Address of the modules in repository mode: URL/NAME.wasm, http or https.
        filter_class_repertory_url: String = String::new(), "filterClassRepertoryUrl", important;
        /// Whether a module of the repository is accepted only if the file URL/NAME.wasm.sha256 contains its SHA-256.
        filter_class_repertory_hashes: bool = false, "filterClassRepertoryHashes";
        /// Certificates of the authorities that may sign the repository's certificate, PEM. Default: the system's,
        /// or Mozilla's if the system has none.
        filter_class_repertory_trust: Option<PathBuf> = None, "filterClassRepertoryTrustCertPath";
        /// Interval at which the repository is checked for new modules, ms.
        filter_class_repertory_interval: u64 = 60_000, "filterClassRepertoryInterval", range(10..=86_400_000);
        /// Interval of registrations at the broker, ms.
        register_interval: u64 = 10_000, "registerInterval", range(10..=25_000);

        /// What happens to a message on which an uploaded filter fails: fail (the pull ends before it), pass or drop.
        filter_error_policy: String = "fail".into(), "filterErrorPolicy", important;
        /// Time limit of a filter for one message, ms. It gets as much again for each 64 KiB of the body that it reads.
        filter_message_timeout: u64 = 10, "filterMessageTimeout", range(1..=10_000);
        /// Time limit of a filter for all messages of a pull, ms. After that, the pull returns the messages that are
        /// decided.
        filter_batch_timeout: u64 = 50, "filterBatchTimeout", range(1..=10_000);
        /// Time limit for the start of an instance (start function, _initialize and init together), ms.
        filter_start_timeout: u64 = 100, "filterStartTimeout", range(1..=10_000);
        /// Largest module in its binary form.
        max_filter_module_size: ByteSize = ByteSize::mib(4), "maxFilterModuleSize",
            range(ByteSize(8)..=ByteSize(64 << 20));
        /// Most functions of a module.
        max_filter_functions: usize = 10_000, "maxFilterFunctions", range(1..=1_000_000);
        /// Most bytes of code in one function.
        max_filter_function_size: usize = 256 * 1024, "maxFilterFunctionSize", range(16..=67_108_864);
        /// Largest memory of one instance. It gets as much again for each 256 KiB of a body that it reads.
        max_filter_memory: ByteSize = ByteSize::mib(16), "maxFilterMemory", range(ByteSize(65_536)..=ByteSize(4 << 30));
        /// Largest sum of the memories of all instances. Default: 1 GiB, or half of the memory if that is less.
        max_filter_memory_total: ByteSize = ByteSize(memory::at_most(1 << 30, 2) as u64), "maxFilterMemoryTotal";
        /// Most instances at one time.
        max_filter_instances: usize = 2_000, "maxFilterInstances", range(1..=100_000);
        /// Most filters (topic, group and module) at one time.
        max_filters: usize = 10_000, "maxFilters", range(1..=1_000_000);
        /// Largest body after decompression. Filters cannot read larger ones.
        max_message_size: ByteSize = ByteSize(DEFAULT_MAX_BODY as u64), "maxMessageSize";
        /// A filter that was neither uploaded nor used for this long is removed, ms.
        filter_expiry: u64 = 600_000, "filterExpiry", range(100..=86_400_000);
        /// Number of threads that run filters. 0: one per processor, but at least 2.
        filter_threads: usize = 0, "filterThreads", range(0..=1_024);
        /// If compiling a module takes longer than this, the consumer has to upload it again, ms. Stock clients give up
        /// after 5 s.
        filter_compile_wait: u64 = 4_000, "filterCompileWait", range(1..=60_000);
        /// Most modules that may wait to be compiled.
        max_compile_queue: usize = 64, "maxCompileQueue", range(1..=10_000);

        /// Most simultaneous pulls of one group.
        max_pulls_per_group: usize = 1_000, "maxPullsPerGroup", range(1..=1_000_000);
        /// Most simultaneous pulls of all groups.
        max_pulls: usize = 20_000, "maxPulls", range(1..=10_000_000);
        /// Largest total size of the messages in one group's pulls.
        max_pulled_bytes_per_group: ByteSize = ByteSize::mib(64), "maxPulledBytesPerGroup";
        /// Largest total size of the messages in all pulls. Default: 512 MiB, or a quarter of the memory if that is
        /// less.
        max_pulled_bytes: ByteSize = ByteSize(memory::at_most(512 << 20, 4) as u64), "maxPulledBytes";
        /// Whether pulls at the broker use the consumer's group. false: the group FILTERSRV_CONSUMER, as in RocketMQ.
        pull_as_own_group: bool = true, "pullAsOwnGroup";

        /// Port for metrics; 0 takes a free one.
        metrics_port: u16 = 5559, "metricsPromExporterPort", important;

        /// Whether uploads and pulls must be signed by an account of aclFile that may consume topic and group.
        acl_enable: bool = false, "aclEnable", important;
        /// File with the accounts, in the format of plain_acl.yml. Created without accounts if it is missing.
        acl_file: PathBuf = "conf/plain_acl.yml".into(), "aclFile";
        /// Whether uploads and pulls must be signed by a user of ACL 2.0.
        authentication_enabled: bool = false, "authenticationEnabled";
        /// Whether that user needs Sub on topic and group. Default: authenticationEnabled.
        authorization_enabled: bool = false, "authorizationEnabled", derived(|c| c.authentication_enabled);
        /// Folder with the broker's users.json. The filter server only reads that file, and follows its changes.
        users_folder: Option<PathBuf> = None, "authConfigPath";
        /// Access key with which this filter server signs its requests to the broker.
        access_key: Option<String> = None, "accessKey";
        /// Secret key of that account.
        secret_key: Option<String> = None, "secretKey", secret;

        /// Most open connections. Further ones are closed at once.
        max_connections: usize = 10_000, "maxConnections", range(1..=1_000_000);
        /// A connection without traffic for this long is closed, seconds.
        server_channel_max_idle_time_seconds: u32 = 120, "serverChannelMaxIdleTimeSeconds", range(1..=86_400);
        /// How long the filter server still serves consumers after it has unregistered, ms. Consumers notice that
        /// within 30 s.
        shutdown_drain_time: u32 = 10_000, "shutdownDrainTime", range(0..=600_000);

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

        /// RocketMQ's folder, below which `conf/plain_acl.yml` may be. Default: `ROCKETMQ_HOME`.
        rocketmq_home: Option<PathBuf> = None, "rocketmqHome";
        /// Size from which on bodies are compressed in answers, bytes.
        compress_msg_body_over_howmuch: i64 = 8192, "compressMsgBodyOverHowmuch",
            ignored("messages pass through as the broker stored them");
        /// Compression level.
        zip_compress_level: i64 = 5, "zipCompressLevel", ignored("messages pass through as the broker stored them");
        /// Outgoing calls.
        fs_server_async_semaphore_value: i64 = 2048, "fsServerAsyncSemaphoreValue",
            ignored("maxPulls limits the number of pulls");
        /// Callback threads.
        fs_server_callback_executor_threads: i64 = 64, "fsServerCallbackExecutorThreads",
            ignored("filterThreads is the number of threads that run filters");
        /// Request threads.
        fs_server_worker_threads: i64 = 64, "fsServerWorkerThreads",
            ignored("requests run on their connection's task; there are no thread pools");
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

/// What happens to a message on which the filter fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorPolicy {
    /// The pull returns the matches that precede this message. A pull that starts with this message is refused with the
    /// filter's error.
    Fail,
    /// The message is delivered.
    Pass,
    /// The message is skipped.
    Drop,
}

impl Listens for FiltersrvConfig {
    const HOW_TO_OPEN: &'static str = "give it users (authenticationEnabled=true), or open it to anyone with \
                                       filterServerIP=ADDRESS or bindAddress=0.0.0.0";

    fn bind_ip(&self) -> IpAddr {
        self.bind_address
    }

    fn checks_users(&self) -> bool {
        self.acl_enable || self.authentication_enabled
    }

    fn own_hosts(&self) -> Vec<String> {
        Vec::from_iter(self.filter_server_ip.clone())
    }
}

/// Checks that the broker will not give a loopback address to consumers on other machines.
pub(crate) fn check_broker(config: &Config<FiltersrvConfig>) -> Result<(), String> {
    let broker = config.get().connect_which_broker.clone();
    check_registries(config, "connectWhichBroker", &[broker])
}

impl FiltersrvConfig {
    /// Validates and normalizes the loaded keys, for [`Config::load_with`](minimq_common::config::Config::load_with).
    ///
    /// # Errors
    /// The first value that is wrong.
    pub fn finish(config: &mut Self) -> Result<(), Invalid> {
        config.error_policy()?;
        tls::check(config)?;
        config.user_settings()?;
        match minimq_common::names::parse_list(&config.connect_which_broker) {
            Ok(list) if list.len() == 1 => config.connect_which_broker = list.concat(),
            _ => {
                return Err(Invalid::new(
                    "connectWhichBroker",
                    "the host:port of one broker",
                ));
            }
        }
        if let Some(list) = &config.namesrv_addr
            && minimq_common::names::parse_list(list).is_err()
        {
            return Err(Invalid::new(
                "namesrvAddr",
                "host:port, several separated by ;",
            ));
        }
        if config.access_key.is_some() != config.secret_key.is_some() {
            return Err(Invalid::new(
                "secretKey",
                "set together with accessKey, or neither of them",
            ));
        }
        let url = config.filter_class_repertory_url.trim();
        let is_http_url = url.starts_with("http://") || url.starts_with("https://");
        let is_absent_and_unneeded = url.is_empty() && config.client_upload_filter_class_enable;
        if !(is_http_url || is_absent_and_unneeded) {
            return Err(Invalid::new(
                "filterClassRepertoryUrl",
                "a URL that begins with http:// or https:// (clientUploadFilterClassEnable=false needs one)",
            ));
        }
        Ok(())
    }

    /// The address to listen on.
    pub fn listen_addr(&self) -> SocketAddr {
        SocketAddr::new(self.bind_address, self.listen_port)
    }

    /// The address for consumers, if the server listens on `port`. The host is the configured one, else the bound
    /// address, else this machine's network address.
    pub fn advertised(&self, port: u16) -> String {
        let host = match (&self.filter_server_ip, self.bind_address) {
            (Some(host), _) => host.trim_matches(['[', ']']).to_owned(),
            (None, ip) if !ip.is_unspecified() => ip.to_string(),
            _ => minimq_remoting::address::own_ip().to_string(),
        };
        if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        }
    }

    /// What happens to a message on which the filter fails.
    ///
    /// # Errors
    /// `filterErrorPolicy` has an unknown value.
    pub fn error_policy(&self) -> Result<ErrorPolicy, Invalid> {
        match self.filter_error_policy.trim() {
            "fail" => Ok(ErrorPolicy::Fail),
            "pass" => Ok(ErrorPolicy::Pass),
            "drop" => Ok(ErrorPolicy::Drop),
            _ => Err(Invalid::new("filterErrorPolicy", "fail, pass or drop")),
        }
    }

    /// Limits of connections.
    pub fn limits(&self) -> Limits {
        Limits {
            connections: self.max_connections,
            idle: Duration::from_secs(self.server_channel_max_idle_time_seconds.into()),
            // Totals over all connections: bytes of partly received frames, and bytes waiting to be written.
            begun_bytes_all: memory::at_most(128 << 20, 4),
            outbox_bytes_all: memory::at_most(512 << 20, 4),
            ..Limits::default()
        }
    }

    /// TLS settings of the port.
    pub fn tls(&self) -> ServerTls {
        ServerTls::from_keys(tls::values(self))
    }

    pub(crate) fn client_tls(&self) -> ClientTls {
        ClientTls::of_server(tls::values(self))
    }

    /// The settings for access control.
    pub fn acl(&self) -> AclSettings {
        AclSettings {
            default_file: self.acl_file.clone(),
            folder: None,
            admin_codes: Vec::new(),
            grants: Vec::new(),
        }
    }

    /// The settings for ACL 2.0, which checks requests against the broker's users. `None` if it is off.
    pub(crate) fn user_settings(&self) -> Result<Option<UserSettings>, Invalid> {
        if self.authorization_enabled && !self.authentication_enabled {
            return Err(Invalid::new(
                "authorizationEnabled",
                "authenticationEnabled=true too: otherwise a client can name any user",
            ));
        }
        if !self.authentication_enabled {
            return Ok(None);
        }
        let Some(folder) = &self.users_folder else {
            return Err(Invalid::new(
                "authenticationEnabled",
                "authConfigPath too: the folder of the broker's users.json",
            ));
        };
        if !self.authorization_enabled {
            return Err(Invalid::new(
                "authenticationEnabled",
                "authorizationEnabled=true too: otherwise every user can read all topics with this server's account",
            ));
        }
        Ok(Some(UserSettings {
            file: folder.join(USERS_FILE),
            authorizes: self.authorization_enabled,
            ..UserSettings::default()
        }))
    }

    /// The limits of the WebAssembly engine.
    pub fn engine(&self) -> EngineConfig {
        let bytes = |size: ByteSize| usize::try_from(size.0).unwrap_or(usize::MAX);
        EngineConfig {
            max_module_size: bytes(self.max_filter_module_size),
            max_functions: self.max_filter_functions,
            max_function_size: self.max_filter_function_size,
            max_memory: bytes(self.max_filter_memory),
            max_instances: self.max_filter_instances,
            max_total_memory: bytes(self.max_filter_memory_total),
            max_body_size: bytes(self.max_message_size),
            message_timeout: Duration::from_millis(self.filter_message_timeout),
            start_timeout: Duration::from_millis(self.filter_start_timeout),
            ..EngineConfig::default()
        }
    }

    /// The number of threads that run filters.
    pub fn threads(&self) -> usize {
        match self.filter_threads {
            0 => std::thread::available_parallelism()
                .map_or(2, |n| n.get())
                .max(2),
            threads => threads,
        }
    }
}

#[cfg(test)]
mod tests {
    use minimq_common::clock::Clock;
    use minimq_common::config::{Config, Section, Sources, faults};

    use super::*;

    fn load(sets: &[&str]) -> Result<Config<FiltersrvConfig>, String> {
        let mut sources = Sources::default();
        for set in sets {
            sources.set(set).map_err(|error| error.to_string())?;
        }
        Config::load_with(&sources, FiltersrvConfig::finish, Clock::system())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn the_declaration_has_no_faults() {
        assert_eq!(faults::<FiltersrvConfig>(), Vec::<String>::new());
    }

    #[test]
    fn wrong_values_are_refused_by_name() {
        for (set, key) in [
            ("bindAddress=nowhere", "bindAddress"),
            ("filterErrorPolicy=ignore", "filterErrorPolicy"),
            ("connectWhichBroker=a:1;b:2", "connectWhichBroker"),
            ("connectWhichBroker=", "connectWhichBroker"),
            (
                "clientUploadFilterClassEnable=false",
                "filterClassRepertoryUrl",
            ),
            ("filterClassRepertoryUrl=ftp://x", "filterClassRepertoryUrl"),
            ("accessKey=a", "secretKey"),
            ("tls.server.mode=off", "tls.server.mode"),
        ] {
            let error = load(&[set]).unwrap_err();
            assert!(error.contains(key), "{set}: {error}");
        }
    }

    #[test]
    fn the_advertised_address_is_the_configured_host_or_the_bound_one() {
        let config = load(&["bindAddress=127.0.0.1"]).unwrap();
        assert_eq!(config.get().advertised(7), "127.0.0.1:7");
        let config = load(&["bindAddress=127.0.0.1", "filterServerIP=::1"]).unwrap();
        assert_eq!(config.get().advertised(7), "[::1]:7");
        let config = load(&["filterServerIP=filters.example"]).unwrap();
        assert_eq!(config.get().advertised(7), "filters.example:7");
    }

    /// Every key in the supplied file exists, and keys that are commented out show their defaults.
    #[test]
    fn the_supplied_file_shows_keys_and_defaults_as_they_are() {
        let text = include_str!("../../conf/filtersrv.conf");
        let mut defaults = std::collections::HashMap::new();
        FiltersrvConfig::default().show(&mut |key, value| {
            defaults.insert(key.name, value.unwrap_or_default());
        });
        let mut seen = 0;
        for line in text.lines() {
            let uncommented = line.strip_prefix('#').unwrap_or(line);
            let is_prose = uncommented.starts_with(' ');
            if is_prose {
                continue;
            }
            let Some((key, value)) = uncommented.split_once('=') else {
                continue;
            };
            assert_eq!(defaults.get(key).map(String::as_str), Some(value), "{line}");
            seen += 1;
        }
        assert!(seen > 25, "{seen}");
    }
}

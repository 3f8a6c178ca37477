//! Configuration of a broker: RocketMQ's keys (`BrokerConfig` of RocketMQ 4.9.8) and a few of our own, their
//! validation, and the settings derived from them.
//!
//! The keys are declared with `minimq_common::config!`, which explains their flags. A key's doc comment is its help
//! text. For an ignored key, the comment says what the key does in RocketMQ.

mod archive_keys;
mod broker_keys;
pub(crate) mod by_name;
pub(crate) mod help;
pub(crate) mod layers;
mod replica_keys;
mod server_keys;
mod store_keys;
mod timer_keys;
mod user_keys;
mod values;

use std::net::IpAddr;
use std::path::PathBuf;

pub use archive_keys::{ArchiveKeys, WhenDiskFull};
pub use broker_keys::BrokerKeys;
pub(crate) use by_name::{cluster_key, is_local_key};
pub use layers::Program;
use minimq_common::config::{ByteSize, Config, Invalid};
use minimq_common::listen::{LOOPBACK, Listens};
use minimq_protocol::message::delay_level::DelayLevels;
use minimq_remoting::{ClientTls, ServerTls};
use minimq_store::config as store;
pub use replica_keys::ReplicaKeys;
pub use server_keys::ServerKeys;
pub use store_keys::StoreKeys;
pub use timer_keys::TimerKeys;
pub use user_keys::{USERS_REVISION_FILE, UserKeys, own_account, users_folder};
pub use values::{BrokerRole, CheckLimit, FlushDiskType, Hours, RequestMode};

minimq_common::config! {
    /// All keys of a broker.
    pub struct BrokerConfig {
        /// Address on which the broker and its proxy listen. The default is all addresses if the broker has access
        /// control, or if `brokerIP1` or `brokerIP2` names an address other than loopback.
        bind_address: IpAddr = LOOPBACK, "bindAddress", important, derived(Listens::default_bind_ip);
        /// Maximum number of connections. Raise it, and the limit of open files, if more clients must connect.
        max_connections: usize = 65_536, "maxConnections", range(1..=1_000_000);
        /// Maximum number of pulls that wait for messages. Raise it if consumers wait on more queues than this, counted
        /// over all groups.
        max_held_pulls: usize = 200_000, "maxHeldPulls", mutable, range(1..=10_000_000);
        /// Maximum number of topics.
        max_topics: usize = 200_000, "maxTopics", mutable, range(1..=10_000_000);
        /// Refuses a classic client's message if its type is not the topic's `message.type`. Messages of SDKs are
        /// always checked.
        check_message_type: bool = false, "enableTopicMessageTypeCheck", mutable;
        /// Maximum number of consumer groups.
        max_groups: usize = 200_000, "maxGroups", mutable, range(1..=10_000_000);
        /// How long a broker that starts or becomes master waits for the cluster's catalog before it serves with the
        /// settings that it has, ms. -1: for ever.
        catalog_wait_ms: i64 = 10_000, "catalogWaitMillis", range(-1..=86_400_000);
        /// Maximum number of stored offsets of consumer groups. A group has one for each queue.
        max_offsets: usize = 5_000_000, "maxOffsets", mutable, range(10..=100_000_000);
        /// Maximum number of messages that one group has received and not acknowledged.
        max_in_flight_per_group: i64 = 1_000_000, "maxInFlightPerGroup", mutable, range(1..=100_000_000);
        /// Maximum number of messages in flight of all groups together. The default is at least `maxInFlightPerGroup`.
        max_in_flight: i64 = 10_000_000, "maxInFlight",
            mutable, range(1..=1_000_000_000), derived(|c| c.max_in_flight_per_group.max(10_000_000));
        /// In topics of type `PRIORITY`, a higher number is a higher priority. With `false`, priority 0 is delivered
        /// first.
        priority_order_asc: bool = true, "priorityOrderAsc", mutable;
        /// With `transactionCheckMax`: the age up to which an open transaction uses no check while no producer can be
        /// asked, ms. After that, every check counts.
        transaction_wait_ms: i64 = 43_200_000, "transactionWaitForProducerMillis", mutable, range(0..=31_536_000_000);
        /// Maximum number of queue locks. An ordered group in pull mode holds one lock for each queue.
        max_queue_locks: usize = 500_000, "maxQueueLocks", mutable, range(1..=100_000_000);
        /// Maximum memory for large pending requests, bytes. These requests wait for messages, for their turn, or for
        /// another client.
        max_pending_request_bytes: ByteSize = ByteSize::mib(256), "maxPendingRequestBytes",
            mutable, range(ByteSize(1 << 16)..=ByteSize(1 << 40));
        /// Maximum memory for the members of groups and their subscriptions.
        max_subscription_bytes: ByteSize = ByteSize::mib(512), "maxSubscriptionBytes",
            mutable, range(ByteSize(1 << 16)..=ByteSize(1 << 40));
        /// Rate at which the scrub reads the whole log again and again, to find damage in it, in the queues and in the
        /// index. Raise it if a pass takes longer than messages are kept. 0 switches the scrub off.
        scrub_bytes_per_second: ByteSize = ByteSize::mib(4), "scrubBytesPerSecond",
            mutable, range(ByteSize(0)..=ByteSize(1 << 34));
        /// Maximum memory for recognising repeated sends. At this limit, the busiest topics get shorter windows.
        max_dedup_bytes: ByteSize = ByteSize::mib(128), "maxDedupBytes",
            mutable, range(ByteSize(1 << 12)..=ByteSize(1 << 35));
        /// Mode of stock consumers that let the broker assign their queues: `PULL`, or `POP` for receive mode.
        /// `mqadmin group mode` overrides this default.
        default_message_request_mode: RequestMode = RequestMode::Pull, "defaultMessageRequestMode", mutable;
        /// Maximum number of administration requests that run at the same time.
        admin_concurrency: usize = 8, "adminConcurrency", range(1..=1024);
        /// The broker refuses messages if more than this percentage of a disk is used. With 100, the broker refuses
        /// them only when no space is left. Raise the limit on a large disk. In RocketMQ this is the system property
        /// `rocketmq.broker.diskSpaceWarningLevelRatio`.
        disk_space_warning_level_ratio: i32 = 90, "diskSpaceWarningLevelRatio", mutable, range(10..=100);
        /// The percentage of a disk above which `cleanFileForciblyEnable=true` deletes the oldest log files. 100 means
        /// never. In RocketMQ this is the system property `rocketmq.broker.diskSpaceCleanForciblyRatio`.
        disk_space_clean_forcibly_ratio: i32 = 85, "diskSpaceCleanForciblyRatio", mutable, range(10..=100);
        /// File with the accounts for access control. The broker also reads the folder `acl` beside this file. If the
        /// default path has no accounts, the broker looks below `rocketmqHome`, and then beside its configuration file.
        acl_file: PathBuf = "conf/plain_acl.yml".into(), "aclFile";
        /// Port for metrics; 0 chooses a free one.
        metrics_port: u16 = 5557, "metricsPromExporterPort", important;
        /// Account that may register filter servers (request 301) without being an admin.
        filter_server_access_key: Option<String> = None, "filterServerAccessKey";
        /// A filter server is removed if it has not registered for this time, ms.
        filter_server_expiry: u64 = 30_000, "filterServerExpiry", range(1_000..=600_000);
        /// Account with which this broker signs its requests to other servers. A slave needs an admin account of its
        /// master.
        access_key: Option<String> = None, "accessKey";
        /// Secret of the account `accessKey`.
        secret_key: Option<String> = None, "secretKey", secret;
        /// TLS on the ports for clients and slaves: `disabled`, `permissive` or `enforcing`.
        tls_mode: String = "permissive".into(), "tls.server.mode";
        /// Generates a certificate at start instead of reading certificate files. Default: `true`, unless
        /// `tls.server.certPath` is set.
        tls_test_mode: Option<bool> = None, "tls.test.mode.enable";
        /// Certificate chain of the server, PEM.
        tls_cert: Option<PathBuf> = None, "tls.server.certPath";
        /// Private key of the server, PEM.
        tls_key: Option<PathBuf> = None, "tls.server.keyPath";
        /// Password of the private key.
        tls_key_password: Option<String> = None, "tls.server.keyPassword", secret;
        /// Whether to check the certificates of clients.
        tls_auth_client: bool = false, "tls.server.authClient";
        /// Trusted certificates for verifying clients, PEM.
        tls_trust: Option<PathBuf> = None, "tls.server.trustCertPath";
        /// Whether clients must present a certificate: `none`, `optional` or `require`.
        tls_client_auth: String = "none".into(), "tls.server.need.client.auth";
    }
    with {
        /// The broker's own keys.
        broker: BrokerKeys,
        /// The store's keys.
        store: StoreKeys,
        /// Keys of RocketMQ 5.x for replication.
        replicas: ReplicaKeys,
        /// The keys for timed messages.
        timers: TimerKeys,
        /// The keys of the archive.
        archive: ArchiveKeys,
        /// The keys of ACL 2.0.
        users: UserKeys,
        /// The sockets' keys.
        server: ServerKeys,
        /// TLS towards other servers.
        client_tls: minimq_common::tls::ClientKeys,
        /// The proxy inside the broker.
        grpc: minimq_common::grpc::GrpcKeys,
        /// Metrics and health.
        monitoring: minimq_common::monitoring::MonitoringKeys,
        /// Where log lines go.
        logging: minimq_common::logging::LogConfig,
    }
}

/// How a `SYNC_MASTER` with `minInSyncReplicas=1` answers a send while none of its slaves is in sync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum WhenAlone {
    /// With `SLAVE_NOT_AVAILABLE`, because the operator has explicitly asked for synchronous replication.
    #[default]
    ReportsNoSlave,
    /// With success. A failover cannot lose these messages, because the name servers never elect a slave that is out of
    /// sync.
    Succeeds,
}

impl WhenAlone {
    /// Returns `Succeeds` in an elected set, unless the operator has set `brokerRole`.
    pub(crate) fn of(config: &Config<BrokerConfig>) -> Self {
        if config.get().store.enable_controller_mode && !config.is_given("brokerRole") {
            Self::Succeeds
        } else {
            Self::ReportsNoSlave
        }
    }
}

impl Listens for BrokerConfig {
    const HOW_TO_OPEN: &'static str = "give it users (authenticationEnabled=true), or open it to anyone with \
                                       brokerIP1=ADDRESS or bindAddress=0.0.0.0";

    fn bind_ip(&self) -> IpAddr {
        self.bind_address
    }

    fn checks_users(&self) -> bool {
        self.broker.acl_enable || self.users.authentication_enabled
    }

    fn own_hosts(&self) -> Vec<String> {
        let hosts = [&self.broker.broker_ip1, &self.broker.broker_ip2];
        hosts.into_iter().flatten().cloned().collect()
    }
}

fn non_negative(value: i64) -> u64 {
    value.max(0) as u64
}

impl BrokerConfig {
    /// Whether `quickFailover` applies to this broker when it is master with `role`.
    pub(crate) fn fails_over_quickly_as(&self, role: BrokerRole) -> bool {
        let keys = &self.store;
        keys.quick_failover
            && keys.enable_controller_mode
            && keys.min_in_sync_replicas > 1
            && role == BrokerRole::SyncMaster
    }

    /// Whether this master copies the end of its log back from its slaves after losing it in a power cut.
    pub(crate) fn restores_from_slaves(&self) -> bool {
        let keys = &self.store;
        !keys.enable_controller_mode && keys.broker_role == BrokerRole::SyncMaster
    }

    /// A master waits indefinitely to restore its log if it could not accept messages without a slave anyway.
    pub(crate) fn waits_indefinitely_for_restore(&self) -> bool {
        self.restores_from_slaves() && self.store.min_in_sync_replicas > 1
    }

    /// The store's settings.
    pub fn store_config(&self) -> store::StoreConfig {
        let keys = &self.store;
        let paths = |text: &str| -> Vec<PathBuf> {
            text.split(',')
                .map(str::trim)
                .filter(|p| !p.is_empty())
                .map(PathBuf::from)
                .collect()
        };
        let mut config = store::StoreConfig::new(keys.store_path_root_dir.clone());
        config.store_path_commit_log = paths(&keys.store_path_commit_log);
        config.read_only_commit_log_store_paths = paths(
            keys.read_only_commit_log_store_paths
                .as_deref()
                .unwrap_or_default(),
        );
        config.mapped_file_size_commit_log = non_negative(keys.mapped_file_size_commit_log);
        config.mapped_file_size_consume_queue = non_negative(keys.mapped_file_size_consume_queue);
        config.enable_consume_queue_ext = keys.enable_consume_queue_ext;
        config.mapped_file_size_consume_queue_ext =
            non_negative(keys.mapped_file_size_consume_queue_ext);
        config.max_message_size = non_negative(keys.max_message_size) as usize;
        config.flush_disk_type = match keys.flush_disk_type {
            FlushDiskType::AsyncFlush => store::FlushDiskType::AsyncFlush,
            FlushDiskType::SyncFlush => store::FlushDiskType::SyncFlush,
        };
        config.role = match keys.broker_role {
            BrokerRole::AsyncMaster | BrokerRole::SyncMaster => store::StoreRole::Master,
            BrokerRole::Slave => store::StoreRole::Slave,
        };
        config.flush_interval_commit_log_ms = non_negative(keys.flush_interval_commit_log);
        config.flush_commit_log_timed = keys.flush_commit_log_timed;
        config.flush_commit_log_least_pages = non_negative(keys.flush_commit_log_least_pages);
        config.flush_commit_log_thorough_interval_ms =
            non_negative(keys.flush_commit_log_thorough_interval);
        config.flush_interval_consume_queue_ms = non_negative(keys.flush_interval_consume_queue);
        config.flush_consume_queue_least_pages = non_negative(keys.flush_consume_queue_least_pages);
        config.flush_consume_queue_thorough_interval_ms =
            non_negative(keys.flush_consume_queue_thorough_interval);
        config.sync_flush_timeout_ms = non_negative(keys.sync_flush_timeout);
        config.check_crc_on_recover = keys.check_crc_on_recover;
        config.clean_resource_interval_ms = non_negative(keys.clean_resource_interval);
        config.delete_commit_log_files_interval_ms =
            non_negative(keys.delete_commit_log_files_interval);
        config.delete_consume_queue_files_interval_ms =
            non_negative(keys.delete_consume_queue_files_interval);
        config.delete_when = keys.delete_when.list();
        // A percentage that does not fit a `u8` falls back to its key's default.
        config.disk_max_used_space_ratio =
            u8::try_from(keys.disk_max_used_space_ratio).unwrap_or(75);
        config.disk_space_warning_level_ratio =
            u8::try_from(self.disk_space_warning_level_ratio).unwrap_or(90);
        config.disk_space_clean_forcibly_ratio =
            u8::try_from(self.disk_space_clean_forcibly_ratio).unwrap_or(85);
        config.file_reserved_time_hours = non_negative(keys.file_reserved_time);
        config.clean_file_forcibly_enable = keys.clean_file_forcibly_enable;
        config.max_transfer_bytes_on_message_in_memory =
            non_negative(keys.max_transfer_bytes_on_message_in_memory) as usize;
        config.max_transfer_count_on_message_in_memory =
            non_negative(keys.max_transfer_count_on_message_in_memory) as usize;
        config.max_transfer_bytes_on_message_in_disk =
            non_negative(keys.max_transfer_bytes_on_message_in_disk) as usize;
        config.max_transfer_count_on_message_in_disk =
            non_negative(keys.max_transfer_count_on_message_in_disk) as usize;
        config.access_message_in_memory_max_ratio =
            u8::try_from(keys.access_message_in_memory_max_ratio).unwrap_or(40);
        config.message_index_enable = keys.message_index_enable;
        config.message_index_safe = keys.message_index_safe;
        config.max_hash_slot_num = u32::try_from(keys.max_hash_slot_num).unwrap_or(u32::MAX);
        config.max_index_num = u32::try_from(keys.max_index_num).unwrap_or(u32::MAX);
        config.max_msgs_num_batch = non_negative(keys.max_msgs_num_batch) as usize;
        config.default_query_max_num = non_negative(keys.default_query_max_num) as usize;
        config.message_delay_level = keys.message_delay_level.clone();
        config.offset_check_in_slave = keys.offset_check_in_slave;
        config
    }

    /// Validates the configuration: single values, and combinations of keys.
    ///
    /// # Errors
    /// A message with the key, its value and how to correct it.
    pub fn check(&self) -> Result<(), String> {
        minimq_common::tls::check(self)
            .map_err(|Invalid { key, expected }| format!("{key} is wrong: expected {expected}"))?;
        self.check_access_address()?;
        self.check_replica_keys()?;
        self.check_user_keys()?;
        self.check_archive_keys()?;
        for (key, name) in [
            ("brokerName", &self.broker.broker_name),
            ("brokerClusterName", &self.broker.broker_cluster_name),
        ] {
            if name.is_empty() {
                return Err(format!(
                    "{key} is empty: give it a name, or leave the line out"
                ));
            }
        }
        if let Some(addresses) = &self.broker.namesrv_addr {
            minimq_common::names::parse_list(addresses)
                .map_err(|error| format!("namesrvAddr: {error}"))?;
        }
        DelayLevels::parse(&self.store.message_delay_level)
            .map_err(|error| format!("messageDelayLevel: {error}"))?;
        self.store_config()
            .check()
            .map_err(|error| error.to_string())?;
        if let (true, Some(master)) = (self.is_slave(), &self.store.ha_master_address) {
            let parts = master.rsplit_once(':');
            if !parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok()) {
                return Err(format!(
                    "haMasterAddress={master}: expected host:port, with the port above the master's listenPort"
                ));
            }
        }
        // Only a slave is checked, because it needs these credentials for its master. A master may inherit just one of
        // the two keys from the machine's environment, and must still start.
        if self.is_slave() && self.access_key.is_some() != self.secret_key.is_some() {
            return Err("accessKey and secretKey belong together: set both, or neither".to_owned());
        }
        if self.store.enable_controller_mode {
            return self.check_election_keys();
        }
        match (self.is_slave(), self.broker.broker_id) {
            (true, 0) => Err(
                "brokerRole=SLAVE with brokerId=0: give each slave of a master a number of its own above 0, \
                 and the master's brokerName"
                    .to_owned(),
            ),
            (false, id @ 1..) => Err(format!(
                "brokerId={id} belongs to a slave; set brokerRole=SLAVE, or 0 and a brokerName of its own for a master"
            )),
            _ => Ok(()),
        }
    }

    fn check_election_keys(&self) -> Result<(), String> {
        if self.store.ha_master_address.is_some() {
            return Err(
                "haMasterAddress together with enableControllerMode=true: remove it, the name servers elect the master"
                    .to_owned(),
            );
        }
        if self.broker.namesrv_addr.is_none() && minimq_common::names::from_environment().is_none()
        {
            return Err(
                "enableControllerMode=true without namesrvAddr: set the name servers that elect the master".to_owned(),
            );
        }
        match self.broker.broker_id {
            0.. => Ok(()),
            id => Err(format!(
                "brokerId={id}: give each broker of the set a number of its own from 0 on"
            )),
        }
    }

    pub(crate) fn server_tls(&self) -> ServerTls {
        ServerTls::from_keys(minimq_common::tls::values(self))
    }

    /// TLS settings of the broker's connections to other servers.
    pub(crate) fn client_tls(&self) -> ClientTls {
        let mut tls = ClientTls::of_server(minimq_common::tls::values(self));
        tls.enable |= self.server.use_tls;
        tls
    }

    /// Whether this broker is a slave, which accepts no messages.
    pub fn is_slave(&self) -> bool {
        self.store.broker_role == BrokerRole::Slave
    }

    /// The value of `remotingAccessAddr`.
    pub fn access_address(&self) -> Option<String> {
        Some(self.server.access_address.as_ref()?.as_str().to_owned())
    }
}

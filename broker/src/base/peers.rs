//! The RPCs that this broker makes to name servers and other brokers. `requests/outgoing` implements them over the
//! network, and tests substitute their own.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use minimq_common::config::Config;
use minimq_protocol::body::{BrokerData, ConsumeStats, DataVersion};
use minimq_protocol::catalog::sets::MembershipReport;
use minimq_protocol::header::{
    FilterVersionRequest, HandOverRequest, QueryDataVersionRequest, RegisterBrokerRequest,
    ReportMemberRequest, ReportMemberResponse, UnRegisterBrokerRequest,
};
use minimq_protocol::replication::member_health::{HealthSample, UnhealthyMembers};
use minimq_remoting::{CallError, Client, ClientConfig, Credentials, NameServers, TlsError};
use minimq_store::Epoch;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::config::{BrokerConfig, own_account};

#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("code {code}: {remark}")]
    Refused { code: i32, remark: String },
}

/// An RPC in flight. The future is `'static`, so it can be spawned.
pub(crate) type Call<T> = BoxFuture<'static, Result<T, PeerError>>;

#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) address: &'a str,
    pub(crate) timeout: Duration,
}

impl<'a> Target<'a> {
    pub(crate) fn new(address: &'a str, timeout: Duration) -> Self {
        Self { address, timeout }
    }
}

#[derive(Default)]
pub(crate) struct RegistrationAnswer {
    /// Response code and remark, if the name server refused the registration.
    pub(crate) refusal: Option<(i32, String)>,
    /// Whether the name server accepts incremental registrations, which contain a single topic.
    pub(crate) accepts_incremental: bool,
    /// The address of the previous master, if this broker has replaced it in the routes by registering.
    pub(crate) replaced_master: Option<String>,
    /// For a slave: its master's address for clients.
    pub(crate) master_addr: Option<String>,
    /// For a slave: its master's address for replication.
    pub(crate) ha_server_addr: Option<String>,
    /// Whether the name server knows of a catalog for this broker's cluster.
    pub(crate) has_catalog: bool,
    /// The name server's wall clock.
    pub(crate) time_ms: Option<i64>,
    /// The queue lists of the ordered topics, by topic.
    pub(crate) order_configs: Option<BTreeMap<String, String>>,
}

/// A table that a slave fetches by RPC if its master does not send it over the replication connection.
#[derive(Clone, Copy)]
pub(crate) enum MasterTable {
    Topics,
    Groups,
    Offsets,
    DelayOffsets,
    /// The master's configuration keys.
    Settings,
}

/// A group that has offsets in a topic.
pub(crate) struct TopicReader {
    pub(crate) group: String,
    pub(crate) topic: String,
}

/// The groups that read some topics at another broker.
pub(crate) struct TopicReaders {
    pub(crate) visible: Vec<TopicReader>,
    /// Whether access control may have hidden further groups from this broker's account.
    pub(crate) is_partial: bool,
    /// Whether a slave answered. A stale route can still name a broker as master after it has restarted as a slave,
    /// perhaps with an empty store.
    pub(crate) is_from_slave: bool,
}

pub(crate) type LogStream = Box<dyn Duplex>;

pub(crate) trait Duplex:
    AsyncRead + AsyncWrite + Send + Sync + Unpin + std::fmt::Debug
{
}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin + std::fmt::Debug> Duplex for S {}

pub(crate) struct LogHistory {
    pub(crate) range: Range<i64>,
    /// Empty if the other broker has no epochs, or runs a release that does not report them.
    pub(crate) epochs: Vec<Epoch>,
}

pub(crate) trait Peers: Send + Sync {
    /// Whether a name server knows of a catalog. Any name server can answer.
    fn has_catalog(&self, server: Target<'_>, cluster: &str) -> Call<bool>;

    /// The transport through which the catalog client reaches the name servers.
    fn name_servers(&self, config: Arc<Config<BrokerConfig>>) -> Arc<dyn NameServers>;

    /// Asks another broker whether it takes its settings from the catalog.
    fn catalog_membership(&self, broker: Target<'_>) -> Call<MembershipReport>;

    fn filter_module(&self, broker: Target<'_>, version: &FilterVersionRequest<'_>) -> Call<Bytes>;

    fn register(
        &self,
        server: Target<'_>,
        header: &RegisterBrokerRequest<'_>,
        extras: RegistrationExtras<'_>,
        topics: Bytes,
    ) -> Call<RegistrationAnswer>;

    fn unregister(&self, server: Target<'_>, header: &UnRegisterBrokerRequest<'_>) -> Call<()>;

    /// Whether a name server has another version of this broker's topics.
    fn version_differs(
        &self,
        server: Target<'_>,
        header: &QueryDataVersionRequest<'_>,
        local_version: DataVersion,
    ) -> Call<bool>;

    fn broker_sets(&self, server: Target<'_>) -> Call<BTreeMap<String, BrokerData>>;

    /// The addresses of all members of a set whose master the name servers elect.
    fn elected_members(&self, server: Target<'_>, set: &str) -> Call<Vec<String>>;

    fn sets_with_topic(&self, server: Target<'_>, topic: &str) -> Call<Vec<String>>;

    /// Asks another broker which groups consume `topics`. `is_first_contact` marks the request as coming from a set
    /// that the other broker may not know yet.
    fn readers(
        &self,
        broker: Target<'_>,
        topics: &[&str],
        is_first_contact: bool,
    ) -> Call<TopicReaders>;

    /// Tells another master that a new group has started to read at this broker, from the messages stored in the last
    /// `age_ms` milliseconds. If `is_strict`, that start also holds where the topic is young.
    fn announce_start(
        &self,
        master: Target<'_>,
        reader: &TopicReader,
        age_ms: i64,
        is_strict: bool,
    ) -> Call<()>;

    /// A group's consumed offsets in a topic at another broker.
    fn progress(&self, broker: Target<'_>, reader: &TopicReader) -> Call<ConsumeStats>;

    fn has_topic(&self, broker: Target<'_>, topic: &str) -> Call<bool>;

    /// Sends a heartbeat to a name server that elects masters. Yields `None` if the answer cannot be decoded.
    fn send_heartbeat(
        &self,
        server: Target<'_>,
        report: &ReportMemberRequest<'_>,
        extras: HeartbeatExtras,
    ) -> Call<Option<HeartbeatAnswer>>;

    /// Sends the current master one step of its handover to this broker. Returns the end of the master's log.
    fn hand_over(&self, master: Target<'_>, step: &HandOverRequest<'_>) -> Call<i64>;

    /// The runtime stats that `mqadmin brokerStatus` shows.
    fn runtime_info(&self, broker: Target<'_>) -> Call<BTreeMap<String, String>>;

    /// Fetches a table from the master, in the format of the table's file.
    fn table(&self, master: Target<'_>, table: MasterTable) -> Call<Bytes>;

    fn connect_for_log(&self, address: &str) -> BoxFuture<'static, io::Result<LogStream>>;

    fn log_range(&self, broker: Target<'_>) -> Call<Range<i64>>;

    /// The last epoch that another broker's log has reached, if that broker reports it.
    fn log_epoch(&self, broker: Target<'_>) -> Call<Option<i64>>;

    fn log_history(&self, broker: Target<'_>) -> Call<LogHistory>;

    /// The ranges of another broker's log that it skips as damaged.
    fn damaged_ranges(&self, broker: Target<'_>) -> Call<Vec<Range<i64>>>;

    fn read_log(&self, broker: Target<'_>, range: Range<i64>) -> Call<Bytes>;
}

pub(crate) fn account_of(config: &BrokerConfig) -> Option<Credentials> {
    let (key, secret) = own_account(config)?;
    Some(Credentials::new(&key, &secret))
}

pub(crate) fn client_of(config: &BrokerConfig) -> Result<Client, TlsError> {
    Client::new(ClientConfig {
        signer: account_of(config).map(|account| Arc::new(account) as _),
        tls: config.client_tls(),
        ..ClientConfig::default()
    })
}

/// The optional fields of a heartbeat to the name servers that elect masters.
#[derive(Clone, Copy)]
pub(crate) struct HeartbeatExtras {
    pub(crate) name_server_count: usize,
    pub(crate) cannot_write: bool,
    /// How long this broker may go without a heartbeat before it counts as failed. Set only with `quickFailover`.
    pub(crate) allowed_silence_ms: Option<i64>,
    pub(crate) health: HealthSample,
}

pub(crate) struct HeartbeatAnswer {
    pub(crate) header: ReportMemberResponse<'static>,
    /// The members of the set that the name server finds unhealthy. Only the Raft leader reports them.
    pub(crate) unhealthy_members: Option<UnhealthyMembers>,
}

/// The optional fields of a registration.
#[derive(Clone, Copy)]
pub(crate) struct RegistrationExtras<'a> {
    /// A hash that identifies this broker's machine and store folder.
    pub(crate) fingerprint: &'a str,
    /// The epoch in which this broker was elected master.
    pub(crate) master_epoch: Option<i64>,
    /// `masterAddress`: a load balancer that always leads to the elected master.
    pub(crate) master_address: Option<&'a str>,
    pub(crate) allows_anonymous: bool,
    /// `remotingAccessAddr`: where remoting clients reach this set's proxies.
    pub(crate) access_address: Option<&'a str>,
}

//! What this broker asks of name servers and of other brokers. `requests/outgoing` sends the requests.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use minimq_common::config::Config;
use minimq_protocol::body::{BrokerData, ConsumeStats, DataVersion};
use minimq_protocol::header::{
    FilterVersionRequest, HandOverRequest, QueryDataVersionRequest, RegisterBrokerRequest,
    ReportMemberRequest, ReportMemberResponse, UnRegisterBrokerRequest,
};
use minimq_protocol::internal::catalog::sets::MembershipReport;
use minimq_protocol::internal::sickness::{Verdict, Vitals};
use minimq_remoting::internal::NameServers;
use minimq_remoting::{CallError, Client, ClientConfig, Credentials, TlsError};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::config::{BrokerConfig, own_account};

/// Why a peer has not done what it was asked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("code {code}: {remark}")]
    Refused { code: i32, remark: String },
}

/// The id of a master in the routes.
pub(crate) const MASTER_ID: i64 = 0;

/// A call under way. It owns what it needs, so a task of its own can wait for it.
pub(crate) type Call<T> = BoxFuture<'static, Result<T, PeerError>>;

/// The server that is called, and how long it may take.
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

/// What a name server answers to a registration.
#[derive(Default)]
pub(crate) struct Registered {
    /// Code and remark, if it has refused.
    pub(crate) refusal: Option<(i32, String)>,
    /// Whether it accepts a registration with a single topic.
    pub(crate) takes_parts: bool,
    /// The address of another master that had this broker's place in the routes.
    pub(crate) replaced_master: Option<String>,
    /// The addresses of a slave's master, for clients and for slaves.
    pub(crate) master_addr: Option<String>,
    pub(crate) ha_server_addr: Option<String>,
    /// Whether it knows of a catalog of this broker's cluster.
    pub(crate) has_catalog: bool,
    /// Its wall clock.
    pub(crate) time_ms: Option<i64>,
    /// The keys are the topics that are ordered.
    pub(crate) ordered: Option<BTreeMap<String, String>>,
}

/// What a slave copies from a master without a journal, or from one that sends no users.
#[derive(Clone, Copy)]
pub(crate) enum MasterTable {
    Topics,
    Groups,
    Offsets,
    DelayOffsets,
    Settings,
    /// With their passwords.
    Users,
    Acls,
}

/// A group that has offsets in a topic.
pub(crate) struct TopicReader {
    pub(crate) group: String,
    pub(crate) topic: String,
}

/// The groups that read some topics at another broker.
pub(crate) struct TopicReaders {
    pub(crate) visible: Vec<TopicReader>,
    /// There may be more, which this broker's account may not see.
    pub(crate) is_partial: bool,
    /// A route may still name a broker as master that has restarted, perhaps without its store.
    pub(crate) is_from_slave: bool,
}

/// A connection over which a log is copied.
pub(crate) type LogStream = Box<dyn Duplex>;

pub(crate) trait Duplex:
    AsyncRead + AsyncWrite + Send + Sync + Unpin + std::fmt::Debug
{
}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin + std::fmt::Debug> Duplex for S {}

/// The calls to other servers.
pub(crate) trait Peers: Send + Sync {
    /// Whether a name server knows of a catalog. Any name server can be asked.
    fn has_catalog(&self, server: Target<'_>, cluster: &str) -> Call<bool>;

    /// The way to the catalog.
    fn name_servers(&self, config: Arc<Config<BrokerConfig>>) -> Arc<dyn NameServers>;

    fn catalog_standing(&self, broker: Target<'_>) -> Call<MembershipReport>;

    fn filter_module(&self, broker: Target<'_>, version: &FilterVersionRequest<'_>) -> Call<Bytes>;

    /// `master_epoch`: the epoch in which this broker was elected master.
    fn register(
        &self,
        server: Target<'_>,
        header: &RegisterBrokerRequest<'_>,
        extras: RegistrationExtras<'_>,
        topics: Bytes,
    ) -> Call<Registered>;

    fn unregister(&self, server: Target<'_>, header: &UnRegisterBrokerRequest<'_>) -> Call<()>;

    /// Whether a name server has another version of this broker's topics.
    fn version_differs(
        &self,
        server: Target<'_>,
        header: &QueryDataVersionRequest<'_>,
        own: DataVersion,
    ) -> Call<bool>;

    /// The broker sets that a name server knows, by name.
    fn broker_sets(&self, server: Target<'_>) -> Call<BTreeMap<String, BrokerData>>;

    /// The addresses of all members of an elected set.
    fn elected_members(&self, server: Target<'_>, set: &str) -> Call<Vec<String>>;

    /// The names of the broker sets in a topic's route.
    fn sets_with_topic(&self, server: Target<'_>, topic: &str) -> Call<Vec<String>>;

    /// `greets`: this broker asks for the first time, so the other may not know its set yet.
    fn readers(&self, broker: Target<'_>, topics: &[&str], greets: bool) -> Call<TopicReaders>;

    fn progress(&self, broker: Target<'_>, reader: &TopicReader) -> Call<ConsumeStats>;

    fn has_topic(&self, broker: Target<'_>, topic: &str) -> Call<bool>;

    /// `None`: the answer cannot be read.
    fn report(
        &self,
        server: Target<'_>,
        report: &ReportMemberRequest<'_>,
        extras: ReportExtras,
    ) -> Call<Option<ReportAnswer>>;

    /// Sends one step of a handover to the old master. Returns the end of its log.
    fn hand_over(&self, master: Target<'_>, step: &HandOverRequest<'_>) -> Call<i64>;

    /// The figures that `mqadmin brokerStatus` shows.
    fn runtime_info(&self, broker: Target<'_>) -> Call<BTreeMap<String, String>>;

    /// A table in the form of its file.
    fn table(&self, master: Target<'_>, table: MasterTable) -> Call<Bytes>;

    /// Connects to a master's port for slaves.
    fn connect_for_log(&self, address: &str) -> BoxFuture<'static, io::Result<LogStream>>;

    /// Where another broker's log begins and ends.
    fn log_range(&self, broker: Target<'_>) -> Call<Range<i64>>;

    /// The epoch of the last record in another broker's log, if it tells one.
    fn log_epoch(&self, broker: Target<'_>) -> Call<Option<i64>>;

    /// The parts of another broker's log that it has given up.
    fn damaged_parts(&self, broker: Target<'_>) -> Call<Vec<Range<i64>>>;

    /// Bytes of another broker's log.
    fn read_log(&self, broker: Target<'_>, range: Range<i64>) -> Call<Bytes>;
}

pub(crate) fn account_of(keys: &BrokerConfig) -> Option<Credentials> {
    let (key, secret) = own_account(keys)?;
    Some(Credentials::new(&key, &secret))
}

/// The client with which a broker calls name servers and other brokers.
pub(crate) fn client_of(keys: &BrokerConfig) -> Result<Client, TlsError> {
    Client::new(ClientConfig {
        signer: account_of(keys).map(|account| Arc::new(account) as _),
        tls: keys.client_tls(),
        ..ClientConfig::default()
    })
}

/// The optional fields of a member's report.
#[derive(Clone, Copy)]
pub(crate) struct ReportExtras {
    pub(crate) name_server_count: usize,
    pub(crate) cannot_write: bool,
    /// Only with `quickFailover`.
    pub(crate) allowed_silence_ms: Option<i64>,
    pub(crate) vitals: Vitals,
}

/// A name server's answer to a member's report.
pub(crate) struct ReportAnswer {
    pub(crate) header: ReportMemberResponse<'static>,
    /// Only from the leader.
    pub(crate) verdict: Option<Verdict>,
}

/// The optional fields of a registration.
#[derive(Clone, Copy)]
pub(crate) struct RegistrationExtras<'a> {
    pub(crate) fingerprint: &'a str,
    pub(crate) master_epoch: Option<i64>,
    pub(crate) master_address: Option<&'a str>,
    pub(crate) admits_anybody: bool,
    pub(crate) access_address: Option<&'a str>,
}

//! `Context`, which every command receives, with helpers that list brokers and query many servers concurrently.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{FutureExt, LocalBoxFuture};
use futures_util::stream::{self, StreamExt};
use minimq_client::{Admin, Client, ClientBuilder, Credentials, Error};
use minimq_protocol::body::{ClusterInfo, MASTER_ID};
use minimq_protocol::catalog::sets::CatalogMembership;
use minimq_protocol::code::response;

use super::credentials;
use super::reachability::{Needs, Reach};
use super::tls::TlsKeys;
use super::topology::Topology;
use crate::failure::Failure;
use crate::options::common_args::CommonArgs;
use crate::output::report::{OutputFormat, Report};
use crate::process::{self, Stream};
use crate::wording;

const DEFAULT_PARALLELISM: usize = 16;

const DEFAULT_NAME_SERVER: &str = "127.0.0.1:9876";

#[derive(Clone)]
pub struct Context {
    pub admin: Admin,
    pub client: Client,
    pub form: OutputFormat,
    pub dry_run: bool,
    /// Whether requests are signed.
    pub has_account: bool,
    /// The topics that a dry run would have resized. `admin` records the other changes of a dry run.
    pub planned_resizes: Rc<RefCell<Vec<String>>>,
    /// Collects the unreached sets and the warnings.
    pub reach: Rc<Reach>,
    pub common: Rc<CommonArgs>,
    /// The brokers by cluster, as fetched just before the command. Only the command's first lookup uses this copy, so
    /// that later ones see changes.
    pub prefetched_clusters: Rc<RefCell<Option<ClusterInfo>>>,
}

/// A registered broker. `broker_name` names its set, in which the master has the `id` 0.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BrokerAddress {
    pub cluster: String,
    pub broker_name: String,
    pub id: i64,
    pub addr: String,
}

impl Context {
    pub async fn connect(common: CommonArgs, tls: &TlsKeys) -> Result<Self, Failure> {
        Self::connect_with_shared_args(Rc::new(common), tls).await
    }

    /// A context with new connections. The credentials file and the TLS files are read again.
    pub async fn reconnect(&self) -> Result<Self, Failure> {
        let cx =
            Self::connect_with_shared_args(self.common.clone(), &TlsKeys::from_args(&self.common)?)
                .await?;
        Ok(Self {
            reach: self.reach.clone(),
            ..cx
        })
    }

    async fn connect_with_shared_args(
        common: Rc<CommonArgs>,
        tls: &TlsKeys,
    ) -> Result<Self, Failure> {
        let servers = given_name_servers(&common).unwrap_or_else(|| DEFAULT_NAME_SERVER.to_owned());
        // The list is parsed only to report an invalid address as a usage error.
        minimq_common::names::parse_list(&servers)
            .map_err(|error| Failure::Usage(error.to_string()))?;
        let mut builder = ClientBuilder::inside_server()
            .name_servers(servers)
            .tls(tls.client());
        let account = credentials::find(&common)?;
        let has_account = account.is_some();
        if let Some(account) = account {
            builder = builder.credentials(account);
        }
        if let Some(timeout) = common.timeout {
            builder = builder.request_timeout(timeout).connect_timeout(timeout);
        }
        Ok(Self {
            has_account,
            ..Self::new(builder.build().await?, common)
        })
    }

    /// Queries the name servers before a command runs, if the user has given any. Even a command for one broker's
    /// address needs this: the client learns whether it has to connect through a proxy, and which brokers belong to the
    /// cluster. Errors are ignored, because the command may work without a name server.
    pub async fn discover(&self) -> Option<ClusterInfo> {
        given_name_servers(&self.common)?;
        self.admin.cluster_info().await.ok()
    }

    async fn cluster_info(&self) -> Result<ClusterInfo, Error> {
        match self.prefetched_clusters.take() {
            Some(info) => Ok(info),
            None => self.admin.cluster_info().await,
        }
    }

    /// Connects with default options, for a program that calls a command as a function.
    pub async fn without_options(
        name_servers: &str,
        tls: impl IntoIterator<Item = (String, String)>,
        account: Option<Credentials>,
    ) -> Result<Self, Failure> {
        let mut builder = ClientBuilder::inside_server()
            .name_servers(name_servers)
            .tls(TlsKeys(tls.into_iter().collect()).client());
        let has_account = account.is_some();
        if let Some(account) = account {
            builder = builder.credentials(account);
        }
        let client = builder.build().await?;
        Ok(Self {
            has_account,
            ..Self::new(client, Rc::default())
        })
    }

    pub fn new(client: Client, common: Rc<CommonArgs>) -> Self {
        let mut admin = client.admin();
        if let Some(timeout) = common.timeout {
            admin = admin.timeout(timeout);
        }
        if common.dry_run {
            admin = admin.dry_run();
        }
        Self {
            admin,
            client,
            form: common.output_format(),
            dry_run: common.dry_run,
            has_account: false,
            planned_resizes: Rc::default(),
            reach: Rc::default(),
            prefetched_clusters: Rc::default(),
            common,
        }
    }

    /// A context for another operation. It shares the connections, but has its own unreached sets and its own record
    /// of a dry run.
    pub fn fresh(&self) -> Self {
        Self {
            has_account: self.has_account,
            ..Self::new(self.client.clone(), self.common.clone())
        }
    }

    /// An admin client for slow requests. Its timeout is `--timeout`, or else `default_timeout`.
    pub fn slow_admin(&self, default_timeout: Duration) -> Admin {
        let timeout = self.common.timeout.unwrap_or(default_timeout);
        self.admin.clone().timeout(timeout)
    }

    /// Whether the output is text for people, whose layout and selection may differ from the JSON. The text of a stock
    /// command is for scripts, unless it goes to a terminal.
    pub fn writes_for_people(&self) -> bool {
        self.form == OutputFormat::Text
            && (wording::is_plain() || process::is_terminal(Stream::Output))
    }

    /// Whether this client uses an account or a saved context. A command line that we suggest to the user then needs a
    /// saved context, because `-n` supplies only addresses.
    pub fn needs_context(&self) -> bool {
        self.has_account || self.common.saved.is_some()
    }

    /// Prints a report immediately, for commands that keep running. In JSON each report is one line.
    pub fn show(&self, report: &Report) -> Result<(), Failure> {
        let json_on_one_line = true;
        crate::output::report::print(&report.to_string_in(self.form, json_on_one_line))
    }

    /// Calls `ask` for all items, up to `--parallel` at the same time. The results are in the order of `items`.
    pub async fn map_concurrently<'i, I, T, F>(
        &self,
        items: &'i [I],
        ask: impl Fn(&'i I) -> F,
    ) -> Vec<T>
    where
        F: Future<Output = T>,
    {
        let results: Vec<OnceCell<T>> = items.iter().map(|_| OnceCell::new()).collect();
        let mut jobs = items.iter().zip(&results).map(|(item, result)| {
            let asking = ask(item);
            async move { _ = result.set(asking.await) }.boxed_local()
        });
        self.run_jobs(&mut jobs).await;
        results
            .into_iter()
            .filter_map(OnceCell::into_inner)
            .collect()
    }

    /// Runs up to `--parallel` jobs at a time. Deliberately not generic: the compiler would otherwise instantiate a
    /// concurrent stream for each of more than a hundred callers.
    async fn run_jobs(&self, jobs: &mut dyn Iterator<Item = LocalBoxFuture<'_, ()>>) {
        stream::iter(jobs)
            .buffered(self.common.parallel.unwrap_or(DEFAULT_PARALLELISM))
            .collect()
            .await
    }

    /// Sends a request to many servers concurrently. Returns the answers by address, and an error message for each
    /// server that failed. If all failed, returns the first error.
    pub async fn fan_out<'i, T, F>(
        &self,
        addrs: &'i [String],
        act: impl Fn(&'i str) -> F,
    ) -> Result<(Vec<(&'i str, T)>, Vec<String>), Failure>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let answers = self.map_concurrently(addrs, |addr| act(addr)).await;
        let (mut successes, mut failures, mut first_failure) = (Vec::new(), Vec::new(), None);
        let mut unanswered = Vec::new();
        for (addr, answer) in addrs.iter().zip(answers) {
            match answer {
                Ok(answer) => successes.push((addr.as_str(), answer)),
                Err(error) => {
                    let failure = Failure::from(error);
                    failures.push(self.reach.describe(addr, &failure));
                    if failure.is_unanswered() {
                        unanswered.push(addr);
                    }
                    first_failure.get_or_insert(failure);
                }
            }
        }
        match first_failure {
            Some(failure) if successes.is_empty() => {
                // Only one error is returned, so record the set of each broker that did not answer as unreached. The
                // user then still learns of all these sets.
                for addr in unanswered {
                    self.reach.record_unanswered(addr);
                }
                Err(failure)
            }
            _ => Ok((successes, failures)),
        }
    }

    /// Like `fan_out`, but takes `BrokerAddress`es, and does not fail even if no broker answers.
    pub async fn fan_out_to_brokers<'p, T, F>(
        &self,
        brokers: &'p [BrokerAddress],
        ask: impl Fn(&'p BrokerAddress) -> F,
    ) -> (Vec<(&'p BrokerAddress, T)>, Vec<String>)
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (mut successes, mut failures) = (Vec::new(), Vec::new());
        for (broker, answer) in brokers
            .iter()
            .zip(self.map_concurrently(brokers, ask).await)
        {
            match answer {
                Ok(answer) => successes.push((broker, answer)),
                Err(error) => failures.push(self.reach.describe(&broker.addr, &error.into())),
            }
        }
        (successes, failures)
    }

    /// Unlike `cluster_info`, also reads the catalogs, which list the sets that are down.
    pub async fn topology(&self) -> Result<Topology, Error> {
        // Discard the prefetched copy, so that no later lookup returns older data than this one.
        self.prefetched_clusters.take();
        Topology::read(&self.admin).await
    }

    /// The addresses of all registered masters. A set without a master is not recorded as unreached.
    pub async fn master_addrs(&self) -> Result<Vec<String>, Failure> {
        let brokers = self.list_brokers(None).await?.into_iter();
        let masters = brokers.filter(|broker| broker.id == MASTER_ID);
        Ok(masters.map(|broker| broker.addr).collect())
    }

    /// The registered brokers of one cluster or of all, sorted. Fails if the cluster is unknown.
    pub async fn list_brokers(&self, cluster: Option<&str>) -> Result<Vec<BrokerAddress>, Failure> {
        let info = self.cluster_info().await?;
        brokers_in(&info, cluster)
    }

    /// Like `list_brokers`, but records a set without a registered broker as unreached.
    pub async fn members(&self, cluster: Option<&str>) -> Result<Vec<BrokerAddress>, Failure> {
        self.reachable(cluster, Needs::AnyMember).await
    }

    /// The masters of one cluster or of all. Records a set without one as unreached.
    pub async fn masters(&self, cluster: Option<&str>) -> Result<Vec<BrokerAddress>, Failure> {
        self.reachable(cluster, Needs::Master).await
    }

    /// The registered masters or all registered brokers, as `needs` says. Records each set without such a broker as
    /// unreached.
    pub async fn reachable(
        &self,
        cluster: Option<&str>,
        needs: Needs,
    ) -> Result<Vec<BrokerAddress>, Failure> {
        let info = self.topology().await?.info;
        let mut brokers = brokers_in(&info, cluster)?;
        self.reach.record_unavailable_sets(&info, cluster, needs);
        brokers.retain(|broker| needs == Needs::AnyMember || broker.id == MASTER_ID);
        Ok(brokers)
    }

    /// For commands that do not choose their brokers with `reachable`.
    pub async fn record_all_unreached_sets(&self, needs: Needs) -> Result<(), Failure> {
        self.reachable(None, needs).await.map(drop)
    }

    /// Records as unreached the sets that may have the topic although its route omits them: sets that are down, and
    /// sets that have not joined the catalog.
    pub async fn record_unreached_sets_of_topic(&self, topic: &str) -> Result<(), Failure> {
        let sets_in_route = match self.admin.topic_route(topic).await {
            Err(error) if error.is_route_missing() => Vec::new(),
            route => route?.data.broker_datas.clone(),
        };
        let topology = self.topology().await?;
        // A topic has no route once all its sets are down, so every cluster must be checked.
        if sets_in_route.is_empty() {
            self.reach
                .record_unavailable_sets(&topology.info, None, Needs::AnyMember);
        }
        for set in &sets_in_route {
            self.reach.record_unavailable_sets(
                &topology.info,
                set.cluster.as_deref(),
                Needs::AnyMember,
            );
        }
        let sets = topology.catalogs.iter().flat_map(|catalog| &catalog.sets);
        let omitted_sets = sets
            .filter(|(name, _)| sets_in_route.iter().all(|set| set.broker_name != **name))
            .filter_map(|(name, set)| Some((name, set.master()?)));
        let omitted_sets = Vec::from_iter(omitted_sets);
        self.map_concurrently(&omitted_sets, |(set, master)| {
            self.record_if_outside_catalog(set, master, topic)
        })
        .await;
        Ok(())
    }

    /// Records a set as unreached if it may have the topic but has not joined its cluster's catalog. Routes omit such a
    /// set even if it has messages.
    async fn record_if_outside_catalog(&self, set: &str, master: &str, topic: &str) {
        let report = self.admin.catalog_standing(master).await;
        if !report.is_ok_and(|report| report.standing == CatalogMembership::Outside) {
            return;
        }
        let stats = self.admin.topic_stats_at(master, topic).await;
        // Anything but a definite "no such topic" means that the set may have the topic.
        if !stats.is_err_and(|error| error.code() == Some(response::TOPIC_NOT_EXIST)) {
            self.reach.record_unreached(
                set,
                &format!(
                    "it is outside the catalog, so clients do not see its part of topic {topic}. `mqadmin cluster join \
                     {set}` admits it"
                ),
            );
        }
    }

    /// Resolves `broker`, an address or the name of a set, to an address. A name gives the set's master, or a slave if
    /// it has no master.
    pub async fn broker_addr(&self, broker: &str) -> Result<String, Failure> {
        if broker.contains(':') {
            return Ok(broker.to_owned());
        }
        let info = self.cluster_info().await?;
        // The addresses are sorted by broker id, so the master comes first.
        let found = info
            .broker_addr_table
            .get(broker)
            .and_then(|data| data.broker_addrs.values().next().cloned());
        found.ok_or_else(|| {
            let known: Vec<&str> = info.broker_addr_table.keys().map(String::as_str).collect();
            Failure::NotFound(format!(
                "no broker {broker}; known: {} (an address is host:port)",
                known.join(", ")
            ))
        })
    }
}

fn given_name_servers(common: &CommonArgs) -> Option<String> {
    common
        .name_servers
        .clone()
        .or_else(|| Some(common.saved.as_ref()?.name_servers.clone()))
        .or_else(minimq_common::names::from_environment)
}

pub fn brokers_in(
    info: &ClusterInfo,
    cluster: Option<&str>,
) -> Result<Vec<BrokerAddress>, Failure> {
    if let Some(cluster) = cluster
        && !info.cluster_addr_table.contains_key(cluster)
    {
        let known: Vec<&str> = info.cluster_addr_table.keys().map(String::as_str).collect();
        return Err(Failure::UnknownCluster {
            cluster: cluster.to_owned(),
            known: known.join(", "),
        });
    }
    let clusters = info
        .cluster_addr_table
        .iter()
        .filter(|(name, _)| cluster.is_none_or(|requested| requested == *name));
    let mut brokers = Vec::new();
    for (cluster, names) in clusters {
        for name in names {
            let addresses: Option<&BTreeMap<i64, String>> = info
                .broker_addr_table
                .get(name)
                .map(|data| &data.broker_addrs);
            brokers.extend(
                addresses
                    .into_iter()
                    .flatten()
                    .map(|(id, addr)| BrokerAddress {
                        cluster: cluster.clone(),
                        broker_name: name.clone(),
                        id: *id,
                        addr: addr.clone(),
                    }),
            );
        }
    }
    brokers.sort();
    brokers.dedup();
    Ok(brokers)
}

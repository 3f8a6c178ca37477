//! The context of a command: the cluster, the options of every command, and the form of the output.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{FutureExt, LocalBoxFuture};
use futures_util::stream::{self, StreamExt};
use minimq_client::internal::builder_inside_server;
use minimq_client::{Admin, Client, Credentials, Error};
use minimq_protocol::body::ClusterInfo;
use minimq_protocol::code::response;
use minimq_protocol::internal::catalog::sets::CatalogMembership;

use super::credentials;
use super::reachability::{Needs, Reach};
use super::tls::TlsKeys;
use super::topology::Topology;
use crate::failure::Failure;
use crate::options::common_args::CommonArgs;
use crate::output::report::{Form, Report};

/// How many servers are asked at the same time by default.
const PARALLEL: usize = 16;

const DEFAULT_NAME_SERVER: &str = "127.0.0.1:9876";

/// The context of a command.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) admin: Admin,
    pub(crate) client: Client,
    pub(crate) form: Form,
    pub(crate) dry_run: bool,
    /// The topics that a dry run would have resized. No request shows that.
    pub(crate) planned_resizes: Rc<RefCell<Vec<String>>>,
    pub(crate) reach: Rc<Reach>,
    pub(crate) common: Rc<CommonArgs>,
    /// A list of clusters that was fetched just before the command. Only its first lookup uses the list, so that later ones see changes.
    pub(crate) prefetched_clusters: Rc<RefCell<Option<ClusterInfo>>>,
}

/// A broker and its place in a cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) cluster: String,
    pub(crate) broker: String,
    pub(crate) id: i64,
    pub(crate) addr: String,
}

impl Context {
    /// Connects to the cluster that the options name, with their account.
    pub(crate) async fn connect(common: CommonArgs, tls: &TlsKeys) -> Result<Self, Failure> {
        let servers = given_name_servers(&common).unwrap_or_else(|| DEFAULT_NAME_SERVER.to_owned());
        minimq_common::names::parse_list(&servers.replace(',', ";"))
            .map_err(|error| Failure::Usage(error.to_string()))?;
        let mut builder = builder_inside_server()
            .name_servers(servers)
            .tls(tls.client());
        if let Some(account) = credentials::find(&common)? {
            builder = builder.credentials(account);
        }
        if let Some(timeout) = common.timeout {
            builder = builder.request_timeout(timeout).connect_timeout(timeout);
        }
        Ok(Self::new(builder.build().await?, Rc::new(common)))
    }

    /// Lets the client learn whether it was given a gateway, and which brokers are meant, before a command dials an address such as that
    /// of `-b`. A failure is left to the command, which may need no name server.
    pub(crate) async fn discover(&self) -> Option<ClusterInfo> {
        given_name_servers(&self.common)?;
        self.admin.cluster_info().await.ok()
    }

    async fn cluster_info(&self) -> Result<ClusterInfo, Error> {
        match self.prefetched_clusters.take() {
            Some(info) => Ok(info),
            None => self.admin.cluster_info().await,
        }
    }

    /// For a program that runs a command as a function.
    pub(crate) async fn without_options(
        name_servers: &str,
        tls: impl IntoIterator<Item = (String, String)>,
        account: Option<Credentials>,
    ) -> Result<Self, String> {
        let mut builder = builder_inside_server()
            .name_servers(name_servers)
            .tls(TlsKeys(tls.into_iter().collect()).client());
        if let Some(account) = account {
            builder = builder.credentials(account);
        }
        let client = builder.build().await.map_err(|error| error.to_string())?;
        Ok(Self::new(client, Rc::default()))
    }

    pub(crate) fn new(client: Client, common: Rc<CommonArgs>) -> Self {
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
            form: common.form(),
            dry_run: common.dry_run,
            planned_resizes: Rc::default(),
            reach: Rc::default(),
            prefetched_clusters: Rc::default(),
            common,
        }
    }

    /// The context for another operation, which collects its own unreached sets and planned requests.
    pub(crate) fn fresh(&self) -> Self {
        Self::new(self.client.clone(), self.common.clone())
    }

    /// The client for a request that takes long: it waits for `--timeout`, or else for `usual`.
    pub(crate) fn slow_admin(&self, usual: Duration) -> Admin {
        let timeout = self.common.timeout.unwrap_or(usual);
        self.admin.clone().timeout(timeout)
    }

    /// Whether a person reads the output. Scripts rely on what pipes, files and JSON get.
    pub(crate) fn is_on_terminal(&self) -> bool {
        self.form == Form::Text && std::io::stdout().is_terminal()
    }

    /// Prints a report now, for commands that continue. In JSON each report is one line.
    pub(crate) fn show(&self, report: &Report) -> Result<(), Failure> {
        crate::output::report::print(&report.to_string_in(self.form, true))
    }

    /// Calls `ask` for all items, up to `--parallel` at the same time. The results are in the order of `items`.
    pub(crate) async fn all<'i, I, T, F>(&self, items: &'i [I], ask: impl Fn(&'i I) -> F) -> Vec<T>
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

    /// Not generic: the compiler would otherwise make the code of a concurrent stream for each of more than a hundred callers.
    async fn run_jobs(&self, jobs: &mut dyn Iterator<Item = LocalBoxFuture<'_, ()>>) {
        stream::iter(jobs)
            .buffered(self.common.parallel.unwrap_or(PARALLEL))
            .collect()
            .await
    }

    /// Sends the same request to many servers at the same time. Servers that failed are listed at the end of the
    /// report (status 4). If all failed, returns the error.
    pub(crate) async fn each<'i, T, F>(
        &self,
        addrs: &'i [String],
        act: impl Fn(&'i str) -> F,
    ) -> Result<(Vec<(&'i str, T)>, Vec<String>), Failure>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let answers = self.all(addrs, |addr| act(addr)).await;
        let (mut done, mut missing, mut first) = (Vec::new(), Vec::new(), None);
        let mut silent = Vec::new();
        for (addr, answer) in addrs.iter().zip(answers) {
            match answer {
                Ok(answer) => done.push((addr.as_str(), answer)),
                Err(error) => {
                    let failure = Failure::from(error);
                    missing.push(self.reach.describe(addr, &failure));
                    if failure.is_unanswered() {
                        silent.push(addr);
                    }
                    first.get_or_insert(failure);
                }
            }
        }
        match first {
            Some(failure) if done.is_empty() => {
                for addr in silent {
                    self.reach.note_silent(addr);
                }
                Err(failure)
            }
            _ => Ok((done, missing)),
        }
    }

    /// Like [`Self::each`], but for brokers with their places, and no failure if none of them answers.
    pub(crate) async fn each_place<'p, T, F>(
        &self,
        places: &'p [Place],
        ask: impl Fn(&'p Place) -> F,
    ) -> (Vec<(&'p Place, T)>, Vec<String>)
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (mut done, mut missing) = (Vec::new(), Vec::new());
        for (place, answer) in places.iter().zip(self.all(places, ask).await) {
            match answer {
                Ok(answer) => done.push((place, answer)),
                Err(error) => missing.push(self.reach.describe(&place.addr, &error.into())),
            }
        }
        (done, missing)
    }

    pub(crate) async fn topology(&self) -> Result<Topology, Error> {
        // A later lookup must not return an older list than this one.
        self.prefetched_clusters.take();
        Topology::read(&self.admin).await
    }

    /// The addresses of all masters that are registered. A set without one is not noted as unreached.
    pub(crate) async fn master_addrs(&self) -> Result<Vec<String>, Failure> {
        let places = self.places(None).await?.into_iter();
        let masters = places.filter(|place| place.id == 0);
        Ok(masters.map(|place| place.addr).collect())
    }

    /// All brokers of one cluster or of all, sorted. Returns an error if the cluster is unknown.
    pub(crate) async fn places(&self, cluster: Option<&str>) -> Result<Vec<Place>, Failure> {
        let info = self.cluster_info().await?;
        places(&info, cluster)
    }

    /// As [`places`](Self::places). The command ends with status 4 if a set is absent.
    pub(crate) async fn members(&self, cluster: Option<&str>) -> Result<Vec<Place>, Failure> {
        self.reachable(cluster, Needs::AnyMember).await
    }

    /// The masters of one cluster or of all. The command ends with status 4 if a set has none.
    pub(crate) async fn masters(&self, cluster: Option<&str>) -> Result<Vec<Place>, Failure> {
        self.reachable(cluster, Needs::Master).await
    }

    pub(crate) async fn reachable(
        &self,
        cluster: Option<&str>,
        needs: Needs,
    ) -> Result<Vec<Place>, Failure> {
        let info = self.topology().await?.info;
        let mut places = places(&info, cluster)?;
        self.reach.note_sets(&info, cluster, needs);
        places.retain(|place| needs == Needs::AnyMember || place.id == 0);
        Ok(places)
    }

    /// Makes the command end with status 4 if a set of any cluster lacks that member. For commands that do not choose their brokers here.
    pub(crate) async fn expect_all_sets(&self, needs: Needs) -> Result<(), Failure> {
        self.reachable(None, needs).await.map(drop)
    }

    /// Makes the command end with status 4 if a set is absent from the clusters of this topic. Nobody can tell whether it has the topic.
    pub(crate) async fn expect_sets_of(&self, topic: &str) -> Result<(), Failure> {
        let routed = match self.admin.topic_route(topic).await {
            Err(Error::TopicNotFound { .. }) => Vec::new(),
            route => route?.data.broker_datas.clone(),
        };
        let topology = self.topology().await?;
        // The route goes with the last set that has the topic.
        if routed.is_empty() {
            self.reach.note_sets(&topology.info, None, Needs::AnyMember);
        }
        for set in &routed {
            self.reach
                .note_sets(&topology.info, set.cluster.as_deref(), Needs::AnyMember);
        }
        let sets = topology.catalogs.iter().flat_map(|catalog| &catalog.sets);
        let others = sets
            .filter(|(name, _)| routed.iter().all(|set| set.broker_name != **name))
            .filter_map(|(name, set)| Some((name, set.master()?)));
        let others = Vec::from_iter(others);
        self.all(&others, |(set, master)| {
            self.note_outsider(set, master, topic)
        })
        .await;
        Ok(())
    }

    /// Routes leave out a set that is outside its cluster's catalog, whatever messages it has.
    async fn note_outsider(&self, set: &str, master: &str, topic: &str) {
        let report = self.admin.catalog_standing(master).await;
        if !report.is_ok_and(|report| report.standing == CatalogMembership::Outside) {
            return;
        }
        let stats = self.admin.topic_stats_at(master, topic).await;
        if !stats.is_err_and(|error| error.code() == Some(response::TOPIC_NOT_EXIST)) {
            self.reach.note(set, &format!("it is outside the catalog, so clients do not see its part of topic {topic}. `mqadmin cluster join {set}` admits it"));
        }
    }

    /// The address of a broker. `broker` is an address, or the name of a master.
    pub(crate) async fn broker_addr(&self, broker: &str) -> Result<String, Failure> {
        if broker.contains(':') {
            return Ok(broker.to_owned());
        }
        let info = self.cluster_info().await?;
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

/// Brokers of one cluster or of all.
pub(crate) fn places(info: &ClusterInfo, cluster: Option<&str>) -> Result<Vec<Place>, Failure> {
    if let Some(cluster) = cluster
        && !info.cluster_addr_table.contains_key(cluster)
    {
        let known: Vec<&str> = info.cluster_addr_table.keys().map(String::as_str).collect();
        return Err(Failure::UnknownCluster {
            cluster: cluster.to_owned(),
            known: known.join(", "),
        });
    }
    let wanted = info
        .cluster_addr_table
        .iter()
        .filter(|(name, _)| cluster.is_none_or(|wanted| wanted == *name));
    let mut places = Vec::new();
    for (cluster, names) in wanted {
        for name in names {
            let addresses: Option<&BTreeMap<i64, String>> = info
                .broker_addr_table
                .get(name)
                .map(|data| &data.broker_addrs);
            places.extend(addresses.into_iter().flatten().map(|(id, addr)| Place {
                cluster: cluster.clone(),
                broker: name.clone(),
                id: *id,
                addr: addr.clone(),
            }));
        }
    }
    places.sort();
    places.dedup();
    Ok(places)
}

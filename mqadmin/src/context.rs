//! The context of a command: the values of its options, the cluster, and the form of the output.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::str::FromStr;

use clap::ArgMatches;
use futures_util::future::{FutureExt, LocalBoxFuture};
use futures_util::stream::{self, StreamExt};
use minimq_client::{Admin, Client, Error};
use minimq_protocol::body::ClusterInfo;

use crate::failure::Failure;
use crate::reach::{Needs, Reach};
use crate::report::{Form, Report};

/// How many servers are asked at the same time by default.
const PARALLEL: usize = 16;
/// Limit of `--parallel`.
const MAX_PARALLEL: usize = 1024;

/// The context of a command.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) admin: Admin,
    pub(crate) client: Client,
    pub(crate) form: Form,
    pub(crate) dry_run: bool,
    pub(crate) reach: Rc<Reach>,
    parallel: usize,
    matches: ArgMatches,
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
    pub(crate) fn new(
        client: Client,
        admin: Admin,
        form: Form,
        matches: ArgMatches,
    ) -> Result<Self, Failure> {
        let mut cx = Self {
            admin,
            client,
            form,
            dry_run: matches.get_flag("dry-run"),
            reach: Rc::default(),
            parallel: PARALLEL,
            matches,
        };
        if cx.optional("parallel").is_some() {
            cx.parallel = cx.number_in("parallel", 1..=MAX_PARALLEL)?;
        }
        Ok(cx)
    }

    /// The same options with another client.
    #[cfg(feature = "console")]
    pub(crate) fn with_client(&self, client: Client) -> Self {
        Self {
            admin: client.admin(),
            client,
            reach: Rc::default(),
            ..self.clone()
        }
    }

    /// The account that signs the requests, if there is one.
    #[cfg(feature = "console")]
    pub(crate) fn account(&self) -> Result<Option<minimq_client::Credentials>, Failure> {
        crate::credentials::find(&self.matches)
    }

    /// The `tls.` keys of the options.
    #[cfg(feature = "console")]
    pub(crate) fn tls(&self) -> Result<crate::tls::TlsKeys, Failure> {
        crate::tls::TlsKeys::of(&self.matches)
    }

    /// An option's value, trimmed; empty counts as not given.
    pub(crate) fn optional(&self, long: &str) -> Option<&str> {
        let value = self.matches.try_get_one::<String>(long).ok().flatten()?;
        Some(value.trim()).filter(|value| !value.is_empty())
    }

    /// The value as it was given, with blanks.
    pub(crate) fn verbatim(&self, long: &str) -> Option<&str> {
        let value = self.matches.try_get_one::<String>(long).ok().flatten()?;
        Some(value)
    }

    /// Whether the option is on the command line.
    pub(crate) fn was_given(&self, long: &str) -> bool {
        self.matches.value_source(long) == Some(clap::parser::ValueSource::CommandLine)
    }

    /// The value of a required option, or of one with a default.
    pub(crate) fn text(&self, long: &str) -> Result<&str, Failure> {
        self.optional(long)
            .ok_or_else(|| Failure::Usage(format!("--{long} must not be empty")))
    }

    /// Words that belong to no option, unchanged.
    pub(crate) fn words(&self) -> impl Iterator<Item = &str> {
        self.many("surplus")
    }

    /// The values of an option that may be given several times, unchanged.
    pub(crate) fn many(&self, long: &str) -> impl Iterator<Item = &str> {
        let values = self.matches.get_many::<String>(long);
        values.into_iter().flatten().map(String::as_str)
    }

    pub(crate) fn flag(&self, long: &str) -> bool {
        self.matches.get_flag(long)
    }

    pub(crate) fn number<T: FromStr>(&self, long: &str) -> Result<T, Failure> {
        let text = self.text(long)?;
        text.parse().map_err(|_| {
            Failure::Usage(format!("--{long} is \"{text}\", it must be a whole number"))
        })
    }

    pub(crate) fn optional_number<T: FromStr>(&self, long: &str) -> Result<Option<T>, Failure> {
        self.optional(long).map(|_| self.number(long)).transpose()
    }

    pub(crate) fn number_in<T: FromStr + PartialOrd + std::fmt::Display>(
        &self,
        long: &str,
        range: std::ops::RangeInclusive<T>,
    ) -> Result<T, Failure> {
        let number = self.number(long)?;
        if range.contains(&number) {
            return Ok(number);
        }
        Err(Failure::Usage(format!(
            "--{long} is {number}, it must be from {} to {}",
            range.start(),
            range.end()
        )))
    }

    pub(crate) fn boolean(&self, long: &str) -> Result<bool, Failure> {
        let text = self.text(long)?;
        match text.to_ascii_lowercase().as_str() {
            "true" => Ok(true),
            "false" => Ok(false),
            _ => Err(Failure::Usage(format!(
                "--{long} is \"{text}\", it must be true or false"
            ))),
        }
    }

    /// A time option in milliseconds since 1970.
    pub(crate) fn time(&self, long: &str) -> Result<Option<i64>, Failure> {
        self.optional(long)
            .map(|text| crate::when::moment(text).map_err(Failure::Usage))
            .transpose()
    }

    /// The value of `--times`, for commands that repeat.
    pub(crate) fn rounds(&self) -> Result<Option<u64>, Failure> {
        self.optional("times")
            .map(|_| self.number_in("times", 1..=u64::from(u32::MAX)))
            .transpose()
    }

    /// Two time options, of which the first must not be the later one.
    pub(crate) fn period(
        &self,
        begin: &str,
        end: &str,
    ) -> Result<(Option<i64>, Option<i64>), Failure> {
        match (self.time(begin)?, self.time(end)?) {
            // The stock tool takes -1 for "no end".
            (Some(from), Some(to)) if (0..from).contains(&to) => Err(Failure::Usage(format!(
                "--{begin} is after --{end}, so no message can match"
            ))),
            period => Ok(period),
        }
    }

    /// Prints a report now, for commands that continue. In JSON each report is one line.
    pub(crate) fn show(&self, report: &Report) -> Result<(), Failure> {
        crate::report::print(&report.to_string_in(self.form, true))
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
        stream::iter(jobs).buffered(self.parallel).collect().await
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

    /// All brokers of one cluster or of all, sorted. Returns an error if the cluster is unknown.
    pub(crate) async fn places(&self, cluster: Option<&str>) -> Result<Vec<Place>, Failure> {
        let info = self.admin.cluster_info().await?;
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

    async fn reachable(&self, cluster: Option<&str>, needs: Needs) -> Result<Vec<Place>, Failure> {
        let info = self.admin.cluster_info_with_absent_sets().await?;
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
        let route = match self.admin.topic_route(topic).await {
            // The route goes with the last set that has the topic.
            Err(Error::TopicNotFound { .. }) => {
                return self.expect_all_sets(Needs::AnyMember).await;
            }
            route => route?,
        };
        let info = self.admin.cluster_info_with_absent_sets().await?;
        for set in &route.data.broker_datas {
            self.reach
                .note_sets(&info, set.cluster.as_deref(), Needs::AnyMember);
        }
        Ok(())
    }

    /// The masters that `-b` (a name or an address) or `-c` (a cluster) selects.
    pub(crate) async fn brokers(&self) -> Result<Vec<String>, Failure> {
        self.chosen(Needs::Master).await
    }

    /// As [`brokers`](Self::brokers), with the slaves.
    pub(crate) async fn brokers_and_slaves(&self) -> Result<Vec<String>, Failure> {
        self.chosen(Needs::AnyMember).await
    }

    async fn chosen(&self, needs: Needs) -> Result<Vec<String>, Failure> {
        let cluster = self
            .optional("clusterName")
            .or_else(|| self.optional("cluster"));
        match (self.optional("brokerAddr"), cluster) {
            (Some(broker), _) => Ok(vec![self.broker_addr(broker).await?]),
            (None, Some(cluster)) => {
                let places = self.reachable(Some(cluster), needs).await?;
                if places.is_empty() {
                    return Err(Failure::Unreached(format!("cluster {cluster} has no master")));
                }
                Ok(places.into_iter().map(|place| place.addr).collect())
            }
            (None, None) => Err(Failure::Usage(
                "give a broker with -b host:port, or a cluster with -c NAME (a broker's name will do too; mqadmin clusterList shows them)".to_owned(),
            )),
        }
    }

    /// The address of a broker. `broker` is an address, or the name of a master.
    pub(crate) async fn broker_addr(&self, broker: &str) -> Result<String, Failure> {
        if broker.contains(':') {
            return Ok(broker.to_owned());
        }
        let info = self.admin.cluster_info().await?;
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

/// Brokers of one cluster or of all.
pub(crate) fn places(info: &ClusterInfo, cluster: Option<&str>) -> Result<Vec<Place>, Failure> {
    if let Some(cluster) = cluster
        && !info.cluster_addr_table.contains_key(cluster)
    {
        let known: Vec<&str> = info.cluster_addr_table.keys().map(String::as_str).collect();
        return Err(Failure::NotFound(format!(
            "[error] Make sure the specified clusterName exists or the name server connected to is correct: no cluster {cluster}; known: {}",
            known.join(", ")
        )));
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

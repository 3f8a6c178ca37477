//! Admin requests for deployed filters (request codes 31030 to 31035).
//!
//! Each master stores the filters for itself and its slaves. A change goes to all masters, because even a master
//! without the topic may later get the topic, or a retry of one of its messages.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::body::{
    AttachedFilter, DeployedFilters, FilterAttachment, FilterVersion, MASTER_ID,
};
use minimq_protocol::code::request;
use minimq_protocol::filter::verdicts::STILL_COMPILING;
use minimq_protocol::header::{DetachFilterRequest, FilterVersionRequest};
use tokio::time::Instant;

use super::Admin;
use crate::error::effects::SideEffects;
use crate::error::{Error, Result};

/// How long a change waits while filter servers are compiling its module.
const COMPILE_TIMEOUT: Duration = Duration::from_secs(600);
const COMPILE_POLL_INTERVAL: Duration = Duration::from_millis(200);

const NEWEST_VERSION: i32 = 0;
const ALL_VERSIONS: i32 = 0;
const NO_VERSION: i32 = 0;

/// The deployed filters of one master.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct BrokerFilters {
    /// The broker's name.
    pub broker_name: String,
    /// The broker's address.
    pub addr: String,
    /// The master's filter versions, and the groups and topics to which they are attached.
    pub filters: DeployedFilters,
}

impl BrokerFilters {
    /// This version, if the broker has it.
    pub fn version(&self, name: &str, version: i32) -> Option<&FilterVersion> {
        let mut versions = self.filters.versions.iter();
        versions.find(|entry| entry.name == name && entry.version == version)
    }

    /// The filter that is attached for this group and topic.
    pub fn attached(&self, group: &str, topic: &str) -> Option<&AttachedFilter> {
        let mut attached = self.filters.attached.iter();
        attached.find(|entry| entry.attachment.group == group && entry.attachment.topic == topic)
    }
}

/// The deployed filters of all masters.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClusterFilters {
    /// The masters that answered, sorted by broker name.
    pub brokers: Vec<BrokerFilters>,
    /// The name and error of each broker that could not be queried.
    pub missed: Vec<(String, Error)>,
}

impl ClusterFilters {
    /// Finds a version of a filter (0 means the newest), and a broker that has it.
    pub fn find(&self, name: &str, version: i32) -> Result<(&FilterVersion, &BrokerFilters)> {
        let versions = self.brokers.iter().flat_map(|broker| {
            broker
                .filters
                .versions
                .iter()
                .map(move |entry| (entry, broker))
        });
        let found = versions.filter(|(entry, _)| {
            entry.name == name && [NEWEST_VERSION, entry.version].contains(&version)
        });
        let newest = found.max_by_key(|(entry, _)| (entry.version, entry.deployed_timestamp));
        newest.ok_or_else(|| Error::FilterNotFound {
            filter: match version {
                NEWEST_VERSION => name.to_owned(),
                _ => format!("{name}@{version}"),
            },
        })
    }

    /// As [`find`](Self::find), but fails if brokers have different modules under that version. This happens if two
    /// modules were deployed, each while a different broker was down.
    fn find_unambiguous(
        &self,
        name: &str,
        version: i32,
    ) -> Result<(&FilterVersion, &BrokerFilters)> {
        let (found, source) = self.find(name, version)?;
        let differs = |broker: &&BrokerFilters| {
            broker
                .version(name, found.version)
                .is_some_and(|other| other.hash != found.hash)
        };
        match self.brokers.iter().find(differs) {
            None => Ok((found, source)),
            Some(other) => Err(Error::invalid(
                "filter",
                format!(
                    "{name}@{} is not the same module at {} and {}: deploy the right one again, as a new version",
                    found.version, source.broker_name, other.broker_name
                ),
            )),
        }
    }

    /// `outcomes` has one result for each of `self.brokers`. Fails if no broker has applied the change.
    fn summarize_change(&self, version: i32, outcomes: Vec<Result<()>>) -> Result<FilterChange> {
        let effects = SideEffects::from_results(&outcomes);
        let (mut done, mut missed) = (Vec::new(), Vec::new());
        for (broker, outcome) in self.brokers.iter().zip(outcomes) {
            match outcome {
                Ok(()) => done.push(broker.broker_name.clone()),
                Err(error) => missed.push((broker.broker_name.clone(), error)),
            }
        }
        if done.is_empty() && !missed.is_empty() {
            let (_, first_error) = missed.remove(0);
            return Err(effects.wrap_error(first_error));
        }
        missed.extend_from_slice(&self.missed);
        Ok(FilterChange {
            version,
            done,
            missed,
        })
    }
}

/// Which brokers have applied a change of deployed filters. A broker that no name server knows is in neither list.
#[derive(Debug, Clone)]
#[non_exhaustive]
#[must_use = "some brokers may have been missed"]
pub struct FilterChange {
    /// The version that was deployed, attached, detached or deleted. It is 0 if all versions were deleted, or if the
    /// filter is an expression, which has no versions.
    pub version: i32,
    /// The names of the brokers that have applied the change.
    pub done: Vec<String>,
    /// The name and error of each other broker. Repeat the change when these brokers are back.
    pub missed: Vec<(String, Error)>,
}

fn version_request(code: i32, name: &str, version: i32) -> Command {
    Command::request_with(code, &FilterVersionRequest { name, version })
}

pub(super) fn attachment_request(group: &str, topic: &str) -> Command {
    Command::request(request::GET_DEPLOYED_FILTERS)
        .with_ext("consumerGroup", group)
        .with_ext("topic", topic)
}

/// Repeats a call, for up to ten minutes, while the broker answers that its filter servers are compiling the module.
pub async fn retry_while_compiling<F: Future<Output = Result<Command>>>(
    call: impl Fn() -> F,
) -> Result<Command> {
    let deadline = Instant::now() + COMPILE_TIMEOUT;
    loop {
        let answer = call().await;
        let code = answer
            .as_ref()
            .map_or_else(Error::code, |answer| Some(answer.code));
        if code != Some(STILL_COMPILING) || Instant::now() >= deadline {
            return answer;
        }
        tokio::time::sleep(COMPILE_POLL_INTERVAL).await;
    }
}

impl Admin {
    /// Lists the filter versions and attachments of all masters, omitting the filters' recent failures and log lines.
    /// Fails if no master answers.
    pub async fn deployed_filters(&self) -> Result<ClusterFilters> {
        let sets = self.cluster_info().await?.broker_addr_table;
        let requests = sets.values().map(|set| async {
            let broker_name = set.broker_name.clone();
            let Some(addr) = set.broker_addrs.get(&MASTER_ID).cloned() else {
                return Err(Error::NoMaster { broker_name });
            };
            let request = Command::request(request::GET_DEPLOYED_FILTERS);
            let filters = self
                .fetch(&addr, request, DeployedFilters::from_json)
                .await?;
            Ok(BrokerFilters {
                broker_name,
                addr,
                filters,
            })
        });
        let (mut brokers, mut missed) = (Vec::new(), Vec::new());
        for (name, answer) in sets.keys().zip(join_all(requests).await) {
            match answer {
                Ok(broker) => brokers.push(broker),
                Err(error) => missed.push((name.clone(), error)),
            }
        }
        if brokers.is_empty() {
            return Err(missed
                .pop()
                .map_or_else(Error::no_broker, |(_, error)| error));
        }
        Ok(ClusterFilters { brokers, missed })
    }

    /// The filter attached for a group and topic at one broker, with its last failures and log lines. These may quote
    /// messages, so the account must be allowed to consume the topic as the group.
    pub async fn attached_filter(
        &self,
        addr: &str,
        group: &str,
        topic: &str,
    ) -> Result<Option<AttachedFilter>> {
        let request = attachment_request(group, topic);
        let listing = self
            .fetch(addr, request, DeployedFilters::from_json)
            .await?;
        let mut attached = listing.attached.into_iter();
        Ok(attached
            .find(|entry| entry.attachment.group == group && entry.attachment.topic == topic))
    }

    /// Downloads the module of a filter version (0 means the newest).
    pub async fn filter_module(&self, name: &str, version: i32) -> Result<(FilterVersion, Bytes)> {
        let cluster_filters = self.list_filters_checking_access(name, version).await?;
        let (found, broker) = cluster_filters.find_unambiguous(name, version)?;
        Ok((found.clone(), self.download_module(broker, found).await?))
    }

    /// Lists the deployed filters, and fails if the account may not read the filter `name`. Brokers omit other
    /// accounts' filters from the list, so only a request by name distinguishes a forbidden filter from a missing one.
    async fn list_filters_checking_access(
        &self,
        name: &str,
        version: i32,
    ) -> Result<ClusterFilters> {
        let cluster_filters = self.deployed_filters().await?;
        if cluster_filters.find(name, version).is_err()
            && let Some(broker) = cluster_filters.brokers.first()
        {
            let request = version_request(request::GET_FILTER_MODULE, name, version);
            if let Err(error) = self.call(&broker.addr, request).await
                && error.is_access_failure()
            {
                return Err(error);
            }
        }
        Ok(cluster_filters)
    }

    async fn download_module(
        &self,
        broker: &BrokerFilters,
        version: &FilterVersion,
    ) -> Result<Bytes> {
        let request = version_request(request::GET_FILTER_MODULE, &version.name, version.version);
        Ok(self.call_long(&broker.addr, request).await?.body)
    }

    /// Stores a module as the next version of a filter. If a broker has a filter server, this waits up to ten minutes
    /// for that server to compile the module. A broker whose filter storage is full deletes old versions that are not
    /// in use.
    pub async fn deploy_filter(
        &self,
        name: &str,
        module: impl Into<Bytes>,
    ) -> Result<FilterChange> {
        let cluster_filters = self.deployed_filters().await?;
        let version = cluster_filters
            .find(name, NEWEST_VERSION)
            .map_or(1, |(newest, _)| newest.version.saturating_add(1));
        let request =
            version_request(request::DEPLOY_FILTER, name, version).with_body(module.into());
        self.send_to_all_masters(&cluster_filters, version, |_| vec![request.clone()])
            .await
    }

    /// Attaches a deployed module or an expression, so that the group gets only those messages of the topic that this
    /// filter keeps. Replaces an earlier attachment with all its settings. If a broker lacks the module's version, this
    /// call copies it from another broker.
    pub async fn attach_filter(&self, attachment: &FilterAttachment) -> Result<FilterChange> {
        if attachment.expression().is_some() {
            return self.attach_expression(attachment).await;
        }
        let cluster_filters = self
            .list_filters_checking_access(&attachment.name, attachment.version)
            .await?;
        let (found, source) =
            cluster_filters.find_unambiguous(&attachment.name, attachment.version)?;
        // Resolve "newest" here, so that all brokers attach the same module.
        let mut attachment = attachment.clone();
        attachment.version = found.version;
        if attachment.hash.is_empty() {
            attachment.hash.clone_from(&found.hash);
        }
        let attach = Command::request(request::ATTACH_FILTER).with_body(attachment.to_wire());
        let lacks_version =
            |broker: &BrokerFilters| broker.version(&found.name, found.version).is_none();
        let mut deploy = version_request(request::DEPLOY_FILTER, &found.name, found.version);
        if cluster_filters.brokers.iter().any(lacks_version) {
            deploy = deploy.with_body(self.download_module(source, found).await?);
        }
        let requests = |broker: &BrokerFilters| match lacks_version(broker) {
            true => vec![deploy.clone(), attach.clone()],
            false => vec![attach.clone()],
        };
        self.send_to_all_masters(&cluster_filters, found.version, requests)
            .await
    }

    async fn attach_expression(&self, attachment: &FilterAttachment) -> Result<FilterChange> {
        let cluster_filters = self.deployed_filters().await?;
        let attach = Command::request(request::ATTACH_FILTER).with_body(attachment.to_wire());
        let calls = cluster_filters
            .brokers
            .iter()
            .map(|broker| async { self.call_long(&broker.addr, attach.clone()).await.map(drop) });
        cluster_filters.summarize_change(NO_VERSION, join_all(calls).await)
    }

    /// Detaches the filter, so that the group gets all messages of the topic again.
    pub async fn detach_filter(&self, group: &str, topic: &str) -> Result<FilterChange> {
        let cluster_filters = self.deployed_filters().await?;
        let found = cluster_filters
            .brokers
            .iter()
            .find_map(|broker| broker.attached(group, topic));
        let request = Command::request_with(
            request::DETACH_FILTER,
            &DetachFilterRequest { group, topic },
        );
        // Send the request even if no attachment is listed: brokers hide other accounts' attachments, so only the
        // answer distinguishes a missing permission from a missing attachment.
        let version = found.map_or(NO_VERSION, |found| found.attachment.version);
        let change = self
            .send_to_all_masters(&cluster_filters, version, |_| vec![request.clone()])
            .await?;
        if found.is_none() {
            let filter = format!("of group {group} for topic {topic}");
            return Err(Error::FilterNotFound { filter });
        }
        Ok(change)
    }

    /// Deletes one version of a filter, or all its versions if `version` is 0. Deletes nothing if a version to be
    /// deleted is attached at any broker.
    pub async fn delete_filter(&self, name: &str, version: i32) -> Result<FilterChange> {
        let cluster_filters = self.list_filters_checking_access(name, version).await?;
        // Fail if the filter does not exist.
        cluster_filters.find(name, version)?;
        let is_selected = |filter_name: &str, filter_version: i32| {
            filter_name == name && [ALL_VERSIONS, filter_version].contains(&version)
        };
        for broker in &cluster_filters.brokers {
            let mut attachments = broker
                .filters
                .attached
                .iter()
                .map(|entry| &entry.attachment);
            if let Some(entry) = attachments.find(|entry| is_selected(&entry.name, entry.version)) {
                return Err(Error::FilterInUse {
                    filter: entry.filter(),
                    group: entry.group.clone(),
                    topic: entry.topic.clone(),
                });
            }
        }
        let requests = |broker: &BrokerFilters| {
            let selected = broker
                .filters
                .versions
                .iter()
                .filter(|entry| is_selected(&entry.name, entry.version));
            selected
                .map(|entry| version_request(request::DELETE_FILTER, name, entry.version))
                .collect()
        };
        self.send_to_all_masters(&cluster_filters, version, requests)
            .await
    }

    /// Sends each broker its requests one after another. Different brokers are called concurrently.
    async fn send_to_all_masters(
        &self,
        cluster_filters: &ClusterFilters,
        version: i32,
        requests: impl Fn(&BrokerFilters) -> Vec<Command>,
    ) -> Result<FilterChange> {
        let mut changes = Vec::new();
        for broker in &cluster_filters.brokers {
            let requests = requests(broker);
            changes.push(async {
                let mut effects = SideEffects::None;
                for request in requests {
                    let change =
                        retry_while_compiling(|| self.call_long(&broker.addr, request.clone()));
                    effects.track(change.await)?;
                }
                Ok(())
            });
        }
        cluster_filters.summarize_change(version, join_all(changes).await)
    }
}

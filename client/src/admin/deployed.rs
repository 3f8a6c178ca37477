//! Filters that are deployed by name (31030 to 31035). Each master keeps them for itself and its slaves, so a change goes to all
//! masters: also to those without the topic, which may get it or a retry later.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::body::{AttachedFilter, DeployedFilters, FilterAttachment, FilterVersion};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{DetachFilterRequest, FilterVersionRequest};
use minimq_protocol::internal::verdicts::STILL_COMPILING;
use tokio::time::Instant;

use super::Admin;
use crate::effects::Effects;
use crate::error::{Error, Result};

/// How long a change waits for filter servers that say that they are compiling.
const COMPILE_TIMEOUT: Duration = Duration::from_secs(600);
const COMPILE_POLL: Duration = Duration::from_millis(200);

/// The deployed filters of one master.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct BrokerFilters {
    /// The broker's name.
    pub broker_name: String,
    /// Its address.
    pub addr: String,
    /// Versions and attachments.
    pub filters: DeployedFilters,
}

impl BrokerFilters {
    /// This version, if the broker has it.
    pub fn version(&self, name: &str, version: i32) -> Option<&FilterVersion> {
        let mut versions = self.filters.versions.iter();
        versions.find(|one| one.name == name && one.version == version)
    }

    /// The attachment of this group for this topic.
    pub fn attached(&self, group: &str, topic: &str) -> Option<&AttachedFilter> {
        let mut attached = self.filters.attached.iter();
        attached.find(|one| one.attachment.group == group && one.attachment.topic == topic)
    }
}

/// The deployed filters of all masters.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClusterFilters {
    /// By name.
    pub brokers: Vec<BrokerFilters>,
    /// The brokers that did not tell, by name.
    pub missed: Vec<(String, Error)>,
}

impl ClusterFilters {
    /// A version, or for 0 the newest one, and a broker that has it.
    pub fn find(&self, name: &str, version: i32) -> Result<(&FilterVersion, &BrokerFilters)> {
        let all = self
            .brokers
            .iter()
            .flat_map(|broker| broker.filters.versions.iter().map(move |one| (one, broker)));
        let found = all.filter(|(one, _)| one.name == name && [0, one.version].contains(&version));
        let newest = found.max_by_key(|(one, _)| (one.version, one.deployed_timestamp));
        newest.ok_or_else(|| Error::FilterNotFound {
            filter: match version {
                0 => name.to_owned(),
                _ => format!("{name}@{version}"),
            },
        })
    }

    /// As [`find`](Self::find), but refuses a number that stands for two modules. Each was deployed while the other's broker was away.
    fn find_one(&self, name: &str, version: i32) -> Result<(&FilterVersion, &BrokerFilters)> {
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

    /// What came of a change, from the outcome at each broker. An error if none has taken it.
    fn changed(&self, version: i32, outcomes: Vec<Result<()>>) -> Result<FilterChange> {
        let effects = Effects::of(&outcomes);
        let (mut done, mut missed) = (Vec::new(), Vec::new());
        for (broker, outcome) in self.brokers.iter().zip(outcomes) {
            match outcome {
                Ok(()) => done.push(broker.broker_name.clone()),
                Err(error) => missed.push((broker.broker_name.clone(), error)),
            }
        }
        if done.is_empty() && !missed.is_empty() {
            return Err(effects.error(missed.remove(0).1));
        }
        missed.extend_from_slice(&self.missed);
        Ok(FilterChange {
            version,
            done,
            missed,
        })
    }
}

/// Where a change of deployed filters was made. A broker that no name server knows is in neither list.
#[derive(Debug, Clone)]
#[non_exhaustive]
#[must_use = "some brokers may have been missed"]
pub struct FilterChange {
    /// The version that was deployed, attached, detached or deleted; 0 if all were deleted, and for an expression.
    pub version: i32,
    /// The names of the brokers that have made it.
    pub done: Vec<String>,
    /// The others. Make the change again when they are back.
    pub missed: Vec<(String, Error)>,
}

fn about(code: i32, name: &str, version: i32) -> Command {
    Command::request_with(code, &FilterVersionRequest { name, version })
}

pub(super) fn about_attachment(group: &str, topic: &str) -> Command {
    Command::request(request::GET_DEPLOYED_FILTERS)
        .with_ext("consumerGroup", group)
        .with_ext("topic", topic)
}

/// Repeats a call while the broker answers that its filter servers are compiling the module.
pub async fn until_compiled<F: Future<Output = Result<Command>>>(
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
        tokio::time::sleep(COMPILE_POLL).await;
    }
}

impl Admin {
    /// The versions and attachments of all masters, without failures and log lines. An error if none answers.
    pub async fn deployed_filters(&self) -> Result<ClusterFilters> {
        let sets = self.cluster_info().await?.broker_addr_table;
        let asked = sets.values().map(|set| async {
            let broker_name = set.broker_name.clone();
            let Some(addr) = set.broker_addrs.get(&0).cloned() else {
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
        for (name, answer) in sets.keys().zip(join_all(asked).await) {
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

    /// An attachment at one broker, with its last failures and log lines. These may quote messages, so the account must be allowed
    /// to consume the topic as the group.
    pub async fn attached_filter(
        &self,
        addr: &str,
        group: &str,
        topic: &str,
    ) -> Result<Option<AttachedFilter>> {
        let request = about_attachment(group, topic);
        let all = self
            .fetch(addr, request, DeployedFilters::from_json)
            .await?;
        let mut attached = all.attached.into_iter();
        Ok(attached.find(|one| one.attachment.group == group && one.attachment.topic == topic))
    }

    /// The module of a version, or for 0 of the newest one.
    pub async fn filter_module(&self, name: &str, version: i32) -> Result<(FilterVersion, Bytes)> {
        let all = self.filters_to_search(name, version).await?;
        let (found, broker) = all.find_one(name, version)?;
        Ok((found.clone(), self.module_at(broker, found).await?))
    }

    /// The deployed filters, for a caller that needs this one. Brokers leave out the filters of other accounts. If that may be why
    /// it is not listed, this returns a broker's refusal to send it.
    async fn filters_to_search(&self, name: &str, version: i32) -> Result<ClusterFilters> {
        let all = self.deployed_filters().await?;
        if all.find(name, version).is_err()
            && let Some(broker) = all.brokers.first()
        {
            let request = about(request::GET_FILTER_MODULE, name, version);
            if let Err(error) = self.call(&broker.addr, request).await
                && error.to_string().contains("AclException")
            {
                return Err(error);
            }
        }
        Ok(all)
    }

    async fn module_at(&self, broker: &BrokerFilters, version: &FilterVersion) -> Result<Bytes> {
        let request = about(request::GET_FILTER_MODULE, &version.name, version.version);
        Ok(self.call_long(&broker.addr, request).await?.body)
    }

    /// Stores a module as the next version of a filter. A broker that has a filter server lets it compile the module, for
    /// which this waits up to ten minutes. A broker without room deletes old versions that are not in use.
    pub async fn deploy_filter(
        &self,
        name: &str,
        module: impl Into<Bytes>,
    ) -> Result<FilterChange> {
        let all = self.deployed_filters().await?;
        let version = all
            .find(name, 0)
            .map_or(1, |(newest, _)| newest.version.saturating_add(1));
        let request = about(request::DEPLOY_FILTER, name, version).with_body(module.into());
        self.change_all(&all, version, |_| vec![request.clone()])
            .await
    }

    /// From now on the group gets only those messages of the topic that the filter keeps. Replaces an earlier attachment, with its
    /// parameters and its policy. A broker that lacks the version gets it from another one.
    pub async fn attach_filter(&self, attachment: &FilterAttachment) -> Result<FilterChange> {
        if attachment.expression().is_some() {
            return self.attach_expression(attachment).await;
        }
        let all = self
            .filters_to_search(&attachment.name, attachment.version)
            .await?;
        let (found, source) = all.find_one(&attachment.name, attachment.version)?;
        let mut attachment = attachment.clone();
        attachment.version = found.version;
        if attachment.hash.is_empty() {
            attachment.hash.clone_from(&found.hash);
        }
        let attach = Command::request(request::ATTACH_FILTER).with_body(attachment.to_wire());
        let lacks = |broker: &BrokerFilters| broker.version(&found.name, found.version).is_none();
        let mut deploy = about(request::DEPLOY_FILTER, &found.name, found.version);
        if all.brokers.iter().any(lacks) {
            deploy = deploy.with_body(self.module_at(source, found).await?);
        }
        let requests = |broker: &BrokerFilters| match lacks(broker) {
            true => vec![deploy.clone(), attach.clone()],
            false => vec![attach.clone()],
        };
        self.change_all(&all, found.version, requests).await
    }

    async fn attach_expression(&self, attachment: &FilterAttachment) -> Result<FilterChange> {
        let all = self.deployed_filters().await?;
        let attach = Command::request(request::ATTACH_FILTER).with_body(attachment.to_wire());
        let calls = all.brokers.iter().map(|broker| async {
            let mut outcome = self.call_long(&broker.addr, attach.clone()).await;
            // Only an older broker looks for a module.
            if let Err(Error::Refused {
                code: response::QUERY_NOT_FOUND,
                remark,
                ..
            }) = &mut outcome
            {
                "an expression needs a broker of release 0.1.5 or later".clone_into(remark);
            }
            outcome.map(drop)
        });
        all.changed(0, join_all(calls).await)
    }

    /// From now on the group gets all messages of the topic again.
    pub async fn detach_filter(&self, group: &str, topic: &str) -> Result<FilterChange> {
        let all = self.deployed_filters().await?;
        let found = all
            .brokers
            .iter()
            .find_map(|broker| broker.attached(group, topic));
        let request = Command::request_with(
            request::DETACH_FILTER,
            &DetachFilterRequest { group, topic },
        );
        // Brokers hide the attachments of others, so only their answer tells a missing right from a missing attachment.
        let version = found.map_or(0, |found| found.attachment.version);
        let change = self
            .change_all(&all, version, |_| vec![request.clone()])
            .await?;
        if found.is_none() {
            let filter = format!("of group {group} for topic {topic}");
            return Err(Error::FilterNotFound { filter });
        }
        Ok(change)
    }

    /// Deletes a version, or for 0 all versions. Deletes nothing if one of them is attached at any broker.
    pub async fn delete_filter(&self, name: &str, version: i32) -> Result<FilterChange> {
        let all = self.filters_to_search(name, version).await?;
        all.find(name, version)?;
        let is_meant = |other: &str, number: i32| other == name && [0, number].contains(&version);
        for broker in &all.brokers {
            let mut attachments = broker.filters.attached.iter().map(|one| &one.attachment);
            if let Some(one) = attachments.find(|one| is_meant(&one.name, one.version)) {
                return Err(Error::FilterInUse {
                    filter: one.filter(),
                    group: one.group.clone(),
                    topic: one.topic.clone(),
                });
            }
        }
        let requests = |broker: &BrokerFilters| {
            let meant = broker
                .filters
                .versions
                .iter()
                .filter(|one| is_meant(&one.name, one.version));
            meant
                .map(|one| about(request::DELETE_FILTER, name, one.version))
                .collect()
        };
        self.change_all(&all, version, requests).await
    }

    /// Sends each broker its requests in order, and all brokers at the same time.
    async fn change_all(
        &self,
        all: &ClusterFilters,
        version: i32,
        requests: impl Fn(&BrokerFilters) -> Vec<Command>,
    ) -> Result<FilterChange> {
        let mut changes = Vec::new();
        for broker in &all.brokers {
            let requests = requests(broker);
            changes.push(async {
                let mut effects = Effects::None;
                for request in requests {
                    let change = until_compiled(|| self.call_long(&broker.addr, request.clone()));
                    effects.check(change.await)?;
                }
                Ok(())
            });
        }
        all.changed(version, join_all(changes).await)
    }
}

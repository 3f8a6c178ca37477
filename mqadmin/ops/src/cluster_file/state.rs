//! Reads the current topics, groups, filters, users and quotas from the master of each set.

use std::collections::BTreeMap;

use minimq_client::Error;
use minimq_protocol::body::{
    AclInfo, Attributes, DeployedFilters, FilterAttachment, SubscriptionGroupConfig, TopicConfig,
    UserInfo,
};

use super::format::ClusterFile;
use crate::connection::context::{BrokerAddress, Context};
use crate::connection::target::Target;
use crate::connection::topology::CatalogView;
use crate::failure::Failure;
use crate::queries::answers::is_unsupported_request;
use crate::queries::brokers::config;
use crate::queries::by_name::list_including;
use crate::queries::placements::read_from_catalog;
use crate::queries::settings::account_quotas;

pub(super) struct ClusterState {
    pub(super) sets: Vec<SetState>,
    pub(super) catalog: Option<CatalogView>,
}

#[derive(Clone)]
pub(super) struct SetState {
    /// The address is empty if the set is down.
    pub(super) master: BrokerAddress,
    pub(super) topics: BTreeMap<String, TopicConfig>,
    pub(super) groups: BTreeMap<String, SubscriptionGroupConfig>,
    pub(super) filters: DeployedFilters,
    pub(super) access: AccessState,
    /// The upper limit for a topic's retention time (`reserve.time`). `None` if the broker has an archive, or its
    /// settings cannot be read.
    pub(super) max_retention_hours: Option<i64>,
}

#[derive(Clone, Default)]
pub(super) struct AccessState {
    pub(super) authentication_enabled: bool,
    pub(super) has_acl_file: bool,
    /// Passwords are included only if the cluster file names users and our account may see them.
    pub(super) users: BTreeMap<String, UserInfo>,
    /// Policies by subject, such as `User:alice`.
    pub(super) acls: BTreeMap<String, AclInfo>,
    pub(super) quotas: BTreeMap<String, Attributes>,
}

impl ClusterState {
    pub(super) fn is_active(&self, set: &SetState) -> bool {
        self.catalog
            .as_ref()
            .is_none_or(|catalog| catalog.is_active(&set.master.broker_name))
    }

    /// Whether the topic is moving away from this set, after `broker drain` or `topic resize`: it has no write queues
    /// here, but has some at another set.
    pub(super) fn is_topic_leaving(&self, set: &SetState, topic: &str) -> bool {
        let write_queues =
            |set: &SetState| set.topics.get(topic).map(|topic| topic.write_queue_nums);
        self.catalog.is_some()
            && write_queues(set) == Some(0)
            && self.sets.iter().any(|other| write_queues(other) > Some(0))
    }

    /// Removes each topic from the sets that it is leaving. Its queues there only remain until their messages are
    /// consumed, so an export must not describe them.
    pub(super) fn forget_leaving_topics(&mut self) {
        for index in 0..self.sets.len() {
            let mut topics = self.sets[index].topics.clone();
            topics.retain(|name, _| !self.is_topic_leaving(&self.sets[index], name));
            self.sets[index].topics = topics;
        }
    }

    /// Adds the sets that are down. Their topics come from the catalog, and everything else is copied from a running
    /// set.
    async fn add_stopped_sets(&mut self, cx: &Context, file: &ClusterFile) -> Result<(), Error> {
        let Some(catalog) = &self.catalog else {
            return Ok(());
        };
        let stopped = Vec::from_iter(
            catalog
                .sets
                .iter()
                .filter(|(_, set)| set.master().is_none() && !set.is_retired()),
        );
        let Some(running_set) = self.sets.first().filter(|_| !stopped.is_empty()).cloned() else {
            return Ok(());
        };
        // A group's `filters` are keyed by topic.
        let topic_names = Vec::from_iter(
            file.topics
                .keys()
                .chain(file.groups.values().flat_map(|group| group.filters.keys())),
        );
        let catalog_topics: Vec<_> = cx
            .map_concurrently(&topic_names, |name| read_from_catalog(cx, catalog, name))
            .await
            .into_iter()
            .collect::<Result<_, _>>()?;
        for (set, _) in stopped {
            let topics = catalog_topics
                .iter()
                .flatten()
                .filter_map(|topic_by_set| topic_by_set.get(set));
            self.sets.push(SetState {
                master: BrokerAddress {
                    broker_name: set.clone(),
                    addr: String::new(),
                    ..running_set.master.clone()
                },
                topics: topics
                    .map(|topic| (topic.topic_name.clone(), topic.clone()))
                    .collect(),
                max_retention_hours: None,
                ..running_set.clone()
            });
        }
        Ok(())
    }
}

impl SetState {
    pub(super) fn is_down(&self) -> bool {
        self.master.addr.is_empty()
    }

    pub(super) fn attachment(&self, group: &str, topic: &str) -> Option<&FilterAttachment> {
        let mut all = self
            .filters
            .attached
            .iter()
            .map(|attached| &attached.attachment);
        all.find(|attachment| attachment.group == group && attachment.topic == topic)
    }
}

/// Without `file`, as for `export`, reads the whole state. Otherwise reads only the kinds of resources that `file`
/// needs, because the account may lack the rights for the other kinds.
pub(super) async fn read(
    cx: &Context,
    cluster: Option<&str>,
    file: Option<&ClusterFile>,
) -> Result<ClusterState, Failure> {
    let mut masters = masters_of_one_cluster(cx, cluster).await?;
    let catalog = Target::of_cluster(masters.first().map(|master| &*master.cluster))
        .catalog(cx)
        .await?;
    if let Some(catalog) = &catalog {
        // Keep the sets that have joined the catalog and are not retired. Only a set that has joined has a `state`.
        masters.retain(|master| {
            catalog
                .sets
                .get(&master.broker_name)
                .is_some_and(|set| set.state.is_some() && !set.is_retired())
        });
        // A set of the catalog that is down does not count as unreached. Its topics are read from the catalog, and the
        // set gets the changes later.
        if file.is_some() {
            cx.reach.forget(catalog.sets.keys());
        }
    }
    // A topic or group that only an unreachable set has would look new, and be created without its settings.
    if masters.is_empty() || cx.reach.unreached_count() > 0 {
        return Err(Failure::Unreached(
            "a cluster file needs the master of every set".to_owned(),
        ));
    }
    let mut filters = BTreeMap::new();
    let needs_filters = file.is_none_or(|file| {
        !file.filters.is_empty() || file.groups.values().any(|group| !group.filters.is_empty())
    });
    if needs_filters {
        filters = filters_by_set(cx, &masters).await?;
    }
    let mut sets = Vec::new();
    for master in masters {
        let addr = &master.addr;
        let mut groups = BTreeMap::new();
        if file.is_none_or(|file| !file.groups.is_empty()) {
            let names = file.iter().flat_map(|file| file.groups.keys());
            groups = list_including(cx, addr, names.map(String::as_str)).await?;
        }
        let topics = file.iter().flat_map(|file| file.topics.keys());
        sets.push(SetState {
            topics: list_including(cx, addr, topics.map(String::as_str)).await?,
            groups,
            filters: filters.remove(&master.broker_name).unwrap_or_default(),
            access: read_access(cx, addr, file).await?,
            max_retention_hours: read_max_retention_hours(cx, addr).await,
            master,
        });
    }
    let mut state = ClusterState { sets, catalog };
    if let Some(file) = file {
        state.add_stopped_sets(cx, file).await?;
    }
    Ok(state)
}

async fn masters_of_one_cluster(
    cx: &Context,
    cluster: Option<&str>,
) -> Result<Vec<BrokerAddress>, Failure> {
    let masters = cx.masters(cluster).await?;
    let mut clusters = Vec::from_iter(masters.iter().map(|master| &*master.cluster));
    clusters.dedup();
    if clusters.len() > 1 {
        return Err(Failure::Usage(format!(
            "choose a cluster with -c: {}",
            clusters.join(", ")
        )));
    }
    Ok(masters)
}

async fn filters_by_set(
    cx: &Context,
    masters: &[BrokerAddress],
) -> Result<BTreeMap<String, DeployedFilters>, Error> {
    let all = match cx.admin.deployed_filters().await {
        Err(error) if is_unsupported_request(&error) => return Ok(BTreeMap::new()),
        answer => answer?,
    };
    // The query covers all clusters. Fail only if one of our sets has an error other than "filters are not supported".
    for (set, error) in all.missed {
        if !is_unsupported_request(&error) && masters.iter().any(|master| master.broker_name == set)
        {
            return Err(error);
        }
    }
    Ok(all
        .brokers
        .into_iter()
        .map(|broker| (broker.broker_name, broker.filters))
        .collect())
}

async fn read_max_retention_hours(cx: &Context, addr: &str) -> Option<i64> {
    let status = cx.admin.archive_status(addr, None).await.ok()?;
    let settings = config(cx, addr).await.ok()?;
    // Without an archive, no message outlives the broker's log files.
    settings
        .get("fileReservedTime")
        .filter(|_| status.location.is_none())?
        .parse()
        .ok()
}

async fn read_access(
    cx: &Context,
    addr: &str,
    file: Option<&ClusterFile>,
) -> Result<AccessState, Error> {
    let mut access = AccessState::default();
    if file.is_some_and(|file| file.users.is_empty() && file.quotas.is_empty()) {
        return Ok(access);
    }
    let settings = config(cx, addr).await?;
    let is_on = |key| settings.get(key).is_some_and(|value| value == "true");
    access.authentication_enabled = is_on("authenticationEnabled");
    access.has_acl_file = is_on("aclEnable");
    access.quotas = account_quotas(cx, addr).await?;
    if access.authentication_enabled {
        let mut users = cx.admin.users(addr, None).await?;
        if file.is_some_and(|file| !file.users.is_empty()) {
            users = cx.admin.users_with_passwords(addr).await.unwrap_or(users);
        }
        access.users = users
            .into_iter()
            .map(|user| (user.username.clone(), user))
            .collect();
        let acls = cx.admin.acls(addr, None, None).await?;
        access.acls = acls
            .into_iter()
            .map(|acl| (acl.subject.clone(), acl))
            .collect();
    }
    Ok(access)
}

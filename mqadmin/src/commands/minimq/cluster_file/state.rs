//! What the masters of a cluster have now.

use std::collections::BTreeMap;

use minimq_client::Error;
use minimq_protocol::body::{
    AclInfo, Attributes, DeployedFilters, FilterAttachment, FullGroup, FullTopic, UserInfo,
};

use super::format::ClusterFile;
use crate::connection::context::{Context, Place};
use crate::connection::target::Target;
use crate::connection::topology::CatalogView;
use crate::failure::Failure;
use crate::queries::answers::is_foreign;
use crate::queries::brokers::config;
use crate::queries::by_name::list_with;
use crate::queries::placements::in_catalog;
use crate::queries::settings::account_quotas;

pub(super) struct ClusterState {
    pub(super) sets: Vec<SetState>,
    pub(super) catalog: Option<CatalogView>,
}

#[derive(Clone)]
pub(super) struct SetState {
    /// Has no address if the set is down.
    pub(super) master: Place,
    pub(super) topics: BTreeMap<String, FullTopic>,
    pub(super) groups: BTreeMap<String, FullGroup>,
    pub(super) filters: DeployedFilters,
    pub(super) access: Access,
    /// The longest `reserve.time` of a broker without an archive, if the account may see its keys.
    pub(super) max_hours: Option<i64>,
}

#[derive(Clone, Default)]
pub(super) struct Access {
    pub(super) has_users: bool,
    pub(super) has_acl_file: bool,
    /// With passwords only for a file that names users, and only if the account may see them.
    pub(super) users: BTreeMap<String, UserInfo>,
    /// By subject.
    pub(super) acls: BTreeMap<String, AclInfo>,
    pub(super) quotas: BTreeMap<String, Attributes>,
}

impl ClusterState {
    /// Whether the set takes new topics.
    pub(super) fn is_active(&self, set: &SetState) -> bool {
        self.catalog
            .as_ref()
            .is_none_or(|catalog| catalog.is_active(&set.master.broker))
    }

    /// Whether a drain or a resize has given this set's share of a topic to other sets.
    pub(super) fn is_leaving(&self, set: &SetState, topic: &str) -> bool {
        let write_queues =
            |set: &SetState| set.topics.get(topic).map(|topic| topic.write_queue_nums);
        self.catalog.is_some()
            && write_queues(set) == Some(0)
            && self.sets.iter().any(|other| write_queues(other) > Some(0))
    }

    /// For an export: the queues that are only read to their end say nothing about the topic.
    pub(super) fn forget_leaving_topics(&mut self) {
        for index in 0..self.sets.len() {
            let mut topics = self.sets[index].topics.clone();
            topics.retain(|name, _| !self.is_leaving(&self.sets[index], name));
            self.sets[index].topics = topics;
        }
    }

    /// Adds the sets that are down. They will have the catalog's placements, and otherwise what any running set has.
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
        let Some(model) = self.sets.first().filter(|_| !stopped.is_empty()).cloned() else {
            return Ok(());
        };
        let names = Vec::from_iter(
            file.topics
                .keys()
                .chain(file.groups.values().flat_map(|group| group.filters.keys())),
        );
        let placed: Vec<_> = cx
            .all(&names, |name| in_catalog(cx, catalog, name))
            .await
            .into_iter()
            .collect::<Result<_, _>>()?;
        for (set, _) in stopped {
            let topics = placed.iter().flatten().filter_map(|copies| copies.get(set));
            self.sets.push(SetState {
                master: Place {
                    broker: set.clone(),
                    addr: String::new(),
                    ..model.master.clone()
                },
                topics: topics
                    .map(|topic| (topic.topic_name.clone(), topic.clone()))
                    .collect(),
                max_hours: None,
                ..model.clone()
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

/// Reads everything, or what `file` needs: an account may lack the rights for the rest.
pub(super) async fn read(
    cx: &Context,
    cluster: Option<&str>,
    file: Option<&ClusterFile>,
) -> Result<ClusterState, Failure> {
    let mut masters = masters(cx, cluster).await?;
    let catalog = Target::of_cluster(masters.first().map(|master| &*master.cluster))
        .catalog(cx)
        .await?;
    if let Some(catalog) = &catalog {
        masters.retain(|master| {
            catalog
                .sets
                .get(&master.broker)
                .is_some_and(|set| set.state.is_some() && !set.is_retired())
        });
        if file.is_some() {
            cx.reach.forget(catalog.sets.keys());
        }
    }
    // What only the absent set has would seem new, and be created without its settings.
    if masters.is_empty() || cx.reach.unreached_count() > 0 {
        return Err(Failure::Unreached(
            "a cluster file needs the master of every set".to_owned(),
        ));
    }
    let mut filters = BTreeMap::new();
    if file.is_none_or(|file| {
        !file.filters.is_empty() || file.groups.values().any(|group| !group.filters.is_empty())
    }) {
        filters = filters_by_set(cx, &masters).await?;
    }
    let mut sets = Vec::new();
    for master in masters {
        let addr = &master.addr;
        let mut groups = BTreeMap::new();
        if file.is_none_or(|file| !file.groups.is_empty()) {
            let names = file.iter().flat_map(|file| file.groups.keys());
            groups = list_with(cx, addr, names.map(String::as_str)).await?;
        }
        let topics = file.iter().flat_map(|file| file.topics.keys());
        sets.push(SetState {
            topics: list_with(cx, addr, topics.map(String::as_str)).await?,
            groups,
            filters: filters.remove(&master.broker).unwrap_or_default(),
            access: access(cx, addr, file).await?,
            max_hours: max_hours(cx, addr).await,
            master,
        });
    }
    let mut state = ClusterState { sets, catalog };
    if let Some(file) = file {
        state.add_stopped_sets(cx, file).await?;
    }
    Ok(state)
}

async fn masters(cx: &Context, cluster: Option<&str>) -> Result<Vec<Place>, Failure> {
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
    masters: &[Place],
) -> Result<BTreeMap<String, DeployedFilters>, Error> {
    let all = match cx.admin.deployed_filters().await {
        Err(error) if is_foreign(&error) => return Ok(BTreeMap::new()),
        answer => answer?,
    };
    for (set, error) in all.missed {
        if !is_foreign(&error) && masters.iter().any(|master| master.broker == set) {
            return Err(error);
        }
    }
    Ok(all
        .brokers
        .into_iter()
        .map(|broker| (broker.broker_name, broker.filters))
        .collect())
}

async fn max_hours(cx: &Context, addr: &str) -> Option<i64> {
    let status = cx.admin.archive_status(addr, None).await.ok()?;
    let keys = config(cx, addr).await.ok()?;
    keys.get("fileReservedTime")
        .filter(|_| status.location.is_none())?
        .parse()
        .ok()
}

async fn access(cx: &Context, addr: &str, file: Option<&ClusterFile>) -> Result<Access, Error> {
    let mut access = Access::default();
    if file.is_some_and(|file| file.users.is_empty() && file.quotas.is_empty()) {
        return Ok(access);
    }
    let keys = config(cx, addr).await?;
    let is_on = |key| keys.get(key).is_some_and(|value| value == "true");
    access.has_users = is_on("authenticationEnabled");
    access.has_acl_file = is_on("aclEnable");
    access.quotas = account_quotas(cx, addr).await?;
    if access.has_users {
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

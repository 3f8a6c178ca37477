//! Adds a broker's registration to the registry (`RouteInfoManager` of RocketMQ 4.9.8). A registration is validated
//! first, and then applied as a whole.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use minimq_protocol::body::{DataVersion, TopicConfig};

use super::{
    Broker, Change, DisplacedSlave, LiveAddress, MASTER_ID, Members, Queues, Registry, Route,
    TopicQueue,
};

const MAX_LOGGED_NAMES: usize = 10;

/// The content of a `REGISTER_BROKER` request.
#[derive(Debug, Clone, Copy)]
pub struct Registration<'a> {
    pub cluster: &'a str,
    pub broker: &'a str,
    /// Its address for clients, `ip:port`.
    pub addr: &'a str,
    /// The address from which slaves copy the log.
    pub ha_server_addr: &'a str,
    /// [`MASTER_ID`] or a slave's id.
    pub id: i64,
    /// Version of its topic table.
    pub version: DataVersion,
    /// Its topics. Each topic's name is taken from its entry, not from the map's key. Entries without a name are
    /// ignored.
    pub topics: &'a BTreeMap<String, TopicConfig>,
    /// Its filter servers. With `None`, the known ones remain.
    pub filter_servers: Option<&'a [String]>,
    /// The connection of this registration. Newer connections have higher numbers.
    pub connection: u64,
}

impl Registration<'_> {
    /// Whether the registration contains only one topic. Brokers of 4.9.8 send such a *partial* registration when a
    /// topic is created or changed. A complete registration contains at least the system topics.
    fn is_partial(&self) -> bool {
        self.topics.len() == 1
    }

    /// A partial registration carries a single change, so if its version does not directly follow the known one, an
    /// earlier change was missed. The known version is then kept, so that the next complete registration counts as
    /// changed and is applied in full.
    fn version_to_store(&self, known: Option<DataVersion>) -> DataVersion {
        match known {
            Some(known)
                if self.is_partial() && self.version.counter != known.counter.wrapping_add(1) =>
            {
                known
            }
            _ => self.version,
        }
    }
}

/// The answer to a registration, and its changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Registered {
    /// For a slave: the address from which to copy the log.
    pub ha_server_addr: Option<Arc<str>>,
    /// For a slave: the address of its master.
    pub master_addr: Option<Arc<str>>,
    pub changes: Vec<Change>,
}

/// Why a registration is refused. Nothing is changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    #[error("the {0} is empty")]
    Empty(&'static str),
    #[error("the {what} has {len} bytes, but {limit} are allowed")]
    NameTooLong {
        what: &'static str,
        len: usize,
        limit: usize,
    },
    /// The registration has only one topic, and the other topics of this broker are unknown. If it were accepted,
    /// that topic would count as the broker's only one.
    #[error(
        "the registration contains one topic only, but {broker} at {addr} has not registered all of its topics yet"
    )]
    PartOfUnknown { broker: String, addr: String },
    #[error("{limit} brokers are registered, and no more are allowed (maxBrokers)")]
    TooManyBrokers { limit: usize },
    #[error("there would be {count} topics, but {limit} are allowed (maxTopics)")]
    TooManyTopics {
        /// How many there would be.
        count: usize,
        limit: usize,
    },
    #[error("the broker has {count} filter servers, but {limit} are allowed (maxFilterServers)")]
    TooManyFilterServers { count: usize, limit: usize },
}

impl Registry {
    pub(crate) fn is_live(&self, addr: &str) -> bool {
        self.live.contains_key(addr)
    }

    /// Registers a broker.
    ///
    /// # Errors
    /// [`Refused`], according to the limits in [`Rules`](super::Rules).
    pub fn register(
        &mut self,
        registration: &Registration<'_>,
        now_ms: i64,
    ) -> Result<Registered, Refused> {
        let has_catalog = false;
        self.register_in_cluster(registration, has_catalog, now_ms)
    }

    /// Like `register`. With `has_catalog`, a registration with a new version also removes the topics that it omits,
    /// because in a cluster with a catalog no tool tells the name servers that a topic was deleted.
    pub(crate) fn register_in_cluster(
        &mut self,
        registration: &Registration<'_>,
        has_catalog: bool,
        now_ms: i64,
    ) -> Result<Registered, Refused> {
        let &Registration { addr, id, .. } = registration;
        let directory = self.view.directory();
        let known_set = directory.brokers.get(registration.broker).cloned();
        let mut members = known_set
            .as_ref()
            .map_or_else(Members::default, |broker| (*broker.members()).clone());
        // Remove this address from any other broker id, as when a slave has become master.
        members
            .addrs
            .retain(|member_id, member_addr| *member_id == id || &**member_addr != addr);
        // If the set has no member with this broker id yet, ignore the version stored for the address. Otherwise a
        // slave that has become master would register with an unchanged version, and its topics would not replace the
        // known ones.
        let known_version = self.live.get(addr).map(|live| live.version);
        let known_version = known_version.filter(|_| members.addrs.contains_key(&id));
        let is_new_version = known_version != Some(registration.version);
        self.validate(registration)?;
        if registration.is_partial() && known_version.is_none() {
            return Err(Refused::PartOfUnknown {
                broker: registration.broker.into(),
                addr: addr.into(),
            });
        }

        // Nothing below can fail.
        let addr: Arc<str> = addr.into();
        let broker = known_set.unwrap_or_else(|| {
            Arc::new(Broker::new(
                registration.broker.into(),
                registration.cluster.into(),
            ))
        });
        let mut changes = Vec::new();
        let previous_addr = members.addrs.insert(id, addr.clone());
        if id == MASTER_ID && previous_addr.as_ref() != Some(&addr) {
            changes.push(Change::Master {
                broker: broker.name().clone(),
                from: previous_addr.clone(),
                to: addr.clone(),
            });
        }
        // Remember the slave whose id this address takes, or took earlier, for `restore_displaced_slave`.
        let displaced = previous_addr
            .filter(|previous| id != MASTER_ID && *previous != addr)
            .map(|addr| DisplacedSlave { id, addr })
            .or_else(|| self.live.get(&addr)?.displaced.clone());
        let is_new_address = self.set_live(
            &addr,
            LiveAddress {
                last_update_ms: now_ms,
                version: registration.version_to_store(known_version),
                connection: registration.connection,
                ha_server_addr: registration.ha_server_addr.into(),
                id,
                displaced,
            },
        );
        if is_new_address {
            changes.push(Change::AddressUp {
                cluster: registration.cluster.into(),
                broker: broker.name().clone(),
                id,
                addr: addr.clone(),
                ha_server_addr: registration.ha_server_addr.into(),
            });
        }
        self.replace_filter_servers(&addr, registration.filter_servers, &mut changes);
        let master_addresses = self.master_of(id, &members);
        // Publish the addresses first, then the set's entry in the directory, then the topics, so that readers never
        // see a topic without a broker.
        self.publish(&broker, members);
        self.add_to_cluster(registration.cluster, &broker);
        if id == MASTER_ID {
            let mirrors_deletions = has_catalog || self.rules.mirror_deletions;
            changes.extend(self.store_topics(
                &broker,
                registration,
                is_new_version,
                mirrors_deletions,
            ));
        }
        let (ha_server_addr, master_addr) = master_addresses.unzip();
        Ok(Registered {
            ha_server_addr,
            master_addr,
            changes,
        })
    }

    /// Gives a slave its broker id back, if the newly elected master at `master_addr` has displaced it.
    ///
    /// Suppose that A is configured with id 0 and B with id 1, and B is elected. Routes reserve id 0 for the master, so
    /// A registers with id 1. If B has not heard of its election yet, B registers with id 1 once more, and so displaces
    /// A. When B then registers as master, id 1 is free for A again.
    pub(crate) fn restore_displaced_slave(&mut self, set: &str, master_addr: &str) {
        let master = self.live.get_mut(master_addr);
        let Some(slave) = master.and_then(|master| master.displaced.take()) else {
            return;
        };
        let Some(broker) = self.view.directory().brokers.get(set).cloned() else {
            return;
        };
        if self
            .live
            .get(&slave.addr)
            .is_some_and(|live| live.id == slave.id)
        {
            let mut members = (*broker.members()).clone();
            members.addrs.entry(slave.id).or_insert(slave.addr);
            self.publish(&broker, members);
        }
    }

    fn validate(&self, registration: &Registration<'_>) -> Result<(), Refused> {
        let rules = &self.rules;
        let &Registration {
            cluster,
            broker,
            addr,
            ha_server_addr,
            id,
            topics,
            ..
        } = registration;
        let check_length = |what, name: &str| match name.len() {
            len if len > rules.max_name_len => Err(Refused::NameTooLong {
                what,
                len,
                limit: rules.max_name_len,
            }),
            _ => Ok(()),
        };
        for (what, name) in [
            ("cluster name", cluster),
            ("broker name", broker),
            ("broker address", addr),
        ] {
            if name.is_empty() {
                return Err(Refused::Empty(what));
            }
            check_length(what, name)?;
        }
        check_length("HA address", ha_server_addr)?;
        for server in registration.filter_servers.into_iter().flatten() {
            check_length("address of a filter server", server)?;
        }
        let count = registration.filter_servers.map_or(0, <[_]>::len);
        if count > rules.max_filter_servers {
            return Err(Refused::TooManyFilterServers {
                count,
                limit: rules.max_filter_servers,
            });
        }
        if self.live.len() >= rules.max_brokers && !self.live.contains_key(addr) {
            return Err(Refused::TooManyBrokers {
                limit: rules.max_brokers,
            });
        }
        if id != MASTER_ID {
            return Ok(());
        }
        for topic in topics.values() {
            check_length("topic name", &topic.topic_name)?;
        }
        let upper_bound = self.view.topic_count() + topics.len();
        if upper_bound > rules.max_topics {
            let is_new = |topic: &&TopicConfig| !self.view.topics.contains_key(&*topic.topic_name);
            let count = self.view.topic_count() + topics.values().filter(is_new).count();
            if count > rules.max_topics {
                return Err(Refused::TooManyTopics {
                    count,
                    limit: rules.max_topics,
                });
            }
        }
        Ok(())
    }

    fn add_to_cluster(&self, cluster: &str, broker: &Arc<Broker>) {
        let directory = self.view.directory();
        let listed = directory
            .clusters
            .get(cluster)
            .is_some_and(|names| names.contains(broker.name()));
        if listed && directory.brokers.contains_key(broker.name()) {
            return;
        }
        self.change_directory(|directory| {
            let names = match directory.clusters.get_mut(cluster) {
                Some(names) => names,
                None => directory.clusters.entry(cluster.into()).or_default(),
            };
            names.insert(broker.name().clone());
            directory
                .brokers
                .insert(broker.name().clone(), broker.clone());
        });
    }

    /// For a slave, the replication address and the client address of its master, if the master is registered.
    fn master_of(&self, id: i64, members: &Members) -> Option<(Arc<str>, Arc<str>)> {
        if id == MASTER_ID {
            return None;
        }
        let master = members.addrs.get(&MASTER_ID)?;
        let live = self.live.get(master)?;
        Some((live.ha_server_addr.clone(), master.clone()))
    }

    fn replace_filter_servers(
        &mut self,
        addr: &Arc<str>,
        servers: Option<&[String]>,
        changes: &mut Vec<Change>,
    ) {
        let Some(servers) = servers else {
            return;
        };
        let known = self.filter_servers.get(addr);
        if known.map_or(&[][..], |known| &known[..]) == servers {
            return;
        }
        if servers.is_empty() {
            self.filter_servers.remove(addr);
        } else {
            self.filter_servers.insert(addr.clone(), servers.into());
        }
        changes.push(Change::FilterServers {
            addr: addr.clone(),
            count: servers.len(),
        });
        // Several broker names may have this address.
        for broker in self.view.directory().brokers.values() {
            let members = broker.members();
            if members
                .addrs
                .values()
                .any(|member_addr| member_addr == addr)
            {
                self.publish(broker, (*members).clone());
            }
        }
    }

    /// If the version is unchanged, stores only the topics whose route lacks this broker. A route can lack it after a
    /// lost partial registration, or if the topic was deleted only at this name server. With `mirrors_deletions`, a
    /// complete registration with a new version also removes the topics that it omits.
    fn store_topics(
        &mut self,
        broker: &Arc<Broker>,
        registration: &Registration<'_>,
        is_new_version: bool,
        mirrors_deletions: bool,
    ) -> Option<Change> {
        let topics = registration.topics;
        let (mut created, mut changed) = (0, 0);
        let mut names = Vec::new();
        for topic in topics.values().filter(|topic| !topic.topic_name.is_empty()) {
            let has_this_broker = |route: Arc<Route>| route.queue_of(broker.name()).is_some();
            if !is_new_version
                && self
                    .view
                    .route(&topic.topic_name)
                    .is_some_and(has_this_broker)
            {
                continue;
            }
            match self.store_queue(&topic.topic_name, TopicQueue::new(broker, topic)) {
                StoreOutcome::Same => continue,
                StoreOutcome::Created => created += 1,
                StoreOutcome::Changed => changed += 1,
            }
            if names.len() < MAX_LOGGED_NAMES {
                names.push(topic.topic_name.clone());
            }
        }
        let removed = if mirrors_deletions && is_new_version && !registration.is_partial() {
            self.remove_unlisted_topics(broker, topics)
        } else {
            0
        };
        (created + changed + removed > 0).then(|| Change::Topics {
            broker: broker.name().clone(),
            created,
            changed,
            removed,
            names,
        })
    }

    fn store_queue(&mut self, topic: &str, queue: TopicQueue) -> StoreOutcome {
        // The newly registered permission overrides an administrator's removal of the write permission.
        if let Some(wiped) = self.write_wiped_topics.get_mut(&**queue.broker.name()) {
            wiped.remove(topic);
        }
        let mut queues = Queues::new();
        let Some(route) = self.view.route(topic) else {
            queues.push(queue);
            self.put_queues(topic, &queues);
            return StoreOutcome::Created;
        };
        let known = route.queues();
        let position = known.binary_search_by(|other| other.broker.name().cmp(queue.broker.name()));
        if let Ok(at) = position
            && known.get(at) == Some(&queue)
        {
            return StoreOutcome::Same;
        }
        queues.extend(known.iter().cloned());
        match position {
            Ok(at) => queues[at] = queue,
            Err(at) => queues.insert(at, queue),
        }
        self.put_queues(topic, &queues);
        StoreOutcome::Changed
    }

    /// Returns the number of removed topics.
    fn remove_unlisted_topics(
        &mut self,
        broker: &Arc<Broker>,
        topics: &BTreeMap<String, TopicConfig>,
    ) -> usize {
        let kept: HashSet<&str> = topics
            .values()
            .map(|topic| topic.topic_name.as_str())
            .collect();
        self.change_queues(
            |topic, route| !kept.contains(topic) && route.queue_of(broker.name()).is_some(),
            |_, queue| (queue.broker.name() != broker.name()).then(|| queue.clone()),
        )
    }
}

enum StoreOutcome {
    Same,
    Created,
    Changed,
}

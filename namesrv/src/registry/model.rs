//! Property test of the name server's registry of brokers and routes against a simple model. The model keeps plain
//! tables, changes them as `RouteInfoManager` of RocketMQ 4.9.8 does, and computes every answer anew. After each random
//! event both must answer the same, and the registry's invariants must hold.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::body::{
    BrokerData, ClusterInfo, DataVersion, Flavour, QueueData, TopicConfig, TopicRouteData,
};
use proptest::prelude::*;

use super::*;

const CLUSTERS: [&str; 2] = ["C1", "C2"];
const BROKERS: [&str; 3] = ["b1", "b2", "b3"];
const ADDRS: [&str; 4] = ["a1", "a2", "a3", "a4"];
const TOPICS: [&str; 4] = ["T1", "T2", "T3", "T4"];

#[derive(Debug, Clone)]
enum Event {
    Register {
        cluster: &'static str,
        broker: &'static str,
        addr: &'static str,
        id: i64,
        version: i64,
        /// Name, number of queues and permission bits (4: read, 2: write, 1: inherit).
        topics: Vec<(&'static str, i32, i32)>,
        filter_servers: Option<Vec<String>>,
        connection: u64,
    },
    Unregister {
        addr: &'static str,
        connection: u64,
    },
    QueryDataVersion {
        addr: &'static str,
        version: i64,
    },
    /// The connection with this id closes. A higher id is a newer connection.
    Close(u64),
    /// Removes the brokers that have been silent for too long.
    Scan,
    /// Removes the write permission from a broker's queues.
    Wipe(&'static str),
    /// Undoes `Wipe`: restores the permissions that the broker registered.
    Add(&'static str),
    /// Deletes a topic in one cluster, or with `None` in all.
    Delete(&'static str, Option<&'static str>),
    /// Advances the time by this many ms.
    Wait(i64),
}

fn one_of(names: &'static [&'static str]) -> impl Strategy<Value = &'static str> {
    proptest::sample::select(names)
}

fn events() -> impl Strategy<Value = Event> {
    let topics = proptest::collection::vec(
        (
            one_of(&TOPICS),
            1..3,
            prop_oneof![Just(6), Just(7), Just(2), Just(4)],
        ),
        0..4,
    );
    let filters = proptest::option::of(proptest::collection::vec("f[12]", 0..3));
    let register = (
        one_of(&CLUSTERS),
        one_of(&BROKERS),
        one_of(&ADDRS),
        0..3i64,
        0..3i64,
        topics,
        filters,
        0..4u64,
    )
        .prop_map(
            |(cluster, broker, addr, id, version, topics, filter_servers, connection)| {
                Event::Register {
                    cluster,
                    broker,
                    addr,
                    id,
                    version,
                    topics,
                    filter_servers,
                    connection,
                }
            },
        );
    prop_oneof![
        6 => register,
        1 => (one_of(&ADDRS), 0..4u64).prop_map(|(addr, connection)| Event::Unregister { addr, connection }),
        1 => (one_of(&ADDRS), 0..3i64).prop_map(|(addr, version)| Event::QueryDataVersion { addr, version }),
        1 => (0..4u64).prop_map(Event::Close),
        1 => Just(Event::Scan),
        1 => one_of(&BROKERS).prop_map(Event::Wipe),
        1 => one_of(&BROKERS).prop_map(Event::Add),
        1 => (one_of(&TOPICS), proptest::option::of(one_of(&CLUSTERS)))
            .prop_map(|(topic, cluster)| Event::Delete(topic, cluster)),
        2 => (0..80_000i64).prop_map(Event::Wait),
    ]
}

#[derive(Debug, Default)]
struct Model {
    now: i64,
    clusters: BTreeMap<String, BTreeSet<String>>,
    /// By broker name: the cluster, and the addresses by broker id (0 is the master).
    brokers: BTreeMap<String, (String, BTreeMap<i64, String>)>,
    topics: BTreeMap<String, BTreeMap<String, QueueData>>,
    /// By topic and broker: the permission as it was registered, before any `Wipe`.
    registered_perms: BTreeMap<(String, String), i32>,
    /// By address: the time of the last update, the data version, and the connection.
    live: BTreeMap<String, (i64, DataVersion, u64)>,
    filter_servers: BTreeMap<String, Vec<String>>,
}

/// Maps a small random number to a data version, so that versions differ in counter, timestamp or both.
fn version_of(number: i64) -> DataVersion {
    DataVersion {
        counter: number / 2,
        timestamp: number % 2,
    }
}

fn topic_config(&(name, queues, perm): &(&'static str, i32, i32)) -> TopicConfig {
    TopicConfig {
        read_queue_nums: queues,
        write_queue_nums: queues,
        perm,
        ..TopicConfig::new(name)
    }
}

impl Model {
    /// Applies an event. Returns `(master_address, is_refused)` for a registration, `(None, has_changed)` for a version
    /// query, and `None` for other events.
    fn apply(&mut self, event: &Event) -> Option<(Option<String>, bool)> {
        match event {
            Event::Register {
                cluster,
                broker,
                addr,
                id,
                version: number,
                topics,
                filter_servers,
                connection,
            } => {
                // If two entries have the same name, the last one counts.
                let topics: BTreeMap<&str, TopicConfig> = topics
                    .iter()
                    .map(|topic| (topic.0, topic_config(topic)))
                    .collect();
                // A registration with one topic is partial. Only a registered broker may send one.
                let is_partial = topics.len() == 1;
                let has_id = self
                    .brokers
                    .get(*broker)
                    .is_some_and(|(_, addrs)| addrs.contains_key(id));
                if is_partial && !(has_id && self.live.contains_key(*addr)) {
                    return Some((None, true));
                }
                let names = self.clusters.entry((*cluster).into()).or_default();
                names.insert((*broker).into());
                let mut is_first_registration = !self.brokers.contains_key(*broker);
                let new_broker = || ((*cluster).to_owned(), BTreeMap::new());
                let (_, addrs) = self
                    .brokers
                    .entry((*broker).into())
                    .or_insert_with(new_broker);
                // The address may have changed its id, as a promoted slave does.
                addrs.retain(|other_id, address| other_id == id || address != addr);
                is_first_registration |= addrs.insert(*id, (*addr).into()).is_none();
                let mut version = version_of(*number);
                let known_version = self.live.get(*addr).map(|(_, known, _)| *known);
                let has_changed = is_first_registration || known_version != Some(version);
                // Only a master's topics go into the routes. If the version is unchanged, existing entries stay, so
                // that a repeated registration does not undo a `Wipe`.
                if *id == 0 {
                    for (name, config) in topics {
                        let queue = QueueData {
                            broker_name: (*broker).into(),
                            perm: config.perm,
                            read_queue_nums: config.read_queue_nums,
                            topic_sys_flag: 0,
                            write_queue_nums: config.write_queue_nums,
                        };
                        let brokers = self.topics.entry(name.into()).or_default();
                        if has_changed || !brokers.contains_key(*broker) {
                            brokers.insert((*broker).into(), queue);
                            self.registered_perms
                                .insert((name.into(), (*broker).into()), config.perm);
                        }
                    }
                }
                // If a partial registration does not directly follow the stored version, an update may have been
                // missed. Keep the stored version, so that the next full registration counts as a change.
                if let Some(known_version) = known_version.filter(|_| is_partial)
                    && version.counter != known_version.counter + 1
                {
                    version = known_version;
                }
                let live = (self.now, version, *connection);
                self.live.insert((*addr).into(), live);
                match filter_servers {
                    None => {}
                    Some(list) if list.is_empty() => _ = self.filter_servers.remove(*addr),
                    Some(list) => _ = self.filter_servers.insert((*addr).into(), list.clone()),
                }
                // A slave is told its master's address, if that master is registered.
                let (_, addrs) = &self.brokers[*broker];
                let master = addrs.get(&0).cloned();
                let master = master.filter(|address| *id != 0 && self.live.contains_key(address));
                return Some((master, false));
            }
            Event::Unregister { addr, connection } => {
                // Ignore a late request from an old connection if the broker has registered again since.
                let has_newer_connection = self
                    .live
                    .get(*addr)
                    .is_some_and(|(_, _, registered_on)| registered_on > connection);
                if !has_newer_connection {
                    self.remove(addr);
                }
            }
            Event::QueryDataVersion {
                addr,
                version: number,
            } => {
                let live = self.live.get_mut(*addr);
                let changed = live
                    .as_ref()
                    .is_none_or(|(_, known, _)| *known != version_of(*number));
                // A query with the current version also keeps the registration alive.
                if let Some((updated_ms, _, _)) = live.filter(|_| !changed) {
                    *updated_ms = self.now;
                }
                return Some((None, changed));
            }
            Event::Close(connection) => {
                self.remove_where(|(_, _, registered_on)| registered_on == connection)
            }
            Event::Scan => {
                let now = self.now;
                // The default of `Rules::inactive_ms`.
                self.remove_where(|(updated_ms, _, _)| *updated_ms + 120_000 < now);
            }
            Event::Wipe(broker) => self.set_perm(broker, |perm| perm & !2),
            Event::Add(broker) => self.set_perm(broker, |perm| perm),
            Event::Delete(topic, cluster) => {
                let no_brokers = BTreeSet::new();
                let in_cluster =
                    cluster.map(|cluster| self.clusters.get(cluster).unwrap_or(&no_brokers));
                if let Some(brokers) = self.topics.get_mut(*topic) {
                    brokers.retain(|name, _| in_cluster.is_some_and(|names| !names.contains(name)));
                }
                self.topics.retain(|_, brokers| !brokers.is_empty());
            }
            Event::Wait(ms) => self.now += ms,
        }
        None
    }

    fn remove_where(&mut self, is_gone: impl Fn(&(i64, DataVersion, u64)) -> bool) {
        let addrs: Vec<String> = self
            .live
            .iter()
            .filter(|(_, live)| is_gone(live))
            .map(|(addr, _)| addr.clone())
            .collect();
        addrs.iter().for_each(|addr| self.remove(addr));
    }

    fn remove(&mut self, addr: &str) {
        self.live.remove(addr);
        self.filter_servers.remove(addr);
        for (_, addrs) in self.brokers.values_mut() {
            addrs.retain(|_, address| address != addr);
        }
        self.brokers.retain(|_, (_, addrs)| !addrs.is_empty());
        for names in self.clusters.values_mut() {
            names.retain(|name| self.brokers.contains_key(name));
        }
        self.clusters.retain(|_, names| !names.is_empty());
        for brokers in self.topics.values_mut() {
            brokers.retain(|name, _| self.brokers.contains_key(name));
        }
        self.topics.retain(|_, brokers| !brokers.is_empty());
    }

    /// Sets the current permission of each of a broker's topics to `change` of its registered permission.
    fn set_perm(&mut self, broker: &str, change: impl Fn(i32) -> i32) {
        for (topic, brokers) in &mut self.topics {
            if let Some(queue) = brokers.get_mut(broker) {
                queue.perm = change(self.registered_perms[&(topic.clone(), broker.into())]);
            }
        }
    }

    fn broker_data(&self, name: &str) -> BrokerData {
        let (cluster, addrs) = &self.brokers[name];
        BrokerData {
            broker_addrs: addrs.clone(),
            broker_name: name.into(),
            cluster: Some(cluster.clone()),
        }
    }

    fn route(&self, topic: &str) -> Option<TopicRouteData> {
        let brokers = self.topics.get(topic)?;
        let mut data = TopicRouteData {
            queue_datas: brokers.values().cloned().collect(),
            broker_datas: brokers.keys().map(|name| self.broker_data(name)).collect(),
            ..TopicRouteData::default()
        };
        for addr in data
            .broker_datas
            .iter()
            .flat_map(|b| b.broker_addrs.values())
        {
            if let Some(servers) = self.filter_servers.get(addr) {
                let servers = servers.clone();
                data.filter_server_table.insert(addr.clone(), servers);
            }
        }
        Some(data)
    }

    fn cluster_info(&self) -> ClusterInfo {
        let names = |names: &BTreeSet<String>| names.iter().cloned().collect();
        ClusterInfo {
            broker_addr_table: self
                .brokers
                .keys()
                .map(|name| (name.clone(), self.broker_data(name)))
                .collect(),
            cluster_addr_table: self
                .clusters
                .iter()
                .map(|(cluster, all)| (cluster.clone(), names(all)))
                .collect(),
        }
    }
}

/// Applies an event to the real registry. Returns the same as `Model::apply`.
fn apply(registry: &mut Registry, event: &Event, now: i64) -> Option<(Option<String>, bool)> {
    match event {
        Event::Register {
            cluster,
            broker,
            addr,
            id,
            version: number,
            topics,
            filter_servers,
            connection,
        } => {
            let topics = topics
                .iter()
                .map(|topic| (topic.0.to_owned(), topic_config(topic)))
                .collect();
            let registration = Registration {
                cluster,
                broker,
                addr,
                ha_server_addr: "ha",
                id: *id,
                version: version_of(*number),
                topics: &topics,
                filter_servers: filter_servers.as_deref(),
                connection: *connection,
            };
            let registered = match registry.register(&registration, now) {
                Ok(registered) => registered,
                Err(Refused::PartOfUnknown { .. }) => return Some((None, true)),
                Err(refused) => panic!("{refused}"),
            };
            let master = registered.master_addr.map(|addr| addr.to_string());
            assert_eq!(registered.ha_server_addr.is_some(), master.is_some());
            return Some((master, false));
        }
        Event::Unregister { addr, connection } => {
            registry.unregister(&Unregistration {
                addr,
                connection: *connection,
            });
        }
        Event::QueryDataVersion {
            addr,
            version: number,
        } => {
            let (changed, _) = registry.query_data_version(addr, version_of(*number), now);
            return Some((None, changed));
        }
        Event::Close(connection) => _ = registry.connection_closed(*connection),
        Event::Scan => _ = registry.scan(now),
        Event::Wipe(broker) => _ = registry.wipe_write_permission(broker),
        Event::Add(broker) => _ = registry.add_write_permission(broker),
        Event::Delete(topic, cluster) => _ = registry.delete_topic(topic, *cluster),
        Event::Wait(_) => {}
    }
    None
}

/// Asserts that the registry's tables agree with each other and have no empty entries.
fn check_invariants(registry: &Registry) {
    let directory = registry.view.directory();
    for (name, broker) in &directory.brokers {
        let members = broker.members();
        assert!(!members.addrs.is_empty(), "{name} has no address");
        let distinct_addrs: BTreeSet<_> = members.addrs.values().collect();
        assert_eq!(
            distinct_addrs.len(),
            members.addrs.len(),
            "{name} lists an address twice"
        );
        for addr in members.addrs.values() {
            assert!(
                registry.live.contains_key(addr),
                "{addr} of {name} is not alive"
            );
        }
        let listed = |names: &BTreeSet<Arc<str>>| names.contains(name);
        assert!(
            directory.clusters.values().any(listed),
            "{name} has no cluster"
        );
    }
    for (cluster, names) in &directory.clusters {
        assert!(!names.is_empty(), "{cluster} is empty");
        for name in names {
            assert!(
                directory.brokers.contains_key(name),
                "{name} in {cluster} is unknown"
            );
        }
    }
    for topic in &registry.view.topics {
        let queues = topic.queues();
        assert!(!queues.is_empty(), "{} is empty", topic.key());
        let names: Vec<_> = queues.iter().map(|queue| queue.broker.name()).collect();
        assert!(names.is_sorted_by(|a, b| a < b), "{names:?}");
        for queue in queues {
            let known = &directory.brokers[queue.broker.name()];
            assert!(
                Arc::ptr_eq(known, &queue.broker),
                "{} refers to a removed broker",
                topic.key()
            );
        }
    }
    for addr in registry.filter_servers.keys() {
        assert!(
            registry.live.contains_key(addr),
            "there are filter servers of {addr}, which is not alive"
        );
    }
    let mut connected_addrs = BTreeSet::new();
    for (connection, addrs) in &registry.connections {
        assert!(!addrs.is_empty(), "connection {connection} is empty");
        for addr in addrs {
            assert_eq!(registry.live[addr].connection, *connection);
            assert!(
                connected_addrs.insert(addr.clone()),
                "{addr} belongs to two connections"
            );
        }
    }
    assert_eq!(connected_addrs.len(), registry.live.len());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn after_random_events_registry_and_model_answer_the_same(events in proptest::collection::vec(events(), 1..60)) {
        let mut registry = Registry::default();
        let mut model = Model::default();
        for event in &events {
            let expected = model.apply(event);
            prop_assert_eq!(apply(&mut registry, event, model.now), expected, "{:?}", event);
            check_invariants(&registry);
            for topic in TOPICS {
                let route = registry.view.route(topic);
                for flavour in [Flavour::Standard, Flavour::Fastjson] {
                    let body = route.as_ref().and_then(|route| route.body(flavour));
                    let data = body.map(|body| TopicRouteData::from_json(&body).unwrap());
                    prop_assert_eq!(data, model.route(topic), "{} after {:?}", topic, event);
                }
            }
            prop_assert_eq!(registry.view.cluster_info(), model.cluster_info(), "after {:?}", event);
            prop_assert_eq!(registry.live_count(), model.live.len());
            let topics: Vec<_> = model.topics.keys().cloned().collect();
            prop_assert_eq!(registry.view.all_topics().topic_list, topics);
        }
    }
}

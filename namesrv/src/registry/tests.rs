//! Scenarios. `model` tests random sequences.

use std::collections::BTreeMap;

use minimq_protocol::body::{DataVersion, Flavour, TopicConfig, TopicRouteData};
use minimq_protocol::perm::{INHERIT, READ, READ_WRITE, WRITE};

use super::*;

mod parts;

/// Every broker has topics from the start.
const SYSTEM_TOPICS: [&str; 2] = ["S1", "S2"];

/// A broker process and the content of its registrations.
#[derive(Debug, Clone)]
struct Process {
    broker: &'static str,
    addr: &'static str,
    id: i64,
    version: DataVersion,
    topics: BTreeMap<String, TopicConfig>,
    filter_servers: Option<Vec<String>>,
    connection: u64,
}

impl Process {
    fn new(broker: &'static str, addr: &'static str, id: i64) -> Self {
        let process = Self {
            broker,
            addr,
            id,
            version: version(1, 1),
            topics: BTreeMap::new(),
            filter_servers: Some(Vec::new()),
            connection: 1,
        };
        let with = |process: Self, topic: &&str| process.topic(topic, 1, 1);
        SYSTEM_TOPICS.iter().fold(process, with)
    }

    /// The registration that a broker of 4.9.8 sends when a topic is created or changed: it contains only that topic.
    fn part(&self, topic: &str, queues: i32, counter: i64) -> Self {
        let mut part = self.clone().version(counter, counter);
        part.topics.clear();
        part.topic(topic, queues, queues)
    }

    fn topic(mut self, name: &str, read: i32, write: i32) -> Self {
        let topic = TopicConfig {
            read_queue_nums: read,
            write_queue_nums: write,
            ..TopicConfig::new(name)
        };
        self.topics.insert(name.to_owned(), topic);
        self
    }

    fn version(mut self, timestamp: i64, counter: i64) -> Self {
        self.version = version(timestamp, counter);
        self
    }

    fn on(mut self, connection: u64) -> Self {
        self.connection = connection;
        self
    }

    fn registration(&self) -> Registration<'_> {
        Registration {
            cluster: "C",
            broker: self.broker,
            addr: self.addr,
            ha_server_addr: "ha",
            id: self.id,
            version: self.version,
            topics: &self.topics,
            filter_servers: self.filter_servers.as_deref(),
            connection: self.connection,
        }
    }

    fn registers(&self, registry: &mut Registry) -> Registered {
        registry.register(&self.registration(), 0).unwrap()
    }
}

fn version(timestamp: i64, counter: i64) -> DataVersion {
    DataVersion { counter, timestamp }
}

fn route(registry: &Registry, topic: &str) -> Option<TopicRouteData> {
    let body = registry.view().route(topic)?.body(Flavour::Standard)?;
    Some(TopicRouteData::from_json(&body).unwrap())
}

/// Read and write queues and permission of a topic, by broker.
fn queues(registry: &Registry, topic: &str) -> Vec<(String, i32, i32, i32)> {
    let data = route(registry, topic).unwrap_or_default();
    data.queue_datas
        .into_iter()
        .map(|q| (q.broker_name, q.read_queue_nums, q.write_queue_nums, q.perm))
        .collect()
}

fn addrs(registry: &Registry, broker: &str) -> Vec<(i64, String)> {
    let info = registry.view().cluster_info();
    let broker = info.broker_addr_table.get(broker).cloned();
    broker
        .unwrap_or_default()
        .broker_addrs
        .into_iter()
        .collect()
}

fn row(broker: &str, read: i32, write: i32, perm: i32) -> (String, i32, i32, i32) {
    (broker.to_owned(), read, write, perm)
}

fn at(id: i64, addr: &str) -> (i64, String) {
    (id, addr.to_owned())
}

#[test]
fn a_promoted_slave_is_listed_under_one_id() {
    let mut registry = Registry::default();
    Process::new("bx", ":1001", 0)
        .on(1)
        .registers(&mut registry);
    Process::new("bx", ":1002", 1)
        .on(2)
        .registers(&mut registry);
    let promoted = Process::new("bx", ":1002", 0).version(2, 2).on(2);
    promoted.registers(&mut registry);
    assert_eq!(addrs(&registry, "bx"), [at(0, ":1002")]);
    let answer = Process::new("bx", ":1001", 1)
        .on(1)
        .registers(&mut registry);
    assert_eq!(answer.master_addr.as_deref(), Some(":1002"));
    assert_eq!(answer.ha_server_addr.as_deref(), Some("ha"));
    assert_eq!(addrs(&registry, "bx"), [at(0, ":1002"), at(1, ":1001")]);
}

#[test]
fn topics_are_stored_again_when_either_part_of_the_version_differs() {
    let mut registry = Registry::default();
    let with = |queues, timestamp, counter| {
        let process = Process::new("b", "a", 0).topic("TX", queues, queues);
        process.version(timestamp, counter)
    };
    with(4, 3000, 3).registers(&mut registry);
    with(8, 3000, 3).registers(&mut registry);
    assert_eq!(queues(&registry, "TX"), [row("b", 4, 4, READ_WRITE)]);
    with(8, 3001, 3).registers(&mut registry);
    assert_eq!(queues(&registry, "TX"), [row("b", 8, 8, READ_WRITE)]);
    with(2, 3001, 4).registers(&mut registry);
    assert_eq!(queues(&registry, "TX"), [row("b", 2, 2, READ_WRITE)]);
}

#[test]
fn changed_queues_replace_the_old_ones_and_missing_topics_remain() {
    let mut registry = Registry::default();
    let process = Process::new("b", "a", 0);
    process.clone().topic("TX", 8, 8).registers(&mut registry);
    let fewer = process.clone().topic("TX", 2, 1).version(2, 2);
    fewer.registers(&mut registry);
    assert_eq!(queues(&registry, "TX"), [row("b", 2, 1, READ_WRITE)]);
    process.version(3, 3).registers(&mut registry);
    assert_eq!(queues(&registry, "TX"), [row("b", 2, 1, READ_WRITE)]);
}

#[test]
fn missing_topics_are_removed_if_deletions_are_mirrored() {
    let mut registry = Registry::new(Rules {
        mirror_deletions: true,
        ..Rules::default()
    });
    let process = Process::new("b", "a", 0);
    let other = Process::new("c", "d", 0).topic("TX", 1, 1);
    other.registers(&mut registry);
    let both = process.clone().topic("TX", 8, 8).topic("TY", 8, 8);
    both.registers(&mut registry);
    process.version(2, 2).registers(&mut registry);
    assert_eq!(queues(&registry, "TX"), [row("c", 1, 1, READ_WRITE)]);
    assert_eq!(route(&registry, "TY"), None);
}

#[test]
fn a_removed_permission_stays_removed_until_a_changed_registration() {
    let mut registry = Registry::default();
    let process = Process::new("bx", "a", 0)
        .topic("TX", 4, 4)
        .topic("TY", 4, 4);
    process.registers(&mut registry);
    Process::new("by", "z", 0)
        .topic("TX", 4, 4)
        .registers(&mut registry);
    let topics_of_bx = SYSTEM_TOPICS.len() + 2;
    assert_eq!(registry.wipe_write_permission("bx").0, topics_of_bx);
    let wiped = [row("bx", 4, 4, READ), row("by", 4, 4, READ_WRITE)];
    assert_eq!(queues(&registry, "TX"), wiped);
    process.registers(&mut registry);
    assert_eq!(queues(&registry, "TX"), wiped);
    assert_eq!(registry.wipe_write_permission("bx").0, topics_of_bx);
    process.clone().version(2, 2).registers(&mut registry);
    assert_eq!(queues(&registry, "TY"), [row("bx", 4, 4, READ_WRITE)]);
    assert_eq!(registry.wipe_write_permission("nobody").0, 0);
    registry.wipe_write_permission("bx");
    assert_eq!(registry.add_write_permission("bx").0, topics_of_bx);
    assert_eq!(queues(&registry, "TY"), [row("bx", 4, 4, READ_WRITE)]);
}

#[test]
fn adding_the_write_permission_restores_what_the_broker_has_registered() {
    let mut registry = Registry::default();
    let topics = [
        ("Closed", READ),
        ("Open", READ_WRITE),
        ("TBW102", READ_WRITE | INHERIT),
        ("WriteOnly", WRITE),
    ];
    let mut process = Process::new("b", "a", 0);
    for (name, perm) in topics {
        process = process.topic(name, 8, 8);
        process.topics.get_mut(name).unwrap().perm = perm;
    }
    process.registers(&mut registry);
    registry.wipe_write_permission("b");
    assert_eq!(
        queues(&registry, "TBW102"),
        [row("b", 8, 8, READ | INHERIT)]
    );
    registry.add_write_permission("b");
    for (name, perm) in topics {
        assert_eq!(queues(&registry, name), [row("b", 8, 8, perm)]);
    }
}

#[test]
fn a_slave_that_registers_first_adds_no_topics_and_gets_no_master_address() {
    let mut registry = Registry::default();
    let slave = Process::new("b", "s", 1).topic("T", 4, 4);
    assert_eq!(slave.registers(&mut registry).master_addr, None);
    assert_eq!(route(&registry, "T"), None);
    let master = Process::new("b", "m", 0).topic("T", 4, 4);
    assert_eq!(master.registers(&mut registry).master_addr, None);
    let answer = slave.registers(&mut registry);
    assert_eq!(answer.master_addr.as_deref(), Some("m"));
    assert_eq!(route(&registry, "T").unwrap().broker_datas.len(), 1);
}

#[test]
fn of_two_masters_with_one_name_the_route_has_the_last() {
    let mut registry = Registry::default();
    let one = Process::new("b", "m1", 0).topic("T", 4, 4).on(1);
    one.registers(&mut registry);
    let two = Process::new("b", "m2", 0).topic("T", 4, 4).on(2);
    two.registers(&mut registry);
    assert_eq!(addrs(&registry, "b"), [at(0, "m2")]);
    assert_eq!(registry.live_count(), 2);
    registry.connection_closed(1);
    assert_eq!(addrs(&registry, "b"), [at(0, "m2")]);
    assert!(route(&registry, "T").is_some());
}

/// Topics remain readable while a slave is registered, and are removed with the last address.
#[test]
fn topics_remain_while_a_slave_is_registered() {
    let mut registry = Registry::default();
    Process::new("b", "m", 0)
        .topic("T", 4, 4)
        .on(1)
        .registers(&mut registry);
    Process::new("b", "s", 1).on(2).registers(&mut registry);
    registry.connection_closed(1);
    assert_eq!(addrs(&registry, "b"), [at(1, "s")]);
    assert_eq!(queues(&registry, "T"), [row("b", 4, 4, READ_WRITE)]);
    let changes = registry.connection_closed(2);
    assert!(
        changes.contains(&Change::BrokerDown {
            broker: "b".into(),
            topics: 3
        }),
        "{changes:?}"
    );
    assert_eq!(route(&registry, "T"), None);
    let info = registry.view().cluster_info();
    assert!(info.broker_addr_table.is_empty() && info.cluster_addr_table.is_empty());
    assert_eq!(registry.routes.len(), 0);
}

#[test]
fn the_end_of_an_old_connection_changes_nothing() {
    let mut registry = Registry::default();
    let process = Process::new("b", "a", 0).topic("T", 4, 4);
    process.clone().on(1).registers(&mut registry);
    process.on(2).registers(&mut registry);
    assert_eq!(registry.connection_closed(1), []);
    assert!(route(&registry, "T").is_some());
    assert!(!registry.connection_closed(2).is_empty());
}

#[test]
fn the_end_of_a_connection_removes_all_its_brokers() {
    let mut registry = Registry::default();
    for (broker, addr) in [("b1", "a1"), ("b2", "a2"), ("b3", "a3")] {
        Process::new(broker, addr, 0).on(7).registers(&mut registry);
    }
    registry.connection_closed(7);
    assert_eq!(registry.live_count(), 0);
    assert!(registry.view().directory().brokers.is_empty());
}

#[test]
fn a_late_unregistration_is_ignored() {
    let mut registry = Registry::default();
    let process = Process::new("b", "a", 0).topic("T", 4, 4);
    process.clone().on(1).registers(&mut registry);
    process.on(2).registers(&mut registry);
    let from_connection = |connection| Unregistration {
        addr: "a",
        connection,
    };
    let changes = registry.unregister(&from_connection(1));
    assert_eq!(changes, [Change::LateUnregistration { addr: "a".into() }]);
    assert!(route(&registry, "T").is_some());
    registry.unregister(&from_connection(3));
    assert_eq!(route(&registry, "T"), None);
    assert_eq!(registry.unregister(&from_connection(3)), []);
}

/// The former master unregisters after another address has taken over its id.
#[test]
fn an_unregistration_removes_only_its_own_address() {
    let mut registry = Registry::default();
    Process::new("b", "m1", 0).on(1).registers(&mut registry);
    Process::new("b", "m2", 0).on(2).registers(&mut registry);
    registry.unregister(&Unregistration {
        addr: "m1",
        connection: 1,
    });
    assert_eq!(addrs(&registry, "b"), [at(0, "m2")]);
}

/// A broker is removed after 120 s, not earlier. Registrations and queries of the data version are signs of life, but a
/// query with a changed version is not.
#[test]
fn a_silent_broker_is_removed_after_two_minutes() {
    let mut registry = Registry::default();
    let process = Process::new("b", "a", 0).topic("T", 4, 4).on(9);
    process.registers(&mut registry);
    assert_eq!(registry.scan(120_000), []);
    let (changed, stored) = registry.query_data_version("a", version(1, 1), 50_000);
    assert_eq!((changed, stored), (false, Some(version(1, 1))));
    let (changed, stored) = registry.query_data_version("a", version(1, 2), 90_000);
    assert_eq!((changed, stored), (true, Some(version(1, 1))));
    assert_eq!(
        registry.query_data_version("x", version(1, 1), 90_000),
        (true, None)
    );
    assert_eq!(registry.scan(170_000), []);
    let changes = registry.scan(170_001);
    let expired = Change::Expired {
        addr: "a".into(),
        connection: 9,
        silent_ms: 120_001,
    };
    assert!(changes.contains(&expired), "{changes:?}");
    assert_eq!(route(&registry, "T"), None);
}

/// Filter servers: not stated, stated, replaced, emptied, and removed with the broker. No topic is rewritten.
#[test]
fn filter_servers_follow_the_registrations_and_rewrite_no_topic() {
    let mut registry = Registry::default();
    let mut process = Process::new("b", "a", 0).topic("T", 4, 4);
    process.registers(&mut registry);
    let topic = registry.view().route("T").unwrap();
    let table = |registry: &Registry| route(registry, "T").unwrap().filter_server_table;
    assert!(table(&registry).is_empty());
    process.filter_servers = Some(vec!["f1".into(), "f2".into()]);
    process.registers(&mut registry);
    assert_eq!(table(&registry)["a"], ["f1", "f2"]);
    process.filter_servers = None;
    process.registers(&mut registry);
    assert_eq!(table(&registry)["a"], ["f1", "f2"]);
    process.filter_servers = Some(Vec::new());
    process.registers(&mut registry);
    assert!(table(&registry).is_empty());
    let same = registry.view().route("T").unwrap();
    assert!(Arc::ptr_eq(&topic, &same), "the topic was rewritten");
}

#[test]
fn topics_with_equal_queues_share_a_route() {
    let mut registry = Registry::default();
    let mut process = Process::new("b", "a", 0);
    for topic in 0..100 {
        process = process.topic(&format!("T{topic}"), 1, 1);
    }
    process.clone().registers(&mut registry);
    assert_eq!(registry.routes.len(), 1);
    let one = registry.view().route("T0").unwrap().body(Flavour::Standard);
    let other = registry
        .view()
        .route("T99")
        .unwrap()
        .body(Flavour::Standard);
    assert_eq!(one.unwrap().as_ptr(), other.unwrap().as_ptr());
    process
        .topic("T0", 8, 8)
        .version(2, 2)
        .registers(&mut registry);
    assert_eq!(registry.routes.len(), 2);
    registry.delete_topic("T0", None);
    registry.scan(0);
    assert_eq!(registry.routes.len(), 1);
}

#[test]
fn unused_routes_are_removed_when_they_accumulate() {
    let mut registry = Registry::default();
    for n in 1..10_000 {
        let process = Process::new("b", "a", 0).topic("T", n, n);
        process.version(1, n.into()).registers(&mut registry);
        // A little above `SWEEP_THRESHOLD`.
        assert!(
            registry.routes.len() <= 1030,
            "{} after {n}",
            registry.routes.len()
        );
    }
}

#[test]
fn a_topic_is_deleted_in_a_cluster_or_everywhere() {
    let mut registry = Registry::default();
    Process::new("b", "a", 0)
        .topic("T", 4, 4)
        .registers(&mut registry);
    let elsewhere = Process::new("d", "e", 0).topic("T", 4, 4);
    let in_other = Registration {
        cluster: "D",
        ..elsewhere.registration()
    };
    registry.register(&in_other, 0).unwrap();
    assert_eq!(registry.delete_topic("T", Some("nowhere")), []);
    assert_eq!(registry.delete_topic("none", None), []);
    registry.delete_topic("T", Some("C"));
    assert_eq!(queues(&registry, "T"), [row("d", 4, 4, READ_WRITE)]);
    registry.delete_topic("T", None);
    assert_eq!(route(&registry, "T"), None);
    let again = Process::new("b", "a", 0).topic("T", 4, 4).version(9, 9);
    again.registers(&mut registry);
    assert_eq!(queues(&registry, "T"), [row("b", 4, 4, READ_WRITE)]);
}

#[test]
fn a_registration_that_exceeds_a_limit_changes_nothing() {
    let mut registry = Registry::new(Rules {
        max_topics: 4,
        max_brokers: 2,
        max_filter_servers: 1,
        max_name_len: 8,
        ..Rules::default()
    });
    // With the `SYSTEM_TOPICS`, these reach `max_topics`.
    let process = Process::new("b", "a", 0)
        .topic("T1", 1, 1)
        .topic("T2", 1, 1);
    process.registers(&mut registry);
    let mut refused = |process: Process| {
        let error = registry.register(&process.registration(), 0).unwrap_err();
        assert_eq!(registry.view().topic_count(), 4, "{error}");
        assert_eq!(registry.live_count(), 1, "{error}");
        error
    };
    let three = Process::new("c", "x", 0)
        .topic("T2", 1, 1)
        .topic("T3", 1, 1);
    assert_eq!(
        refused(three),
        Refused::TooManyTopics { count: 5, limit: 4 }
    );
    let long = Process::new("c", "x", 0).topic("T23456789", 1, 1);
    assert!(matches!(
        refused(long),
        Refused::NameTooLong {
            what: "topic name",
            len: 9,
            ..
        }
    ));
    assert_eq!(
        refused(Process::new("", "x", 0)),
        Refused::Empty("broker name")
    );
    let mut filters = Process::new("c", "x", 0);
    filters.filter_servers = Some(vec!["f".into(), "g".into()]);
    assert!(matches!(
        refused(filters),
        Refused::TooManyFilterServers { count: 2, limit: 1 }
    ));
    Process::new("c", "x", 0)
        .topic("T2", 1, 1)
        .registers(&mut registry);
    let third = Process::new("d", "y", 0);
    let error = registry.register(&third.registration(), 0).unwrap_err();
    assert_eq!(error, Refused::TooManyBrokers { limit: 2 });
}

/// Both flavours contain the same data, and are made again when a broker changes.
#[test]
fn each_flavour_has_its_own_body() {
    let mut registry = Registry::default();
    Process::new("b", "a", 0)
        .topic("T", 4, 4)
        .registers(&mut registry);
    let body = |registry: &Registry, flavour| {
        let body = registry.view().route("T").unwrap().body(flavour).unwrap();
        String::from_utf8(body.to_vec()).unwrap()
    };
    let standard = body(&registry, Flavour::Standard);
    assert!(
        standard.contains(r#""brokerAddrs":{"0":"a"}"#),
        "{standard}"
    );
    assert!(standard.contains(r#""filterServerTable":{}"#), "{standard}");
    let fastjson = body(&registry, Flavour::Fastjson);
    assert!(fastjson.contains(r#""brokerAddrs":{0:"a"}"#), "{fastjson}");
    Process::new("b", "s", 1).on(2).registers(&mut registry);
    let fastjson = body(&registry, Flavour::Fastjson);
    assert!(fastjson.contains(r#"{0:"a",1:"s"}"#), "{fastjson}");
}

/// The unit lists use the flag of the topic's first broker.
#[test]
fn unit_lists_depend_on_the_flag() {
    let mut registry = Registry::default();
    let mut process = Process::new("b", "a", 0);
    for (name, flag) in [("none", 0), ("unit", 1), ("sub", 2), ("both", 3)] {
        process = process.topic(name, 1, 1);
        process.topics.get_mut(name).unwrap().topic_sys_flag = flag;
    }
    process.registers(&mut registry);
    let list = |list| registry.view().unit_topics(list).topic_list;
    assert_eq!(list(UnitList::Unit), ["both", "unit"]);
    assert_eq!(list(UnitList::HasUnitSub), ["both", "sub"]);
    assert_eq!(list(UnitList::HasUnitSubUnunit), ["sub"]);
    let system = registry.view().system_topics();
    assert_eq!(system.topic_list, ["C", "b"]);
    assert_eq!(system.broker_addr.as_deref(), Some("a"));
    assert_eq!(registry.view().topics_of_cluster("C").topic_list.len(), 6);
    assert!(registry.view().topics_of_cluster("D").topic_list.is_empty());
}

//! Requests and situations that RocketMQ's name server handled wrongly at some time, tested over real connections.

use std::time::{Duration, Instant};

use minimq_protocol::body::{DataVersion, Flavour, TopicList};
use minimq_protocol::code::{request, response};
use minimq_protocol::gateway::{CLIENT_FIELD, OPEN_ACCESS_FIELD};
use minimq_protocol::perm::READ_WRITE;
use minimq_protocol::wire::version::V3_0_11;
use minimq_protocol::{Command, SerializeType, perm};

use super::harness::{
    Broker, DELETE_KV_CONFIG_BY_VALUE, GET_KV_CONFIG_BY_VALUE, NameServer, Peer, WAIT, with_fields,
};

const UNKNOWN_CODE: i32 = 999;
const BOTH: [SerializeType; 2] = [SerializeType::Json, SerializeType::Rocketmq];

fn addrs(peer: &mut Peer, topic: &str) -> Vec<(i64, String)> {
    let route = peer.route(topic).unwrap();
    route.broker_datas[0]
        .broker_addrs
        .clone()
        .into_iter()
        .collect()
}

/// Read queues, write queues and permission at each broker.
fn queues(peer: &mut Peer, topic: &str) -> Vec<(i32, i32, i32)> {
    let route = peer.route(topic).unwrap_or_default();
    let queues = route.queue_datas.iter();
    queues
        .map(|q| (q.read_queue_nums, q.write_queue_nums, q.perm))
        .collect()
}

fn text(body: &[u8]) -> String {
    String::from_utf8(body.to_vec()).unwrap()
}

#[test]
fn a_promoted_slave_is_listed_under_one_id_only() {
    let server = NameServer::start(&[]);
    let (mut a, mut b) = (server.peer(), server.peer());
    a.register(&Broker::new("bx", "127.0.0.1:1001", 0).topic("TX", 4, 4));
    b.register(&Broker::new("bx", "127.0.0.1:1002", 1));
    b.register(&Broker::new("bx", "127.0.0.1:1002", 0).version(2, 2));
    assert_eq!(addrs(&mut a, "TX"), [(0, "127.0.0.1:1002".to_owned())]);
    let answer = a.register(&Broker::new("bx", "127.0.0.1:1001", 1));
    assert_eq!(answer.ext.get("masterAddr"), Some("127.0.0.1:1002"));
    assert_eq!(answer.ext.get("haServerAddr"), Some("127.0.0.1:10029"));
    let both = [
        (0, "127.0.0.1:1002".to_owned()),
        (1, "127.0.0.1:1001".to_owned()),
    ];
    assert_eq!(addrs(&mut a, "TX"), both);
}

#[test]
fn queues_follow_the_version_and_missing_topics_remain() {
    let server = NameServer::start(&[]);
    let mut peer = server.peer();
    let broker = |queues, timestamp, counter| {
        let broker = Broker::new("bx", "127.0.0.1:1001", 0).topic("TX", queues, queues);
        broker.version(timestamp, counter)
    };
    // The rows are successive registrations. One with an unchanged version changes nothing.
    for (queues_sent, timestamp, counter, expected) in [
        (4, 3000, 3, 4),
        (8, 3000, 3, 4),
        (8, 3001, 3, 8),
        (2, 3001, 4, 2),
    ] {
        peer.register(&broker(queues_sent, timestamp, counter));
        assert_eq!(queues(&mut peer, "TX"), [(expected, expected, READ_WRITE)]);
    }
    peer.register(
        &Broker::new("bx", "127.0.0.1:1001", 0)
            .topic("TX", 2, 1)
            .version(4000, 5),
    );
    assert_eq!(queues(&mut peer, "TX"), [(2, 1, READ_WRITE)]);
    peer.register(&Broker::new("bx", "127.0.0.1:1001", 0).version(5000, 6));
    assert_eq!(queues(&mut peer, "TX"), [(2, 1, READ_WRITE)]);
}

#[test]
fn a_removed_write_permission_survives_heartbeats() {
    let server = NameServer::start(&[]);
    let mut peer = server.peer();
    let bx = Broker::new("bx", "127.0.0.1:1001", 0)
        .topic("TX", 4, 4)
        .topic("TY", 4, 4);
    peer.register(&bx);
    peer.register(&Broker::new("by", "127.0.0.1:1002", 0).topic("TX", 4, 4));
    let mut change = |code, broker, field: &str| {
        let answer = peer.call(with_fields(code, &[("brokerName", broker)]));
        assert_eq!(answer.code, 0);
        let count = answer.ext.get(field).unwrap().parse::<i32>().unwrap();
        (count, queues(&mut peer, "TX"), queues(&mut peer, "TY"))
    };
    let (wipe, add) = (
        request::WIPE_WRITE_PERM_OF_BROKER,
        request::ADD_WRITE_PERM_OF_BROKER,
    );
    // The count includes the two topics that every `Broker` has.
    let wiped = (
        4,
        vec![(4, 4, perm::READ), (4, 4, READ_WRITE)],
        vec![(4, 4, perm::READ)],
    );
    assert_eq!(change(wipe, "bx", "wipeTopicCount"), wiped);
    assert_eq!(change(wipe, "nobody", "wipeTopicCount").0, 0);
    assert_eq!(change(add, "nobody", "addTopicCount").0, 0);
    peer.register(&bx);
    assert_eq!(queues(&mut peer, "TY"), [(4, 4, perm::READ)]);
    peer.register(&bx.clone().version(9, 9));
    assert_eq!(queues(&mut peer, "TY"), [(4, 4, READ_WRITE)]);
    peer.call(with_fields(wipe, &[("brokerName", "bx")]));
    let answer = peer.call(with_fields(add, &[("brokerName", "bx")]));
    assert_eq!(answer.ext.get("addTopicCount"), Some("4"));
    assert_eq!(
        queues(&mut peer, "TX"),
        [(4, 4, READ_WRITE), (4, 4, READ_WRITE)]
    );
}

#[test]
fn requests_with_missing_or_wrong_fields_are_answered() {
    let mut server = NameServer::start(&[]);
    let mut peer = server.peer();
    let fields: [(i32, &[&str]); 15] = [
        (request::PUT_KV_CONFIG, &["namespace", "key", "value"]),
        (request::GET_KV_CONFIG, &["namespace", "key"]),
        (request::DELETE_KV_CONFIG, &["namespace", "key"]),
        (
            request::REGISTER_BROKER,
            &[
                "brokerName",
                "brokerAddr",
                "clusterName",
                "haServerAddr",
                "brokerId",
            ],
        ),
        (
            request::UNREGISTER_BROKER,
            &["brokerName", "brokerAddr", "clusterName", "brokerId"],
        ),
        (request::GET_ROUTEINFO_BY_TOPIC, &["topic"]),
        (request::WIPE_WRITE_PERM_OF_BROKER, &["brokerName"]),
        (request::DELETE_TOPIC_IN_NAMESRV, &["topic"]),
        (GET_KV_CONFIG_BY_VALUE, &["namespace", "key"]),
        (DELETE_KV_CONFIG_BY_VALUE, &["namespace", "key"]),
        (request::GET_KVLIST_BY_NAMESPACE, &["namespace"]),
        (request::GET_TOPICS_BY_CLUSTER, &["cluster"]),
        (
            request::QUERY_DATA_VERSION,
            &["brokerName", "brokerAddr", "clusterName", "brokerId"],
        ),
        (request::ADD_WRITE_PERM_OF_BROKER, &["brokerName"]),
        (UNKNOWN_CODE, &[]),
    ];
    for (code, names) in fields {
        for serialize in BOTH {
            let bare = Command::request(code).with_serialize(serialize);
            let answer = peer.call(bare.clone());
            let expected = match code {
                request::GET_ROUTEINFO_BY_TOPIC => response::TOPIC_NOT_EXIST,
                GET_KV_CONFIG_BY_VALUE | DELETE_KV_CONFIG_BY_VALUE | UNKNOWN_CODE => {
                    response::REQUEST_CODE_NOT_SUPPORTED
                }
                _ => response::SYSTEM_ERROR,
            };
            assert_eq!(answer.code, expected, "{code}: {}", answer.remark());
            let unrelated = peer.call(bare.clone().with_ext("x", "y"));
            assert_eq!(unrelated.code, expected, "{code}: {}", unrelated.remark());
            for number in ["abc", "4294967296", "", "99999999999999999999"] {
                let all = |request: Command, name: &&str| request.with_ext(name, "v");
                let others = names.iter().filter(|name| **name != "brokerId");
                let request = others.fold(bare.clone(), all).with_ext("brokerId", number);
                let answer = peer.call(request.with_ext("bodyCrc32", number));
                // A broker id has 64 bits, so 2^32 is a valid one.
                let refused = names.contains(&"brokerId") && number != "4294967296";
                assert!(
                    !refused || answer.code == response::SYSTEM_ERROR,
                    "{code} {number}: {}",
                    answer.code
                );
            }
        }
    }
    let answer = peer.call(with_fields(
        request::PUT_KV_CONFIG,
        &[("key", "k"), ("value", "v")],
    ));
    assert_eq!(answer.remark(), "namespace or key is null");
    peer.register(&Broker::new("bx", "127.0.0.1:1001", 0).topic("TX", 4, 4));
    assert!(peer.route("TX").is_some());
    assert!(server.program.is_running());
}

#[test]
fn unknown_clients_get_the_same_routes_as_others() {
    let server = NameServer::start(&[]);
    let mut peer = server.peer();
    peer.register(&Broker::new("bx", "127.0.0.1:1001", 0).topic("TX", 4, 4));
    let ask = |serialize| {
        let request = with_fields(
            request::GET_ROUTEINFO_BY_TOPIC,
            &[("topic", "TX"), ("unknown", "field")],
        );
        request.with_serialize(serialize)
    };
    let usual = peer.call(ask(SerializeType::Json));
    let header = r#"{"code":105,"flag":0,"language":"KLINGON","opaque":77,"version":409,"more":true,
        "serializeTypeCurrentRPC":"JSON","tlh":{"Qapla'":[1,"two",null]},"other":1.5,
        "extFields":{"topic":"TX","unknown":"field","another":"one"}}"#;
    let mut json = (header.len() as u32 + 4).to_be_bytes().to_vec();
    json.extend((header.len() as u32).to_be_bytes());
    json.extend(header.as_bytes());
    let mut binary = ask(SerializeType::Rocketmq).to_frame().to_vec();
    // The language follows the two lengths and the code.
    let (language_at, unknown_language) = (4 + 4 + 2, 99);
    binary[language_at] = unknown_language;
    for frame in [json, binary] {
        peer.send(&frame);
        let answer = peer.answer();
        assert_eq!((answer.code, &answer.body), (0, &usual.body));
    }
    assert!(text(&usual.body).contains("127.0.0.1:1001"));
}

#[test]
fn each_client_gets_a_json_flavour_that_it_can_read() {
    let server = NameServer::start(&[]);
    let mut peer = server.peer();
    peer.register(&Broker::new("bé", "127.0.0.1:1001", 0).topic("TX", 4, 4));
    let mut body = |version, flag: Option<&str>| {
        let mut request = with_fields(request::GET_ROUTEINFO_BY_TOPIC, &[("topic", "TX")]);
        request.version = version;
        let request = flag.map_or(request.clone(), |flag| {
            request.with_ext("acceptStandardJsonOnly", flag)
        });
        text(&peer.call(request).body)
    };
    // Standard JSON goes to clients from 4.9.4 (version 401) on, and to those that ask for it.
    for (version, flag, standard) in [
        (401, None, true),
        (409, None, true),
        (613, None, true),
        (400, None, false),
        (399, None, false),
        (0, None, false),
        (399, Some("true"), true),
        (399, Some("false"), false),
    ] {
        let body = body(version, flag);
        assert_eq!(
            body.contains("\"brokerAddrs\":{\"0\":"),
            standard,
            "{version} {flag:?}: {body}"
        );
        assert_eq!(
            body.contains("\"brokerAddrs\":{0:"),
            !standard,
            "{version} {flag:?}: {body}"
        );
        assert_eq!(body.contains("\"b\\u00E9\""), standard, "{version}: {body}");
        assert!(body.contains("\"filterServerTable\":{}"), "{body}");
    }
}

#[test]
fn old_and_odd_registrations_are_understood() {
    let server = NameServer::start(&[]);
    let mut peer = server.peer();
    let broker = Broker::new("bx", "127.0.0.1:1001", 0).topic("TX", 4, 4);
    // Brokers before 3.0.11 send only the table, without filter servers.
    let mut with_filters = broker.clone();
    with_filters.filter_servers = vec!["127.0.0.1:7777".into()];
    peer.register(&with_filters);
    let mut old = broker.request();
    old.version = V3_0_11 - 1;
    old.ext.remove("bodyCrc32");
    let old = old.with_body(concat!(
        r#"{"dataVersion":{"counter":2,"timestatmp":70},"#,
        r#""topicConfigTable":{"x":{"topicName":"TOld","readQueueNums":3,"writeQueueNums":2}}}"#,
    ));
    assert_eq!(peer.call(old.clone()).code, 0);
    assert_eq!(queues(&mut peer, "TOld"), [(3, 2, READ_WRITE)]);
    let filters = peer.route("TX").unwrap().filter_server_table;
    assert_eq!(filters["127.0.0.1:1001"], ["127.0.0.1:7777"]);
    // The misspelt field for the time counts too, so the same version is not a change.
    let version = DataVersion {
        counter: 2,
        timestamp: 70,
    };
    let query = |version: DataVersion| {
        let fields = [
            ("brokerName", "bx"),
            ("brokerAddr", "127.0.0.1:1001"),
            ("clusterName", "DefaultCluster"),
            ("brokerId", "0"),
        ];
        with_fields(request::QUERY_DATA_VERSION, &fields)
            .with_body(version.to_json(Flavour::Fastjson))
    };
    let answer = peer.call(query(version));
    assert_eq!(answer.ext.get("changed"), Some("false"));
    assert_eq!(DataVersion::from_json(&answer.body).unwrap(), version);
    let answer = peer.call(query(DataVersion {
        counter: 8,
        ..version
    }));
    assert_eq!(answer.ext.get("changed"), Some("true"));
    // A compressed body, and one that cannot be decompressed.
    let mut compressed = broker.clone().topic("TZ", 5, 5).version(8, 8);
    compressed.compressed = true;
    assert_eq!(peer.register(&compressed).code, 0);
    assert_eq!(queues(&mut peer, "TZ"), [(5, 5, READ_WRITE)]);
    let mut cut = compressed.request();
    cut.ext.remove("bodyCrc32");
    cut.body = cut.body.slice(..cut.body.len() / 2);
    let answer = peer.call(cut);
    assert!(
        answer.code == response::SYSTEM_ERROR
            && answer
                .remark()
                .contains("Failed to decode RegisterBrokerBody")
    );
    // A wrong checksum changes nothing.
    let mut wrong = broker.clone().topic("TW", 1, 1).version(9, 9).request();
    wrong.ext.set("bodyCrc32", "1");
    let answer = peer.call(wrong);
    assert_eq!(
        (answer.code, answer.remark()),
        (response::SYSTEM_ERROR, "crc32 not match")
    );
    assert!(peer.route("TW").is_none());
    // Without a body there are no topics, and the filter servers are removed.
    let mut empty = broker.request().with_body("");
    empty.ext.remove("bodyCrc32");
    assert_eq!(peer.call(empty).code, 0);
    assert!(peer.route("TX").unwrap().filter_server_table.is_empty());
    // One-way requests get no answer, but take effect.
    let mut oneway = broker.clone().topic("TOne", 1, 1).version(10, 10).request();
    oneway.mark_oneway();
    peer.send(&oneway.to_frame());
    assert!(peer.route("TOne").is_some());
    let mut negative = broker.request();
    negative.version = -1;
    assert_eq!(peer.call(negative).code, response::SYSTEM_ERROR);
}

#[test]
fn one_topic_of_a_broker_that_has_not_registered_is_refused() {
    let server = NameServer::start(&[]);
    let mut peer = server.peer();
    let whole = Broker::new("bx", "127.0.0.1:1001", 0)
        .topic("TX", 4, 4)
        .version(2, 2);
    let mut part = whole.clone();
    part.topics.retain(|name, _| name == "TX");
    let answer = peer.register(&part);
    assert_eq!(answer.code, response::SYSTEM_ERROR);
    assert!(answer.remark().contains("one topic only"), "{answer:?}");
    assert!(peer.route("TX").is_none());
    assert_eq!(peer.register(&whole).code, 0);
    assert!(peer.route("TX").is_some() && peer.route("BenchmarkTest").is_some());
    assert_eq!(peer.register(&part).code, 0);
    assert!(peer.route("BenchmarkTest").is_some());
}

#[test]
fn a_broker_is_removed_when_its_connection_ends() {
    let server = NameServer::start(&[]);
    let mut reader = server.peer();
    let mut peer = server.peer();
    peer.register(&Broker::new("bx", "127.0.0.1:1001", 0).topic("TX", 4, 4));
    assert!(reader.route("TX").is_some());
    drop(peer);
    WAIT.until("the broker of a closed connection to go", || {
        reader.route("TX").is_none().then_some(())
    });
}

#[test]
fn a_silent_broker_is_removed_and_its_connection_is_closed() {
    let server = NameServer::start(&["brokerInactiveTime=300", "scanNotActiveBrokerInterval=20"]);
    let mut silent = server.peer();
    silent.register(&Broker::new("by", "127.0.0.1:1002", 0).topic("TY", 4, 4));
    assert!(silent.try_answer().is_none());
    assert!(server.peer().route("TY").is_none());
    WAIT.until("a line in the log", || {
        server
            .program
            .log()
            .contains("was silent for")
            .then_some(())
    });
}

#[test]
fn a_late_unregistration_does_not_remove_a_newer_registration() {
    let server = NameServer::start(&[]);
    let (mut before, mut after) = (server.peer(), server.peer());
    let broker = Broker::new("bx", "127.0.0.1:1001", 0).topic("TX", 4, 4);
    before.register(&broker);
    after.register(&broker);
    let fields = [
        ("brokerName", "bx"),
        ("brokerAddr", "127.0.0.1:1001"),
        ("clusterName", "DefaultCluster"),
        ("brokerId", "0"),
    ];
    assert_eq!(
        before
            .call(with_fields(request::UNREGISTER_BROKER, &fields))
            .code,
        0
    );
    assert!(after.route("TX").is_some());
    drop(before);
    assert_eq!(
        after
            .call(with_fields(request::UNREGISTER_BROKER, &fields))
            .code,
        0
    );
    assert!(after.route("TX").is_none());
}

/// Requests that arrive together are answered in their order, even if some take longer.
#[test]
fn answers_keep_the_order_of_their_requests() {
    let server = NameServer::start(&[]);
    let mut peer = server.peer();
    let mut broker = Broker::new("bx", "127.0.0.1:1001", 0);
    for topic in 0..3000 {
        broker = broker.topic(&format!("Topic{topic}"), 4, 4);
    }
    let mut requests = vec![broker.request()];
    for n in 0..20 {
        requests.push(with_fields(
            request::GET_ROUTEINFO_BY_TOPIC,
            &[("topic", &format!("Topic{n}"))],
        ));
        requests.push(with_fields(
            request::DELETE_TOPIC_IN_NAMESRV,
            &[("topic", &format!("Topic{n}"))],
        ));
        requests.push(with_fields(
            request::GET_ROUTEINFO_BY_TOPIC,
            &[("topic", &format!("Topic{n}"))],
        ));
        requests.push(with_fields(
            request::PUT_KV_CONFIG,
            &[("namespace", "N"), ("key", "k"), ("value", &n.to_string())],
        ));
        requests.push(with_fields(
            request::GET_KV_CONFIG,
            &[("namespace", "N"), ("key", "k")],
        ));
        requests.push(Command::request(
            request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER,
        ));
    }
    let mut bytes = Vec::new();
    for (opaque, request) in (0..).zip(&mut requests) {
        request.opaque = opaque;
        bytes.extend_from_slice(&request.to_frame());
    }
    peer.send(&bytes);
    for (opaque, request) in (0..).zip(&requests) {
        let answer = peer.answer();
        assert_eq!(answer.opaque, opaque, "code {}", request.code);
        // After the registration, each round has the six requests above, and deletes one topic.
        let round = (opaque - 1) / 6;
        match (opaque - 1) % 6 {
            0 if opaque > 0 => assert_eq!(answer.code, 0),
            2 => assert_eq!(answer.code, response::TOPIC_NOT_EXIST),
            4 => assert_eq!(answer.ext.get("value"), Some(round.to_string().as_str())),
            5 => {
                let list = TopicList::from_json(&answer.body).unwrap().topic_list;
                // Every broker has two further topics.
                assert_eq!(list.len(), 3002 - 1 - usize::try_from(round).unwrap());
            }
            _ => assert_eq!(answer.code, 0),
        }
    }
}

#[test]
fn invalid_frames_end_only_their_own_connection() {
    let mut server = NameServer::start(&[]);
    let mut good = server.peer();
    // A huge length, a negative one, a header longer than its frame, an unknown serialization, invalid JSON, and HTTP.
    for bytes in [
        &[0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0][..],
        &[0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0],
        &[0, 0, 0, 8, 0, 0, 0, 9, 0, 0, 0, 0],
        &[0, 0, 0, 6, 7, 0, 0, 2, 0, 0],
        &[0, 0, 0, 6, 0, 0, 0, 2, b'{', b'['],
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
    ] {
        let mut bad = server.peer();
        bad.send(bytes);
        assert!(bad.try_answer().is_none(), "{bytes:?}");
        assert_eq!(
            good.call(Command::request(request::GET_BROKER_CLUSTER_INFO))
                .code,
            0
        );
    }
    assert!(server.program.is_running());
}

/// Other clients read routes while fifty thousand topics are registered. The longest wait is only printed, since other
/// tests run at the same time.
#[test]
fn a_large_registration_does_not_stop_readers() {
    let server = NameServer::start(&[]);
    let mut reader = server.peer();
    reader.register(&Broker::new("by", "127.0.0.1:1002", 0).topic("TX", 4, 4));
    let mut broker = Broker::new("bx", "127.0.0.1:1001", 0);
    for topic in 0..50_000 {
        broker = broker.topic(&format!("SomewhatLongerTopicName{topic}"), 8, 8);
    }
    broker.compressed = true;
    let request = broker.request();
    let mut writer = server.peer();
    let working = std::thread::spawn(move || {
        let start = Instant::now();
        let answer = writer.call(request);
        assert_eq!(answer.code, 0, "{}", answer.remark());
        (writer, start.elapsed())
    });
    let (mut longest, mut count) = (Duration::ZERO, 0);
    while !working.is_finished() {
        let start = Instant::now();
        assert!(reader.route("TX").is_some());
        longest = longest.max(start.elapsed());
        count += 1;
    }
    let (_writer, took) = working.join().unwrap();
    println!("registration {took:?}; {count} routes meanwhile, the longest took {longest:?}");
    assert!(reader.route("SomewhatLongerTopicName49999").is_some());
    assert!(count > 0);
}

/// While a large registration runs and no other may run, further large requests are refused at once instead of waiting.
#[test]
fn too_many_large_requests_are_answered_busy() {
    let server = NameServer::start(&["maxSlowRequests=1", "maxWaitingRequests=1"]);
    let (mut large, mut other) = (server.peer(), server.peer());
    for attempt in 1.. {
        let mut broker = Broker::new("bx", "127.0.0.1:1001", 0).version(attempt, 1);
        for topic in 0..20_000 {
            broker = broker.topic(&format!("Topic{attempt}of{topic}"), 4, 4);
        }
        large.send(&broker.request().to_frame());
        // When its first topic is visible, the registration is running. It may be finished before the next request
        // arrives.
        let first = format!("Topic{attempt}of0");
        WAIT.until("the registration to begin", || {
            other.route(&first).map(|_| ())
        });
        let put = [("namespace", "N"), ("key", "k"), ("value", "v")];
        let answer = other.call(with_fields(request::PUT_KV_CONFIG, &put));
        assert_eq!(large.answer().code, 0);
        if answer.code == response::SYSTEM_BUSY {
            assert_eq!(
                answer.remark(),
                "[OVERLOAD]system busy, start flow control for a while"
            );
            break;
        }
        assert!(attempt < 30, "never busy: {}", answer.code);
    }
    assert_eq!(
        other
            .call(with_fields(
                request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER,
                &[]
            ))
            .code,
        0
    );
}

#[test]
fn clients_of_a_gateway_stay_refused_while_a_protected_set_is_down() {
    let server = NameServer::start(&[]);
    let (mut brokers, mut gateway) = (server.peer(), server.peer());
    let client = [(CLIENT_FIELD, "192.0.2.1:5000")];
    gateway.call(with_fields(request::INTRODUCE_CLIENT, &client));
    let entry = [("namespace", "n"), ("key", "k"), ("value", "v")];
    let mut change = || {
        gateway
            .call(with_fields(request::PUT_KV_CONFIG, &entry))
            .code
    };

    let open = Broker::new("open", "127.0.0.1:1", 0).request();
    brokers.call(open.with_ext(OPEN_ACCESS_FIELD, "true"));
    assert_eq!(change(), response::SUCCESS);
    brokers.register(&Broker::new("protected", "127.0.0.1:2", 0));
    assert_eq!(change(), response::NO_PERMISSION);
    let protected = [
        ("clusterName", "DefaultCluster"),
        ("brokerName", "protected"),
        ("brokerAddr", "127.0.0.1:2"),
        ("brokerId", "0"),
    ];
    let left = brokers.call(with_fields(request::UNREGISTER_BROKER, &protected));
    assert_eq!(left.code, response::SUCCESS);
    assert_eq!(change(), response::NO_PERMISSION);
    let listing = Command::request(request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER);
    assert_eq!(gateway.call(listing).code, response::NO_PERMISSION);
}

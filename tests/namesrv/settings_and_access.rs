//! Data on disk and the permission to change it: settings, KV configuration, access control.

use minimq_protocol::Command;
use minimq_protocol::body::KvTable;
use minimq_protocol::code::{request, response};
use minimq_protocol::wire::signature::{ACCESS_KEY, SIGNATURE, SigningKey};

use super::harness::{
    Broker, DELETE_KV_CONFIG_BY_VALUE, GET_KV_CONFIG_BY_VALUE, NameServer, Peer, with_fields,
};

fn text(body: &[u8]) -> String {
    String::from_utf8(body.to_vec()).unwrap()
}

#[test]
fn paths_cannot_be_changed_by_request() {
    let server = NameServer::start(&[]);
    let mut peer = server.peer();
    let target = server.folder.path().join("planted");
    let dump = |peer: &mut Peer| {
        text(
            &peer
                .call(Command::request(request::GET_NAMESRV_CONFIG))
                .body,
        )
    };
    let before = dump(&mut peer);
    let path = target.display();
    for body in [
        format!("kvConfigPath={path}"),
        format!("configStorePath={path}"),
        format!("rocketmqHome={path}"),
        "configBlackList=x".to_owned(),
        format!("aclFile={path}"),
        "aclEnable=false".to_owned(),
        format!("logDir={path}"),
        format!("tls.server.keyPath={path}"),
        format!("orderMessageEnable=true\nkvConfigPath={path}"),
        format!("kvConfigPath={path}\norderMessageEnable=true"),
        format!("   kvConfigPath \t = {path}"),
        format!("kvConfig\\u0050ath={path}"),
        format!("kvConfig\\\n   Path={path}"),
        format!("\\ kvConfigPath\\ ={path}"),
    ] {
        let answer =
            peer.call(Command::request(request::UPDATE_NAMESRV_CONFIG).with_body(body.clone()));
        assert_eq!(
            answer.code,
            response::NO_PERMISSION,
            "{body}: {}",
            answer.remark()
        );
        assert_eq!(answer.remark(), "Can not update config in black list.");
        assert_eq!(dump(&mut peer), before, "{body}");
    }
    peer.call(with_fields(
        request::PUT_KV_CONFIG,
        &[("namespace", "N"), ("key", "k"), ("value", "v")],
    ));
    assert!(!target.exists());
    assert!(
        !server
            .folder
            .path()
            .join("namesrv/namesrv.properties")
            .exists()
    );
}

#[test]
fn settings_are_changed_by_request_and_invalid_requests_change_nothing() {
    let mut server = NameServer::start(&[]);
    let mut peer = server.peer();
    let mut update = |body: &[u8]| {
        let answer =
            peer.call(Command::request(request::UPDATE_NAMESRV_CONFIG).with_body(body.to_vec()));
        let dump = text(
            &peer
                .call(Command::request(request::GET_NAMESRV_CONFIG))
                .body,
        );
        (answer.code, answer.remark().to_owned(), dump)
    };
    assert_eq!(update(b"").0, 0);
    let (code, _, dump) = update(b"orderMessageEnable=true");
    assert!(
        code == 0 && dump.contains("orderMessageEnable=true\n"),
        "{dump}"
    );
    let (code, _, dump) = update(b"orderMessageEnable=notabool");
    assert!(
        code == response::SYSTEM_ERROR && dump.contains("orderMessageEnable=true\n"),
        "{dump}"
    );
    let (code, _, dump) = update(b"orderMessageEnable=false");
    assert!(
        code == 0 && dump.contains("orderMessageEnable=false\n"),
        "{dump}"
    );
    let (code, remark, _) = update(b"a=\\uXYZ1");
    assert_eq!(
        (code, remark.as_str()),
        (response::SYSTEM_ERROR, "string2Properties error")
    );
    let binary: Vec<u8> = (0..=255).cycle().take(5000).collect();
    assert!([response::SUCCESS, response::SYSTEM_ERROR].contains(&update(&binary).0));
    let (code, remark, _) = update(b"logLevel=loud");
    assert!(
        code == response::SYSTEM_ERROR && remark.contains("logLevel"),
        "{remark}"
    );
    assert_eq!(update(b"logLevel=debug").0, 0);
    assert!(server.program.is_running());
}

#[test]
fn settings_that_cannot_take_effect_are_refused_with_the_reason() {
    let server = NameServer::start(&[]);
    let mut peer = server.peer();
    for (body, code, reason) in [
        (
            "serverWorkerThreads=77",
            response::NO_PERMISSION,
            "serverWorkerThreads cannot be changed at run time: it has no effect here, requests run on their \
             connection's task; there are no thread pools",
        ),
        (
            "productEnvName=x",
            response::NO_PERMISSION,
            "there is no cluster-test mode",
        ),
        (
            "listenPort=1",
            response::NO_PERMISSION,
            "listenPort cannot be changed at run time",
        ),
        (
            "noSuchKey=1",
            response::SYSTEM_ERROR,
            "there is no key noSuchKey",
        ),
    ] {
        // If one setting is refused, the others of the request are not changed either.
        for body in [
            body.to_owned(),
            format!("orderMessageEnable=true\n{body}"),
            format!("{body}\norderMessageEnable=true"),
        ] {
            let answer =
                peer.call(Command::request(request::UPDATE_NAMESRV_CONFIG).with_body(body.clone()));
            assert_eq!(answer.code, code, "{body}: {}", answer.remark());
            assert!(answer.remark().contains(reason), "{}", answer.remark());
            let settings = text(
                &peer
                    .call(Command::request(request::GET_NAMESRV_CONFIG))
                    .body,
            );
            assert!(
                settings.contains("orderMessageEnable=false\n"),
                "{settings}"
            );
        }
    }
}

#[test]
fn kv_values_survive_a_restart_and_order_topics_reach_brokers_and_routes() {
    let server = NameServer::start(&[]);
    let mut peer = server.peer();
    let put = |peer: &mut Peer, namespace, key, value| {
        let fields = [("namespace", namespace), ("key", key), ("value", value)];
        assert_eq!(
            peer.call(with_fields(request::PUT_KV_CONFIG, &fields)).code,
            0
        );
    };
    put(&mut peer, "ORDER_TOPIC_CONFIG", "TX", "bx:4");
    put(&mut peer, "PROJECT_CONFIG", "10.0.0.1", "p1");
    put(&mut peer, "PROJECT_CONFIG", "10.0.0.2", "p1");
    drop(peer);
    let server = NameServer::start_in(server.stop(), &[], &[]);
    let mut peer = server.peer();
    let broker = Broker::new("bx", "127.0.0.1:1001", 0)
        .topic("TX", 4, 4)
        .topic("TY", 4, 4);
    let answer = peer.register(&broker);
    assert_eq!(
        KvTable::from_json(&answer.body).unwrap().table["TX"],
        "bx:4"
    );
    assert_eq!(peer.route("TX").unwrap().order_topic_conf, None);
    peer.call(
        Command::request(request::UPDATE_NAMESRV_CONFIG).with_body("orderMessageEnable=true"),
    );
    assert_eq!(
        peer.route("TX").unwrap().order_topic_conf.as_deref(),
        Some("bx:4")
    );
    assert_eq!(peer.route("TY").unwrap().order_topic_conf, None);
    // Requests by value, as in RocketMQ 3.x. Without a namespace these codes have another meaning.
    let by_value = [("namespace", "PROJECT_CONFIG"), ("key", "p1")];
    let answer = peer.call(with_fields(GET_KV_CONFIG_BY_VALUE, &by_value));
    assert_eq!(answer.ext.get("value"), Some("10.0.0.1;10.0.0.2"));
    assert_eq!(
        peer.call(with_fields(GET_KV_CONFIG_BY_VALUE, &[("topic", "TX")]))
            .code,
        response::REQUEST_CODE_NOT_SUPPORTED
    );
    assert_eq!(
        peer.call(with_fields(DELETE_KV_CONFIG_BY_VALUE, &by_value))
            .code,
        0
    );
    let answer = peer.call(with_fields(
        request::GET_KVLIST_BY_NAMESPACE,
        &[("namespace", "PROJECT_CONFIG")],
    ));
    assert_eq!(text(&answer.body), r#"{"table":{}}"#);
    let answer = peer.call(with_fields(
        GET_KV_CONFIG_BY_VALUE,
        &[("namespace", "NONE"), ("key", "p1")],
    ));
    assert_eq!(answer.code, response::QUERY_NOT_FOUND);
    assert_eq!(answer.remark(), "No config item, Namespace: NONE Key: p1");
    let stored = std::fs::read_to_string(server.folder.path().join("namesrv/kvConfig.json"));
    assert_eq!(
        stored.unwrap(),
        r#"{"configTable":{"ORDER_TOPIC_CONFIG":{"TX":"bx:4"},"PROJECT_CONFIG":{}}}"#
    );
    let folder = server.stop();
    let server = NameServer::start_in(folder, &["returnOrderTopicConfigToBroker=false"], &[]);
    let mut peer = server.peer();
    assert!(
        text(
            &peer
                .call(Command::request(request::GET_NAMESRV_CONFIG))
                .body
        )
        .contains("returnOrderTopicConfigToBroker=false\n")
    );
    assert!(peer.register(&broker).body.is_empty());
}

#[test]
fn a_change_that_cannot_be_stored_is_answered_with_the_reason() {
    let server = NameServer::start(&[]);
    std::fs::write(server.folder.path().join("namesrv"), "a file in the way").unwrap();
    let mut peer = server.peer();
    let answer = peer.call(with_fields(
        request::PUT_KV_CONFIG,
        &[("namespace", "N"), ("key", "k"), ("value", "v")],
    ));
    assert!(
        answer.code == response::SYSTEM_ERROR && answer.remark().contains("namesrv"),
        "{}",
        answer.remark()
    );
    assert_eq!(
        peer.call(with_fields(
            request::GET_KV_CONFIG,
            &[("namespace", "N"), ("key", "k")]
        ))
        .code,
        response::QUERY_NOT_FOUND
    );
}

#[test]
fn with_access_control_only_signed_requests_change_or_list_anything() {
    let folder = tempfile::tempdir().unwrap();
    let accounts = folder.path().join("plain_acl.yml");
    std::fs::write(
        &accounts,
        "accounts:\n  - accessKey: AdminAccount\n    secretKey: admin-secret\n    admin: true\n  - accessKey: \
         BrokerAccount\n    secretKey: broker-secret\n    admin: false\n  - accessKey: UserAccount\n    secretKey: \
         user-secret\n    admin: false\n",
    )
    .unwrap();
    let file = format!("aclFile={}", accounts.display());
    let server = NameServer::start(&["aclEnable=true", &file, "brokerAccessKeys=BrokerAccount"]);
    let mut peer = server.peer();
    let signed = |request: &Command, account: &str, secret: &str| {
        let mut request = request.clone().with_ext(ACCESS_KEY, account);
        let signature = SigningKey::new(secret).sign(request.ext.iter(), &request.body);
        request.ext.push(SIGNATURE, &signature);
        request
    };
    let registration = Broker::new("bx", "127.0.0.1:1001", 0)
        .topic("TX", 4, 4)
        .request();
    let put = with_fields(
        request::PUT_KV_CONFIG,
        &[("namespace", "N"), ("key", "k"), ("value", "v")],
    );
    let name = [("brokerName", "bx")];
    let changes = [
        registration.clone(),
        put.clone(),
        with_fields(
            request::DELETE_KV_CONFIG,
            &[("namespace", "N"), ("key", "k")],
        ),
        with_fields(
            request::UNREGISTER_BROKER,
            &[
                ("brokerName", "bx"),
                ("brokerAddr", "a"),
                ("clusterName", "c"),
                ("brokerId", "0"),
            ],
        ),
        with_fields(request::WIPE_WRITE_PERM_OF_BROKER, &name),
        with_fields(request::DELETE_TOPIC_IN_NAMESRV, &[("topic", "TX")]),
        with_fields(
            DELETE_KV_CONFIG_BY_VALUE,
            &[("namespace", "N"), ("key", "k")],
        ),
        Command::request(request::UPDATE_NAMESRV_CONFIG).with_body("orderMessageEnable=true"),
        with_fields(
            request::QUERY_DATA_VERSION,
            &[
                ("brokerName", "bx"),
                ("brokerAddr", "a"),
                ("clusterName", "c"),
                ("brokerId", "0"),
            ],
        ),
        with_fields(request::ADD_WRITE_PERM_OF_BROKER, &name),
    ];
    for change in &changes {
        let code = change.code;
        for refused in [
            change.clone(),
            signed(change, "AdminAccount", "wrong-secret"),
            signed(change, "UserAccount", "user-secret"),
            signed(change, "NobodyAtAll", "x"),
        ] {
            let answer = peer.call(refused);
            assert_eq!(answer.code, response::SYSTEM_ERROR, "{code}");
            assert!(
                answer.remark().contains("AclException"),
                "{code}: {}",
                answer.remark()
            );
        }
    }
    assert_eq!(
        peer.call(signed(&put, "BrokerAccount", "broker-secret"))
            .code,
        response::SYSTEM_ERROR
    );
    assert_eq!(
        peer.call(signed(&put, "AdminAccount", "admin-secret")).code,
        0
    );
    assert_eq!(
        peer.call(signed(&registration, "BrokerAccount", "broker-secret"))
            .code,
        0
    );
    for code in [
        request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER,
        request::GET_TOPICS_BY_CLUSTER,
        request::GET_SYSTEM_TOPIC_LIST_FROM_NS,
        request::GET_UNIT_TOPIC_LIST,
        request::GET_HAS_UNIT_SUB_TOPIC_LIST,
        request::GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST,
        request::GET_KV_CONFIG,
        request::GET_KVLIST_BY_NAMESPACE,
        request::GET_NAMESRV_CONFIG,
        request::GET_PROXIES,
    ] {
        let read = with_fields(code, &[("cluster", "c"), ("namespace", "N"), ("key", "k")]);
        let answer = peer.call(signed(&read, "UserAccount", "user-secret"));
        assert_eq!(answer.code, 0, "{code}");
        let answer = peer.call(signed(&read, "NobodyAtAll", "x"));
        assert!(answer.remark().contains("aclFile"), "{code}");
        assert!(peer.call(read).remark().contains("No accessKey"), "{code}");
    }
    // Routes need no signature.
    assert!(peer.route("TX").is_some());
    assert_eq!(
        peer.call(Command::request(request::GET_BROKER_CLUSTER_INFO))
            .code,
        0
    );
}

/// With access control, a code without declared rights is answered as unknown.
#[test]
fn every_code_that_is_served_declares_what_it_needs() {
    let folder = tempfile::tempdir().unwrap();
    let file = format!("aclFile={}", folder.path().join("acl.yml").display());
    let served = |acl: &str| -> Vec<i32> {
        // With elections, which have codes of their own.
        let addr = format!("127.0.0.1:{}", minimq_testkit::ports::free(1));
        let home = tempfile::tempdir().unwrap();
        let keys = [
            acl,
            &file,
            "accessKey=AdminAccount",
            "secretKey=admin-secret",
            "enableControllerInNamesrv=true",
            "controllerDLegerSelfId=n0",
            &format!("controllerDLegerPeers=n0-{addr}"),
            &format!("controllerStorePath={}", home.path().display()),
        ];
        let server = NameServer::start_in(home, &keys, &["--listen", &addr]);
        let mut peer = server.peer();
        // The ranges of RocketMQ's codes and of mini-MQ's own.
        let codes = (0..=1100).chain(31_000..=31_099);
        codes
            .filter(|code| {
                peer.call(with_fields(*code, &[("namespace", "N")])).code
                    != response::REQUEST_CODE_NOT_SUPPORTED
            })
            .collect()
    };
    assert_eq!(
        served("aclEnable=true"),
        served("aclEnable=false"),
        "see namesrv/src/handler/access.rs"
    );
}

//! Access control, and the requests that change accounts.

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    CreateAccessConfigRequest, DeleteAccessConfigRequest, DeleteSubscriptionGroupRequest,
    DeleteTopicRequest, GetBrokerAclConfigResponse, QueryMessageRequest,
    RegisterFilterServerRequest, SendMessageRequest, SendMessageRequestV2,
    UpdateGlobalWhiteAddrsConfigRequest,
};
use minimq_testkit::wait::until_async;

use super::support::{Harness, consumer, pull_request, send_request, send_request_with, signed};

const ACCOUNTS: &str = "
accounts:
  - accessKey: plain-user
    secretKey: plain-secret
    defaultTopicPerm: DENY
    defaultGroupPerm: SUB
    topicPerms:
      - TPUB=PUB
      - TSUB=SUB
      - TBOTH=PUB|SUB
    groupPerms:
      - GDENY=DENY
  - accessKey: admin-user
    secretKey: admin-secret
    admin: true
  - accessKey: filter-user
    secretKey: filter-secret
";

/// Codes that only admin accounts may use.
const ADMINS_ONLY: [i32; 55] = [
    request::UPDATE_AND_CREATE_TOPIC,
    request::UPDATE_AND_CREATE_TOPIC_LIST,
    request::UPDATE_BROKER_CONFIG,
    request::UPDATE_AND_CREATE_ACL_CONFIG,
    request::DELETE_ACL_CONFIG,
    request::UPDATE_GLOBAL_WHITE_ADDRS_CONFIG,
    request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP,
    request::DELETE_SUBSCRIPTIONGROUP,
    request::DELETE_TOPIC_IN_BROKER,
    request::INVOKE_BROKER_TO_RESET_OFFSET,
    request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST,
    request::REGISTER_FILTER_SERVER,
    request::CLEAN_EXPIRED_CONSUMEQUEUE,
    request::CLONE_GROUP_OFFSET,
    request::CLEAN_UNUSED_TOPIC,
    request::RESUME_CHECK_HALF_MESSAGE,
    request::DELETE_EXPIRED_COMMITLOG,
    request::ELECT_MASTER,
    request::HAND_OVER,
    request::MOVE_QUEUE_OFFSET,
    request::DEPLOY_FILTER,
    request::DELETE_FILTER,
    request::ATTACH_FILTER,
    request::DETACH_FILTER,
    request::SET_MESSAGE_REQUEST_MODE,
    request::BEGIN_BACKUP,
    request::READ_LOG,
    request::BACK_UP_USERS,
    request::FOLLOW_LOG,
    request::AUTH_CREATE_USER,
    request::AUTH_UPDATE_USER,
    request::AUTH_DELETE_USER,
    request::AUTH_GET_USER,
    request::AUTH_LIST_USER,
    request::AUTH_CREATE_ACL,
    request::AUTH_UPDATE_ACL,
    request::AUTH_DELETE_ACL,
    request::AUTH_GET_ACL,
    request::AUTH_LIST_ACL,
    request::CHECK_ACCESS,
    request::FORWARD_USER_CHANGE,
    request::COPY_USERS,
    request::COPY_ACLS,
    request::PURGE_TOPIC,
    request::SQS_ALTER_QUEUE,
    request::SQS_PURGE_QUEUE,
    request::SQS_DELETE_QUEUE,
    request::VERIFY_ARCHIVE,
    request::ADOPT_ARCHIVE,
    request::FIND_ARCHIVE_ORPHANS,
    request::RECOVER_EXPIRED_MESSAGES,
    request::UPDATE_ACCOUNT_QUOTA,
    request::GET_SET_SETTINGS,
    request::JOIN_CATALOG,
    request::COUNT_REMAINS,
];

async fn start(rules: &str) -> Harness {
    let folder = minimq_common::temporary::TemporaryFolder::new().unwrap();
    std::fs::create_dir(folder.path().join("conf")).unwrap();
    std::fs::write(folder.path().join("conf/plain_acl.yml"), rules).unwrap();
    let settings = ["aclEnable=true", "filterServerAccessKey=filter-user"];
    Harness::start_in(folder, &settings).await
}

fn user(command: Command) -> Command {
    signed(command, "plain-user", "plain-secret")
}

fn admin(command: Command) -> Command {
    signed(command, "admin-user", "admin-secret")
}

fn assert_refused(answer: &Command, message: &str) {
    assert_eq!(answer.code, response::SYSTEM_ERROR, "{}", answer.remark());
    let prefix = format!("org.apache.rocketmq.acl.common.AclException: {message}");
    assert!(answer.remark().starts_with(&prefix), "{}", answer.remark());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_without_fields_are_refused_unless_their_address_is_listed() {
    let broker = start(ACCOUNTS).await;
    let unknown_code = 9999;
    for code in [
        request::SEND_MESSAGE,
        request::UPDATE_AND_CREATE_TOPIC,
        request::UPDATE_BROKER_CONFIG,
        request::GET_BROKER_CONFIG,
        request::HEART_BEAT,
        request::GET_ROUTEINFO_BY_TOPIC,
        unknown_code,
    ] {
        let bare = Command::request(code).with_body("brokerPermission=0");
        assert_refused(&broker.call(bare).await, "No accessKey is configured");
    }
    let oneway = Command::request(request::UPDATE_BROKER_CONFIG).with_body("brokerPermission=0");
    broker.client.oneway(&broker.addr, oneway).await.unwrap();
    assert_refused(
        &broker
            .call(Command::request(request::GET_BROKER_CONFIG))
            .await,
        "No accessKey is configured",
    );
    assert_eq!(broker.broker.config.get().broker.broker_permission, 6);
    broker.stop().await;

    let broker = start("globalWhiteRemoteAddresses:\n  - 127.0.0.*\n").await;
    broker.send("T", &[], "x").await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fast_path_takes_a_send_only_if_it_is_signed_and_permitted() {
    let broker = start(ACCOUNTS).await;
    let control = broker.broker.access.as_ref().unwrap();
    let is_taken = |send: Command| {
        minimq_broker::allowed_send(
            control,
            std::net::IpAddr::from([127, 0, 0, 1]).into(),
            &send.to_frame(),
        )
        .is_some()
    };
    let send = |topic| {
        let header = SendMessageRequest {
            topic,
            properties: Some("KEYS\u{1}k"),
            ..SendMessageRequest::default()
        };
        Command::request_with(request::SEND_MESSAGE_V2, &SendMessageRequestV2(header))
            .with_body("body")
    };
    assert!(is_taken(user(send("TPUB"))));
    assert!(is_taken(user(
        send("TPUB").with_ext("SecurityToken", "token")
    )));
    for refused in [
        send("TPUB"),
        user(send("TSUB")),
        user(send("TPUB")).with_body("bodY"),
        user(send("TPUB").with_ext("topic", "TSUB")),
        signed(send("TPUB"), "plain-user", "admin-secret"),
    ] {
        assert!(!is_taken(refused.clone()), "{refused:?}");
        assert_eq!(broker.call(refused).await.code, response::SYSTEM_ERROR);
    }
    // No field may change after signing. The short names are topic (b), queue (e), properties (i) and broker (n).
    for (name, other) in [
        ("b", "TBOTH"),
        ("e", "1"),
        ("i", "KEYS\u{1}K"),
        ("n", "b0"),
        ("SecurityToken", "token"),
    ] {
        let mut changed = user(send("TPUB"));
        changed.ext.set(name, other);
        assert!(!is_taken(changed), "{name}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signature_covers_account_fields_and_body() {
    let broker = start(ACCOUNTS).await;
    let send = || send_request("TBOTH", &[], "body");
    assert_refused(
        &broker.call(signed(send(), "nobody-here", "x")).await,
        "No acl config for nobody-here",
    );
    assert_refused(
        &broker
            .call(signed(send(), "plain-user", "admin-secret"))
            .await,
        "Check signature failed for accessKey=plain-user",
    );
    let changed_body = user(send()).with_body("bodY");
    assert_refused(&broker.call(changed_body).await, "Check signature failed");
    let added = user(send()).with_ext("extra", "1");
    assert_refused(&broker.call(added).await, "Check signature failed");
    assert_eq!(broker.call(user(send())).await.code, 0);

    let query = QueryMessageRequest {
        topic: "TSUB",
        key: "k",
        max_num: 1,
        begin_timestamp: 0,
        end_timestamp: 1,
        unique_key_query: None,
    };
    let query = user(Command::request_with(request::QUERY_MESSAGE, &query));
    // Clients up to 4.9.3 add this field after signing.
    let answer = broker
        .call(query.with_ext("_UNIQUE_KEY_QUERY", "true"))
        .await;
    assert_eq!(
        answer.code,
        response::QUERY_NOT_FOUND,
        "{}",
        answer.remark()
    );
    let trace = broker
        .call(user(send_request("RMQ_SYS_TRACE_TOPIC", &[], "trace")))
        .await;
    assert_eq!(trace.code, 0, "every account may trace: {}", trace.remark());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permissions_of_topics_and_groups_have_defaults() {
    let broker = start(ACCOUNTS).await;
    for topic in ["TPUB", "TSUB", "TBOTH", "TDENY"] {
        assert_eq!(
            broker.call(admin(send_request(topic, &[], "x"))).await.code,
            0
        );
    }
    for code in [request::SEND_MESSAGE, request::SEND_MESSAGE_V2] {
        for (topic, expected) in [
            ("TPUB", response::SUCCESS),
            ("TBOTH", response::SUCCESS),
            ("TSUB", response::SYSTEM_ERROR),
            ("TDENY", response::SYSTEM_ERROR),
            ("new", response::SYSTEM_ERROR),
        ] {
            let answer = broker
                .call(user(send_request_with(code, topic, &[], "x")))
                .await;
            assert_eq!(answer.code, expected, "{code} {topic}: {}", answer.remark());
        }
    }
    for code in [
        request::SEND_BATCH_MESSAGE,
        request::SEND_REPLY_MESSAGE,
        request::SEND_REPLY_MESSAGE_V2,
    ] {
        let answer = broker
            .call(user(send_request_with(code, "TSUB", &[], "x")))
            .await;
        assert_refused(&answer, "No default permission for topic:TSUB");
        let mut oneway = user(send_request_with(code, "TSUB", &[], "x"));
        oneway.mark_oneway();
        broker.client.oneway(&broker.addr, oneway).await.unwrap();
    }
    // This is answered after the one-way sends, none of which may have stored anything.
    broker.call(user(send_request("TSUB", &[], "x"))).await;
    let max = broker.broker.store.log_store().next_queue_offset("TSUB", 0);
    assert_eq!(max.get(), 1, "the admin's alone");
    for (group, topic, is_allowed) in [
        ("G1", "TBOTH", true),
        ("GDENY", "TBOTH", false),
        ("G1", "TPUB", false),
        ("G1", "TSUB", true),
    ] {
        for code in [request::PULL_MESSAGE, request::LITE_PULL_MESSAGE] {
            let mut pull = pull_request(group, topic, 0, ("TAG", "*"));
            pull.code = code;
            let answer = broker.call(user(pull)).await;
            assert_eq!(
                answer.code != response::SYSTEM_ERROR,
                is_allowed,
                "{code} {group} {topic}: {}",
                answer.remark()
            );
        }
    }
    let beat = |group: &str, topic: &str| {
        let body = consumer(group, topic, ("TAG", "*"), 1).to_wire();
        user(Command::request(request::HEART_BEAT).with_body(body))
    };
    assert_eq!(broker.call(beat("G1", "TSUB")).await.code, 0);
    assert_refused(
        &broker.call(beat("GDENY", "TSUB")).await,
        "No default permission for group:GDENY",
    );
    assert_refused(
        &broker.call(beat("G1", "TPUB")).await,
        "No default permission for topic:TPUB",
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_change_settings_for_all_clients_need_an_admin() {
    let broker = start(ACCOUNTS).await;
    let topic = DeleteTopicRequest { topic: "T" };
    let group = DeleteSubscriptionGroupRequest {
        group_name: "G",
        remove_offset: false,
        clean_offset: None,
    };
    let requests = || {
        [
            Command::request_with(request::DELETE_TOPIC_IN_BROKER, &topic),
            Command::request_with(request::DELETE_SUBSCRIPTIONGROUP, &group),
            Command::request(request::UPDATE_BROKER_CONFIG).with_body("traceOn=true"),
            Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
                .with_body(r#"{"groupName":"G"}"#),
            Command::request(request::CLEAN_UNUSED_TOPIC),
        ]
    };
    for command in requests() {
        let message = format!(
            "Need admin permission for request code={}, but accessKey=plain-user is not",
            command.code
        );
        assert_refused(&broker.call(user(command)).await, &message);
    }
    for command in requests() {
        let code = command.code;
        let answer = broker.call(admin(command)).await;
        assert_eq!(answer.code, 0, "{code}: {}", answer.remark());
    }
    // A plain account is refused for lack of admin rights on exactly these codes.
    let codes = super::absurd_fields::SERVED.iter().map(|(code, _)| *code);
    for code in codes.chain([request::END_TRANSACTION]) {
        let answer = broker.call(user(Command::request(code))).await;
        let refused = answer.remark().contains("Need admin permission");
        assert_eq!(refused, ADMINS_ONLY.contains(&code), "{code}");
    }
    let filter_server = RegisterFilterServerRequest {
        filter_server_addr: "127.0.0.1:9999",
    };
    let register = || Command::request_with(request::REGISTER_FILTER_SERVER, &filter_server);
    assert_refused(
        &broker.call(user(register())).await,
        "Need admin permission",
    );
    let own = signed(register(), "filter-user", "filter-secret");
    assert_eq!(broker.call(own).await.code, 0);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_code_declares_what_it_needs_or_is_not_supported() {
    let broker = start(ACCOUNTS).await;
    let known = request::ALL.iter().map(|(code, _)| *code);
    let codes = (0..=1100)
        .chain(3000..=3100)
        .chain(31_000..=31_099)
        .chain(200_000..=200_200)
        // It is answered before any check.
        .chain(known.filter(|code| *code != request::GET_BROKER_FINGERPRINT));
    for code in codes.filter(|code| !minimq_common::acl::is_declared(*code)) {
        let answer = broker.call(admin(Command::request(code))).await;
        assert_eq!(
            answer.code,
            response::REQUEST_CODE_NOT_SUPPORTED,
            "declare {code} in common/src/acl/needs.rs"
        );
        let answer = broker.call(user(Command::request(code))).await;
        assert_eq!(answer.code, response::REQUEST_CODE_NOT_SUPPORTED, "{code}");
    }
    broker.stop().await;
}

fn account(
    access_key: &'static str,
    secret: Option<&'static str>,
) -> CreateAccessConfigRequest<'static> {
    CreateAccessConfigRequest {
        access_key,
        secret_key: secret,
        white_remote_address: None,
        admin: false,
        default_topic_perm: Some("PUB"),
        default_group_perm: None,
        topic_perms: Some("TA=PUB|SUB, TB=DENY"),
        group_perms: None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accounts_change_by_request_and_by_file_and_secrets_are_never_shown() {
    let broker = start(ACCOUNTS).await;
    let put = |header| Command::request_with(request::UPDATE_AND_CREATE_ACL_CONFIG, &header);
    assert_refused(
        &broker.call(user(put(account("new-account", None)))).await,
        "Need admin permission",
    );
    let answer = broker
        .call(admin(put(account("new-account", Some("new-secret")))))
        .await;
    assert_eq!(answer.code, 0, "{}", answer.remark());
    let as_new = |command| signed(command, "new-account", "new-secret");
    assert_eq!(
        broker.call(as_new(send_request("TA", &[], "x"))).await.code,
        0
    );
    assert_refused(
        &broker.call(as_new(send_request("TB", &[], "x"))).await,
        "No default permission for topic:TB",
    );
    for (bad, code) in [
        (
            account("short", Some("new-secret")),
            response::UPDATE_AND_CREATE_ACL_CONFIG_FAILED,
        ),
        (
            account("another-account", Some("short")),
            response::UPDATE_AND_CREATE_ACL_CONFIG_FAILED,
        ),
        (
            account("another-account", None),
            response::UPDATE_AND_CREATE_ACL_CONFIG_FAILED,
        ),
    ] {
        let answer = broker.call(admin(put(bad))).await;
        assert_eq!(answer.code, code);
        assert!(!answer.remark().is_empty() && !answer.remark().contains("new-secret"));
    }

    let info = broker
        .call(admin(Command::request(
            request::GET_BROKER_CLUSTER_ACL_INFO,
        )))
        .await;
    let header: GetBrokerAclConfigResponse<'_> = info.header().unwrap();
    assert!(
        header.version.contains("\"counter\":1"),
        "{}",
        header.version
    );
    assert!(
        header
            .all_acl_file_version
            .unwrap()
            .contains("plain_acl.yml")
    );
    assert_eq!((header.broker_name, header.cluster_name), ("b0", "C1"));
    let listing = broker
        .call(admin(Command::request(
            request::GET_BROKER_CLUSTER_ACL_CONFIG,
        )))
        .await;
    assert_eq!(
        (listing.code, listing.body.len()),
        (response::REQUEST_CODE_NOT_SUPPORTED, 0)
    );

    let delete = |access_key| {
        Command::request_with(
            request::DELETE_ACL_CONFIG,
            &DeleteAccessConfigRequest { access_key },
        )
    };
    assert_eq!(broker.call(admin(delete("new-account"))).await.code, 0);
    let answer = broker.call(admin(delete("new-account"))).await;
    assert_eq!(answer.code, response::DELETE_ACL_CONFIG_FAILED);
    assert!(answer.remark().starts_with(
        "The accesskey[new-account] corresponding to accessConfig has been deleted failed."
    ));
    assert_refused(
        &broker.call(as_new(send_request("TA", &[], "x"))).await,
        "No acl config for new-account",
    );

    let white = |addresses| UpdateGlobalWhiteAddrsConfigRequest {
        global_white_addrs: addresses,
        acl_file_full_path: None,
    };
    let set = |header| Command::request_with(request::UPDATE_GLOBAL_WHITE_ADDRS_CONFIG, &header);
    assert_eq!(
        broker.call(admin(set(white("not an address")))).await.code,
        response::UPDATE_GLOBAL_WHITE_ADDRS_CONFIG_FAILED
    );
    let outside = UpdateGlobalWhiteAddrsConfigRequest {
        global_white_addrs: "127.0.0.1",
        acl_file_full_path: Some("/etc/passwd"),
    };
    assert_eq!(
        broker.call(admin(set(outside))).await.code,
        response::UPDATE_GLOBAL_WHITE_ADDRS_CONFIG_FAILED
    );
    assert_eq!(broker.call(admin(set(white("127.0.0.1")))).await.code, 0);
    assert_eq!(
        broker
            .call(Command::request(request::GET_BROKER_CONFIG))
            .await
            .code,
        0
    );

    // A file that is edited by hand takes effect without a request.
    let file = broker.folder.path().join("conf/plain_acl.yml");
    std::fs::write(&file, ACCOUNTS).unwrap();
    until_async("the file to be read", async || {
        broker
            .call(Command::request(request::GET_BROKER_CONFIG))
            .await
            .code
            == response::SYSTEM_ERROR
    })
    .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_about_accounts_are_refused_while_access_control_is_off() {
    let broker = Harness::start(&[]).await;
    let put = Command::request_with(
        request::UPDATE_AND_CREATE_ACL_CONFIG,
        &account("new-account", Some("new-secret")),
    );
    for (command, code) in [
        (put, response::UPDATE_AND_CREATE_ACL_CONFIG_FAILED),
        (
            Command::request(request::GET_BROKER_CLUSTER_ACL_INFO),
            response::SYSTEM_ERROR,
        ),
        (
            Command::request(request::GET_BROKER_CLUSTER_ACL_CONFIG),
            response::REQUEST_CODE_NOT_SUPPORTED,
        ),
    ] {
        let answer = broker.call(command).await;
        assert_eq!(answer.code, code);
        assert!(!answer.remark().is_empty());
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_may_send_may_recall_and_who_may_read_may_list_timers() {
    let broker = start(ACCOUNTS).await;
    let timed = send_request(
        "TPUB",
        &[("TIMER_DELAY_SEC", "3600"), ("UNIQ_KEY", "id")],
        "x",
    );
    let sent = broker.call(user(timed)).await;
    let handle = sent.ext.get("recallHandle").unwrap();
    let list = |topic| {
        Command::request(request::GET_WAITING_MESSAGES)
            .with_ext("topic", topic)
            .with_ext("maxNum", "1")
    };
    for request in [super::timers::recall("TSUB", handle), list("TPUB")] {
        assert_refused(&broker.call(user(request)).await, "No");
    }
    for request in [super::timers::recall("TPUB", handle), list("TSUB")] {
        assert_eq!(broker.call(user(request)).await.code, 0);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_who_may_consume_may_receive_and_acknowledge() {
    use super::receiving::{batch, pop};

    let broker = start(ACCOUNTS).await;
    for (group, topic) in [("G", "TPUB"), ("GDENY", "TSUB")] {
        let named = |code| {
            Command::request(code)
                .with_ext("consumerGroup", group)
                .with_ext("topic", topic)
        };
        let others = [request::ACK_MESSAGE, request::CHANGE_MESSAGE_INVISIBLETIME].map(named);
        for request in [
            pop(group, topic, &[]),
            batch((group, topic), (1, 1000), &[0]),
        ]
        .into_iter()
        .chain(others)
        {
            assert_refused(&broker.call(user(request)).await, "No");
        }
    }
    let allowed = broker.call(user(pop("G", "TSUB", &[]))).await;
    assert!(
        !allowed.remark().contains("AclException"),
        "{}",
        allowed.remark()
    );
    broker.stop().await;
}

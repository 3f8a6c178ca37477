//! Access control: who may upload and pull, and the filter server's own account at a broker.

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::wire::signature::{ACCESS_KEY, SIGNATURE, SigningKey};
use minimq_remoting::{Client, ClientConfig, RequestSigner};

use crate::support::*;

struct Account(&'static str, &'static str);

impl RequestSigner for Account {
    fn sign(&self, request: &mut Command) {
        request.ext.push(ACCESS_KEY, self.0);
        let signature = SigningKey::new(self.1).sign(request.ext.iter(), &request.body);
        request.ext.push(SIGNATURE, &signature);
    }
}

const ACCOUNTS: &str = "accounts:
  - accessKey: reader1
    secretKey: 12345678
    defaultTopicPerm: DENY
    defaultGroupPerm: DENY
    topicPerms: [T=SUB]
    groupPerms: [CG=SUB]
";

#[tokio::test(flavor = "multi_thread")]
async fn uploads_and_pulls_need_the_right_to_consume_the_topic_as_the_group() {
    let broker = FakeBroker::start(|_| Some(answer(response::PULL_NOT_FOUND, 0, Vec::new())));
    let folder = minimq_common::temporary::TemporaryFolder::new().unwrap();
    let file = folder.path().join("plain_acl.yml");
    std::fs::write(&file, ACCOUNTS).unwrap();
    let server = filter_server(
        &broker.addr(),
        &["aclEnable=true", &format!("aclFile={}", file.display())],
    )
    .await;
    let member = |group, topic, account: Option<Account>| {
        let signer = account.map(|account| Arc::new(account) as Arc<dyn RequestSigner>);
        let client = Client::new(ClientConfig {
            signer,
            ..ClientConfig::default()
        })
        .unwrap();
        Member {
            client,
            ..Member::new(server.local_addr(), group, topic)
        }
    };
    let reader = || Some(Account("reader1", "12345678"));
    let allowed = member("CG", "T", reader());
    allowed.uploaded(SEQUENCE_ID).await;
    assert_eq!(allowed.pull(0).await.code, response::PULL_NOT_FOUND);
    assert_eq!(allowed.figures().await.filters.len(), 1);
    for (name, refused) in [
        ("unsigned", member("CG", "T", None)),
        ("another group", member("Other", "T", reader())),
        ("another topic", member("CG", "Secret", reader())),
        (
            "wrong secret",
            member("CG", "T", Some(Account("reader1", "87654321"))),
        ),
        (
            "unknown account",
            member("CG", "T", Some(Account("nobody1", "12345678"))),
        ),
    ] {
        let (code, remark) = refused.upload(SEQUENCE_ID).await;
        assert_eq!(
            (code, remark.contains("AclException")),
            (response::SYSTEM_ERROR, true),
            "{name}: {remark}"
        );
        let pulled = refused.pull(0).await;
        assert_eq!(
            (pulled.code, pulled.remark.contains("AclException")),
            (response::SYSTEM_ERROR, true),
            "{name}: {}",
            pulled.remark
        );
    }
    let unsigned = member("CG", "T", None)
        .call(Command::request(request::GET_FILTER_STATS))
        .await;
    assert_eq!(unsigned.code, response::SYSTEM_ERROR);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_server_without_access_control_signs_only_its_registration() {
    let signed = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let seen = signed.clone();
    let key = SigningKey::new("87654321");
    let broker = FakeBroker::start_raw(move |command| {
        let signature = command.ext.get(SIGNATURE).unwrap_or_default();
        let is_signed = key.verify(command.ext.iter(), &command.body, signature);
        let topic = command.ext.get("topic").map(str::to_owned);
        seen.lock().push((command.code, topic, is_signed));
    });
    let server = filter_server(&broker.addr(), &["accessKey=filters", "secretKey=87654321"]).await;
    let member = Member::new(server.local_addr(), "CG", "T");
    member.uploaded(SEQUENCE_ID).await;
    assert_eq!(member.pull(0).await.code, response::PULL_NOT_FOUND);
    let signed = signed.lock();
    assert!(signed.contains(&(request::REGISTER_FILTER_SERVER, None, true)));
    let pull = |is_signed| (request::PULL_MESSAGE, Some("T".to_owned()), is_signed);
    assert!(signed.contains(&pull(false)) && !signed.contains(&pull(true)));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_code_that_is_served_declares_what_it_needs() {
    let broker = FakeBroker::start(|_| Some(answer(response::PULL_NOT_FOUND, 0, Vec::new())));
    let folder = minimq_common::temporary::TemporaryFolder::new().unwrap();
    let file = folder.path().join("plain_acl.yml");
    std::fs::write(&file, ACCOUNTS).unwrap();
    let file = format!("aclFile={}", file.display());
    let served = async |acl: &str| {
        let server = filter_server(&broker.addr(), &[acl, &file]).await;
        let member = Member::new(server.local_addr(), "CG", "T");
        let mut served = Vec::new();
        // Request codes of RocketMQ, and those that only mini-MQ has.
        for code in (0..=1100).chain(31_000..=31_099) {
            let mut request = Command::request(code);
            Account("reader1", "12345678").sign(&mut request);
            served.extend(
                (member.call(request).await.code != response::REQUEST_CODE_NOT_SUPPORTED)
                    .then_some(code),
            );
        }
        served
    };
    assert_eq!(
        served("aclEnable=true").await,
        served("aclEnable=false").await,
        "see DECLARED in filtersrv/src/handler.rs"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_users_of_the_broker_count_at_its_filter_server() {
    let broker = FakeBroker::start(|_| Some(answer(response::PULL_NOT_FOUND, 0, Vec::new())));
    let folder = minimq_common::temporary::TemporaryFolder::new().unwrap();
    let users = r#"{"users":[{"username":"app","password":"secret"}],"acls":[{"subject":"User:app","policies":[{"entries":[
        {"resource":"Topic:T","actions":["Sub"],"decision":"Allow"},{"resource":"Group:*","actions":["Sub"],"decision":"Allow"}]}]}]}"#;
    std::fs::write(folder.path().join("users.json"), users).unwrap();
    let path = format!("authConfigPath={}", folder.path().display());
    let server = filter_server(
        &broker.addr(),
        &[
            "authenticationEnabled=true",
            "authorizationEnabled=true",
            &path,
        ],
    )
    .await;
    let upload = async |topic, password| {
        let config = ClientConfig {
            signer: Some(Arc::new(Account("app", password))),
            ..ClientConfig::default()
        };
        let member = Member {
            client: Client::new(config).unwrap(),
            ..Member::new(server.local_addr(), "CG", topic)
        };
        member.upload(SEQUENCE_ID).await.0
    };
    assert_eq!(upload("T", "secret").await, response::SUCCESS);
    assert_eq!(upload("T", "wrong").await, response::NO_PERMISSION);
    assert_eq!(upload("Other", "secret").await, response::NO_PERMISSION);

    let changed = users.replace("secret", "new-secret");
    std::fs::write(folder.path().join("users.json"), changed).unwrap();
    assert_eq!(
        upload("T", "secret").await,
        response::NO_PERMISSION,
        "a change counts at once"
    );
    assert_eq!(upload("T", "new-secret").await, response::SUCCESS);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_withdrawn_right_ends_a_held_pull_and_hides_the_figures() {
    let (held, mut is_held) = tokio::sync::watch::channel(false);
    let broker = FakeBroker::start(move |pull| {
        held.send_modify(|held| *held |= pull.topic == "T");
        (pull.topic != "T").then(|| answer(response::PULL_NOT_FOUND, 0, Vec::new()))
    });
    let folder = minimq_common::temporary::TemporaryFolder::new().unwrap();
    let file = folder.path().join("plain_acl.yml");
    std::fs::write(&file, ACCOUNTS).unwrap();
    let keys = ["aclEnable=true", &format!("aclFile={}", file.display())];
    let server = filter_server(&broker.addr(), &keys).await;
    let config = ClientConfig {
        signer: Some(Arc::new(Account("reader1", "12345678"))),
        ..ClientConfig::default()
    };
    let member = Member {
        client: Client::new(config).unwrap(),
        ..Member::new(server.local_addr(), "CG", "T")
    };
    member.uploaded(SEQUENCE_ID).await;
    let (pulled, ()) = tokio::join!(member.pull(0), async {
        is_held.wait_for(|held| *held).await.unwrap();
        std::fs::write(&file, ACCOUNTS.replace("T=SUB", "T=DENY")).unwrap();
    });
    assert!(pulled.remark.contains("topic:T"), "{}", pulled.remark);
    assert!(member.figures().await.filters.is_empty());
}

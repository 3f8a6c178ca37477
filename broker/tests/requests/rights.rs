//! Accounts keep users apart: on every way to a message, and in all figures.

use std::sync::Arc;

use minimq_common::acl::{Requirement, requirements_of};
use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::body::{HeartbeatData, LockBatchBody, MessageQueue, ProducerData};
use minimq_protocol::code::request::*;
use minimq_protocol::header::{PullMessageResponse, TRANSACTION_COMMIT, TRANSACTION_ROLLBACK};
use minimq_protocol::message::body_at;
use minimq_protocol::message::properties::MAX_PROPERTIES_LEN;
use minimq_protocol::{Command, name};
use minimq_remoting::{Client, ClientConfig, Credentials};
use minimq_testkit::wait::until_async;

use super::receiving::{batch, pop};
use super::support::{
    Harness, Received, TIMEOUT, consumer, new_client, pull_request, records, send_request,
    send_request_with, signed,
};
use super::transactions::{Half, end};

/// Ann may use every topic but Bob's.
pub(super) const ACCOUNTS: &str = "accounts:
- {accessKey: the-admin, secretKey: the-secret, admin: true}
- {accessKey: account-ann, secretKey: the-secret, defaultTopicPerm: PUB|SUB, defaultGroupPerm: SUB, \
   topicPerms: [BB=DENY]}
- {accessKey: account-bob, secretKey: the-secret, topicPerms: [BB=PUB|SUB], groupPerms: [G=SUB]}
- {accessKey: no-rights, secretKey: the-secret}
";
/// `Aa` and `BB` collide in Java's `hashCode`, so a search by key in Ann's topic also finds Bob's messages.
const ANNS: &str = "Aa";
pub(super) const BOBS: &str = "BB";
pub(super) const HALF: [(&str, &str); 3] =
    [("TRAN_MSG", "true"), ("PGROUP", "PG"), ("UNIQ_KEY", "U1")];
pub(super) const QUICK_CHECKS: [&str; 3] = [
    "transactionTimeOut=1",
    "transactionCheckInterval=50",
    "transactionCheckMax=1000",
];

/// A connection of one account.
pub(super) struct User {
    account: &'static str,
    address: String,
    client: Client,
    pub(super) received: Arc<Received>,
}

impl User {
    pub(super) fn of(broker: &Harness, account: &'static str) -> Self {
        let (client, received) = new_client();
        Self {
            account,
            address: broker.addr.clone(),
            client,
            received,
        }
    }

    pub(super) async fn call(&self, request: Command) -> Command {
        let request = signed(request, self.account, "the-secret");
        self.client
            .call(&self.address, request, TIMEOUT)
            .await
            .unwrap()
    }

    pub(super) async fn ok(&self, request: Command) -> Command {
        let answer = self.call(request.clone()).await;
        assert_eq!(answer.code, 0, "{request:?}: {}", answer.remark());
        answer
    }

    pub(super) async fn is_refused(&self, request: Command, why: &str) {
        let answer = self.call(request.clone()).await;
        assert!(
            answer.code != 0 && answer.remark().contains(why) && answer.body.is_empty(),
            "{request:?}: {answer:?}"
        );
    }

    async fn send(&self, topic: &str, properties: &[(&str, &str)]) -> Half {
        Half::of(&self.ok(send_request(topic, properties, "private")).await)
    }

    pub(super) async fn join_producers(&self) {
        let data = HeartbeatData {
            client_id: "client".into(),
            producer_data_set: vec![ProducerData {
                group_name: "PG".into(),
            }],
            ..Default::default()
        };
        self.ok(Command::request(HEART_BEAT).with_body(data.to_wire()))
            .await;
    }

    pub(super) async fn join_consumers(&self, topic: &str) {
        let data = consumer("G", topic, ("TAG", "*"), 1);
        self.ok(Command::request(HEART_BEAT).with_body(data.to_wire()))
            .await;
    }
}

/// Returns a broker whose own client is an admin, and the connections of Ann and Bob.
pub(super) async fn start(settings: &[&str]) -> (Harness, User, User) {
    let folder = TemporaryFolder::new().unwrap();
    std::fs::create_dir(folder.path().join("conf")).unwrap();
    std::fs::write(folder.path().join("conf/plain_acl.yml"), ACCOUNTS).unwrap();
    let mut broker = Harness::start_in(folder, &[&["aclEnable=true"], settings].concat()).await;
    let config = ClientConfig {
        signer: Some(Arc::new(Credentials::new("the-admin", "the-secret"))),
        ..ClientConfig::default()
    };
    broker.client = Client::with_requests(config, broker.received.clone()).unwrap();
    broker.create_topic(ANNS, 1).await;
    broker.create_topic(BOBS, 1).await;
    let ann = User::of(&broker, "account-ann");
    let bob = User::of(&broker, "account-bob");
    (broker, ann, bob)
}

fn with(code: i32, fields: &[(&str, &str)]) -> Command {
    fields
        .iter()
        .fold(Command::request(code), |request, (name, value)| {
            request.with_ext(name, value)
        })
}

pub(super) fn by_offset(at: i64) -> Command {
    with(VIEW_MESSAGE_BY_ID, &[("offset", &at.to_string())])
}

pub(super) fn by_key(topic: &str) -> Command {
    with(
        QUERY_MESSAGE,
        &[("topic", topic), ("key", "k"), ("maxNum", "9")],
    )
    .with_ext("beginTimestamp", "0")
    .with_ext("endTimestamp", &i64::MAX.to_string())
}

/// The level "-1" makes the message a dead letter at once.
fn send_back(at: i64, level: &str) -> Command {
    with(
        CONSUMER_SEND_MSG_BACK,
        &[("group", "G"), ("delayLevel", level)],
    )
    .with_ext("offset", &at.to_string())
}

fn pull(topic: &str, offset: i64) -> Command {
    pull_request("G", topic, offset, ("TAG", "*"))
}

fn locking(code: i32, group: &str, topic: &str) -> Command {
    let body = LockBatchBody {
        client_id: "client".into(),
        consumer_group: group.into(),
        mq_set: vec![MessageQueue::new(topic, "b0", 0)],
    };
    Command::request(code).with_body(body.to_wire())
}

fn has_word(answer: &Command, word: &str) -> bool {
    String::from_utf8_lossy(&answer.body)
        .split(['"', '@', '%'])
        .any(|part| part == word)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_account_without_rights_gets_nothing_from_any_code() {
    let (broker, _, bob) = start(&[]).await;
    let stranger = User::of(&broker, "no-rights");
    broker.create_topic("T", 1).await;
    broker.register_producer("PG", "client").await;
    broker.register_consumer("G", "T", ("TAG", "*"), 1).await;
    bob.ok(locking(LOCK_BATCH_MQ, "G", BOBS)).await;
    // A test in `valid_fields` shows that these and `END_TRANSACTION` are all the codes that the broker serves.
    let others = super::valid_fields::valid_requests(&broker)
        .await
        .into_iter();
    let rollback = end(&bob.send(BOBS, &HALF).await, "PG", TRANSACTION_ROLLBACK);
    for request in [rollback]
        .into_iter()
        .chain(others.map(|(request, _)| request))
    {
        let code = request.code;
        // A client of another cluster has no account here, and must learn that it has reached the wrong broker.
        if code == GET_BROKER_FINGERPRINT {
            let answer = stranger.ok(request).await;
            assert_eq!((answer.ext.iter().count(), answer.body.len()), (1, 0));
            continue;
        }
        let asks = requirements_of(code)
            .unwrap_or_else(|| panic!("add {code} to common/src/acl/needs.rs"));
        let only_lists = asks
            .iter()
            .all(|ask| matches!(ask, Requirement::Entries(_) | Requirement::OtherAccounts(_)));
        if only_lists || matches!(code, GET_DEPLOYED_FILTERS | LOCATE_MESSAGES) {
            let answer = stranger.call(request.clone()).await;
            for word in ["T", BOBS, "G", "PG", "client", "f", "statsMinute"] {
                assert!(!has_word(&answer, word), "{code} shows {word}");
            }
        } else {
            stranger.is_refused(request.clone(), "AclException").await;
        }
        // The admin repeats the request, so that the later ones have something to show.
        broker.call(request).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_message_belongs_to_its_real_topic_and_internal_topics_to_admins() {
    let (broker, ann, bob) = start(&[]).await;
    ann.join_consumers(ANNS).await;
    for kind in [
        &[][..],
        &[("DELAY", "18")],
        &[("TIMER_DELAY_SEC", "900")],
        &HALF,
    ] {
        let properties = [kind, &[("KEYS", "k"), ("REAL_TOPIC", ANNS)]].concat();
        let at = bob.send(BOBS, &properties).await.physical;
        let id = records(&bob.ok(by_offset(at)).await)[0].message_id();
        let directly = with(
            CONSUME_MESSAGE_DIRECTLY,
            &[
                ("consumerGroup", "G"),
                ("clientId", "client"),
                ("msgId", &id.to_string()),
            ],
        );
        for request in [by_offset(at), send_back(at, "-1"), directly] {
            ann.is_refused(request, "AclException").await;
        }
    }
    broker.broker.settle().await;
    for topic in [
        name::SCHEDULE_TOPIC,
        name::TIMER_TOPIC,
        name::TRANS_HALF_TOPIC,
        name::TRANS_CHECK_MAX_TIME_TOPIC,
    ] {
        for request in [pull(topic, 0), pop("G", topic, &[]), by_key(topic)] {
            ann.is_refused(request, "Need admin").await;
        }
    }
    assert_eq!(broker.call(by_key(name::TIMER_TOPIC)).await.code, 0);
    assert_eq!(records(&broker.call(by_key(ANNS)).await)[0].topic(), BOBS);
    ann.is_refused(by_key(ANNS), "can not find").await;
    bob.ok(by_key(BOBS)).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_and_dead_letters_belong_to_their_first_topic_and_none_is_skipped() {
    let (broker, ann, bob) = start(&["messageDelayLevel=1s"]).await;
    // Ann's message does not become Bob's by saying so.
    let anns = ann
        .send(ANNS, &[("KEYS", "k"), ("RETRY_TOPIC", BOBS)])
        .await;
    let bobs = bob.send(BOBS, &[("KEYS", "k")]).await;
    for (topic, level) in [("%RETRY%G", "1"), ("%DLQ%G", "-1")] {
        ann.ok(send_back(anns.physical, level)).await;
        bob.ok(send_back(bobs.physical, level)).await;
        let copy = until_async("both copies", async || {
            broker.messages(topic, 0).await.get(1).cloned()
        })
        .await;
        broker.broker.settle().await;
        for request in [
            pull(topic, 0),
            pop("Other", topic, &[("invisibleTime", "900000")]),
            by_key(topic),
        ] {
            assert_eq!(records(&ann.ok(request).await).len(), 1, "{topic}");
        }
        let pulled: PullMessageResponse = ann.ok(pull(topic, 0)).await.header().unwrap();
        assert_eq!(pulled.next_begin_offset, 1);
        let at = copy.physical_offset();
        for request in [
            pull(topic, 1),
            pop("Other", topic, &[]),
            by_offset(at),
            send_back(at, "1"),
            batch(("G", topic), (1, 1), &[1]),
        ] {
            ann.is_refused(request, "topic:BB").await;
        }
        bob.ok(pull(topic, 1)).await;
    }
    for code in [ACK_MESSAGE, CHANGE_MESSAGE_INVISIBLETIME] {
        let of_retry_queue = [
            ("consumerGroup", "G"),
            ("topic", ANNS),
            // The id under which a receiving consumer sees queue 0 of its retry topic.
            ("queueId", "1000000"),
            ("offset", "1"),
            ("extraInfo", "any"),
        ];
        ann.is_refused(with(code, &of_retry_queue), "topic:BB")
            .await;
    }
    let drop_letters = |offsets| with(HANDLE_DEAD_LETTERS, &[("group", "G"), ("offsets", offsets)]);
    ann.is_refused(drop_letters("0..9"), "topic:BB").await;
    ann.ok(drop_letters("0..1")).await;
    bob.ok(drop_letters("0..9")).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_who_may_send_to_its_topic_is_asked_about_a_transaction_and_ends_it() {
    let (broker, ann, bob) = start(&QUICK_CHECKS).await;
    ann.join_producers().await;
    bob.join_producers().await;
    let half = bob.send(BOBS, &HALF).await;
    until_async("three checks", async || {
        bob.received.of_code(CHECK_TRANSACTION_STATE).len() >= 3
    })
    .await;
    assert!(ann.received.of_code(CHECK_TRANSACTION_STATE).is_empty());
    for how in [TRANSACTION_ROLLBACK, TRANSACTION_COMMIT] {
        ann.is_refused(end(&half, "PG", how), "topic:BB").await;
    }
    bob.ok(end(&half, "PG", TRANSACTION_COMMIT)).await;
    broker.broker.settle().await;
    bob.ok(pull(BOBS, 0)).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_inside_a_body_is_no_message() {
    let (broker, ann, bob) = start(&[]).await;
    let bobs = bob.send(BOBS, &HALF).await;
    let own = ann.send(ANNS, &HALF).await;
    let model = records(&ann.ok(by_offset(own.physical)).await).remove(0);
    broker.broker.settle().await;
    let inner = Half {
        queue_offset: bobs.queue_offset,
        physical: broker.broker.store.log().max_offset().get() + body_at(0) as i64,
    };
    // Ann sends a body that is a forged record: a half message of her topic, with the queue offset of Bob's.
    let mut fields = model.fields();
    fields.queue_offset = inner.queue_offset;
    fields.physical_offset = inner.physical;
    ann.ok(send_request(ANNS, &[], "").with_body(fields.encode().unwrap()))
        .await;
    for request in [
        by_offset(inner.physical),
        end(&inner, "PG", TRANSACTION_ROLLBACK),
    ] {
        ann.is_refused(request, "no queue has it").await;
    }
    bob.ok(end(&bobs, "PG", TRANSACTION_COMMIT)).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_need_the_rights_of_a_pull() {
    let (broker, ann, bob) = start(&[]).await;
    for code in [LOCK_BATCH_MQ, UNLOCK_BATCH_MQ] {
        ann.is_refused(locking(code, "G", BOBS), "topic:BB").await;
        bob.is_refused(locking(code, "Other", BOBS), "group:Other")
            .await;
        bob.ok(locking(code, "G", BOBS)).await;
        bob.ok(locking(code, "G", "%RETRY%G")).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn figures_of_a_topic_are_shown_only_to_its_users() {
    let (broker, ann, bob) = start(&[]).await;
    bob.send(BOBS, &[]).await;
    bob.join_consumers(BOBS).await;
    bob.join_producers().await;
    bob.ok(locking(LOCK_BATCH_MQ, "G", BOBS)).await;
    bob.ok(pop("G", BOBS, &[("pollTime", "15000")])).await;
    for (code, word) in [
        (GET_ALL_TOPIC_CONFIG, BOBS),
        (GET_ALL_CONSUMER_OFFSET, BOBS),
        (GET_CONSUMER_CONNECTION_LIST, BOBS),
        (GET_CONSUME_STATS, BOBS),
        (GET_BROKER_CONSUME_STATS, BOBS),
        (GET_RECEIVED_QUEUES, BOBS),
        (GET_QUEUE_LOCKS, BOBS),
        (GET_ALL_PRODUCER_INFO, "PG"),
    ] {
        let request = || with(code, &[("consumerGroup", "G"), ("isOrder", "false")]);
        assert!(has_word(&bob.ok(request()).await, word), "{code}");
        assert!(!has_word(&ann.ok(request()).await, word), "{code}");
    }
    for code in [GET_GROUP_LAGS, GET_TOPIC_USAGE] {
        for query in ["{}".to_owned(), format!(r#"{{"topic":"{BOBS}"}}"#)] {
            let request = || with(code, &[]).with_body(query.clone().into_bytes());
            assert!(has_word(&bob.ok(request()).await, BOBS), "{code}");
            assert!(!has_word(&ann.ok(request()).await, BOBS), "{code}");
        }
    }
    for request in [
        with(
            VIEW_BROKER_STATS_DATA,
            &[("statsName", "GROUP_GET_NUMS"), ("statsKey", "BB@G")],
        ),
        with(
            GET_CONSUMER_RUNNING_INFO,
            &[("consumerGroup", "G"), ("clientId", "client")],
        ),
    ] {
        ann.is_refused(request.clone(), "topic:BB").await;
        bob.ok(request).await;
    }
    let relayed = until_async("the relayed request", async || {
        bob.received.of_code(GET_CONSUMER_RUNNING_INFO).pop()
    })
    .await;
    assert!(!relayed.ext.contains("Signature"));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_heartbeat_with_the_id_of_another_account_gets_none_of_its_replies() {
    for has_asked_here in [true, false] {
        let (broker, ann, bob) = start(&[]).await;
        let properties = [("REPLY_TO_CLIENT", "client")];
        if has_asked_here {
            bob.send(BOBS, &properties).await;
        } else {
            bob.join_producers().await;
        }
        ann.join_producers().await;
        let reply = send_request_with(SEND_REPLY_MESSAGE, "C1_REPLY_TOPIC", &properties, "private");
        assert_eq!(broker.call(reply).await.code, 0);
        until_async("Bob's reply", async || {
            bob.received.of_code(PUSH_REPLY_MESSAGE_TO_CLIENT).pop()
        })
        .await;
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reply_goes_to_the_newest_connection_of_its_client_and_account() {
    let (broker, ann, old) = start(&[]).await;
    let new = User::of(&broker, "account-bob");
    let properties = [("REPLY_TO_CLIENT", "client")];
    old.send(BOBS, &properties).await;
    for (user, topic, gets_reply) in [(&ann, ANNS, &old), (&new, BOBS, &new)] {
        user.join_producers().await;
        user.send(topic, &properties).await;
        let reply = send_request_with(SEND_REPLY_MESSAGE, "C1_REPLY_TOPIC", &properties, "private");
        assert_eq!(broker.call(reply).await.code, 0);
        let replies = gets_reply.received.of_code(PUSH_REPLY_MESSAGE_TO_CLIENT);
        assert_eq!(replies.len(), 1, "after a request to {topic}");
        let leave = Command::request(UNREGISTER_CLIENT).with_ext("clientID", "client");
        user.ok(leave.with_ext("producerGroup", "PG")).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_letter_without_room_for_its_topic_is_only_for_admins() {
    let (broker, ann, bob) = start(&[]).await;
    let mut long = "k".repeat(MAX_PROPERTIES_LEN);
    let sent = loop {
        let answer = bob
            .call(send_request(BOBS, &[("p", &long)], "private"))
            .await;
        if answer.code == 0 {
            break Half::of(&answer);
        }
        long.pop().unwrap();
    };
    broker.broker.settle().await;
    bob.ok(send_back(sent.physical, "-1")).await;
    broker.broker.settle().await;
    ann.is_refused(pull("%DLQ%G", 0), "admin").await;
    assert_eq!(broker.messages("%DLQ%G", 0).await.len(), 1);
    broker.stop().await;
}

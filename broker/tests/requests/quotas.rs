//! Quotas of topics, groups and accounts. With `send.bytes=1`, one long message uses up the quota for hours.

use std::time::Duration;

use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::Command;
use minimq_protocol::body::{QuotaList, QuotaUsage};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    CreateTopicRequest, ElectMasterRequest, FLAG_FOLLOWS, FLAG_RESUMES, FOR_ACCOUNT,
    PopMessageResponse, RETRY_AFTER_MS, TRANSACTION_COMMIT,
};
use minimq_protocol::message::batch::BatchRecord;
use minimq_protocol::refusal::{FORWARDED, RefusalKind};
use minimq_testkit::wait::until_async;
use tokio::time::Instant;

use super::in_sync::in_sync;
use super::journal::{commit, done, newest, send_back};
use super::receiving::{batch, pop};
use super::replication::{NameServer, SLAVE};
use super::rights::HALF;
use super::support::{
    Harness, TIMEOUT, let_pass, pull_request, records, send_request, send_request_with, signed,
};
use super::transactions::{self, Half};

const LONG: usize = 10_000;
const ACCOUNTS: &str = "accounts:
- {accessKey: operator, secretKey: the-secret, admin: true}
- {accessKey: flooding, secretKey: the-secret, defaultTopicPerm: PUB|SUB, defaultGroupPerm: SUB}
- {accessKey: neighbour, secretKey: the-secret, topicPerms: [T=PUB|SUB], groupPerms: [G=SUB]}
";

async fn with_access_control(keys: &[&str]) -> Harness {
    let folder = TemporaryFolder::new().unwrap();
    std::fs::create_dir(folder.path().join("conf")).unwrap();
    std::fs::write(folder.path().join("conf/plain_acl.yml"), ACCOUNTS).unwrap();
    let own = [
        "aclEnable=true",
        "accessKey=operator",
        "secretKey=the-secret",
    ];
    Harness::start_in(folder, &[&own, keys].concat()).await
}

fn by(account: &str, request: Command) -> Command {
    signed(request, account, "the-secret")
}

fn set_topic_quota(topic: &str, changes: &str) -> Command {
    let header = CreateTopicRequest {
        topic,
        read_queue_nums: 1,
        write_queue_nums: 1,
        perm: 6,
        topic_filter_type: "SINGLE_TAG",
        attributes: Some(changes),
        ..Default::default()
    };
    by(
        "operator",
        Command::request_with(request::UPDATE_AND_CREATE_TOPIC, &header),
    )
}

fn set_group_quota(key: &str, value: &str) -> Command {
    let body = format!(r#"{{"groupName":"G","attributes":{{"{key}":"{value}"}}}}"#);
    by(
        "operator",
        Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(body),
    )
}

fn set_account_quota(account: &str, changes: &str) -> Command {
    let request = Command::request(request::UPDATE_ACCOUNT_QUOTA);
    by(
        "operator",
        request
            .with_ext("account", account)
            .with_ext("attributes", changes),
    )
}

async fn seen_by(broker: &Harness, account: &str) -> Vec<QuotaUsage> {
    let answer = broker
        .call(by(account, Command::request(request::GET_QUOTAS)))
        .await;
    QuotaList::from_json(&answer.body).unwrap().quotas
}

async fn first_quota(broker: &Harness) -> QuotaUsage {
    seen_by(broker, "operator").await.remove(0)
}

fn long_send(topic: &str) -> Command {
    send_request_with(request::SEND_MESSAGE_V2, topic, &[], &"x".repeat(LONG))
}

fn batch_of(count: usize) -> Command {
    let mut body = Vec::new();
    for _ in 0..count {
        let record = BatchRecord {
            flag: 0,
            body: b"12345",
            properties: b"TAGS\x01a",
        };
        record.encode(&mut body).unwrap();
    }
    let mut request = send_request_with(request::SEND_BATCH_MESSAGE, "T", &[], "").with_body(body);
    request.ext.set("m", "true");
    request
}

fn pull(offset: usize) -> Command {
    pull_request("G", "T", offset as i64, ("TAG", "*"))
}

/// Asserts that a quota has refused the request, and returns the time to wait.
#[track_caller]
fn assert_limited(answer: &Command, words: &str) -> Duration {
    assert_eq!(answer.code, response::FLOW_CONTROL, "{}", answer.remark());
    assert_eq!(RefusalKind::of(answer), Some(RefusalKind::Quota));
    let ms = answer.ext.get(RETRY_AFTER_MS).unwrap();
    for part in [words, &format!("try again in {ms} ms")] {
        assert!(answer.remark().contains(part), "{}", answer.remark());
    }
    Duration::from_millis(ms.parse().unwrap())
}

#[tokio::test]
async fn a_batch_passes_on_credit_and_the_next_send_after_the_named_time() {
    let broker = Harness::start(&[]).await;
    done(
        &broker,
        set_topic_quota("T", "+send.rate=1,+send.bytes=1000"),
    )
    .await;
    done(&broker, batch_of(60)).await;
    let wait = assert_limited(
        &broker.call(batch_of(1)).await,
        "topic T has used up its quota send.rate=1",
    );
    assert!(wait < Duration::from_secs(60), "{wait:?}");
    let_pass(wait).await;
    let answer = broker
        .send("T", &[("payload", &"x".repeat(1512))], "x")
        .await;
    assert_eq!(answer.ext.get("queueOffset"), Some("60"));
    let quotas = seen_by(&broker, "operator").await;
    assert_eq!((quotas[0].used, quotas[0].limited), (61, 1));
    // 60 bodies of 5 bytes and one of 1, and the properties beyond the 512 bytes that are free.
    assert!((1301..1320).contains(&quotas[1].used), "{quotas:?}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_send_is_limited_until_the_quota_is_raised_or_removed() {
    let broker = Harness::start(&[]).await;
    for relief in ["+send.bytes=9223372036854775807", "-send.bytes"] {
        done(&broker, set_topic_quota("T", "+send.bytes=1")).await;
        let mut invalid = long_send("T");
        // "e" is the queue id. An invalid send must not use up the quota.
        invalid.ext.set("e", "99");
        assert_eq!(broker.call(invalid).await.code, response::SYSTEM_ERROR);
        done(&broker, long_send("T")).await;
        let dropped = first_quota(&broker).await.dropped;
        broker
            .client
            .oneway(&broker.addr, long_send("T"))
            .await
            .unwrap();
        for send in [
            long_send("T"),
            batch_of(2),
            send_request("T", &[("DELAY", "1")], "x"),
            send_request("T", &[("TIMER_DELAY_MS", "60000")], "x"),
            send_request("T", &HALF, "x"),
            send_request_with(request::SEND_REPLY_MESSAGE, "T", &[], "x"),
        ] {
            assert_limited(&broker.call(send).await, "send.bytes=1");
        }
        assert_eq!(first_quota(&broker).await.dropped, dropped + 1);
        done(&broker, long_send("Other")).await;
        done(&broker, set_topic_quota("T", relief)).await;
        done(&broker, long_send("T")).await;
    }
    broker.broker.settle().await;
    assert_eq!(broker.messages("T", 0).await.len(), 4);
    assert_eq!(seen_by(&broker, "operator").await, []);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_send_that_follows_a_refused_one_is_refused_until_its_producer_resumes() {
    let broker = Harness::start(&[]).await;
    let flagged = |flag| {
        let mut send = long_send("T");
        send.flag = flag;
        send
    };
    done(&broker, set_topic_quota("T", "+send.bytes=1")).await;
    done(&broker, flagged(FLAG_FOLLOWS)).await;
    assert_limited(&broker.call(long_send("T")).await, "topic T");
    done(&broker, set_topic_quota("T", "-send.bytes")).await;
    done(&broker, long_send("T")).await;
    assert_limited(&broker.call(flagged(FLAG_FOLLOWS)).await, "in 1 ms");
    done(&broker, flagged(FLAG_RESUMES)).await;
    done(&broker, flagged(FLAG_FOLLOWS)).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_keys_values_and_owners_are_refused_by_name() {
    let broker = with_access_control(&[]).await;
    let mut cases = vec![
        (
            set_topic_quota("T", "+send.rat=5"),
            "send.rat is not supported",
        ),
        (
            set_topic_quota("T", "+consume.rate=5"),
            "consume.rate is not supported",
        ),
        (set_topic_quota("%RETRY%G", "+send.rate=5"), "never limited"),
        (
            set_group_quota("+send.rate", "5"),
            "send.rate is not supported",
        ),
        (
            set_account_quota("flooding", "+send.rate=5,+sendbytes=5"),
            "sendbytes is not supported",
        ),
        (
            set_account_quota("flooding", "-send.rate"),
            "the account does not have it",
        ),
        (set_account_quota("flooding", ","), "no change"),
        (
            set_account_quota("floding", "+send.rate=5"),
            "no account floding",
        ),
    ];
    for value in ["0", "-1", "1.5", "10k", "9223372036854775808"] {
        cases.push((set_topic_quota("T", &format!("+send.bytes={value}")), value));
        cases.push((set_group_quota("+consume.rate", value), value));
        cases.push((
            set_account_quota("flooding", &format!("+send.rate={value}")),
            value,
        ));
    }
    for (request, words) in cases {
        let answer = broker.call(request).await;
        assert!(
            answer.code != 0 && answer.remark().contains(words),
            "{words}: {}",
            answer.remark()
        );
    }
    assert_eq!(seen_by(&broker, "operator").await, []);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_account_is_limited_in_all_topics_but_can_finish_its_messages() {
    let broker = with_access_control(&["brokerName=broker-a"]).await;
    let call = |request| broker.call(by("flooding", request));
    let half = Half::of(&call(send_request("T", &HALF, "x")).await);
    done(
        &broker,
        set_account_quota("flooding", "+send.bytes=1,+consume.rate=1"),
    )
    .await;
    assert_eq!(call(long_send("T")).await.code, 0);
    for send in [
        long_send("T"),
        send_request("New", &[], "x"),
        long_send("T").with_ext(FOR_ACCOUNT, "neighbour"),
    ] {
        assert_limited(&call(send).await, "account flooding");
    }
    assert!(!broker.broker.topics.contains("New"));
    done(&broker, by("neighbour", long_send("T"))).await;

    let stored = newest(&broker, "T").await.start;
    assert_eq!(
        records(&broker.call(by("neighbour", pull(0))).await).len(),
        2
    );
    assert_eq!(
        records(&call(pull(0).with_ext(FOR_ACCOUNT, "neighbour")).await).len(),
        1
    );
    let received = call(pop(
        "G",
        "T",
        &[("pollTime", "15000"), ("invisibleTime", "600000")],
    ))
    .await;
    assert_eq!(records(&received).len(), 1);
    let receipt: PopMessageResponse<'_> = received.header().unwrap();
    for request in [
        batch(("G", "T"), (receipt.pop_time, receipt.revive_qid), &[0]),
        commit("H", "T", 1),
        send_back(stored),
        long_send("%RETRY%G"),
        transactions::end(&half, "PG", TRANSACTION_COMMIT),
    ] {
        done(&broker, by("flooding", request)).await;
    }
    assert_eq!(first_quota(&broker).await.used, LONG as i64);

    done(&broker, set_topic_quota("Hidden", "+send.rate=5")).await;
    assert_eq!(seen_by(&broker, "flooding").await.len(), 3);
    assert_eq!(seen_by(&broker, "neighbour").await, []);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quotas_survive_a_handover_a_crash_and_a_restart_and_a_forwarded_send_counts_once() {
    let (_server, name_server) = NameServer::default().start();
    let former = with_access_control(&[&name_server]).await;
    done(&former, set_topic_quota("T", "+send.rate=1000")).await;
    done(&former, set_group_quota("+consume.rate", "7")).await;
    done(&former, set_account_quota("flooding", "+send.bytes=1")).await;
    done(&former, by("flooding", long_send("T"))).await;
    let master = with_access_control(&[SLAVE[0], SLAVE[1], &name_server]).await;
    in_sync(&former, 1).await;
    let elect = Command::request_with(request::ELECT_MASTER, &ElectMasterRequest { force: false });
    done(&master, by("operator", elect)).await;
    done(&former, by("flooding", long_send("T"))).await;
    let refused = former
        .call(by(
            "flooding",
            long_send("T").with_ext(FOR_ACCOUNT, "neighbour"),
        ))
        .await;
    assert_limited(&refused, "account flooding");
    assert!(refused.ext.contains(FORWARDED));
    for broker in [&former, &master] {
        assert_eq!(first_quota(broker).await.used, 1);
    }
    former.stop().await;
    let master = master.cut_at(i64::MAX, &[]).await.restart().await;
    let limits: Vec<i64> = seen_by(&master, "operator")
        .await
        .iter()
        .map(|quota| quota.limit)
        .collect();
    assert_eq!(limits, [1000, 7, 1]);
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pulls_and_receives_are_shortened_and_held_and_skip_nothing() {
    let broker = Harness::start(&[]).await;
    done(&broker, batch_of(60)).await;
    done(&broker, set_group_quota("+consume.rate", "50")).await;
    broker.broker.settle().await;
    let receive = |_| {
        pop(
            "G",
            "T",
            &[("pollTime", "15000"), ("invisibleTime", "600000")],
        )
    };
    for request in [pull, receive] {
        let begun = Instant::now();
        let mut offsets = Vec::new();
        while offsets.len() < 60 {
            let answer = broker.call(request(offsets.len())).await;
            assert_eq!(
                (answer.code, records(&answer).len()),
                (0, 5),
                "{}",
                answer.remark()
            );
            offsets.extend(
                records(&answer)
                    .iter()
                    .map(|message| message.queue_offset()),
            );
        }
        assert_eq!(offsets, Vec::from_iter(0..60));
        // At 50 a second, each answer has 5 messages. The burst of 250 ms and the last answer need no time, so about 42
        // of the 60 messages do.
        assert!(begun.elapsed() >= Duration::from_millis(840));
    }
    // What a filter drops does not count.
    let filtered = broker.pull("T", 0, ("TAG", "b")).await;
    assert_eq!(filtered.ext.get("nextBeginOffset"), Some("60"));
    until_async("the count", async || first_quota(&broker).await.used == 120).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_pull_keeps_its_offset_when_its_time_is_over_and_notices_a_removed_quota() {
    const PULLS: usize = 100;
    let broker = Harness::start(&[]).await;
    done(&broker, batch_of(5)).await;
    done(&broker, set_group_quota("+consume.rate", "1")).await;
    broker.broker.settle().await;
    let connection = broker.client.connect(&broker.addr).await.unwrap();
    let start_all = |request: Command| {
        [(); PULLS].map(|()| connection.start_call(request.clone(), TIMEOUT).unwrap())
    };
    let mut served = 0;
    for call in start_all(pull(2)) {
        let answer = call.await.unwrap();
        match (answer.code, answer.ext.get("nextBeginOffset")) {
            (response::SUCCESS, Some("3")) => served += 1,
            (response::PULL_RETRY_IMMEDIATELY, Some("2")) => assert!(answer.body.is_empty()),
            other => panic!("{other:?}"),
        }
    }
    assert!((1..PULLS).contains(&served), "{served}");

    let before = first_quota(&broker).await.limited;
    let mut long_poll = pull(2);
    // The flags `SUSPEND` and `SUBSCRIPTION`.
    long_poll.ext.set("sysFlag", "6");
    long_poll.ext.set("suspendTimeoutMillis", "600000");
    let calls = start_all(long_poll);
    until_async("held pulls", async || {
        first_quota(&broker).await.limited > before
    })
    .await;
    done(&broker, set_group_quota("-consume.rate", "")).await;
    for call in calls {
        assert_eq!(call.await.unwrap().code, response::SUCCESS);
    }
    broker.stop().await;
}

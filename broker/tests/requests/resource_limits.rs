//! No request costs the log or the memory many times its own size, and what clients can fill has a limit.

use minimq_protocol::Command;
use minimq_protocol::body::{
    HeartbeatData, LockBatchBody, LockBatchResponseBody, MessageQueue, ProducerData,
};
use minimq_protocol::code::{request, response};
use minimq_protocol::message::batch::BatchRecord;
use minimq_protocol::message::sys_flag::pull as pull_flag;
use minimq_testkit::wait::until_async;

use super::journal::done;
use super::promotion::elect;
use super::receiving::{ack, pop};
use super::replication::{NameServer, SLAVE, end, has_all};
use super::support::{
    Harness, TIMEOUT, consumer, pull_request, records, send_request, send_request_with,
};

fn lock(group: &str, client: &str, queues: Vec<MessageQueue>) -> Command {
    let body = LockBatchBody {
        consumer_group: group.into(),
        client_id: client.into(),
        mq_set: queues,
    };
    Command::request(request::LOCK_BATCH_MQ).with_body(body.to_wire())
}

fn queues(topic: &str, ids: std::ops::Range<i32>) -> Vec<MessageQueue> {
    ids.map(|id| MessageQueue::new(topic, "b0", id)).collect()
}

fn beat(data: &HeartbeatData) -> Command {
    Command::request(request::HEART_BEAT).with_body(data.to_wire())
}

fn producer(client: &str, group: &str) -> Command {
    beat(&HeartbeatData {
        client_id: client.into(),
        producer_data_set: vec![ProducerData {
            group_name: group.into(),
        }],
        ..Default::default()
    })
}

fn tags(count: usize) -> String {
    (0..count).map(|number| format!("t{number}||")).collect()
}

/// Asserts that the request is refused with a short remark that contains `words`.
pub(super) async fn refused(broker: &Harness, request: Command, words: &str) {
    let code = request.code;
    let answer = broker.call(request).await;
    let why = answer.remark();
    assert!(
        answer.code != 0 && why.contains(words) && why.len() < 255,
        "{code}: {why:.300}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_that_is_too_long_reaches_neither_the_log_nor_the_answer() {
    let broker = Harness::start(&[]).await;
    broker.create_topic("T", 1).await;
    let long = &"n".repeat(256);
    let before = end(&broker);
    let delete =
        Command::request(request::DELETE_SUBSCRIPTIONGROUP).with_ext("removeOffset", "true");
    for request in [
        lock("G", long, queues("T", 0..1)),
        lock(long, "c", queues("T", 0..1)),
        lock("G", "c", queues(long, 0..1)),
        lock("G", "c", vec![MessageQueue::new("T", long, 0)]),
        producer(long, "P"),
        producer("c", long),
        beat(&consumer(long, "T", ("SQL92", "a = 1"), 1)),
        beat(&consumer("G", long, ("SQL92", "a = 1"), 1)),
        beat(&consumer("G", "T", (long, "a = 1"), 1)),
        pop(long, "T", &[]),
        pop("G", long, &[]),
        ack(long, 0, "0 1 1 1 0 b0 0 0"),
        delete.with_ext("groupName", long),
    ] {
        refused(&broker, request, "not 256").await;
    }
    assert_eq!(end(&broker), before);
    done(&broker, lock("G", &long[1..], queues("T", 0..1))).await;
    done(&broker, producer(&long[1..], &long[1..])).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_journal_gets_neither_duplicates_nor_unused_lists() {
    let broker = Harness::start(&[]).await;
    broker.create_topic("T", 1).await;
    let before = end(&broker);
    let mut same = lock("G", "c", vec![MessageQueue::new("T", "b0", 0); 5000]);
    done(&broker, same.clone()).await;
    same.code = request::UNLOCK_BATCH_MQ;
    done(&broker, same).await;
    let mut data = consumer("G", "T", ("SQL92", "a = 1"), 1);
    data.consumer_data_set[0].subscription_data_set[0].tags_set = vec![tags(5000)];
    done(&broker, beat(&data)).await;
    done(
        &broker,
        beat(&consumer("G", "T", ("SQL92", &tags(20_000)), 2)),
    )
    .await;
    assert!(end(&broker) - before < 4096);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_the_limit_of_locks_those_that_exist_are_renewed() {
    let mut broker = Harness::start(&["maxQueueLocks=4"]).await;
    broker.create_topic("T", 8).await;
    let granted = async |broker: &Harness, queues| {
        let answer = broker.call(lock("G", "c", queues)).await;
        LockBatchResponseBody::from_json(&answer.body)
            .unwrap()
            .lock_ok_mq_set
    };
    // Queues that the broker does not have get only a hundredth of the limit, rounded up.
    assert_eq!(granted(&broker, queues("Missing", 0..8)).await.len(), 1);
    assert_eq!(granted(&broker, queues("T", 0..8)).await, queues("T", 0..3));
    broker = broker.restart().await;
    assert_eq!(granted(&broker, queues("T", 0..8)).await, queues("T", 0..3));
    refused(&broker, lock("H", "c", queues("T", 0..1)), "maxQueueLocks").await;
    let mut unlock = lock("G", "c", queues("Missing", 0..1));
    unlock.code = request::UNLOCK_BATCH_MQ;
    done(&broker, unlock).await;
    assert_eq!(granted(&broker, queues("T", 0..8)).await, queues("T", 0..4));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_and_subscriptions_count_until_they_leave() {
    let broker = Harness::start(&["maxSubscriptionBytes=65536"]).await;
    let large = |group, version| beat(&consumer(group, "T", ("TAG", &tags(3000)), version));
    let leave = |field, group: &str| {
        Command::request(request::UNREGISTER_CLIENT)
            .with_ext("clientID", "client")
            .with_ext(field, group)
    };
    done(&broker, large("G", 1)).await;
    refused(&broker, large("H", 1), "maxSubscriptionBytes").await;
    done(&broker, large("G", 2)).await;
    done(&broker, leave("consumerGroup", "G")).await;
    done(&broker, large("H", 1)).await;
    for number in 100..200 {
        broker.call(producer("client", &format!("P{number}"))).await;
    }
    refused(&broker, producer("client", "P200"), "maxSubscriptionBytes").await;
    done(&broker, leave("producerGroup", "P100")).await;
    done(&broker, producer("client", "P200")).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registered_filters_are_limited_and_further_ones_still_work() {
    let broker = Harness::start(&[]).await;
    let text = format!("a = 1{}", " ".repeat(65_000));
    for topic in 0..70 {
        broker
            .register_consumer("G", &format!("T{topic}"), ("SQL92", &text), 1)
            .await;
    }
    // Registered filters may take 128 MiB, and each counts 32 times the length of its text.
    assert_eq!(broker.broker.registered_filters.len(), 64);
    broker.send("T69", &[("a", "1")], "x").await;
    broker.send("T69", &[("a", "2")], "y").await;
    broker.broker.settle().await;
    let mut pull = pull_request("G", "T69", 0, ("SQL92", ""));
    // Without the flag `SUBSCRIPTION`, the pull uses the subscription of the group's heartbeat.
    pull.ext.set("sysFlag", "0");
    assert_eq!(records(&broker.call(pull).await).len(), 1);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_requests_count_while_they_wait_and_small_ones_pass() {
    let broker = Harness::start(&["maxPendingRequestBytes=65536"]).await;
    broker.create_topic("T", 1).await;
    let held = |filter| {
        let mut pull = pull_request("G", "T", 0, filter);
        pull.ext.set(
            "sysFlag",
            &(pull_flag::SUBSCRIPTION | pull_flag::SUSPEND).to_string(),
        );
        pull.ext.set("suspendTimeoutMillis", "60000");
        pull
    };
    // These share one selector, which takes most of the room.
    let sql = format!("a = 1{}", " ".repeat(1900));
    let connection = broker.client.connect(&broker.addr).await.unwrap();
    let waiting = [(); 3].map(|()| {
        connection
            .start_call(held(("SQL92", &sql)), TIMEOUT)
            .unwrap()
    });
    let tags = tags(2000);
    let slow = Command::request(request::GET_BROKER_RUNTIME_INFO);
    let large = slow.clone().with_body(tags.clone());
    for request in [
        held(("TAG", &tags)),
        pop("G", "T", &[("exp", &tags)]),
        send_request_with(request::SEND_REPLY_MESSAGE, "T", &[], &tags),
        large.clone(),
    ] {
        refused(&broker, request, "maxPendingRequestBytes").await;
    }
    done(&broker, slow).await;
    broker.send("T", &[("a", "1")], "x").await;
    for pull in waiting {
        assert_eq!(pull.await.unwrap().code, response::SUCCESS);
    }
    until_async("room", async || broker.call(large.clone()).await.code == 0).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_lists_of_tags_match_up_to_their_limit() {
    let broker = Harness::start(&[]).await;
    for tag in ["t0", "other", "t99999"] {
        broker.send("T", &[("TAGS", tag)], tag).await;
    }
    broker.broker.settle().await;
    let found = broker.pull("T", 0, ("TAG", &tags(100_000))).await;
    assert_eq!(records(&found).len(), 2);
    refused(
        &broker,
        pop("G", "T", &[("exp", &tags(200_000))]),
        "at most 1048576",
    )
    .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_properties_of_a_batch_count_for_each_of_its_messages() {
    let broker = Harness::start(&["maxMessageSize=100000"]).await;
    let batch = |count| {
        let mut body = Vec::new();
        let record = BatchRecord {
            flag: 0,
            body: b"x",
            properties: b"",
        };
        record.encode(&mut body).unwrap();
        let mut request = send_request("T", &[("shared", &"v".repeat(10_000))], "");
        request.ext.set("batch", "true");
        request.with_body(body.repeat(count))
    };
    done(&broker, batch(10)).await;
    refused(&broker, batch(11), "maxMessageSize").await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_master_counts_the_locks_and_deliveries_of_the_old_one() {
    let (_server, name_server) = NameServer::default().start();
    let limits = [&*name_server, "maxQueueLocks=2", "maxInFlight=2"];
    let master = Harness::start(&limits).await;
    let slave = Harness::start(&[&limits[..], &SLAVE[..2]].concat()).await;
    master.create_topic("T", 2).await;
    for body in ["a", "b", "c"] {
        master.send("T", &[], body).await;
    }
    master.broker.settle().await;
    let receive = |group| pop(group, "T", &[("invisibleTime", "600000")]);
    assert_eq!(records(&master.call(receive("R")).await).len(), 2);
    done(&master, lock("G", "c", queues("T", 0..2))).await;
    has_all(&slave, &master).await;
    master.stop().await;
    assert_eq!(elect(&slave, false).await.code, 0);
    refused(&slave, lock("H", "c", queues("T", 0..1)), "maxQueueLocks").await;
    refused(&slave, receive("S"), "maxInFlight").await;
    slave.stop().await;
}

//! What a send stores, and how it is answered.

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::message::properties::name as property;
use minimq_protocol::perm::READ_WRITE;
use minimq_testkit::wait::until_async;
use tokio::io::AsyncWriteExt;

use super::support::Harness;
use super::support::wire::*;

/// Delay levels above the highest count as the highest. 0 and negative levels mean no delay. A level that is not a
/// number is refused.
#[tokio::test(flavor = "multi_thread")]
async fn delay_levels_out_of_range_do_not_lose_messages() {
    let broker = Harness::start(&[]).await;
    let mut wire = broker.connect().await;
    ok(&wire
        .send(&Send::new("T", 0, b"late").with("DELAY\u{1}19\u{2}"))
        .await);
    // The highest level is 18, and its messages wait in queue 17.
    broker.until_readable("SCHEDULE_TOPIC_XXXX", 17, 1).await;
    let stored = wire.pull(&Pull::new("SCHEDULE_TOPIC_XXXX", 17, 0)).await;
    let properties = stored.messages[0].properties();
    assert_eq!(properties.get(property::DELAY), Some("18"));
    assert_eq!(properties.get(property::REAL_TOPIC), Some("T"));
    for (at, level) in ["0", "-1"].iter().enumerate() {
        let properties = format!("DELAY\u{1}{level}\u{2}");
        ok(&wire
            .send(&Send::new("T", 0, b"now").with(&properties))
            .await);
        broker.until_readable("T", 0, at as i64 + 1).await;
    }
    for bad in ["abc", "99999999999"] {
        let properties = format!("DELAY\u{1}{bad}\u{2}");
        let answer = wire
            .send(&Send::new("T", 0, b"bad").with(&properties))
            .await;
        has_code(&answer, response::SYSTEM_ERROR);
    }
    let next = wire.send(&Send::new("T", 0, b"next")).await;
    ok(&next);
    assert_eq!(number(&next, "queueOffset"), 2);
}

/// The stored properties, which include the cluster's name, may have 32,767 bytes, in single messages and in batches.
#[tokio::test(flavor = "multi_thread")]
async fn properties_of_the_greatest_length_are_stored() {
    let broker = Harness::start(&[]).await;
    let mut wire = broker.connect().await;
    let added = "\u{2}CLUSTER\u{1}C1";
    for (length, code) in [
        (32_767, response::SUCCESS),
        (32_768, response::MESSAGE_ILLEGAL),
    ] {
        let text = format!("p\u{1}{}", "v".repeat(length - added.len() - 2));
        let alone = wire.send(&Send::new("T", 0, b"x").with(&text)).await;
        has_code(&alone, code);
        let body = batch_body(&[(b"x", &text)]);
        let mut batch = Send::new("T", 0, &body);
        batch.batch = true;
        has_code(&wire.send(&batch).await, code);
    }
    broker.until_readable("T", 0, 2).await;
    let pulled = wire.pull(&Pull::new("T", 0, 0)).await;
    let lengths = pulled.messages.iter();
    let lengths = lengths.map(|message| message.properties().as_bytes().len());
    assert_eq!(lengths.collect::<Vec<_>>(), [32_767, 32_767]);
}

/// This holds whether or not the properties end with a separator.
#[tokio::test(flavor = "multi_thread")]
async fn batched_messages_keep_their_own_properties() {
    let broker = Harness::start(&[]).await;
    let mut wire = broker.connect().await;
    for (round, end) in ["", "\u{2}"].iter().enumerate() {
        let texts: Vec<String> = (0..3)
            .map(|i| format!("TAGS\u{1}T{i}\u{2}k\u{1}v{end}"))
            .collect();
        let bodies = [b"q2".as_slice(), b"b1", b"b2"];
        let messages: Vec<(&[u8], &str)> = bodies
            .into_iter()
            .zip(texts.iter().map(String::as_str))
            .collect();
        let body = batch_body(&messages);
        let mut send = Send::new("B", 1, &body);
        send.batch = true;
        let answer = wire.send(&send).await;
        ok(&answer);
        let first = 3 * round as i64;
        assert_eq!(number(&answer, "queueOffset"), first);
        let ids: Vec<&str> = answer.ext.get("msgId").unwrap().split(',').collect();
        assert_eq!(ids.len(), 3);
        broker.until_readable("B", 1, first + 3).await;
        let pulled = wire.pull(&Pull::new("B", 1, first)).await;
        assert_eq!(pulled.messages.len(), 3);
        for (i, message) in pulled.messages.iter().enumerate() {
            let mut properties: Vec<_> = message.properties().iter().collect();
            properties.sort_unstable();
            let tag = format!("T{i}");
            assert_eq!(
                properties,
                [("CLUSTER", "C1"), ("TAGS", tag.as_str()), ("k", "v")]
            );
            assert_eq!(message.queue_offset(), first + i as i64);
            assert_eq!(message.message_id().to_string(), ids[i]);
            assert!(message.body_crc_holds());
        }
        // Java stores the checksum without its highest bit.
        assert_eq!(pulled.messages[0].body_crc(), 1_059_720_136);
    }
}

/// When a topic gets fewer queues, the removed ones can still be read if it has more read queues than write queues.
#[tokio::test(flavor = "multi_thread")]
async fn a_topic_loses_its_write_queues_before_its_read_queues() {
    let broker = Harness::start(&[]).await;
    let mut wire = broker.connect().await;
    ok(&wire.create_topic("S", 8, 8, READ_WRITE).await);
    for queue in 0..8 {
        ok(&wire.send(&Send::new("S", queue, b"m")).await);
        broker.until_readable("S", queue, 1).await;
    }
    ok(&wire.create_topic("S", 8, 4, READ_WRITE).await);
    assert_eq!(wire.pull(&Pull::new("S", 6, 0)).await.messages.len(), 1);
    ok(&wire.send(&Send::new("S", 6, b"m")).await);
    for _ in 0..64 {
        let answer = wire.send(&Send::new("S", -1, b"m")).await;
        ok(&answer);
        assert!((0..4).contains(&number(&answer, "queueId")));
    }
    ok(&wire.create_topic("S", 4, 4, READ_WRITE).await);
    let refused = wire.send(&Send::new("S", 6, b"m")).await;
    has_code(&refused, response::SYSTEM_ERROR);
    let pulled = wire.pull(&Pull::new("S", 6, 0)).await;
    assert_eq!(pulled.code, response::SYSTEM_ERROR, "{}", pulled.remark);
}

/// The size limit applies to the body, which may be empty. It can be changed at run time.
#[tokio::test(flavor = "multi_thread")]
async fn the_size_limit_is_that_of_the_body() {
    let broker = Harness::start(&["mappedFileSizeCommitLog=33554432"]).await;
    let mut wire = broker.connect().await;
    let body = vec![b'x'; 4_194_305];
    ok(&wire.send(&Send::new("T", 0, &body[1..])).await);
    let refused = wire.send(&Send::new("T", 0, &body)).await;
    has_code(&refused, response::MESSAGE_ILLEGAL);
    ok(&wire.send(&Send::new("T", 0, b"")).await);
    broker.until_readable("T", 0, 2).await;
    let whole = wire.pull(&Pull::new("T", 0, 0)).await;
    assert_eq!(whole.messages[0].body().len(), 4_194_304);
    let empty = wire.pull(&Pull::new("T", 0, 1)).await;
    assert_eq!(empty.messages[0].body().len(), 0);
    let update = Command::request(request::UPDATE_BROKER_CONFIG);
    ok(&wire.call(&update.with_body("maxMessageSize=1048576")).await);
    ok(&wire.send(&Send::new("T", 0, &body[..1_048_576])).await);
    let refused = wire.send(&Send::new("T", 0, &body[..1_048_577])).await;
    has_code(&refused, response::MESSAGE_ILLEGAL);
}

/// A topic name may have 127 letters, digits and certain other characters. Creating a topic and sending to it check the
/// same rules.
#[tokio::test(flavor = "multi_thread")]
async fn topic_names_are_checked_alike_when_created_and_sent_to() {
    let broker = Harness::start(&[]).await;
    let mut wire = broker.connect().await;
    ok(&wire.create_topic(&"a".repeat(127), 4, 4, READ_WRITE).await);
    ok(&wire.send(&Send::new(&"a".repeat(127), 0, b"m")).await);
    ok(&wire.send(&Send::new(&"b".repeat(127), 0, b"m")).await);
    let long = "a".repeat(128);
    for bad in [long.as_str(), "a.b", "bad topic!", "тема", " ", ""] {
        let created = wire.create_topic(bad, 4, 4, READ_WRITE).await;
        has_code(&created, response::SYSTEM_ERROR);
        let sent = wire.send(&Send::new(bad, 0, b"m")).await;
        has_code(&sent, response::SYSTEM_ERROR);
        assert!(!sent.remark().is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_to_several_topics_in_one_write_do_not_share_checks() {
    let broker = Harness::start(&[]).await;
    let mut wire = broker.connect().await;
    ok(&wire.create_topic("wide", 4, 4, READ_WRITE).await);
    ok(&wire.create_topic("narrow", 1, 1, READ_WRITE).await);
    let (refused, forbidden) = (response::SYSTEM_ERROR, response::NO_PERMISSION);
    let sends = [
        ("wide", 3, response::SUCCESS),
        ("wide", 2, response::SUCCESS),
        ("narrow", 2, refused),
        ("wide", 4, refused),
        ("narrow", 0, response::SUCCESS),
        ("SCHEDULE_TOPIC_XXXX", 0, forbidden),
        ("SCHEDULE_TOPIC_XXXX", 0, forbidden),
        ("wide", 3, response::SUCCESS),
    ];
    let mut frames = Vec::new();
    for (opaque, (topic, queue, _)) in sends.iter().enumerate() {
        let mut command = Send::new(topic, *queue, b"m").command();
        command.opaque = opaque as i32;
        frames.extend_from_slice(&command.to_frame());
    }
    wire.stream.write_all(&frames).await.unwrap();
    for _ in &sends {
        let answer = wire.next().await.unwrap();
        has_code(&answer, sends[answer.opaque as usize].2);
    }
    broker.until_readable("wide", 3, 2).await;
    broker.until_readable("wide", 2, 1).await;
    broker.until_readable("narrow", 0, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_synchronous_master_without_slaves_answers_that_no_slave_is_available() {
    // If the broker waited for a slave, the send would get no answer.
    let broker = Harness::start(&["brokerRole=SYNC_MASTER", "slaveTimeout=3600000"]).await;
    let mut wire = broker.connect().await;
    let hasty = Send::new("T", 0, b"first").with("WAIT\u{1}false");
    has_code(&wire.send(&hasty).await, response::SLAVE_NOT_AVAILABLE);
    let answer = wire.send(&Send::new("T", 0, b"m")).await;
    has_code(&answer, response::SLAVE_NOT_AVAILABLE);
    assert_eq!(number(&answer, "queueOffset"), 1);
    assert!(!answer.ext.get("msgId").unwrap().is_empty());
    broker.until_readable("T", 0, 2).await;
    assert_eq!(wire.pull(&Pull::new("T", 0, 0)).await.messages.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_way_sends_are_stored_without_an_answer() {
    let broker = Harness::start(&[]).await;
    let mut wire = broker.connect().await;
    for _ in 0..10 {
        let mut send = Send::new("T", 0, b"m").command();
        send.mark_oneway();
        wire.write(&send).await;
    }
    broker.until_readable("T", 0, 10).await;
    let answer = wire.send(&Send::new("T", 0, b"m")).await;
    ok(&answer);
    assert_eq!(number(&answer, "queueOffset"), 10);
}

/// Messages are dispatched after their answers are written.
#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_dispatched_when_its_sender_disconnects_before_the_answer() {
    let broker = Harness::start(&[]).await;
    let mut wire = broker.connect().await;
    ok(&wire.create_topic("T", 1, 1, READ_WRITE).await);
    for _ in 0..100 {
        let mut gone = broker.connect().await;
        // Closing a socket with unread answers resets the connection.
        gone.write(&Send::new("T", 0, b"m").command()).await;
        gone.write(&Send::new("T", 0, b"m").command()).await;
        drop(gone);
    }
    // Connections are accepted in order: after this answer, none of the others still waits for that.
    ok(&broker
        .connect()
        .await
        .create_topic("Last", 1, 1, READ_WRITE)
        .await);
    let state = &broker.broker;
    until_async("all connections are gone", async || {
        broker.connections() == 1 && state.store.dispatch_behind_bytes() == 0
    })
    .await;
    let stored = state.store.log_store().next_queue_offset("T", 0).get();
    assert!(stored > 0);
    let readable = state.store.reader().max_offset("T", 0).get();
    assert_eq!(readable, stored);
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_sent_back_are_retried_and_then_become_dead_letters() {
    let broker = Harness::start(&["messageDelayLevel=0s 0s 0s 0s 0s"]).await;
    let mut wire = broker.connect().await;
    ok(&wire
        .send(&Send::new("T", 0, b"hard").with("TAGS\u{1}t"))
        .await);
    broker.until_readable("T", 0, 1).await;
    let mut message = wire
        .pull(&Pull::new("T", 0, 0))
        .await
        .messages
        .pop()
        .unwrap();
    let origin = message.message_id().to_string();
    for time in 0..3_i64 {
        let back = Command::request(request::CONSUMER_SEND_MSG_BACK)
            .with_ext("offset", &message.physical_offset().to_string())
            .with_ext("group", "G")
            .with_ext("delayLevel", "0")
            .with_ext("originTopic", "T")
            .with_ext("originMsgId", &origin)
            .with_ext("maxReconsumeTimes", "2");
        ok(&wire.call(&back).await);
        let (topic, offset) = if time < 2 {
            ("%RETRY%G", time)
        } else {
            ("%DLQ%G", 0)
        };
        broker.until_readable(topic, 0, offset + 1).await;
        let pulled = wire.pull(&Pull::new(topic, 0, offset)).await;
        message = pulled.messages.into_iter().next().unwrap();
        assert_eq!(message.body(), b"hard");
        assert_eq!(i64::from(message.reconsume_times()), time + 1);
        let properties = message.properties();
        assert_eq!(properties.get(property::RETRY_TOPIC), Some("T"));
        assert_eq!(
            properties.get(property::ORIGIN_MESSAGE_ID),
            Some(origin.as_str())
        );
        assert_eq!(properties.get("TAGS"), Some("t"));
    }
}

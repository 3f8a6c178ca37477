//! Routes, sends of every kind, and what clients of the other protocol see of them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::Duration;

use minimq::Role;
use minimq_client::{Client, Filter, StartFrom};
use minimq_common::clock::Clock;
use minimq_protocol::CompressionType;
use minimq_proxy::code::*;
use minimq_proxy::wire::*;

use super::sdk::*;
use super::{WAIT, cluster, start};

pub(super) fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut packer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packer.write_all(plain).unwrap();
    packer.finish().unwrap()
}

fn property(key: &str, value: &str) -> Property {
    Property {
        key: key.to_owned(),
        value: value.to_owned(),
    }
}

fn half(topic: &str, body: &'static str) -> Message {
    with(message(topic, body), |system| {
        system.message_type = message_type::TRANSACTION
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_creates_its_topic_at_all_brokers_and_has_the_address_that_the_client_used() {
    let (lab, sdk) = start(cluster().brokers(2).replicas(2)).await;
    let route = sdk.route("New").await;
    is_ok(&route.status);
    // The protocol's numbers: permission 4 is READ_WRITE, and the types are NORMAL, FIFO, DELAY and TRANSACTION.
    let queues = route.message_queues.iter().map(|queue| {
        let broker = queue.broker.as_ref().unwrap();
        assert_eq!((&broker.endpoints, queue.permission), (&endpoints(), 4));
        assert_eq!(queue.accept_message_types, [1, 2, 3, 4]);
        format!("{} {}", broker.name, queue.id)
    });
    assert_eq!(
        queues.into_iter().collect::<Vec<_>>(),
        ["a 0", "a 1", "a 2", "a 3", "b 0", "b 1", "b 2", "b 3"].map(|end| format!("broker-{end}"))
    );
    let request = QueryAssignmentRequest {
        topic: Resource::named("New"),
        group: Resource::named("G"),
        endpoints: endpoints(),
    };
    let assigned: QueryAssignmentResponse = sdk.call("QueryAssignment", &request).await;
    let ids = assigned.assignments.iter().map(|one| {
        one.message_queue
            .as_ref()
            .map(|queue| (queue.id, queue.permission))
    });
    // Queue -1 stands for any queue of its broker.
    assert_eq!(ids.into_iter().collect::<Vec<_>>(), [Some((-1, 4)); 2]);

    is(
        &sdk.route("%DLQ%G").await.status,
        TOPIC_NOT_FOUND,
        "when its group needs it",
    );
    for name in ["", "a b", "TBW102", "rmq_sys_MINIMQ_JOURNAL"] {
        is(&sdk.route(name).await.status, ILLEGAL_TOPIC, "");
    }
    lab.ok("updateTopic -c DefaultCluster -t Typed -a +message.type=FIFO");
    assert_eq!(
        sdk.route("Typed").await.message_queues[0].accept_message_types,
        [message_type::FIFO]
    );
    is(
        &sdk.try_send(&[message("Typed", "x")]).await.status,
        MESSAGE_PROPERTY_CONFLICT_WITH_TYPE,
        "only messages of type FIFO",
    );
    sdk.send(with(message("Typed", "x"), |system| {
        system.message_group = Some("g".to_owned())
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_that_create_nothing_are_obeyed() {
    let (lab, sdk) = start(
        cluster()
            .set("autoCreateTopicEnable", "false")
            .set("autoCreateSubscriptionGroup", "false"),
    )
    .await;
    is(
        &sdk.route("T").await.status,
        TOPIC_NOT_FOUND,
        "Otherwise create it with `mqadmin topic create T",
    );
    is(
        &sdk.try_send(&[message("T", "x")]).await.status,
        TOPIC_NOT_FOUND,
        "autoCreateTopicEnable",
    );
    lab.topic("T", 1);
    sdk.send(message("T", "x")).await;
    is(
        &sdk.try_receive(&receive_request("G", "T")).await.0,
        CONSUMER_GROUP_NOT_FOUND,
        "group create G",
    );
    lab.ok("deleteTopic -c DefaultCluster -t T --yes");
    is(
        &sdk.try_send(&[message("T", "x")]).await.status,
        TOPIC_NOT_FOUND,
        "",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn no_consumer_sees_the_checksum_of_a_record_as_a_property() {
    const SEAL: &str = "__CRC32#";
    let (lab, sdk) = start(cluster()).await;
    let mut sent = message("T", "x");
    sent.user_properties = vec![property("colour", "red")];
    sdk.send(sent.clone()).await;
    let got = sdk.receive(&receive_request("G", "T"), 1).await.remove(0);
    assert_eq!(got.user_properties, sent.user_properties);

    let client = Client::connect(lab.name_server()).await.unwrap();
    for (group, is_receiving) in [("Pulling", false), ("Receiving", true)] {
        let (deliveries, mut delivered) = tokio::sync::mpsc::unbounded_channel();
        let consumer = client
            .push_consumer(group)
            .subscribe("T", Filter::all())
            .receiving(is_receiving)
            .start_from(StartFrom::Beginning)
            .run(move |delivery| {
                _ = deliveries.send(delivery);
                async {}
            });
        let consumer = consumer.await.unwrap();
        let delivery = WAIT
            .until_async(group, async || delivered.try_recv().ok())
            .await;
        let shown = BTreeMap::from_iter(delivery.properties().iter());
        assert_eq!(
            (shown["colour"], shown.get(SEAL), delivery.property(SEAL)),
            ("red", None, None),
            "{group}"
        );
        // A pull returns the record as it is stored.
        let stored = String::from_utf8_lossy(delivery.record().stored_properties());
        assert!(is_receiving || stored.contains(SEAL), "{stored:?}");
        consumer.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_both_protocols_read_each_others_messages_with_all_fields() {
    let (lab, sdk) = start(cluster()).await;
    let plain = "Grüße ".repeat(2000);
    let mut sent = with(message("T", gzip(plain.as_bytes())), |system| {
        system.tag = Some("tag".to_owned());
        system.keys = vec!["k1".to_owned(), "k2".to_owned()];
        system.message_group = Some("group".to_owned());
        system.trace_context = Some("00-trace".to_owned());
        system.born_host = "laptop".to_owned();
        system.born_timestamp = Some(Time::of_ms(1_234_567));
        system.body_encoding = ENCODING_GZIP;
    });
    sent.user_properties = vec![property("städte", "Köln")];
    sdk.send(sent.clone()).await;

    let got = sdk.receive(&receive_request("G", "T"), 1).await.remove(0);
    let theirs = system(&got);
    let ours = system(&sent);
    assert_eq!(
        (&got.body[..], &got.user_properties, &got.topic),
        (plain.as_bytes(), &sent.user_properties, &sent.topic)
    );
    let sent_part = |all: &SystemProperties| SystemProperties {
        body_digest: None,
        body_encoding: 0,
        message_type: 0,
        store_timestamp: None,
        store_host: String::new(),
        receipt_handle: None,
        queue_id: 0,
        queue_offset: None,
        invisible_duration: None,
        delivery_attempt: None,
        ..all.clone()
    };
    assert_eq!(sent_part(theirs), sent_part(ours));
    assert_eq!(
        (
            theirs.message_type,
            theirs.body_encoding,
            theirs.delivery_attempt
        ),
        (message_type::FIFO, ENCODING_IDENTITY, Some(1))
    );
    assert_eq!(
        (&*theirs.store_host, theirs.queue_offset),
        (lab.broker(0), Some(0))
    );

    let client = Client::connect(lab.name_server()).await.unwrap();
    let consumer = client
        .pull_consumer("Classic")
        .subscribe("T", Filter::all())
        .start_from(StartFrom::Beginning);
    let consumer = consumer.start().await.unwrap();
    let pulled = WAIT
        .until_async("the message", async || {
            consumer
                .poll(Duration::from_millis(200))
                .await
                .unwrap()
                .pop()
        })
        .await;
    assert_eq!(
        (&pulled.body()[..], pulled.id(), pulled.born_ms()),
        (plain.as_bytes(), ours.message_id.clone(), 1_234_567)
    );
    assert_eq!(
        (
            pulled.tag(),
            pulled.message_group(),
            pulled.property("städte")
        ),
        (Some("tag"), Some("group"), Some("Köln"))
    );
    assert_eq!(pulled.keys().collect::<Vec<_>>(), ["k1", "k2"]);
    WAIT.until("the index", || {
        lab.line(&format!("queryMsgByUniqueKey -t T -i {}", ours.message_id))
            .out
            .contains("k1 k2")
    });

    for kind in [
        CompressionType::Zlib,
        CompressionType::Lz4,
        CompressionType::Zstd,
    ] {
        let producer = client
            .producer(format!("P{}", kind.name()))
            .compression(kind, 3)
            .build()
            .await
            .unwrap();
        let classic = minimq_client::Message::new("T", "abc".repeat(4000))
            .tag("old")
            .key("k")
            .property("n", "1");
        let id = producer.send(classic).await.unwrap().id.to_string();
        let got = sdk.receive(&receive_request("G", "T"), 1).await.remove(0);
        let theirs = system(&got);
        assert_eq!(
            (&got.body[..], &got.user_properties[..]),
            ("abc".repeat(4000).as_bytes(), &[property("n", "1")][..])
        );
        assert_eq!(
            (
                &theirs.message_id,
                theirs.tag.as_deref(),
                &*theirs.born_host
            ),
            (&id, Some("old"), "127.0.0.1")
        );
    }
    sdk.send(message("T", "abc")).await;
    // The first example of FIPS 180.
    let digest = Digest {
        kind: DIGEST_SHA1,
        checksum: "A9993E364706816ABA3E25717850C26C9CD0D89D".to_owned(),
    };
    assert_eq!(
        system(&sdk.receive(&receive_request("G", "T"), 1).await[0]).body_digest,
        Some(digest)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sdk_for_rust_is_refused_with_a_code_that_it_knows() {
    let (_lab, sdk) = start(cluster()).await;
    let rust = sdk.with("x-mq-language", "RUST");
    let answer = rust.try_send(&[message("T", "")]).await;
    is(&answer.status, BAD_REQUEST, "the body is empty");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_message_is_refused_with_its_own_code_and_the_limits_themselves_pass() {
    let (_lab, sdk) = start(cluster().set("maxMessageSize", "100000")).await;
    let changed = |change: fn(&mut SystemProperties)| with(message("T", "x"), change);
    let having = |user_properties: Vec<Property>| Message {
        user_properties,
        ..message("T", "x")
    };
    let numbered = |count| {
        having(
            (0..count)
                .map(|n: u32| property(&format!("p{n}"), "v"))
                .collect::<Vec<_>>(),
        )
    };
    let packed = |body: Vec<u8>| {
        with(message("T", body), |system| {
            system.body_encoding = ENCODING_GZIP
        })
    };
    // The limits are 4096 messages in a batch, 128 properties of 16,384 bytes in all, and 63 bytes of message group.
    // The bytes 1 and 2 separate stored properties, so a text with them could forge a property.
    for (wrong, code) in [
        (vec![], MESSAGE_CORRUPTED),
        (
            vec![message("T", "x"), message("U", "x")],
            MESSAGE_CORRUPTED,
        ),
        (vec![message("T", "x"); 4097], MESSAGE_CORRUPTED),
        (vec![message("T", "")], MESSAGE_BODY_EMPTY),
        (vec![message("T", vec![1; 100_001])], MESSAGE_BODY_TOO_LARGE),
        (
            vec![message("T", vec![1; 60_000]); 2],
            MESSAGE_BODY_TOO_LARGE,
        ),
        (
            vec![packed(gzip(&vec![0; 50 << 20]))],
            MESSAGE_BODY_TOO_LARGE,
        ),
        (vec![packed(b"no gzip".to_vec())], MESSAGE_CORRUPTED),
        (vec![numbered(129)], MESSAGE_PROPERTIES_TOO_LARGE),
        (
            vec![having(vec![property("p", &"v".repeat(16_384))])],
            MESSAGE_PROPERTIES_TOO_LARGE,
        ),
        (
            vec![having(vec![property("REAL_TOPIC", "U")])],
            ILLEGAL_MESSAGE_PROPERTY_KEY,
        ),
        (
            vec![having(vec![property("p", "v\u{2}REAL_TOPIC\u{1}U")])],
            ILLEGAL_MESSAGE_PROPERTY_KEY,
        ),
        (
            vec![having(vec![property("", "v")])],
            ILLEGAL_MESSAGE_PROPERTY_KEY,
        ),
        (
            vec![changed(|system| system.tag = Some("a|b".to_owned()))],
            ILLEGAL_MESSAGE_TAG,
        ),
        (
            vec![changed(|system| system.keys = vec!["\u{1}".to_owned()])],
            ILLEGAL_MESSAGE_KEY,
        ),
        (
            vec![changed(|system| system.message_id.clear())],
            ILLEGAL_MESSAGE_ID,
        ),
        (
            vec![changed(|system| {
                system.born_host = "\u{2}DELAY\u{1}9".to_owned()
            })],
            BAD_REQUEST,
        ),
        (
            vec![changed(|system| {
                system.message_group = Some("g".repeat(64))
            })],
            ILLEGAL_MESSAGE_GROUP,
        ),
        (
            vec![changed(|system| {
                system.delivery_timestamp = Some(Time {
                    seconds: i64::MAX,
                    nanos: 0,
                })
            })],
            ILLEGAL_DELIVERY_TIME,
        ),
        (
            vec![changed(|system| system.priority = Some(1))],
            MESSAGE_PROPERTY_CONFLICT_WITH_TYPE,
        ),
        (
            vec![half("T", "x"), half("T", "y")],
            MESSAGE_PROPERTY_CONFLICT_WITH_TYPE,
        ),
    ] {
        is(&sdk.try_send(&wrong).await.status, code, "");
    }
    sdk.gets_nothing(&receive_request("G", "T")).await;
    for right in [
        message("T", vec![1; 100_000]),
        numbered(128),
        having(vec![property("p", &"v".repeat(16_383))]),
    ] {
        sdk.send(right).await;
    }
    sdk.send(packed(
        CompressionType::Zlib.compress(b"from C++", 5).unwrap(),
    ))
    .await;
    assert!(
        sdk.receive(&receive_request("G", "T"), 4)
            .await
            .iter()
            .any(|got| got.body == "from C++")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_group_has_one_queue_and_other_messages_use_all() {
    let (lab, sdk) = start(cluster().brokers(2)).await;
    let grouped = |group: u32| {
        with(message("T", "x"), |system| {
            system.message_group = Some(format!("g{group}"))
        })
    };
    for group in (0..16).chain(0..16) {
        sdk.send(grouped(group)).await;
    }
    let client = Client::connect(lab.name_server()).await.unwrap();
    let producer = client.producer("P").build().await.unwrap();
    for group in 0..16 {
        let message = minimq_client::Message::new("T", "x");
        producer
            .send_in_group(&format!("g{group}"), message)
            .await
            .unwrap();
    }
    for group in 0..4 {
        lab.ok(&format!("topic produce T x --message-group g{group}"));
    }
    let batch = sdk.try_send(&[grouped(0), grouped(0)]).await;
    assert_eq!(
        (batch.entries.len(), batch.entries[1].offset),
        (2, batch.entries[0].offset + 1)
    );
    let mut places = BTreeMap::<_, BTreeSet<_>>::new();
    let place = |got: &Message| (system(got).store_host.clone(), system(got).queue_id);
    for got in sdk.receive(&receive_request("G", "T"), 54).await {
        places
            .entry(system(&got).message_group.clone().unwrap())
            .or_default()
            .insert(place(&got));
    }
    assert!(
        places.values().all(|queues| queues.len() == 1),
        "{places:?}"
    );
    for _ in 0..8 {
        sdk.send(message("T", "x")).await;
    }
    assert_eq!(
        sdk.receive(&receive_request("G", "T"), 8)
            .await
            .iter()
            .map(place)
            .collect::<BTreeSet<_>>()
            .len(),
        8
    );

    let is_at_b = |group: &u32| places[&format!("g{group}")].first().unwrap().0 == lab.broker(1);
    let (at_b, at_a): (Vec<u32>, Vec<u32>) = (0..16).partition(is_at_b);
    lab.cluster.stop_role(Role::Broker(1)).await.unwrap();
    let impatient = sdk.with("grpc-timeout", "1S");
    WAIT.until_async("a refusal that names the broker", async || {
        let status = impatient
            .try_send(&[grouped(at_b[0])])
            .await
            .status
            .unwrap();
        assert_ne!(status.code, OK, "the group has moved to another queue");
        status.message.contains("broker-b has no master")
    })
    .await;
    for other in at_a
        .into_iter()
        .map(grouped)
        .chain((0..8).map(|_| message("T", "x")))
    {
        sdk.send(other).await;
    }
    lab.cluster.start_role(Role::Broker(1)).await.unwrap();
    sdk.send(grouped(at_b[0])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timed_message_comes_at_its_time_unless_it_is_recalled() {
    let (_lab, sdk) = start(cluster().brokers(2)).await;
    let timed = |body, due_ms| {
        with(message("T", body), |system| {
            system.delivery_timestamp = Some(Time::of_ms(due_ms))
        })
    };
    let recall = async |recall_handle: &str| -> RecallMessageResponse {
        sdk.call(
            "RecallMessage",
            &RecallMessageRequest {
                topic: Resource::named("T"),
                recall_handle: recall_handle.to_owned(),
            },
        )
        .await
    };
    for _ in 0..8 {
        let sent = sdk
            .send(timed(
                "recalled",
                Clock::system().now_ms() + 30 * 86_400_000,
            ))
            .await;
        let recalled = recall(&sent.recall_handle).await;
        is_ok(&recalled.status);
        assert_eq!(recalled.message_id, sent.message_id);
    }
    is(
        &recall("nonsense").await.status,
        BAD_REQUEST,
        "recall handle",
    );
    let due_ms = Clock::system().now_ms() + 1500;
    let sent = sdk.send(timed("kept", due_ms)).await;
    let got = sdk.receive(&receive_request("G", "T"), 1).await.remove(0);
    assert!(Clock::system().now_ms() >= due_ms);
    assert_eq!(
        (system(&got).message_type, &system(&got).delivery_timestamp),
        (message_type::DELAY, &Some(Time::of_ms(due_ms)))
    );
    is(&recall(&sent.recall_handle).await.status, BAD_REQUEST, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_ends_at_a_restarted_proxy() {
    let (lab, sdk) = start(cluster().brokers(2)).await;
    let kept = sdk.send(half("T", "kept")).await;
    let dropped = sdk.send(half("T", "dropped")).await;
    drop(sdk);
    lab.cluster.restart_role(Role::Proxy).await.unwrap();
    let sdk = Sdk::connect(lab.cluster.proxy().unwrap(), "first").await;
    let undecided = 0;
    is_ok(&sdk.end("T", &kept, undecided).await);
    let of_another = SendResult {
        message_id: dropped.message_id.clone(),
        ..kept.clone()
    };
    is(
        &sdk.end("T", &of_another, COMMIT).await,
        INTERNAL_SERVER_ERROR,
        "another message",
    );
    is(
        &sdk.end("T", &SendResult::default(), COMMIT).await,
        INVALID_TRANSACTION_ID,
        "",
    );
    sdk.gets_nothing(&receive_request("G", "T")).await;
    is_ok(&sdk.end("T", &dropped, ROLLBACK).await);
    is_ok(&sdk.end("T", &kept, COMMIT).await);
    let got = sdk.receive(&receive_request("G", "T"), 1).await.remove(0);
    assert_eq!(
        (&got.body[..], system(&got).message_type),
        (&b"kept"[..], message_type::TRANSACTION)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn every_check_back_goes_to_a_producer_that_can_answer_it() {
    let builder = cluster()
        .set("transactionCheckInterval", "200")
        .set("transactionTimeOut", "200");
    let (_lab, sdk) = start(builder.set("transactionCheckMax", "1000")).await;
    let (mut stream, answer) = sdk.telemetry(producer_settings(&[])).await;
    let settings = answer.settings.unwrap();
    assert_eq!(settings.publishing.unwrap().max_body_size, 4 << 20);
    assert!(
        settings.backoff_policy.unwrap().exponential.is_some()
            && settings.metric == Some(Metric { on: false })
    );
    // Two producers that cannot answer a check: the first has no checker, and the second has no stream.
    let _plain = sdk
        .with("x-mq-client-id", "plain")
        .telemetry(producer_settings(&["T"]))
        .await;
    sdk.with("x-mq-client-id", "deaf")
        .send(message("T", "plain"))
        .await;
    for _ in 0..6 {
        let sent = sdk.send(half("T", "open")).await;
        // The broker may have asked again about an earlier one.
        let (open, asked) = loop {
            let mut asked = stream
                .next::<TelemetryCommand>()
                .await
                .unwrap()
                .recover_transaction
                .unwrap();
            if let Some(open) = asked
                .message
                .take()
                .filter(|open| system(open).message_id == sent.message_id)
            {
                break (open, asked);
            }
        };
        assert_eq!(open.topic, Resource::named("T"));
        assert!(
            open.user_properties
                .contains(&property("TRANSACTION_CHECK_TIMES", "1")),
            "{open:?}"
        );
        is_ok(
            &sdk.end(
                "T",
                &SendResult {
                    transaction_id: asked.transaction_id,
                    ..sent
                },
                COMMIT,
            )
            .await,
        );
    }
    sdk.receive(&receive_request("G", "T"), 7).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_property_values_arrive_also_in_batches_and_dead_letters() {
    let (_lab, sdk) = start(cluster()).await;
    let properties = vec![
        property("blank", " "),
        property("trace state", ""),
        property("b", ""),
    ];
    let sent = || Message {
        user_properties: properties.clone(),
        ..message("T", "x")
    };
    sdk.send(sent()).await;
    is_ok(&sdk.try_send(&[sent(), sent()]).await.status);
    for got in sdk.receive(&receive_request("G", "T"), 3).await {
        assert_eq!(got.user_properties, properties);
        is_ok(&sdk.forward("G", &got).await);
    }
    for dead in sdk.receive(&receive_request("H", "%DLQ%G"), 3).await {
        assert!(dead.user_properties.ends_with(&properties[1..]), "{dead:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_waits_for_a_producer_with_a_stream_and_the_diagnosis_names_its_group() {
    let builder = cluster()
        .set("transactionCheckInterval", "200")
        .set("transactionTimeOut", "200");
    let (lab, sdk) = start(builder.set("transactionCheckMax", "1000")).await;
    let is_named = || {
        lab.line("cluster health")
            .out
            .contains("producer group T at broker-a")
    };
    sdk.send(half("T", "open")).await;
    super::WAIT.until("the finding", is_named);

    let (mut stream, mut command) = sdk.telemetry(producer_settings(&["T"])).await;
    while command.recover_transaction.is_none() {
        command = stream.next().await.unwrap();
    }
    let open = command.recover_transaction.unwrap().message.unwrap();
    assert!(
        open.user_properties
            .contains(&property("TRANSACTION_CHECK_TIMES", "1")),
        "{open:?}"
    );
    super::WAIT.until("the end of the finding", || !is_named());
    drop(stream);
    super::WAIT.until("the finding after the end of the stream", is_named);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_back_that_is_too_large_for_an_sdk_does_not_break_its_stream() {
    let builder = cluster()
        .set("transactionCheckInterval", "1000")
        .set("transactionTimeOut", "0");
    let (_lab, sdk) = start(builder).await;
    let limited = sdk.with("x-mq-language", "DOTNET");
    let (mut stream, _) = limited.telemetry(producer_settings(&["T"])).await;
    let large = Message {
        body: vec![7; 4 << 20].into(),
        ..half("T", "x")
    };
    limited.send(large).await;
    limited.send(half("T", "small")).await;
    let asked = stream
        .next::<TelemetryCommand>()
        .await
        .unwrap()
        .recover_transaction
        .unwrap();
    assert_eq!(asked.message.unwrap().body.len(), "small".len());
}

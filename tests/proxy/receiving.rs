//! Simple consumers and push consumers.

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{PullMessageRequest, SendMessageRequest};
use minimq_protocol::message::sys_flag::message::COMPRESSED;
use minimq_proxy::code::*;
use minimq_proxy::wire::*;
use prost::Message as _;

use super::sdk::*;
use super::sending::gzip;
use super::{WAIT, cluster, start};
use crate::broker_process::Wire;
use crate::metrics::{metrics, values};
use crate::mqadmin::deployed_filters::DIVISIBLE;
use crate::mqadmin::failing_consumer::dead_letters;

fn filtered(group: &str, kind: i32, expression: &str) -> ReceiveMessageRequest {
    let filter_expression = Some(FilterExpression {
        kind,
        expression: expression.to_owned(),
    });
    ReceiveMessageRequest {
        filter_expression,
        ..receive_request(group, "T")
    }
}

pub(super) fn waiting(request: ReceiveMessageRequest) -> ReceiveMessageRequest {
    ReceiveMessageRequest {
        long_polling_timeout: Some(Time::of_ms(20_000)),
        ..request
    }
}

pub(super) fn attempt(message: &Message) -> i32 {
    system(message).delivery_attempt.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_simple_consumer_acknowledges_and_puts_off() {
    let (_lab, sdk) = start(cluster()).await;
    sdk.send(message("T", "x")).await;
    let brief = ReceiveMessageRequest {
        invisible_duration: Some(Time::of_ms(1000)),
        ..receive_request("G", "T")
    };
    let first = sdk.receive(&brief, 1).await.remove(0);
    let second = sdk.receive(&receive_request("G", "T"), 1).await.remove(0);
    is(&sdk.ack("G", &first).await, INVALID_RECEIPT_HANDLE, "stale");
    is(
        &sdk.change("G", &second, 13 * 3_600_000).await,
        ILLEGAL_INVISIBLE_TIME,
        "12 h",
    );
    is_ok(&sdk.change("G", &second, 0).await);
    let third = sdk.receive(&receive_request("G", "T"), 1).await.remove(0);
    assert_eq!([&first, &second, &third].map(attempt), [1, 2, 3]);
    is_ok(&sdk.change("G", &third, 60_000).await);
    is(
        &sdk.ack("Other", &third).await,
        INVALID_RECEIPT_HANDLE,
        "group Other",
    );
    is_ok(&sdk.ack("G", &third).await);
    is(
        &sdk.change("G", &third, 0).await,
        INVALID_RECEIPT_HANDLE,
        "acknowledged",
    );
    sdk.gets_nothing(&receive_request("G", "T")).await;

    // An empty handle, and one that names an unknown broker.
    for handle in ["", "0 1 1 1 0 broker-z 0 0"] {
        let damaged = with(third.clone(), |system| {
            system.receipt_handle = Some(handle.to_owned())
        });
        is(&sdk.ack("G", &damaged).await, INVALID_RECEIPT_HANDLE, "");
        is_ok(&sdk.forward("G", &damaged).await);
    }
    let short = ReceiveMessageRequest {
        invisible_duration: Some(Time::of_ms(999)),
        ..receive_request("G", "T")
    };
    is(
        &sdk.try_receive(&short).await.0,
        ILLEGAL_INVISIBLE_TIME,
        "1 s",
    );
    is(
        &sdk.try_receive(&receive_request("CID_RMQ_SYS_TRANS", "T"))
            .await
            .0,
        ILLEGAL_CONSUMER_GROUP,
        "",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_simple_consumer_that_waits_at_one_broker_gets_the_messages_of_another() {
    let (lab, sdk) = start(cluster().brokers(2)).await;
    let mut request = waiting(receive_request("G", "T"));
    request.message_queue.as_mut().unwrap().broker = Some(Broker {
        name: "broker-a".to_owned(),
        endpoints: None,
    });
    sdk.gets_nothing(&receive_request("G", "T")).await;
    let mut stream = sdk.begin("ReceiveMessage", &request.encode_to_vec()).await;
    lab.send("T", "x", "-b broker-b -i 1");
    is_ok(
        &stream
            .next::<ReceiveMessageResponse>()
            .await
            .unwrap()
            .status,
    );
    // The SDK for Rust uses its wait as its deadline. The proxy must answer before that deadline all the same.
    sdk.with("grpc-timeout", "2S").gets_nothing(&request).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_consumer_gets_the_groups_settings_and_its_failures_end_as_dead_letters() {
    let (lab, sdk) = start(cluster()).await;
    let policy = r#"{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[10,3600000]}}"#;
    lab.ok(&format!(
        "updateSubGroup -c DefaultCluster -g G -o true -r 2 -p {policy}"
    ));
    let settings = sdk
        .telemetry(consumer_settings("G", "T"))
        .await
        .1
        .settings
        .unwrap();
    let subscription = settings.subscription.unwrap();
    let policy = settings.backoff_policy.unwrap();
    assert_eq!(
        (
            subscription.fifo,
            subscription.receive_batch_size,
            policy.max_attempts
        ),
        (Some(true), Some(32), 3)
    );
    assert_eq!(
        policy.customized.unwrap().next,
        [10, 3_600_000, 3_600_000].map(Time::of_ms)
    );

    let grouped = |body| {
        with(message("T", body), |system| {
            system.message_group = Some("g".to_owned())
        })
    };
    let sent = [
        sdk.send(grouped("fails")).await,
        sdk.send(grouped("forwarded")).await,
        sdk.send(grouped("for node")).await,
    ];
    for expected in 1..=3 {
        let got = sdk.receive(&push_request("G", "T"), 1).await.remove(0);
        assert_eq!((&got.body[..], attempt(&got)), (&b"fails"[..], expected));
        is_ok(
            &sdk.change("G", &got, if expected < 3 { 0 } else { 3_600_000 })
                .await,
        );
    }
    let got = sdk.receive(&push_request("G", "T"), 1).await.remove(0);
    is_ok(&sdk.forward("G", &got).await);
    for (letter, sent) in sdk
        .receive(&receive_request("Reader", "%DLQ%G"), 2)
        .await
        .iter()
        .zip(sent)
    {
        assert_eq!(
            system(letter).dead_letter_queue,
            Some(DeadLetterQueue {
                topic: "T".to_owned(),
                message_id: sent.message_id
            })
        );
    }
    is(&sdk.change("G", &got, 0).await, INVALID_RECEIPT_HANDLE, "");
    // The push consumer of the SDK for Rust is not told of an invalid handle, because its retries would block it.
    is_ok(
        &sdk.with("x-mq-client-id", "rust")
            .with("x-mq-language", "RUST")
            .change("G", &got, 0)
            .await,
    );

    // The Node.js SDK knows only exponential backoff, gets its first settings again because it may miss them, and asks
    // for wrong delays, which the proxy replaces by those of the group.
    let node = sdk
        .with("x-mq-client-id", "node")
        .with("x-mq-language", NODE_JS_LANGUAGE);
    let (mut stream, first) = node.telemetry(consumer_settings("G", "T")).await;
    assert!(
        first
            .settings
            .as_ref()
            .unwrap()
            .backoff_policy
            .as_ref()
            .unwrap()
            .exponential
            .is_some()
    );
    assert_eq!(stream.next().await, Some(first));
    let got = node.receive(&push_request("G", "T"), 1).await.remove(0);
    is_ok(&node.change("G", &got, 3_600_000).await);
    assert_eq!(
        attempt(&node.receive(&push_request("G", "T"), 1).await[0]),
        2,
        "the group's pause of 10 ms holds"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_come_again_when_their_push_consumer_ends_or_loses_them() {
    let (_lab, sdk) = start(cluster()).await;
    sdk.send(message("T", "x")).await;
    let named = ReceiveMessageRequest {
        attempt_id: Some("1".to_owned()),
        ..push_request("G", "T")
    };
    let leaving = sdk.with("x-mq-client-id", "leaving");
    for _ in 0..2 {
        assert_eq!(
            attempt(&leaving.receive(&named, 1).await[0]),
            1,
            "a repeated request repairs a lost response"
        );
    }
    sdk.gets_nothing(&receive_request("G", "T")).await;
    is_ok(
        &leaving
            .outcome("NotifyClientTermination", &HeartbeatRequest::default())
            .await,
    );

    // Without a release, the message would be renewed, or come only after 30 s.
    let got = sdk
        .try_receive(&waiting(push_request("G", "T")))
        .await
        .1
        .remove(0);
    assert_eq!(attempt(&got), 1);
    is_ok(&sdk.ack("G", &got).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_cancelled_call_has_taken_is_given_back_and_does_not_count() {
    let (lab, sdk) = start(cluster()).await;
    // The response is larger than the client's window, so its last messages are still at the proxy.
    let messages: Vec<_> = (0..20).map(|_| message("T", vec![7; 50_000])).collect();
    is_ok(&sdk.try_send(&messages).await.status);
    lab.stored("T", 20);
    let mut stream = sdk
        .begin("ReceiveMessage", &receive_request("G", "T").encode_to_vec())
        .await;
    is_ok(
        &stream
            .next::<ReceiveMessageResponse>()
            .await
            .unwrap()
            .status,
    );
    stream.requests.send_reset(h2::Reason::CANCEL);
    // Its unread bytes could fill the window of the whole connection.
    drop(stream);
    assert!(
        sdk.receive(&receive_request("G", "T"), 20)
            .await
            .iter()
            .all(|got| attempt(got) == 1)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn tags_sql_and_deployed_filters_choose_the_messages() {
    let (lab, sdk) = start(cluster().filter_servers(1)).await;
    lab.topic("T", 1);
    // "Aa" and "BB" have the same Java hash code, which is all that a queue entry keeps of a tag.
    for (number, tag) in ["Aa", "BB", "C", "D"].into_iter().enumerate() {
        let mut one = with(message("T", tag), |system| {
            system.tag = Some(tag.to_owned())
        });
        one.user_properties = vec![Property {
            key: "SequenceId".to_owned(),
            value: number.to_string(),
        }];
        sdk.send(one).await;
    }
    let module = lab.cluster.data().join("divisible.wat");
    std::fs::write(&module, DIVISIBLE).unwrap();
    lab.ok(&format!("filter deploy divisible {}", module.display()));
    lab.ok("filter attach divisible -g Deployed -t T --param by=3");
    for (request, bodies) in [
        (filtered("Tags", FILTER_TAG, "Aa || C"), ["Aa", "C"]),
        (
            filtered("Sql", FILTER_SQL, "SequenceId BETWEEN 1 AND 2"),
            ["BB", "C"],
        ),
        (receive_request("Deployed", "T"), ["Aa", "D"]),
    ] {
        let got = sdk.receive(&request, 2).await;
        let group = request.group.unwrap().name;
        assert_eq!([&got[0].body, &got[1].body], bodies);
        for one in &got {
            is_ok(&sdk.ack(&group, one).await);
        }
        WAIT.until("no message in flight", || {
            lab.json(&format!("consumerProgress -g {group}"))["diffTotal"] == 0
        });
    }
    is(
        &sdk.try_receive(&filtered("Sql", FILTER_SQL, "a >")).await.0,
        ILLEGAL_FILTER_EXPRESSION,
        "",
    );
    let mut settings = consumer_settings("Sql", "T");
    settings.subscription.as_mut().unwrap().subscriptions[0].expression =
        filtered("", FILTER_SQL, "a >").filter_expression;
    let (mut stream, answer) = sdk.telemetry(settings).await;
    is(&answer.status, ILLEGAL_FILTER_EXPRESSION, "");
    assert!(
        stream.next::<TelemetryCommand>().await.is_none()
            && stream.end.0 == grpc_status::INVALID_ARGUMENT
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expression_chooses_the_messages_by_their_plain_or_compressed_bodies() {
    let (lab, sdk) = start(cluster().filter_servers(1)).await;
    lab.topic("T", 1);
    lab.ok("filter attach -g G -t T --where $.total>100 --on-error dead-letter");
    let kept = [r#"{"total":100.5}"#, r#"{"total":101}"#];
    for body in [r#"{"total":100}"#, kept[0], "<order/>"] {
        sdk.send(message("T", body)).await;
    }
    for body in [r#"{"total":7}"#, kept[1]] {
        sdk.send(with(message("T", gzip(body.as_bytes())), |system| {
            system.body_encoding = ENCODING_GZIP
        }))
        .await;
    }
    let request = receive_request("G", "T");
    let got = sdk.receive(&request, 2).await;
    assert_eq!([&got[0].body, &got[1].body], kept);
    sdk.gets_nothing(&request).await;
    let letter = &dead_letters(&lab, "G", 1)[0];
    assert!(letter["error"].to_string().contains("not JSON"), "{letter}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newer_filter_does_not_drop_a_message_that_was_received() {
    let (lab, sdk) = start(cluster().filter_servers(1)).await;
    lab.topic("T", 1);
    sdk.send(message("T", r#"{"total":250}"#)).await;
    let request = receive_request("G", "T");
    let first = sdk.receive(&request, 1).await.remove(0);
    lab.ok("filter attach -g G -t T --where $.total>1000");
    is_ok(&sdk.change("G", &first, 0).await);
    assert_eq!(attempt(&sdk.receive(&request, 1).await[0]), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_that_cannot_be_unpacked_becomes_a_dead_letter_with_the_reason() {
    let (lab, sdk) = start(cluster()).await;
    lab.topic("T", 1);
    let header = SendMessageRequest {
        producer_group: "P",
        topic: "T",
        default_topic: "TBW102",
        sys_flag: COMPRESSED,
        ..Default::default()
    };
    let damaged = Command::request_with(request::SEND_MESSAGE, &header).with_body("no zlib");
    let mut wire = Wire::connect(lab.broker(0)).unwrap();
    assert_eq!(wire.call(&damaged).code, response::SUCCESS);
    sdk.send(message("T", "sound")).await;
    assert_eq!(
        sdk.receive(&receive_request("G", "T"), 1).await[0].body,
        "sound"
    );
    let pull = PullMessageRequest {
        consumer_group: "Reader",
        topic: "%DLQ%G",
        max_msg_nums: 1,
        sys_flag: minimq_protocol::message::sys_flag::pull::SUBSCRIPTION,
        subscription: Some("*"),
        ..Default::default()
    };
    WAIT.until("the dead letter", || {
        let answer = wire.call(&Command::request_with(request::PULL_MESSAGE, &pull));
        String::from_utf8_lossy(&answer.body).contains("the proxy cannot unpack")
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn tools_show_sdk_clients_with_language_and_version_while_they_live() {
    let (lab, sdk) = start(cluster().brokers(2)).await;
    let node = sdk
        .with("x-mq-client-id", "shop@1")
        .with("x-mq-language", NODE_JS_LANGUAGE)
        .with("x-mq-client-version", "1.0.8");
    node.send(message("T", "x")).await;
    let got = sdk.receive(&receive_request("G", "T"), 1).await.remove(0);
    let has = |text: String, words: [&str; 3]| {
        assert!(words.iter().all(|word| text.contains(word)), "{text}")
    };
    has(
        lab.ok("producerConnection -g T -t T"),
        ["shop@1", "NODE_JS", "1.0.8"],
    );
    has(
        lab.ok("consumerConnection -g G"),
        ["first", "PYTHON", "5.1.2"],
    );
    #[cfg(feature = "console")]
    {
        let console = minimq_console::Console::start(
            lab.name_server(),
            ([127, 0, 0, 1], 0).into(),
            Vec::new(),
            false,
        )
        .unwrap();
        let page = ureq::get(format!(
            "{}/group?name=G",
            console.address().trim_end_matches('/')
        ))
        .call();
        has(
            page.unwrap().body_mut().read_to_string().unwrap(),
            ["first", "PYTHON", "5.1.2"],
        );
    }
    is_ok(&sdk.ack("G", &got).await);
    WAIT.until("its track", || {
        lab.line(&format!(
            "queryMsgByUniqueKey -t T -i {}",
            system(&got).message_id
        ))
        .out
        .contains("CONSUMED")
    });
    assert!(!lab.line("cluster health").out.contains("group G"));

    for client in [&sdk, &node] {
        is_ok(
            &client
                .outcome("Heartbeat", &HeartbeatRequest::default())
                .await,
        );
        is_ok(
            &client
                .outcome("NotifyClientTermination", &HeartbeatRequest::default())
                .await,
        );
    }
    WAIT.until("both have left", || {
        !lab.line("producerConnection -g T -t T")
            .out
            .contains("shop@1")
            && !lab.line("consumerConnection -g G").out.contains("first")
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn running_consumers_of_both_kinds_get_replayed_dead_letters() {
    let (lab, sdk) = start(
        cluster()
            .set("messageDelayLevel", "1s")
            .set("metricsExporterType", "PROM"),
    )
    .await;
    sdk.send(message("T", "x")).await;
    for (group, first, later) in [
        (
            "Simple",
            receive_request("Simple", "T"),
            filtered("Simple", FILTER_TAG, "other"),
        ),
        ("Push", push_request("Push", "T"), push_request("Push", "T")),
    ] {
        let sdk = sdk.with("x-mq-client-id", group);
        let got = sdk.receive(&first, 1).await.remove(0);
        is_ok(&sdk.forward(group, &got).await);
        dead_letters(&lab, group, 1);
        lab.ok(&format!("dlq replay {group} --all"));
        let has_lag =
            |lag: i64| lab.json(&format!("consumerProgress -g {group}"))["diffTotal"] == lag;
        WAIT.until("the lag", || has_lag(1));
        let labels = [("consumer_group", group), ("is_retry", "true")];
        let text = metrics(&lab.cluster.metrics()[1]).await;
        assert_eq!(
            values(&text, "rocketmq_consumer_lag_messages", &labels),
            [1.0]
        );
        let again = sdk.receive(&later, 1).await.remove(0);
        assert_eq!(
            (&again.topic, &system(&again).message_id, attempt(&again)),
            (&got.topic, &system(&got).message_id, 1)
        );
        is_ok(&sdk.ack(group, &again).await);
        assert!(has_lag(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_acknowledge_at_the_same_moment_get_their_own_results() {
    let (_lab, sdk) = start(cluster()).await;
    for _ in 0..12 {
        sdk.send(message("T", "x")).await;
    }
    let mut messages = sdk.receive(&receive_request("G", "T"), 12).await;
    let received = messages.clone();
    messages.push(with(messages[0].clone(), |system| {
        // A later offset, which was never handed out.
        system.receipt_handle.as_mut().unwrap().push_str("999");
    }));
    let mut results = Vec::new();
    for together in [&messages[..6], &messages[6..]] {
        results.extend(join_all(together.iter().map(|one| sdk.ack("G", one))).await);
    }
    is(
        &results.pop().unwrap(),
        INVALID_RECEIPT_HANDLE,
        "not in flight",
    );
    results.iter().for_each(is_ok);
    for message in &received {
        is(
            &sdk.change("G", message, 0).await,
            INVALID_RECEIPT_HANDLE,
            "acknowledged",
        );
    }
}

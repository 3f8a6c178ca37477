//! The namespaces of SDK clients, with and without `grpcEnableNamespaces`.

use minimq::ClusterBuilder;
use minimq_proxy::code::*;
use minimq_proxy::wire::*;
use minimq_testkit::{Keys, Program};

use super::sdk::*;
use super::{cluster, start};

const HEADER: &str = "x-mq-namespace";

fn with_namespaces() -> ClusterBuilder {
    cluster().set("grpcEnableNamespaces", "true")
}

fn member_of(sdk: &Sdk, namespace: &str) -> Sdk {
    sdk.with("x-mq-client-id", namespace)
        .with(HEADER, namespace)
}

fn resource(namespace: &str, name: &str) -> Option<Resource> {
    Some(Resource {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_groups_and_dead_letters_are_apart_under_the_names_of_classic_clients() {
    let (lab, plain) = start(with_namespaces()).await;
    let live = member_of(&plain, "live");
    let trial = member_of(&plain, "trial");
    live.send(message("T", "live")).await;
    plain.send(message("T", "plain")).await;
    // The SDK for Rust puts the namespace into the resource, and not into the header.
    plain
        .send(Message {
            topic: resource("trial", "T"),
            ..message("T", "trial")
        })
        .await;
    let request = receive_request("G", "T");
    for (sdk, body) in [(&live, "live"), (&trial, "trial"), (&plain, "plain")] {
        assert_eq!(
            sdk.route("T").await.message_queues[0].topic,
            Resource::named("T")
        );
        let got = sdk.receive(&request, 1).await.remove(0);
        assert_eq!(got.body, body);
        assert_eq!(got.topic, Resource::named("T"));
        is_ok(&sdk.change("G", &got, 60_000).await);
        is_ok(&sdk.forward("G", &got).await);
        let dead = sdk
            .receive(&receive_request("G", "%DLQ%G"), 1)
            .await
            .remove(0);
        assert_eq!(dead.body, body);
        assert_eq!(system(&dead).dead_letter_queue.as_ref().unwrap().topic, "T");
        is_ok(&sdk.ack("G", &dead).await);
    }
    assert!(
        lab.ok("consumerConnection -g live%G")
            .contains("%DLQ%live%G")
    );
    lab.send("live%T", "classic", "");
    assert_eq!(live.receive(&request, 1).await[0].body, "classic");
    trial.gets_nothing(&receive_request("G", "live%T")).await;

    for (namespace, topic) in [
        ("a%b", "T"),
        ("a b", "T"),
        (&"n".repeat(126), "T"),
        ("rmq_sys_", "T"),
        ("live", ""),
        ("live", "TBW102"),
    ] {
        is(
            &plain.with(HEADER, namespace).route(topic).await.status,
            ILLEGAL_TOPIC,
            "",
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn check_backs_and_recalls_use_the_name_that_the_client_knows() {
    let builder = with_namespaces().set("transactionTimeOut", "100");
    let (_lab, plain) = start(builder.set("transactionCheckInterval", "1000")).await;
    let live = member_of(&plain, "live");
    let (mut stream, _) = live.telemetry(producer_settings(&["T"])).await;
    let half = live
        .send(with(message("T", "x"), |system| {
            system.message_type = message_type::TRANSACTION
        }))
        .await;
    let asked = stream
        .next::<TelemetryCommand>()
        .await
        .unwrap()
        .recover_transaction
        .unwrap();
    assert_eq!(asked.message.unwrap().topic, resource("live", "T"));
    is_ok(&live.end("T", &half, COMMIT).await);
    let got = live.receive(&receive_request("G", "T"), 1).await.remove(0);

    let due = Time::of_ms(system(&got).store_timestamp.as_ref().unwrap().ms() + 3_600_000);
    let timed = live
        .send(with(message("T", "x"), |system| {
            system.delivery_timestamp = Some(due)
        }))
        .await;
    let recall = RecallMessageRequest {
        topic: Resource::named("T"),
        recall_handle: timed.recall_handle,
    };
    let foreign = member_of(&plain, "trial")
        .outcome("RecallMessage", &recall)
        .await;
    is(&foreign, TOPIC_NOT_FOUND, "trial%T");
    is_ok(&live.outcome("RecallMessage", &recall).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn rights_belong_to_the_names_with_their_namespace() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("plain_acl.yml");
    let accounts = "
globalWhiteRemoteAddresses: [127.0.0.1]
accounts:
  - { accessKey: the-user, secretKey: user-secret, topicPerms: [live%T=PUB|SUB, U=PUB|SUB], \
      groupPerms: [live%G=SUB, H=SUB] }
";
    std::fs::write(&file, accounts).unwrap();
    let (_lab, nobody) = start(
        with_namespaces()
            .set("aclEnable", "true")
            .set("aclFile", file.to_str().unwrap()),
    )
    .await;
    let plain = nobody.signed("the-user", "user-secret");
    let live = member_of(&plain, "live");
    live.send(message("T", "x")).await;
    is_ok(&live.telemetry(consumer_settings("G", "T")).await.1.status);
    let got = live.receive(&receive_request("G", "T"), 1).await.remove(0);
    is_ok(&live.ack("G", &got).await);
    for status in [
        plain.try_send(&[message("T", "x")]).await.status,
        live.with(HEADER, "trial")
            .try_send(&[message("T", "x")])
            .await
            .status,
        live.try_send(&[message("U", "x")]).await.status,
        live.try_receive(&receive_request("H", "T")).await.0,
    ] {
        is(&status, UNAUTHORIZED, "permission");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_key_a_client_with_a_namespace_is_refused() {
    let cluster = cluster().without_proxy().start().await.unwrap();
    let keys = Keys::proxy().set("namesrvAddr", cluster.name_server());
    let proxy = Program::start(keys.command(env!("CARGO_BIN_EXE_mqproxy")));
    let plain = Sdk::connect(&proxy.address, "plain").await;
    plain.send(message("T", "x")).await;
    let trial = member_of(&plain, "trial");
    for status in [
        trial.try_send(&[message("T", "x")]).await.status,
        trial.try_receive(&receive_request("G", "T")).await.0,
    ] {
        assert!(
            format!("{status:?}").contains("grpcEnableNamespaces"),
            "{status:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn namespaces_share_their_topics_if_the_key_says_so() {
    let (_lab, plain) = start(cluster().set("grpcEnableNamespaces", "false")).await;
    member_of(&plain, "trial").send(message("T", "x")).await;
    plain.receive(&receive_request("G", "T"), 1).await;
}

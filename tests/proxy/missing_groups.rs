//! A group that only one of two brokers has.

use minimq_client::Client;
use minimq_protocol::Command;
use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::code::{request, response};
use minimq_proxy::code::*;
use minimq_proxy::wire::*;

use super::sdk::*;
use super::{WAIT, cluster, start};
use crate::broker_process::Wire;
use crate::mqadmin::support::Lab;

fn settings_at(lab: &Lab, broker: usize, group: &str) -> Option<SubscriptionGroupConfig> {
    let request = Command::request(request::GET_SUBSCRIPTIONGROUP_CONFIG).with_ext("group", group);
    let answer = Wire::connect(lab.broker(broker)).unwrap().call(&request);
    (answer.code == response::SUCCESS)
        .then(|| SubscriptionGroupConfig::from_json(&answer.body).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn it_is_served_at_both_with_its_settings_and_no_broker_needs_an_account() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("plain_acl.yml");
    let accounts = "
globalWhiteRemoteAddresses: [127.0.0.1]
accounts:
  - { accessKey: the-user, secretKey: user-secret, defaultTopicPerm: PUB|SUB, groupPerms: [G0=SUB, G1=SUB] }
";
    std::fs::write(&file, accounts).unwrap();
    for creates in ["false", "true"] {
        let builder = cluster()
            .brokers(2)
            .set("autoCreateSubscriptionGroup", creates);
        let (lab, nobody) = start(
            builder
                .set("aclEnable", "true")
                .set("aclFile", file.to_str().unwrap()),
        )
        .await;
        let sdk = nobody.signed("the-user", "user-secret");
        for _ in 0..8 {
            sdk.send(message("T", "x")).await;
        }
        for (broker, group) in [(0, "G0"), (1, "G1")] {
            lab.ok(&format!(
                "updateSubGroup -b {} -g {group} -o true -r 3",
                lab.broker(broker)
            ));
            let consumer = sdk.with("x-mq-client-id", group);
            let settings = consumer
                .telemetry(consumer_settings(group, "T"))
                .await
                .1
                .settings
                .unwrap();
            assert_eq!(settings.subscription.unwrap().fifo, Some(true));
            consumer.receive(&receive_request(group, "T"), 8).await;
            assert_eq!(settings_at(&lab, 0, group), settings_at(&lab, 1, group));
        }
        lab.ok(&format!("updateSubGroup -b {} -g Denied", lab.broker(1)));
        is(
            &sdk.try_receive(&receive_request("Denied", "T")).await.0,
            UNAUTHORIZED,
            "permission",
        );
        assert_eq!(settings_at(&lab, 0, "Denied"), None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_consumer_brings_its_settings_to_a_new_broker_of_its_topic() {
    let (lab, sdk) = start(cluster().brokers(2)).await;
    lab.ok(&format!("updateTopic -b {} -t T", lab.broker(0)));
    lab.ok(&format!("updateSubGroup -b {} -g G -o true", lab.broker(0)));
    let mut request = push_request("G", "T");
    sdk.gets_nothing(&request).await;
    lab.ok(&format!("updateTopic -b {} -t T", lab.broker(1)));
    request.message_queue.as_mut().unwrap().broker = Some(Broker {
        name: "broker-b".to_owned(),
        endpoints: None,
    });
    sdk.gets_nothing(&request).await;
    assert_eq!(settings_at(&lab, 0, "G"), settings_at(&lab, 1, "G"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_is_being_deleted_is_not_copied_back() {
    let (lab, sdk) = start(
        cluster()
            .brokers(2)
            .set("autoCreateSubscriptionGroup", "false"),
    )
    .await;
    lab.ok("updateSubGroup -c DefaultCluster -g G");
    let request = receive_request("G", "T");
    sdk.gets_nothing(&request).await;
    let admin = Client::connect(lab.name_server()).await.unwrap().admin();
    admin.delete_group(lab.broker(0), "G", true).await.unwrap();
    // Only the second broker has the group now. This receive must not copy it to the first.
    sdk.with("grpc-timeout", "200m").try_receive(&request).await;
    admin.delete_group(lab.broker(1), "G", true).await.unwrap();
    is(
        &sdk.try_receive(&request).await.0,
        CONSUMER_GROUP_NOT_FOUND,
        "group create",
    );
    assert_eq!(settings_at(&lab, 0, "G"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_diagnosis_names_a_group_that_is_missing_or_differs() {
    let (lab, sdk) = start(cluster().brokers(2)).await;
    lab.ok(&format!("updateTopic -b {} -t T", lab.broker(0)));
    sdk.send(message("T", "x")).await;
    sdk.receive(&receive_request("G", "T"), 1).await;
    let diagnosis = || lab.line("cluster health").out;
    assert!(!diagnosis().contains("group G at"));
    lab.ok(&format!("updateTopic -b {} -t T", lab.broker(1)));
    WAIT.until_async("the finding", async || {
        diagnosis().contains("group missing: group G at broker-b")
    })
    .await;
    lab.ok(&format!("updateSubGroup -b {} -g G -o true", lab.broker(1)));
    assert!(diagnosis().contains("group settings differ: group G at broker-a and broker-b"));
    lab.ok("updateSubGroup -c DefaultCluster -g G -o true");
    assert!(!diagnosis().contains("group G at"));
}

//! What tools of RocketMQ 5.x ask for beyond those of 4.x.

use minimq_protocol::Command;
use minimq_protocol::body::{ConsumeProgress, SubscriptionGroupConfig, TopicConfig};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    GetConsumeStatsRequest, GetSubscriptionGroupConfigRequest, GetTopicConfigRequest,
};
use minimq_testkit::wait::until_async;

use super::support::Harness;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_settings_of_a_topic_are_returned_or_an_error_if_it_does_not_exist() {
    let broker = Harness::start(&[]).await;
    broker.create_topic("Asked", 3).await;
    let ask = async |topic: &str| {
        let header = GetTopicConfigRequest { topic };
        let ask = Command::request_with(request::GET_TOPIC_CONFIG, &header);
        broker.call(ask).await
    };
    let answer = ask("Asked").await;
    assert_eq!(answer.code, 0, "{}", answer.remark());
    let told = TopicConfig::from_json(&answer.body).unwrap();
    assert_eq!(told, *broker.broker.topics.get("Asked").unwrap());
    assert_eq!(
        (told.topic_name.as_str(), told.write_queue_nums),
        ("Asked", 3)
    );

    let none = ask("Missing").await;
    assert_eq!(none.code, response::TOPIC_NOT_EXIST);
    assert!(none.remark().contains("Missing"), "{}", none.remark());
    assert!(broker.broker.topics.get("Missing").is_none());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_settings_of_a_group_are_returned_or_an_error_if_it_does_not_exist() {
    let broker = Harness::start(&[]).await;
    let group = SubscriptionGroupConfig {
        retry_max_times: 3,
        ..SubscriptionGroupConfig::new("GAsked")
    };
    let make = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
    let made = broker.call(make.with_body(group.to_wire())).await;
    assert_eq!(made.code, 0, "{}", made.remark());
    let ask = async |group: &str| {
        let header = GetSubscriptionGroupConfigRequest { group };
        let ask = Command::request_with(request::GET_SUBSCRIPTIONGROUP_CONFIG, &header);
        broker.call(ask).await
    };
    let answer = ask("GAsked").await;
    assert_eq!(answer.code, 0, "{}", answer.remark());
    let told = SubscriptionGroupConfig::from_json(&answer.body).unwrap();
    assert_eq!(told, group);

    let none = ask("GMissing").await;
    assert_eq!(none.code, response::SUBSCRIPTION_GROUP_NOT_EXIST);
    assert!(none.remark().contains("GMissing"), "{}", none.remark());
    assert!(broker.broker.groups.get("GMissing").is_none());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_pull_progress_of_a_group_is_returned_while_it_has_members() {
    let broker = Harness::start(&[]).await;
    broker.create_topic("T", 1).await;
    broker.register_consumer("G", "T", ("TAG", "*"), 1).await;
    for _ in 0..5 {
        broker.send("T", &[], "x").await;
    }
    until_async("the messages pulled", async || {
        broker.messages("T", 0).await.len() == 5
    })
    .await;
    broker.broker.offsets.commit("G", "T", 0, 2);
    let header = GetConsumeStatsRequest {
        consumer_group: "G",
        topic: None,
        topic_list: None,
    };
    let progress = async || {
        let ask = Command::request_with(request::GET_CONSUME_STATS, &header);
        let stats = ConsumeProgress::from_json(&broker.call(ask).await.body).unwrap();
        let mut queues = stats.offset_table.into_values();
        let queue = queues.next().unwrap();
        (queue.consumer_offset, queue.pull_offset)
    };
    assert_eq!(progress().await, (2, 5));
    // Nobody has pulled messages that nobody consumed once the only member is gone.
    broker.client.close_all();
    until_async("the member is gone", async || progress().await == (2, 2)).await;
    broker.stop().await;
}

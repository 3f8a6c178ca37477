//! The first page, and the plots.

use std::time::Duration;

use minimq::{Cluster, Role};
use minimq_client::{Client, Message, MessageQueue};
use minimq_protocol::body::{SubscriptionGroupConfig, TopicConfig};
use minimq_testkit::wait::Within;

use super::pages::{away, link, small};
use super::scene::{Console, PATIENCE, Scene, text_of, token};

/// Gives the group `late` a lag of three messages at the first broker. The group has never connected.
async fn fall_behind(cluster: &Cluster, client: &Client) {
    let admin = client.admin();
    let broker = &cluster.brokers()[0];
    admin
        .create_topic(broker, &TopicConfig::new("Orders"))
        .await
        .unwrap();
    admin
        .create_group(broker, &SubscriptionGroupConfig::new("late"))
        .await
        .unwrap();
    let queue = MessageQueue::new("Orders", "broker-a", 0);
    let producer = client.producer("sellers").build().await.unwrap();
    for _ in 0..3 {
        producer
            .send_to(&queue, Message::new("Orders", "x"))
            .await
            .unwrap();
    }
    Within(PATIENCE)
        .until_async("the queue", async || {
            admin.max_offset(&queue).await.ok() == Some(3)
        })
        .await;
    admin
        .set_consumer_offset(broker, "late", &queue, 0)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_page_has_the_totals_all_roles_and_the_age_of_its_sample() {
    let scene = Scene::start().await;
    let producer = scene.client.producer("timed").build().await.unwrap();
    for broker in ["broker-a", "broker-b"] {
        let queue = MessageQueue::new("Orders", broker, 0);
        let timed = Message::new("Orders", "x").deliver_after(Duration::from_secs(3600));
        producer.send_to(&queue, timed).await.unwrap();
    }
    producer
        .send(Message::new("Orders", "x").delay_level(18))
        .await
        .unwrap();
    let cluster = &scene.cluster;
    for text in [
        "Topics 2 Consumer groups 4 Lag 41 in 1 group Dead letters 1 in 1 group Timed messages 2 and 1 in delay levels",
        "Group shipping is 41 messages behind, and has no members.",
        "2 of 2 brokers run. Sends work, but are stored on one disk only.",
        "Which groups are late? What fills the disk?",
        "Group audit has 1 dead letter.",
        "The plots get a sample every 1 s; the last complete sample was taken ",
        &format!("broker-b master {}", cluster.brokers()[1]),
        &format!("Name server {} OK", cluster.name_server()),
        &format!("Filter server {} OK", cluster.filter_servers()[1]),
        &format!("Proxy {} OK", cluster.proxy().unwrap()),
    ] {
        scene.console.says("/", text).await;
    }
    scene.console.says("/timers", "Enter a topic").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_fell_behind_after_the_last_sample_is_shown() {
    let cluster = crate::cluster_builder()
        .filter_servers(0)
        .start()
        .await
        .unwrap();
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let console = Console::sampling_every(3600, cluster.name_server(), &[]);
    console.says("/", "sample was taken").await;
    console.says("/", "No group is behind.").await;
    console.until_well(&[]).await;
    fall_behind(&cluster, &client).await;
    let page = text_of(&console.page("/").await);
    assert!(page.contains("Lag 3 in 1 group"), "{page}");
    assert!(
        !page.contains("No group is behind") && !page.contains("All is well"),
        "{page}"
    );
    for text in ["Lag 3 Lag time", "Members 0"] {
        console.says("/group?name=late", text).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_broker_is_missed_and_leaves_a_gap_in_the_plots() {
    let (cluster, client, console) = small(crate::cluster_builder().brokers(2)).await;
    fall_behind(&cluster, &client).await;
    console.says("/", "Lag of all groups, peak 3").await;
    cluster.stop_role(Role::Broker(0)).await.unwrap();
    for text in [
        "The cluster has problems. 1 of 2 brokers runs. Sends to broker-a are refused: no master answers. Sends to \
         broker-b work.",
        &format!("broker-a – {} MISSING", cluster.brokers()[0]),
        "Lag unknown Dead letters unknown Timed messages unknown",
        "The lag is unknown",
        "no reading in unknown out unknown",
        "no reading lag unknown",
    ] {
        console.says("/", text).await;
    }
    for target in ["/topics", "/groups", "/dead-letters", "/replication"] {
        console.says(target, "broker-a has no master").await;
    }
    let later = Console::start(cluster.name_server(), &[]);
    later.says("/", "broker-a has no master").await;

    cluster.start_role(Role::Broker(0)).await.unwrap();
    let page = console.until("/group?name=late", ">lag 3<").await;
    let (_, line) = page.split_once(" d=\"").unwrap();
    let (line, _) = line.split_once('"').unwrap();
    assert!(line.matches('M').count() >= 2, "the line has a gap: {line}");
    // In the plot's coordinates, y = 32 is a lag of 3 and y = 116 is zero.
    assert!(
        !line.split_once(" 32.0").unwrap().1.contains(" 116.0"),
        "it never falls to zero: {line}"
    );
    assert!(!console.page("/").await.contains("MISSING"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_was_removed_on_purpose_can_be_forgotten() {
    let (cluster, _client, console) = small(crate::cluster_builder().brokers(2)).await;
    console.says("/", "sample was taken").await;
    cluster.stop_role(Role::Broker(1)).await.unwrap();
    console.says("/", "no reading lag unknown").await;
    let page = console.until("/", "Forget missing servers").await;
    assert_eq!(console.post("/forget-servers", &[]).await.status, 400);
    let done = console
        .post("/forget-servers", &[("token", &token(&page))])
        .await;
    done.says("The console has forgotten the missing servers.");
    console.until_well(&[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_a_master_is_unreachable_totals_are_lower_bounds_and_actions_are_partly_done() {
    let (cluster, client, console) = small(crate::cluster_builder()).await;
    let _ghost = away(&cluster, "Other").await;
    fall_behind(&cluster, &client).await;
    console.says("/", "Lag at least 3 in 1 group").await;
    let fields = [
        ("topic", "Fresh"),
        ("cluster", "DefaultCluster"),
        ("queues", "1"),
    ];
    let (_, done) = console.act("/create-topic", &fields).await;
    done.says("Only partly done. Topic Fresh was created on 1 broker.");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_only_the_diagnosis_finds_is_on_the_first_page_until_an_action_fixes_it() {
    let (cluster, client, console) = small(crate::cluster_builder()).await;
    let topic = TopicConfig {
        read_queue_nums: 1,
        write_queue_nums: 2,
        ..TopicConfig::new("Orders")
    };
    client
        .admin()
        .create_topic(&cluster.brokers()[0], &topic)
        .await
        .unwrap();
    let page = console.until("/", "queues without readers").await;
    assert!(page.contains("The cluster has problems."), "{page}");
    console
        .says(&link(&page, "/diagnosis?kind=queues"), "topic Orders")
        .await;
    let fields = [
        ("topic", "Orders"),
        ("cluster", "DefaultCluster"),
        ("readQueueNums", "2"),
    ];
    console.act("/edit-topic", &fields).await;
    console.until_well(&[]).await;
}

//! Topics and groups are defined at one set, and the others obey.

use std::time::Duration;

use minimq_protocol::body::{SetModeRequest, TopicConfig, TopicsToSet};

use super::*;
use crate::requests::support::let_pass;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attributes_concern_the_cluster_and_placements_the_set_that_is_asked() {
    let mut site = Site::new().await;
    let (a, _) = site.member("a", &[]).await;
    let (b, _) = site.member("b", &[]).await;
    done(&a, alter("T", "+send.rate=500")).await;
    site.until_applied(&b).await;
    assert_refused(&b, send_request("T", &[], "x"), "first use does not spread").await;
    b.create_topic("T", 3).await;
    assert_eq!(attribute(&b, "T", "send.rate").await.unwrap(), "500");
    assert_eq!(a.broker.topics.get("T").unwrap().read_queue_nums, 1);
    for set in [&a, &b] {
        done(set, alter("T", "-send.rate")).await;
    }
    let before = site.content().await;
    done(&a, create("T")).await;
    assert_refused(&a, alter("T", "+colour=red"), "not supported").await;
    assert_refused(&a, alter("T", "-reserve.tmie"), "cannot be removed").await;
    assert_refused(&a, alter("T", "+reserve.time=9000"), "archive").await;
    assert_refused(&a, create_at("T", "a;z"), "no set z").await;
    assert_eq!(site.content().await, before);

    b.send("T", &[], "kept").await;
    done(&a, delete_topic("T")).await;
    site.until_applied(&b).await;
    assert_eq!(texts(&b, "T").await, ["kept"]);
    assert_eq!(
        site.value("topic/T").await.unwrap(),
        r#"{"deletedAt":["a"],"sets":{"1,1,6":"b"}}"#
    );
    done(&b, delete_topic("T")).await;
    assert_eq!(site.value("topic/T").await, None);
    site.until_routed("T", &[]).await;

    done(&a, alter("%RETRY%G", "+reserve.time=5")).await;
    assert_eq!(
        site.value("topic/%RETRY%G").await.unwrap(),
        r#"{"attributes":{"reserve.time":"5"}}"#
    );
    site.until_applied(&b).await;
    b.send("%RETRY%G", &[], "x").await;
    for set in [a, b] {
        assert_eq!(
            attribute(&set, "%RETRY%G", "reserve.time").await.unwrap(),
            "5"
        );
        set.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_and_modes_concern_the_cluster_and_offsets_the_set_that_is_asked() {
    let mut site = Site::new().await;
    let (a, _) = site.member("a", &[]).await;
    let (b, _) = site.member("b", &[]).await;
    let group = |fields: &str| {
        Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
            .with_body(format!(r#"{{"groupName":"G",{fields}}}"#))
    };
    let at_b = async || {
        site.until_applied(&b).await;
        settings(&b)
            .await
            .own
            .remove("group/G")
            .map(|value| value.0)
    };
    done(&a, create("OnlyA")).await;
    b.send("%RETRY%G", &[], "x").await;
    let mode = SetModeRequest::from_json(
        br#"{"consumerGroup":"G","topic":"OnlyA","mode":"POP","popShareQueueNum":2}"#,
    )
    .unwrap();
    done(
        &b,
        Command::request(request::SET_MESSAGE_REQUEST_MODE).with_body(mode.to_wire()),
    )
    .await;
    done(
        &a,
        group(r#""retryQueueNums":2,"attributes":{"+consume.rate":"9"}"#),
    )
    .await;
    assert_eq!(
        at_b().await.unwrap(),
        r#"{"attributes":{"consume.rate":"9"},"modes":{"OnlyA":2},"retryQueueNums":2}"#
    );
    assert_eq!(b.broker.topics.get("%RETRY%G").unwrap().read_queue_nums, 2);
    for set in [&a, &b] {
        done(set, group(r#""attributes":{"-consume.rate":""}"#)).await;
        set.send("T", &[], "x").await;
        done(set, commit("G", "T", 1)).await;
    }
    done(&a, delete_with_tombstone("OnlyA")).await;
    assert_eq!(at_b().await.unwrap(), "{}");

    done(&a, delete_group("G")).await;
    assert_eq!(at_b().await, None);
    assert_eq!(
        [&a, &b].map(|set| set.broker.offsets.get("G", "T", 0)),
        [None, Some(1)]
    );
    done(&b, delete_group("G")).await;
    assert_eq!(b.broker.offsets.get("G", "T", 0), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_use_needs_no_leader_and_its_topic_is_placed_later() {
    let mut site = Site::new().await;
    let (a, _) = site.member("a", &[]).await;
    let (b, way) = site.member("b", &[]).await;
    way.cut(true);
    b.send("T", &[], "first").await;
    b.send("%RETRY%G", &[], "again").await;
    assert_eq!(texts(&b, "T").await, ["first"]);
    assert!(b.broker.groups.contains("G"));
    assert_refused(&b, delete_topic("T"), "has cut the way").await;
    until_health_says(&b, "cannot follow the cluster's catalog").await;

    done(&a, alter("T", "+send.rate=500")).await;
    way.cut(false);
    until_async("the placement", async || {
        site.value("topic/T").await.unwrap().contains("a b")
    })
    .await;
    assert_eq!(attribute(&b, "T", "send.rate").await.unwrap(), "500");
    assert_eq!(texts(&b, "T").await, ["first"]);
    assert_eq!(site.value("group/G").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simultaneous_changes_of_one_entry_all_count() {
    let mut site = Site::new().await;
    let (a, _) = site.member("a", &[]).await;
    let (b, _) = site.member("b", &[]).await;
    for topic in (0..10).map(|number| format!("T{number}")) {
        tokio::join!(
            done(&a, alter(&topic, "+send.rate=1")),
            done(&b, alter(&topic, "+send.bytes=1"))
        );
        let entry: TopicEntry = site.content().await.get(&topic).unwrap().unwrap();
        assert_eq!((entry.attributes.len(), entry.sets.len()), (2, 2));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_set_cannot_apply_is_pending_and_the_rest_is_applied() {
    let mut site = Site::new().await;
    let (a, _) = site.member("a", &[]).await;
    for topic in ["Unread", "Long"] {
        done(&a, alter(topic, "+reserve.time=1")).await;
    }
    a.send("Unread", &[], "waits").await;
    done(&a, commit("G", "Unread", 0)).await;
    site.write(&[
        // Each is pending for another reason: an unread message, a time that needs an archive, an unknown field,
        // invalid JSON, and an unknown kind.
        ("topic/Unread", r#"{"left":["a"]}"#),
        (
            "topic/Long",
            r#"{"attributes":{"reserve.time":"9000","send.rate":"7"},"sets":{"1,1,6":"a"}}"#,
        ),
        ("topic/Later", r#"{"later":1,"sets":{"1,1,6":"a"}}"#),
        ("topic/Broken", "["),
        ("schema/S", "{}"),
    ])
    .await;
    until_health_says(&a, "5 entries of the catalog are pending").await;
    let a = a.restart().await;
    until_health_says(&a, "5 entries of the catalog are pending").await;
    assert_eq!(attribute(&a, "Long", "reserve.time").await, None);
    assert_eq!(attribute(&a, "Long", "send.rate").await.unwrap(), "7");
    assert_refused(
        &a,
        alter("Later", "+send.rate=7"),
        "the catalog has the change",
    )
    .await;
    assert_eq!(attribute(&a, "Later", "send.rate").await.unwrap(), "7");
    assert!(
        site.value("topic/Later")
            .await
            .unwrap()
            .contains(r#""later":1"#)
    );
    done(&a, delete_with_tombstone("Broken")).await;

    assert_eq!(texts(&a, "Unread").await, ["waits"]);
    done(&a, commit("G", "Unread", 1)).await;
    until_health_says(&a, "3 entries").await;
    site.until_routed("Unread", &[]).await;
    done(&a, create("Unread")).await;
    assert_eq!(texts(&a, "Unread").await, ["waits"]);
}

#[tokio::test]
async fn a_draining_set_gets_no_topic_and_a_paused_topic_keeps_its_placements() {
    let mut site = Site::new().await;
    let (a, _) = site.member("a", &[]).await;
    site.write(&[
        ("set/a", r#"{"state":"draining"}"#),
        ("topic/T", r#"{"resize":{},"sets":{"2,2,6":"a"}}"#),
    ])
    .await;
    let answer = a.call(create("New")).await;
    assert!(answer.code == 0 && answer.remark().contains("a is draining"));
    assert_refused(&a, create_at("New", "a"), "a is draining").await;
    assert!(!a.broker.topics.contains("New"));
    for request in [create("T"), delete_topic("T")] {
        assert_refused(&a, request, "--abort").await;
    }
    minimq_testkit::wait::until_async("only a warning of the pause", async || {
        let figures = a.figures().await;
        let warns = figures
            .get("problems")
            .is_some_and(|all| all.contains("sends to T are paused"));
        warns && !figures.contains_key("trouble")
    })
    .await;
    let_pass(Duration::from_secs(120)).await;
    until_health_says(&a, "sends to T are paused").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes long without optimisation; .ci/run runs it"]
async fn many_topics_take_few_commands_and_records() {
    const TOPICS: usize = 10_000;
    let mut site = Site::new().await;
    let (a, _) = site.member("a", &[]).await;
    site.write(&[("set/b", "{}")]).await;
    let mut list = TopicsToSet::default();
    list.topics
        .extend((0..TOPICS).map(|number| TopicConfig::new(format!("T{number}"))));
    let request = Command::request(request::UPDATE_AND_CREATE_TOPIC_LIST).with_ext(SETS_FIELD, "b");
    // Without optimisation this request computes for seconds, beside eleven other tests.
    let limit = Duration::from_secs(120);
    let answer = a
        .client
        .call(&a.addr, request.with_body(list.to_wire()), limit);
    assert_eq!(answer.await.unwrap().code, 0);
    assert!(site.content().await.version.revision < 30);

    let (b, _) = site.member("b", &[]).await;
    assert!(b.broker.topics.len() > TOPICS);
    let records = b
        .broker
        .store
        .log_store()
        .next_queue_offset(minimq_protocol::name::JOURNAL_TOPIC, 0);
    assert!(records.get() < 500, "{records:?}");
    assert!(b.broker.registration.changes() < 10);

    // So many changes make a snapshot due, from which the copy is loaded.
    b.broker.settle().await;
    let b = b.restart().await;
    assert_eq!(
        settings(&b).await.copy.len(),
        site.content().await.entries.len()
    );
    assert_eq!(report(&b).await.standing, CatalogMembership::Member);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edited_file_is_undone() {
    let warnings = super::super::support::warnings();
    let mut site = Site::new().await;
    let (a, _) = site.member("a", &[]).await;
    done(&a, alter("Edited", "+send.rate=777")).await;
    let a = a
        .restart_after(|config| {
            let path = config.join("topics.json");
            std::fs::write(
                &path,
                std::fs::read_to_string(&path)
                    .unwrap()
                    .replace("\"777\"", "\"1\""),
            )
            .unwrap();
        })
        .await;
    site.until_applied(&a).await;
    assert_eq!(attribute(&a, "Edited", "send.rate").await.unwrap(), "777");
    assert!(
        warnings
            .lock()
            .unwrap()
            .iter()
            .any(|line| line.contains("topic Edited differs from the catalog"))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_time_that_a_recovery_raises_reaches_the_catalog() {
    let mut site = Site::new().await;
    site.add_archive();
    let (a, _) = site.member("a", &["archiveLocation=simulated"]).await;
    done(&a, alter("T", "+reserve.time=720")).await;
    done(
        &a,
        Command::request(request::RECOVER_EXPIRED_MESSAGES)
            .with_ext("topic", "T")
            .with_ext("hours", "900"),
    )
    .await;
    assert!(site.value("topic/T").await.unwrap().contains("900"));
}

//! A broker starts after a long stop, from a backup, or with nothing but its settings.

use minimq_protocol::body::LockBatchResponseBody;

use super::archiving::adoption::backup_of;
use super::journal::{commit, done, lock};
use super::rocketmq5_admin::topic_with;
use super::support::Harness;
use super::timers::{DAY, Time};

async fn first_offset(broker: &Harness) -> i64 {
    broker.broker.settle().await;
    broker.broker.store.reader().min_offset("T", 0).get()
}

async fn gets_lock(broker: &Harness, client: &str) -> bool {
    let answer = broker.call(lock(client)).await;
    !LockBatchResponseBody::from_json(&answer.body)
        .unwrap()
        .lock_ok_mq_set
        .is_empty()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_time_of_restored_messages_starts_again() {
    let time = Time::new();
    let original = time.broker(&[]).await;
    done(&original, topic_with("T", "+reserve.time=24")).await;
    original.send("T", &[], "wanted back").await;
    let backup = backup_of(&original);
    original.stop().await;

    time.manual.set_ms(time.start + 2 * DAY);
    let restored = time.broker_in(backup, &[]).await;
    assert_eq!(first_offset(&restored).await, 0);
    let restored = restored.restart().await;
    time.manual.set_ms(time.start + 3 * DAY - 1);
    assert_eq!(first_offset(&restored).await, 0);
    time.manual.set_ms(time.start + 4 * DAY);
    assert_eq!(first_offset(&restored).await, 1);
    restored.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_offsets_of_an_emptied_store_skip_no_new_message() {
    let broker = Harness::start(&[]).await;
    broker.send("T", &[], "old").await;
    done(&broker, commit("G", "T", 1)).await;
    let broker = broker
        .restart_after(|config| {
            let store = config.parent().unwrap();
            let old = store.with_extension("old");
            std::fs::rename(store, &old).unwrap();
            std::fs::create_dir(store).unwrap();
            std::fs::rename(old.join("config"), config).unwrap();
        })
        .await;
    broker.send("T", &[], "new").await;
    let broker = broker.restart().await;
    assert_eq!(broker.broker.offsets.get("G", "T", 0), Some(0));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_of_a_lone_broker_ages_while_the_broker_is_stopped() {
    let time = Time::new();
    let at_second = |second: i64| time.manual.set_ms(time.start + second * 1000);
    let broker = time.broker(&[]).await;
    broker.create_topic("T", 1).await;
    // A lock lasts 60 s from its last renewal.
    assert!(gets_lock(&broker, "holder").await);
    at_second(50);
    assert!(gets_lock(&broker, "holder").await);
    let broker = broker.restart_after(|_| at_second(105)).await;
    assert!(!gets_lock(&broker, "next").await, "the renewal counts");
    at_second(120);
    assert!(gets_lock(&broker, "next").await);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_newer_offset_file_beside_an_older_log_skips_no_new_message() {
    let broker = Harness::start(&[]).await;
    broker.send("T", &[], "old").await;
    let broker = broker.restart().await;
    let older = broker.copy_of_store();
    broker.send("T", &[], "lost").await;
    done(&broker, commit("G", "T", 2)).await;
    let broker = broker
        .restart_after(|config| {
            let (store, older) = (config.parent().unwrap(), older.path().join("store"));
            let file = "config/consumerOffset.json";
            std::fs::copy(store.join(file), older.join(file)).unwrap();
            std::fs::remove_dir_all(store).unwrap();
            std::fs::rename(older, store).unwrap();
        })
        .await;
    assert_eq!(broker.broker.offsets.get("G", "T", 0), Some(1));
    broker.stop().await;
}

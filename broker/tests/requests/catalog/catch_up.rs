//! A broker catches up before it serves, and before it drops messages.

use super::super::promotion::elect;
use super::super::replication::{FILES, SLAVE, end};
use super::super::timers::{clean, fill};
use super::*;

const FOR_EVER: &str = "catalogWaitMillis=-1";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_that_waits_in_vain_serves_but_lets_nothing_expire() {
    let mut site = Site::new().await;
    site.add_archive();
    let keys = [
        FILES,
        "archiveLocation=simulated",
        "archiveDelayMillis=0",
        "fileReservedTime=2",
        "deleteCommitLogFilesInterval=0",
    ];
    let (a, way) = site.member("a", &keys).await;
    for topic in ["Raised", "Short"] {
        done(&a, alter(topic, "+reserve.time=1")).await;
        a.send(topic, &[], "old").await;
    }
    let written = end(&a);
    way.cut(true);
    site.write(&[(
        "topic/Raised",
        r#"{"attributes":{"reserve.time":"720"},"sets":{"1,1,6":"a"}}"#,
    )])
    .await;
    let a = a.restart_as(&["catalogWaitMillis=50"]).await;
    until_health_says(&a, "serves with its old settings").await;
    site.pass_seconds(5 * 3600);
    fill(&a).await;
    let cleaner = a.broker.store.cleaner();
    for _ in 0..3 {
        a.broker.store.log_store().flush().unwrap();
        cleaner.clean_now();
        tokio::task::block_in_place(|| cleaner.round());
        assert_eq!(texts(&a, "Short").await, ["old"]);
    }

    way.cut(false);
    site.until_applied(&a).await;
    until_async("the expiry", async || texts(&a, "Short").await.is_empty()).await;
    clean(&a, written).await;
    until_async("the archived message", async || {
        texts(&a, "Raised").await == ["old"]
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promoted_slave_applies_what_its_master_took_along() {
    let mut site = Site::new().await;
    let (master, _) = site.member("a", &[]).await;
    let (slave, way) = site.member("a", &[SLAVE[0], SLAVE[1], FOR_EVER]).await;
    master.send("T", &[], "old").await;
    done(&master, set_group("Deleted")).await;
    site.until_applied(&slave).await;
    let folder = slave.copy_of_store();
    let address = format!(
        "namesrvAddr={}",
        site.listeners.last().unwrap().local_addr()
    );
    slave.stop().await;
    for request in [
        delete_with_tombstone("T"),
        alter("T", "+send.rate=500"),
        delete_group("Deleted"),
    ] {
        done(&master, request).await;
    }
    master.stop().await;

    way.cut(true);
    let slave = site
        .time
        .broker_in(
            folder,
            &["brokerName=a", &address, SLAVE[0], SLAVE[1], FOR_EVER],
        )
        .await;
    assert!(!report(&slave).await.serves);
    let elected = elect(&slave, true).await;
    assert_eq!(elected.code, 0, "{}", elected.remark());
    assert_refused(
        &slave,
        send_request("T", &[], "early"),
        "waits until it has caught up",
    )
    .await;
    let query = Command::request(request::QUERY_CONSUMER_OFFSET)
        .with_ext("consumerGroup", "G")
        .with_ext("topic", "T")
        .with_ext("queueId", "0");
    let answer = slave.client.call(&slave.addr, query, TIMEOUT).await;
    assert!(answer.is_err(), "a stock consumer would skip: {answer:?}");
    way.cut(false);
    until_async("a send", async || {
        slave.call(send_request("T", &[], "new")).await.code == 0
    })
    .await;
    assert_eq!(texts(&slave, "T").await, ["new"]);
    assert_eq!(attribute(&slave, "T", "send.rate").await.unwrap(), "500");
    assert!(!slave.broker.groups.contains("Deleted"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handover_does_not_wait_but_a_failover_does_and_so_does_its_slave() {
    let mut site = Site::new().await;
    let (first, first_way) = site.member("a", &[FOR_EVER]).await;
    let (second, second_way) = site.member("a", &[SLAVE[0], SLAVE[1], FOR_EVER]).await;
    first_way.cut(true);
    second_way.cut(true);
    until_async("the handover", async || {
        elect(&second, false).await.code == 0
    })
    .await;
    second.send("T", &[], "x").await;
    assert!(report(&second).await.is_caught_up);
    until_async("the copy", async || first.broker.topics.contains("T")).await;

    second.stop().await;
    assert_eq!(elect(&first, true).await.code, 0);
    assert!(!report(&first).await.serves);
    let (third, _) = site
        .start("a", &["brokerRole=SLAVE", "brokerId=2", FOR_EVER])
        .await;
    until_report(&third, |report| {
        !report.serves
            && report
                .trouble
                .iter()
                .any(|why| why.contains("its master has not caught up"))
    })
    .await;
    site.write(&[("group/New", "{}")]).await;
    first_way.cut(false);
    until_report(&third, |report| report.serves).await;
    assert!(third.broker.groups.contains("New"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_master_serves_before_it_has_read_the_whole_catalog_only_if_it_lacks_no_change() {
    for lacks_a_change in [false, true] {
        let mut site = Site::new().await;
        let (master, _) = site.member("a", &[]).await;
        let keys = [SLAVE[0], SLAVE[1], "catalogWaitMillis=600000"];
        let (slave, way) = site.member("a", &keys).await;
        done(&master, set_group("Old")).await;
        site.until_applied(&slave).await;
        master.stop().await;
        if lacks_a_change {
            site.write(&[("group/New", "{}")]).await;
        }
        way.refuses_whole_reads.store(true, Ordering::SeqCst);
        assert_eq!(elect(&slave, true).await.code, 0);
        until_health_says(&slave, "the test has cut the way").await;
        let early = report(&slave).await;
        assert_eq!((early.serves, early.is_caught_up), (!lacks_a_change, false));
        way.refuses_whole_reads.store(false, Ordering::SeqCst);
        site.until_applied(&slave).await;
        assert_eq!(slave.broker.groups.contains("New"), lacks_a_change);
    }
}

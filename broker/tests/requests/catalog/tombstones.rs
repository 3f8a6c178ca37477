//! A tombstone deletes the messages from before it, once, and no others.

use minimq_protocol::catalog::entries::MAX_TOMBSTONES;

use super::*;

/// Messages that are stored within this time after a tombstone are deleted too.
const GRACE_SECONDS: u64 = 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_returning_set_deletes_only_the_old_messages() {
    let mut site = Site::new().await;
    let (a, _) = site.member("a", &[]).await;
    let (b, way) = site.member("b", &[]).await;
    done(&b, create_at("T", "a;b")).await;
    b.send("T", &[], "old").await;
    b.send("T", &[("TIMER_DELAY_SEC", "30")], "old timer").await;
    b.send("FirstUse", &[], "old").await;
    way.cut(true);
    for request in [
        delete_with_tombstone("T"),
        delete_with_tombstone("FirstUse"),
        create_at("T", "a;b"),
    ] {
        done(&a, request).await;
    }
    let b = b
        .restart_after(|_| {
            site.pass_seconds(60);
            way.cut(false);
        })
        .await;
    site.until_applied(&b).await;
    until_report(&b, |report| report.pending.is_empty()).await;
    assert!(!b.broker.topics.contains("FirstUse"));
    b.send("T", &[], "new").await;
    assert_eq!(texts(&b, "T").await, ["new"]);

    // By its time alone, this message would go with the tombstone.
    done(&b, delete_with_tombstone("T")).await;
    b.send("T", &[], "newest").await;
    let b = b.restart().await;
    site.until_applied(&b).await;
    assert_eq!(texts(&b, "T").await, ["newest"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_set_that_has_taken_later_messages_closes_the_topic() {
    let mut site = Site::new().await;
    let (a, _) = site.member("a", &[]).await;
    let (b, way) = site.member("b", &[]).await;
    let topics = ["Recreated", "InGrace", "Late", "Timed", "Unwanted"];
    for topic in topics {
        done(&b, create(topic)).await;
    }
    b.send("Late", &[], "early").await;
    way.cut(true);
    for topic in topics {
        done(&a, delete_with_tombstone(topic)).await;
    }
    done(&a, create_at("Recreated", "b")).await;
    site.pass_seconds(GRACE_SECONDS);
    b.send("Recreated", &[], "late").await;
    b.send("InGrace", &[], "late").await;
    site.pass_seconds(1);
    b.send("Late", &[], "late").await;
    b.send("Unwanted", &[], "late").await;
    b.send("Timed", &[("TIMER_DELAY_SEC", "30")], "late").await;
    b.broker.settle().await;
    way.cut(false);
    site.until_applied(&b).await;
    assert!(!b.broker.topics.contains("InGrace"));
    let b = b.restart().await;
    until_health_says(&b, "mqadmin cluster join b").await;
    for topic in ["Recreated", "Late", "Timed", "Unwanted"] {
        assert_eq!(
            b.pull(topic, 0, ("TAG", "*")).await.code,
            response::NO_PERMISSION,
            "{topic}"
        );
        assert_ne!(
            b.call(send_request(topic, &[], "x")).await.code,
            0,
            "{topic}"
        );
    }

    done(&a, delete_with_tombstone("Unwanted")).await;
    site.join(&b).await;
    assert!(report(&b).await.pending.is_empty() && !b.broker.topics.contains("Unwanted"));
    site.pass_seconds(60);
    assert_eq!(texts(&b, "Late").await, ["early", "late"]);
    for topic in ["Recreated", "Timed"] {
        assert_eq!(texts(&b, topic).await, ["late"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_topic_opens_when_its_set_joins_a_rebuilt_catalog() {
    let mut site = Site::new().await;
    let (a, _) = site.member("a", &[]).await;
    let (b, way) = site.member("b", WITH_METRICS).await;
    done(&b, create("T")).await;
    way.cut(true);
    done(&a, delete_with_tombstone("T")).await;
    site.pass_seconds(GRACE_SECONDS + 1);
    b.send("T", &[], "late").await;
    b.broker.settle().await;
    way.cut(false);
    until_health_says(&b, "so it is closed instead").await;
    assert_ne!(b.metric("minimq_catalog_pending_entries"), 0);

    site.replace_catalogs(LocalCatalogs::default());
    site.publish("second", Vec::new()).await;
    until_health_says(&b, "a copy of another catalog").await;
    site.join(&b).await;
    assert_eq!(report(&b).await.pending.len(), 0);
    assert_eq!(b.metric("minimq_catalog_pending_entries"), 0);
    until_async("the metric of the revision", async || {
        b.metric("minimq_catalog_applied_revision") == site.content().await.version.revision
    })
    .await;
    b.send("T", &[], "new").await;
    assert_eq!(texts(&b, "T").await, ["late", "new"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_set_that_has_missed_a_dropped_mark_has_to_join() {
    let mut site = Site::new().await;
    let (a, _) = site.member("a", &[]).await;
    let (b, way) = site.member("b", &[]).await;
    b.send("T", &[], "old").await;
    way.cut(true);
    done(&a, delete_with_tombstone("T")).await;
    // These fill the catalog with tombstones, so the next one pushes out that of T.
    let keys = Vec::from_iter((1..MAX_TOMBSTONES).map(|number| format!("mark/T{number}")));
    site.write(&Vec::from_iter(keys.iter().map(|key| (&**key, "{}"))))
        .await;
    // A change waits only a few seconds for the master to apply those before it.
    site.until_applied(&a).await;
    done(&a, delete_with_tombstone("Last")).await;
    assert_eq!(site.value("mark/T").await, None);
    assert!(site.value("mark/T1").await.is_some());

    let b = b.restart_after(|_| way.cut(false)).await;
    until_health_says(&b, "has missed deletions").await;
    assert_refused(&b, send_request("T", &[], "x"), "only administrators").await;
    site.join(&b).await;
    assert_eq!(texts(&b, "T").await, ["old"]);
}

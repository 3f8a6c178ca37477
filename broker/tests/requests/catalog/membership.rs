//! A set obeys only a catalog that continues its own copy.

use minimq_store::backup::LEAVE_CATALOG;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_with_settings_serves_on_but_must_join_after_a_start() {
    let mut site = Site::without_catalog();
    let (a, _) = site.start("a", &[]).await;
    a.send("T", &[], "own").await;
    assert_refused(&a, delete_with_tombstone("T"), "has no catalog").await;
    let read = settings(&a).await;
    assert_eq!(read.report.standing, CatalogMembership::NoCatalog);
    assert!(read.own.keys().eq(["topic/T"]), "{:?}", read.own);
    a.create_topic("T", 2).await;
    site.publish("first", Vec::new()).await;
    let answer = a.call(site.join_request(&read).await).await;
    assert_eq!(
        Refusal::of_answer(&answer).unwrap().reason,
        Reason::Conflict
    );
    assert_refused(&a, set_group("G"), "cluster join a").await;
    assert_eq!(texts(&a, "T").await, ["own"]);

    let a = a.restart().await;
    assert_refused(&a, send_request("T", &[], "x"), "service not available").await;
    until_health_says(&a, "only administrators").await;
    site.until_routed("T", &[]).await;
    site.until_routed("TBW102", &[]).await;
    site.join(&a).await;
    site.until_routed("T", &["a"]).await;
    assert_eq!(texts(&a, "T").await, ["own"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_or_older_catalog_stops_only_changes() {
    let mut site = Site::new().await;
    let (a, way) = site.member("a", &[]).await;
    done(&a, alter("T", "+reserve.time=1")).await;
    let older = site.way.catalogs.lock().unwrap().copy();
    done(&a, alter("T", "+reserve.time=9")).await;
    done(&a, set_group("Kept")).await;
    let before = settings(&a).await;
    let assert_only_changes_stop = async |a: &Harness, why: &str| {
        until_health_says(a, why).await;
        assert_refused(a, create("New"), why).await;
        a.send("T", &[], "x").await;
        let now = settings(a).await;
        assert_eq!((&now.copy, &now.own), (&before.copy, &before.own));
    };
    site.replace_catalogs(older.copy());
    assert_only_changes_stop(&a, "an older catalog").await;

    way.cut(true);
    site.replace_catalogs(older);
    for key in ["group/A", "group/B", "group/C"] {
        site.write(&[(key, "{}")]).await;
    }
    way.cut(false);
    assert_only_changes_stop(&a, "without some changes").await;

    site.replace_catalogs(LocalCatalogs::default());
    assert_only_changes_stop(&a, "lost the cluster's catalog").await;
    let a = a.restart_as(&["catalogWaitMillis=3600000"]).await;
    assert_only_changes_stop(&a, "lost the cluster's catalog").await;

    site.publish(
        "second",
        before
            .own
            .iter()
            .map(|(key, value)| entry(key.clone(), &value.0))
            .collect(),
    )
    .await;
    assert_only_changes_stop(&a, "another catalog").await;
    a.send("FirstUse", &[], "x").await;
    done(&a, site.join_request(&before).await).await;
    done(&a, create("New")).await;
    // Each of the five checks above has sent one message.
    assert_eq!(texts(&a, "T").await.len(), 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_store_skips_the_marks_and_serves_at_once_beside_no_catalog() {
    let mut site = Site::new().await;
    site.add_archive();
    let archive = "archiveLocation=simulated";
    let (a, _) = site.member("a", &[archive]).await;
    let (b, way) = site.member("b", &[archive]).await;
    done(&b, create("T")).await;
    b.send("T", &[], "saved").await;
    way.cut(true);
    done(&a, delete_with_tombstone("T")).await;

    let copy = b.copy_of_store();
    std::fs::write(copy.path().join("store").join(LEAVE_CATALOG), "").unwrap();
    let plain = Site::without_catalog();
    let keys = [
        "brokerName=b",
        "catalogWaitMillis=-1",
        &format!("namesrvAddr={}", plain.way.routes),
    ];
    let apart = plain.time.broker_in(copy, &keys).await;
    until_report(&apart, |report| {
        report.serves && report.standing == CatalogMembership::NoCatalog
    })
    .await;
    assert_eq!(texts(&apart, "T").await, ["saved"]);
    done(&apart, create("Own")).await;

    let b = b
        .restart_after(|config| {
            for note in [LEAVE_CATALOG, minimq_store::backup::RESTORED] {
                std::fs::write(config.with_file_name(note), "").unwrap();
            }
            way.cut(false);
        })
        .await;
    until_health_says(&b, "is restored").await;
    done(&b, Command::request(request::ADOPT_ARCHIVE)).await;
    let b = b.restart().await;
    until_health_says(&b, "only administrators").await;
    site.join(&b).await;
    let b = b.restart().await;
    site.until_applied(&b).await;
    assert_eq!(texts(&b, "T").await, ["saved"]);
}

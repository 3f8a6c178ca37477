//! Sets that lack an archive or a filter server, or that do not know what their archive holds.

use tempfile::TempDir;

use super::{AT_ONCE, WAIT};
use crate::mqadmin::filters::modulo;
use crate::mqadmin::support::exit;
use crate::processes::{Setup, TestCluster};

fn add_set_with_archive(cluster: &mut TestCluster, set: &str, archive: &TempDir) {
    let broker = cluster.define_broker(set, 0);
    let location = format!("archiveLocation={}", archive.path().display());
    cluster.set_keys(&broker, [location]);
    cluster.start(&broker);
    cluster.settle();
}

#[test]
fn an_archived_topic_goes_only_to_a_set_with_an_archive() {
    let archive = tempfile::tempdir().unwrap();
    let mut cluster = Setup::sets("b").start();
    add_set_with_archive(&mut cluster, "a", &archive);
    cluster.ok("topic create Kept --queues 1 -b broker-a --set reserve.time=365d");
    for line in [
        "topic resize Kept --sets broker-a,broker-b",
        "broker drain broker-a",
    ] {
        let warning = cluster.run(&format!("{line} --dry-run")).err;
        assert!(warning.contains("broker-b has no archive"), "{warning}");
        cluster.waits_for(line, "broker-b has no archive");
        cluster.has_queues("Kept", "a:1/1");
    }
    add_set_with_archive(&mut cluster, "c", &archive);
    cluster.ok(&format!("broker drain broker-a {AT_ONCE}"));
    cluster.has_queues("Kept", "a:1/0 c:1/1");
}

#[test]
fn a_filtered_topic_waits_for_the_filter_server_of_its_new_set() {
    let mut cluster = Setup::sets("a").filter_servers().start();
    cluster.ok("topic create Orders --queues 1");
    cluster.ok("group create billing");
    cluster.write("module.wat", &modulo(2, 0));
    cluster.ok("filter deploy even module.wat");
    cluster.ok("filter attach even -g billing -t Orders");
    let broker = cluster.define_broker("b", 0);
    cluster.spawn(&broker);
    let spread = "topic resize Orders --sets broker-a,broker-b";
    cluster.waits_for(spread, "broker-b has no filter server");
    cluster.has_queues("Orders", "a:1/1");
    cluster.start("b-filter");
    cluster.ok(spread);
}

#[test]
fn messages_that_a_set_cannot_archive_are_left_at_it() {
    let archive = tempfile::tempdir().unwrap();
    let mut cluster = Setup::sets("b").start();
    add_set_with_archive(&mut cluster, "a", &archive);
    cluster.ok("topic create Kept --queues 1");
    cluster.stores("b", "Kept", 0, &[]);
    cluster.fails(
        "topic alter Kept -b broker-a --set reserve.time=365d",
        exit::INCOMPLETE,
    );
    cluster.ok(&format!("broker drain broker-b {AT_ONCE}"));
    cluster.fails_with(
        "broker retire broker-b --abandon lag",
        exit::REFUSED,
        "archived: 1 in Kept",
    );
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn a_set_that_has_lost_its_store_does_not_take_its_archive_for_empty() {
    let archive = tempfile::tempdir().unwrap();
    let mut cluster = Setup::sets("ab")
        .keys([format!("archiveLocation={}", archive.path().display())])
        .start();
    cluster.ok("topic create Kept --queues 1 --set reserve.time=365d");
    let marker = archive.path().join("DefaultCluster/broker-a/owner.id");
    WAIT.until("the archive is in use", || marker.exists());
    cluster.stop("a");
    cluster.wipe("a");
    cluster.start("a");

    let unknown = "archived: an unknown number";
    cluster.fails_with(
        &format!("topic resize Kept --sets broker-b {AT_ONCE}"),
        exit::INCOMPLETE,
        unknown,
    );
    cluster.ok(&format!("broker drain broker-a {AT_ONCE}"));

    // The archive may also have dead letters, of whose topics a new store knows nothing.
    cluster.stop("a");
    cluster.ok("topic delete Kept");
    cluster.wipe("a");
    cluster.start("a");
    cluster.fails_with("broker retire broker-a", exit::REFUSED, unknown);
    cluster.ok("broker retire broker-a --abandon archived,lag");
}

#[test]
fn a_wiped_set_does_not_retire_as_empty_and_counts_again_with_its_own_store() {
    let mut cluster = Setup::sets("ab").start();
    cluster.ok("topic create Orders --queues 1");
    cluster.stores("a", "Orders", 0, &[]);
    cluster.ok(&format!("broker drain broker-a {AT_ONCE}"));
    cluster.stop("a");
    let (store, unmounted) = (cluster.folder("a"), cluster.folder("unmounted"));
    std::fs::rename(&store, &unmounted).unwrap();
    for _ in 0..2 {
        cluster.start("a");
        cluster.fails_with("broker retire broker-a", exit::REFUSED, "an empty store");
        cluster.stop("a");
    }

    cluster.wipe("a");
    std::fs::rename(&unmounted, &store).unwrap();
    cluster.start("a");
    WAIT.until("the count of the own store", || {
        let refusal = cluster.fails("broker retire broker-a", exit::REFUSED);
        refusal.contains("lag: 1 in Orders") && !refusal.contains("an empty store")
    });
}

#[test]
fn a_set_that_has_kept_only_its_settings_does_not_retire_as_empty() {
    let mut cluster = Setup::sets("ab").start();
    cluster.ok("topic create Orders --queues 1");
    cluster.stores("a", "Orders", 0, &[]);
    cluster.ok(&format!("broker drain broker-a {AT_ONCE}"));
    cluster.stop("a");
    let (store, old) = (cluster.folder("a"), cluster.folder("old"));
    std::fs::rename(&store, &old).unwrap();
    std::fs::create_dir(&store).unwrap();
    std::fs::rename(old.join("config"), store.join("config")).unwrap();
    cluster.start("a");
    cluster.ok("cluster join broker-a");
    cluster.fails_with("broker retire broker-a", exit::REFUSED, "an empty store");
}

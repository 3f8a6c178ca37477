//! Sets that never return.

use super::AT_ONCE;
use crate::mqadmin::support::exit;
use crate::processes::Setup;

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn two_sets_that_are_lost_during_a_pause_can_be_retired() {
    let mut cluster = Setup::sets("abc").start();
    cluster.ok("topic create Logs --queues 1");
    cluster.fails_with(
        "broker drain broker-a --without broker-b",
        exit::REFUSED,
        "has a master",
    );
    cluster.fails_with(
        "broker drain broker-a --without broker-a",
        exit::USAGE,
        "--abandon all",
    );
    cluster.ok("topic create Orders --queues 1 --set order=true");
    cluster.ok(&format!(
        "topic resize Orders --sets broker-b,broker-c {AT_ONCE}"
    ));
    cluster.switching("topic resize Orders --queues 2").kill();
    cluster.kill("b");
    cluster.kill("c");
    cluster.has_queues("Logs", "a:1/1");
    // No set would take the messages of Logs.
    cluster.fails_with(
        "broker drain broker-a --wait 1s",
        exit::UNREACHED,
        "broker-b has no master",
    );

    let without = format!("--without broker-b --without broker-c {AT_ONCE}");
    cluster.ok(&format!("topic resize Orders --abort {without}"));
    cluster.fails_with(
        &format!("topic resize Logs --sets broker-a {without}"),
        exit::UNREACHED,
        "cannot tell what is left",
    );
    cluster.ok(&format!(
        "broker retire broker-b --abandon all --without broker-c {AT_ONCE}"
    ));
    cluster.ok(&format!("broker retire broker-c --abandon all {AT_ONCE}"));
    assert_eq!(cluster.order_config_at("n0", "Orders"), "broker-a:1");
    cluster.stores("a", "Orders", 0, &[]);
}

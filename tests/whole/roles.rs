//! Each role is stopped, killed, moved or absent under traffic. No message is lost, and the cluster recovers by itself.

use std::time::Duration;

use minimq_testkit::Signal;

use super::start_cluster;
use super::traffic::Traffic;

/// Duration of the longer phases: 10 s, or `MINIMQ_SOAK_S`.
fn soak() -> Duration {
    soak_or(10)
}

/// The duration in `MINIMQ_SOAK_S`, or else this many seconds.
pub(crate) fn soak_or(seconds: u64) -> Duration {
    let given = std::env::var("MINIMQ_SOAK_S").ok();
    let given = given.map(|text| text.parse().expect("MINIMQ_SOAK_S: seconds"));
    Duration::from_secs(given.unwrap_or(seconds))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a soak; .ci/run full runs it"]
async fn mixed_traffic_without_failures_is_delivered_correctly() {
    let cluster = start_cluster("ab");
    let traffic = Traffic::start(&cluster).await;
    traffic.wait_until_delivered().await;
    tokio::time::sleep(soak()).await;
    traffic.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a soak; .ci/run full runs it"]
async fn traffic_continues_after_each_role_was_stopped_and_killed() {
    let mut cluster = start_cluster("a");
    let traffic = Traffic::start(&cluster).await;
    traffic.wait_until_delivered().await;
    for how in [Signal::TERM, Signal::KILL] {
        let roles = ["n0", "a-filter", "a"];
        for role in roles {
            let role = cluster.program(role);
            role.end(how);
            role.start_again();
            traffic.wait_until_delivered().await;
        }
    }
    traffic.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a soak; .ci/run full runs it"]
async fn traffic_continues_without_a_name_server() {
    let mut cluster = start_cluster("a");
    let traffic = Traffic::start(&cluster).await;
    traffic.wait_until_delivered().await;
    cluster.program("n0").end(Signal::KILL);
    tokio::time::sleep(soak()).await;
    traffic.wait_until_delivered().await;
    cluster.program("n0").start_again();
    traffic.wait_until_delivered().await;
    traffic.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a soak; .ci/run full runs it"]
async fn clients_find_a_broker_that_restarts_at_another_address() {
    let mut cluster = start_cluster("a");
    let traffic = Traffic::start(&cluster).await;
    traffic.wait_until_delivered().await;
    // A filter server has a fixed broker address, so a new one is needed too.
    let before = cluster.addr("a").to_owned();
    cluster.stop("a-filter");
    cluster.stop("a");
    cluster.define_broker("a", 0);
    assert_ne!(cluster.addr("a"), before);
    cluster.start("a");
    traffic.wait_until_delivered().await;
    traffic.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a soak; .ci/run full runs it"]
async fn one_of_two_brokers_takes_all_traffic_while_the_other_is_down() {
    let mut cluster = start_cluster("ab");
    let traffic = Traffic::start(&cluster).await;
    traffic.wait_until_delivered().await;
    cluster.program("b").end(Signal::KILL);
    traffic.wait_until_delivered().await;
    cluster.program("b").start_again();
    traffic.wait_until_delivered().await;
    traffic.end().await;
}

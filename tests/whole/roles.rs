//! Each role is stopped, killed, moved or absent under traffic. No message is lost, and the cluster recovers by itself.

use std::time::Duration;

use super::processes::{Cluster, End, Role};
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
async fn mixed_traffic_without_failures_is_delivered_correctly() {
    let cluster = Cluster::start(2);
    let traffic = Traffic::start(&cluster).await;
    traffic.wait_until_delivered().await;
    tokio::time::sleep(soak()).await;
    traffic.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn traffic_continues_after_each_role_was_stopped_and_killed() {
    let mut cluster = Cluster::start(1);
    let traffic = Traffic::start(&cluster).await;
    traffic.wait_until_delivered().await;
    for how in [End::Stopped, End::Killed] {
        let roles: [fn(&mut Cluster) -> &mut Role; 3] = [
            |cluster| &mut cluster.name_server,
            |cluster| &mut cluster.filter_servers[0],
            |cluster| &mut cluster.brokers[0],
        ];
        for role in roles {
            let role = role(&mut cluster);
            role.end(how);
            role.start();
            traffic.wait_until_delivered().await;
        }
    }
    traffic.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn traffic_continues_without_a_name_server() {
    let mut cluster = Cluster::start(1);
    let traffic = Traffic::start(&cluster).await;
    traffic.wait_until_delivered().await;
    cluster.name_server.end(End::Killed);
    tokio::time::sleep(soak()).await;
    traffic.wait_until_delivered().await;
    cluster.name_server.start();
    traffic.wait_until_delivered().await;
    traffic.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_find_a_broker_that_restarts_at_another_address() {
    let mut cluster = Cluster::start(1);
    let traffic = Traffic::start(&cluster).await;
    traffic.wait_until_delivered().await;
    // A filter server has a fixed broker address, so a new one is needed too.
    cluster.filter_servers[0].end(End::Stopped);
    cluster.brokers[0].end(End::Stopped);
    cluster.brokers[0].start_elsewhere();
    cluster.start_filter_server();
    traffic.wait_until_delivered().await;
    traffic.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_brokers_takes_all_traffic_while_the_other_is_down() {
    let mut cluster = Cluster::start(2);
    let traffic = Traffic::start(&cluster).await;
    traffic.wait_until_delivered().await;
    cluster.brokers[1].end(End::Killed);
    traffic.wait_until_delivered().await;
    cluster.brokers[1].start();
    traffic.wait_until_delivered().await;
    traffic.end().await;
}

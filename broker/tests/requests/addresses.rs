//! The address under which a real name server knows a broker: it changes at run time, or another master claims the
//! name.

use std::time::Duration;

use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::Command;
use minimq_protocol::body::ClusterInfo;
use minimq_protocol::code::request;
use minimq_protocol::header::TROUBLE;
use minimq_test_servers::name_server;
use minimq_testkit::wait::until_async;
use minimq_testkit::{Keys, ports};

use super::replication::SLAVE;
use super::support::{Harness, TIMEOUT};

pub(super) async fn configure(broker: &Harness, text: &str) -> Command {
    broker
        .call(Command::request(request::UPDATE_BROKER_CONFIG).with_body(text.to_owned()))
        .await
}

pub(super) async fn trouble(broker: &Harness) -> Option<String> {
    broker.figures().await.remove(TROUBLE)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_address_that_is_set_at_run_time_comes_into_the_routes() {
    let folder = TemporaryFolder::new().unwrap();
    let server = name_server(&Keys::name_server(folder.path()));
    let at = server.local_addr().to_string();
    let broker = Harness::start(&[&format!("namesrvAddr={at}")]).await;
    let (own, mapped) = (broker.addr.rsplit_once(':').unwrap().1, ports::free(1));
    for (change, address) in [
        ("brokerIP1=127.0.0.2".to_owned(), format!("127.0.0.2:{own}")),
        (
            format!("listenPort={mapped}"),
            format!("127.0.0.2:{mapped}"),
        ),
    ] {
        assert_eq!(configure(&broker, &change).await.code, 0, "{change}");
        until_async(&address, async || {
            let answer = broker
                .client
                .call(
                    &at,
                    Command::request(request::GET_BROKER_CLUSTER_INFO),
                    TIMEOUT,
                )
                .await;
            let brokers = ClusterInfo::from_json(&answer.unwrap().body)
                .unwrap()
                .broker_addr_table;
            brokers
                .get("b0")
                .is_some_and(|b0| b0.broker_addrs.values().eq([&address]))
        })
        .await;
    }
    broker.send("T", &[], "it listens where it did").await;

    let slave = Harness::start(&SLAVE).await;
    for (broker, change, why) in [
        (&broker, "brokerIP1=127.0.0.2:1", "without a port"),
        (&broker, "listenPort=0", "listenPort=0"),
        (&slave, "brokerIP1=127.0.0.2", "restart it"),
    ] {
        let answer = configure(broker, change).await;
        assert!(
            answer.code != 0 && answer.remark().contains(why),
            "{change}: {}",
            answer.remark()
        );
    }
    slave.stop().await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_masters_with_one_name_report_each_other_until_one_is_gone() {
    let folder = TemporaryFolder::new().unwrap();
    let server = name_server(&Keys::name_server(folder.path()));
    let keys = [
        &format!("namesrvAddr={}", server.local_addr()),
        "registerNameServerPeriod=100",
    ];
    let start = || {
        Harness::start_timed(&keys, |timings| {
            timings.shortest_registration = Duration::ZERO
        })
    };
    let first = start().await;
    until_async("all is well", async || trouble(&first).await.is_none()).await;
    let second = start().await;
    for (one, other) in [(&first, &second), (&second, &first)] {
        let rival = format!("the broker at {} has the name of this one", other.addr);
        until_async(&rival, async || {
            trouble(one).await.is_some_and(|text| text.contains(&rival))
        })
        .await;
    }
    second.stop().await;
    until_async("all is well again", async || {
        trouble(&first).await.is_none()
    })
    .await;
    first.stop().await;
}

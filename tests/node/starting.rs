//! What clients hear while the nodes start.

use minimq_client::{Error, ErrorKind};

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a long scenario; .ci/run runs it"]
async fn a_node_that_waits_for_a_master_calls_no_topic_missing_and_nothing_ready() {
    let mut machines = Machines::three();
    machines.ok("user create shop -p secret-of-shop -t Super");
    for machine in 0..3 {
        machines.node(machine).kill();
    }
    // Two nodes are a majority for routes. Whether they elect is up to them, so the brokers are kept from that.
    for machine in 0..2 {
        machines.spawn(
            machine,
            &[0, 1, 2],
            "--key cluster.key --set brokerRole=SLAVE",
        );
    }
    let admin = machines.client("shop", "secret-of-shop").await.admin();
    for topic in ["T", "Unknown"] {
        let error = WAIT
            .until_async("an answer of a name server", async || {
                let error = admin.topic_route(topic).await.unwrap_err();
                (!matches!(error, Error::NameServers { .. })).then_some(error)
            })
            .await;
        assert!(
            error.kind() == ErrorKind::Unavailable && error.is_retryable(),
            "{error}"
        );
    }
    for line in [
        "topic list",
        "topic describe T",
        "group describe G",
        "user list",
        "user describe shop",
    ] {
        let run = machines.run(line);
        assert!(
            run.status != 0 && !run.err.contains("there is no"),
            "{line}: {run:?}"
        );
    }
    let anonymous = machines.run_bare("cluster wait --seconds 1 --tls-ca cluster.ca.pem");
    assert_eq!(anonymous.status, exit::REFUSED, "{anonymous:?}");

    for machine in 0..2 {
        machines.node(machine).kill();
    }
    machines.start_all(&[0, 1, 2], "--key cluster.key");
    let missing = admin.topic_route("Unknown").await.unwrap_err();
    assert_eq!(missing.kind(), ErrorKind::NotFound, "{missing}");
    assert_says(&machines.ok("cluster wait"), &["are ready"]);
    let unknown_user = "--access-key nobody --secret-key secret --tls-ca cluster.ca.pem";
    let refused = machines.run_bare(&format!("cluster wait --seconds 1 {unknown_user}"));
    assert_eq!(refused.status, exit::REFUSED, "{refused:?}");
}

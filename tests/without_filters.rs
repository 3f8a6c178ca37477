//! What is built without the feature `filters` works but for filters, and says what it lacks. Run by
//! `cargo test --package minimq --no-default-features --features mqadmin --test without_filters`.
#![cfg(not(feature = "filters"))]

use std::process::Command;
use std::time::Duration;

use minimq::{Cluster, ClusterError};
use minimq_client::{Client, Filter, Message, StartFrom};

#[tokio::test]
async fn a_cluster_serves_messages() {
    let cluster = Cluster::builder().start().await.unwrap();
    assert!(cluster.filter_servers().is_empty());
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let producer = client.producer("sellers").build().await.unwrap();
    producer.send(Message::new("Orders", "one")).await.unwrap();
    let consumer = client
        .pull_consumer("billing")
        .subscribe("Orders", Filter::all())
        .start_from(StartFrom::Beginning)
        .start()
        .await
        .unwrap();
    let mut orders = Vec::new();
    while orders.is_empty() {
        orders = consumer.poll(Duration::from_secs(5)).await.unwrap();
    }
    assert_eq!(orders[0].body().as_ref(), b"one");
    consumer.stop().await.unwrap();
    client.shutdown().await;
}

#[tokio::test]
async fn asking_for_a_filter_names_the_missing_feature() {
    let refused = Cluster::builder().filter_servers(1).start().await;
    let error = refused.unwrap_err();
    assert!(matches!(error, ClusterError::FilterServer(_)));
    assert!(error.to_string().contains("feature `filters`"), "{error}");

    let module = concat!(env!("CARGO_MANIFEST_DIR"), "/filtersrv/examples/price.wat");
    for (program, arguments) in [
        (
            env!("CARGO_BIN_EXE_minimq"),
            &["--memory", "--port", "0", "--filter-servers", "1"][..],
        ),
        (
            env!("CARGO_BIN_EXE_mqadmin"),
            &["filter", "test", module, "-t", "Orders"],
        ),
    ] {
        let output = Command::new(program)
            .env("XDG_CONFIG_HOME", "/dev/null")
            .args(arguments)
            .output()
            .unwrap();
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{program}");
        assert!(told.contains("feature `filters`"), "{program}: {told}");
    }
}

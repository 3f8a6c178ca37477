//! What tools show of a client.

use minimq_client::SerializeType;
use minimq_protocol::Command;
use minimq_protocol::body::{ClientVersions, HeartbeatData, ProducerData};
use minimq_protocol::code::{request, response};
use minimq_protocol::wire::version;
use minimq_remoting::ClientConfig;

use crate::support::applications::{producer, reading};
use crate::support::{Cluster, WAIT};

#[tokio::test(flavor = "multi_thread")]
async fn brokers_know_it_as_rust_with_its_version_and_the_number_of_rocketmq() {
    let cluster = Cluster::start().await;
    cluster.topic("shown", 1).await;
    for encoding in [SerializeType::Json, SerializeType::Rocketmq] {
        let group = format!("{encoding:?}");
        let client = cluster.client_builder().header_encoding(encoding);
        let client = client.build().await.unwrap();
        let _producer = producer(&client, &group).await;
        let consumer = reading(&client, &group, "shown").run(|_| async {});
        let (_consumer, admin) = (consumer.await.unwrap(), client.admin());
        let find = async || admin.consumer_connections(&group, None).await.ok();
        let consumers = WAIT.until_async("the heartbeat", find).await;
        let find = async || admin.producer_connections(&group, "shown").await.ok();
        let producers = WAIT.until_async("the producer", find).await;
        for (member, versions) in [
            (&consumers.connection_set[0], &consumers.client_versions),
            (&producers.connection_set[0], &producers.client_versions),
        ] {
            assert_eq!(member.language.as_deref(), Some("RUST"));
            assert_eq!(member.version, version::V4_9_8);
            assert_eq!(versions.of(member), env!("CARGO_PKG_VERSION"));
        }
        let info = admin.running_info(&group, client.client_id(), false).await;
        let own = concat!("minimq-client ", env!("CARGO_PKG_VERSION"));
        assert_eq!(info.unwrap().properties["PROP_CLIENT_VERSION"], own);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_text_that_is_no_version_is_not_shown() {
    let cluster = Cluster::start().await;
    cluster.topic("shown", 1).await;
    let (admin, broker) = (cluster.client().await.admin(), cluster.broker_addr());
    let remoting = minimq_remoting::Client::new(ClientConfig::default()).unwrap();
    let data = HeartbeatData {
        client_id: "odd".to_owned(),
        producer_data_set: vec![ProducerData {
            group_name: "senders".to_owned(),
        }],
        ..HeartbeatData::default()
    };
    for text in ["1\n2", "<b>", &"1".repeat(33)] {
        let beat = Command::request(request::HEART_BEAT).with_body(data.to_wire());
        let beat = beat.with_ext(ClientVersions::FIELD, text);
        let limit = std::time::Duration::from_secs(40);
        assert_eq!(
            remoting.call(&broker, beat, limit).await.unwrap().code,
            response::SUCCESS
        );
        let found = admin.producer_connections("senders", "shown").await;
        let found = found.unwrap();
        assert_eq!(found.client_versions.of(&found.connection_set[0]), "V4_9_8");
    }
}

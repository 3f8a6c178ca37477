//! A service that creates its topic by name. Written against `deb2c91`.

use minimq::Cluster;
use minimq_client::Client;

#[tokio::test(flavor = "multi_thread")]
async fn a_service_creates_its_topic_at_each_start() {
    let cluster = Cluster::builder().start().await.unwrap();
    let client = Client::connect(cluster.name_server()).await.unwrap();
    client.create_topic("Orders").await.unwrap();
    client.create_topic("Orders").await.unwrap();
    assert!(client.create_topic("no such name").await.is_err());
    cluster.stop().await;
}

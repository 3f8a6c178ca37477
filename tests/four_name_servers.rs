//! With `Ports::From`, a fourth name server has the port that the proxy would take.

use minimq::Ports;
use minimq_testkit::ports;

#[tokio::test(flavor = "multi_thread")]
async fn the_proxy_leaves_its_port_to_a_fourth_name_server() {
    let base = ports::free(16);
    let builder = crate::cluster_builder().filter_servers(0).name_servers(4);
    let cluster = builder.ports(Ports::From(base)).start().await.unwrap();
    let fourth = format!("127.0.0.1:{}", base + 4);
    assert!(cluster.name_server().ends_with(&fourth));
    assert_ne!(cluster.proxy().unwrap(), fourth);
}

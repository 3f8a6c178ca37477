//! The time limits that no key sets. These tests shorten them.

use std::net::TcpListener;
use std::time::Duration;

use minimq_proxy::code::BAD_REQUEST;
use minimq_proxy::wire::Outcome;
use minimq_proxy::{Host, Proxy, Timings};
use minimq_testkit::layers::SourceTree;
use minimq_testkit::{Keys, wait};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use super::sdk::{Sdk, is};

/// The address of a new proxy, and its name server, which never answers.
pub(super) fn proxy_with_silent_name_server(timings: Timings) -> (String, TcpListener) {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let keys = Keys::proxy().set("namesrvAddr", silent.local_addr().unwrap());
    let proxy = Proxy::start_embedded(&keys.config(), timings, &Host::default()).unwrap();
    (proxy.local_addr().to_string(), silent)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_does_not_end_is_refused() {
    let timings = Timings {
        request_read_timeout: Duration::from_millis(50),
        ..Timings::default()
    };
    let (proxy, _name_server) = proxy_with_silent_name_server(timings);
    let mut call = Sdk::connect(&proxy, "slow").await.open("SendMessage").await;
    let status = call.next::<Outcome>().await.unwrap().status;
    is(&status, BAD_REQUEST, "has not ended in 0.05 s");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_that_sends_nothing_is_closed() {
    let (proxy, _name_server) = proxy_with_silent_name_server(Timings::scaled(0.01));
    let mut connection = TcpStream::connect(proxy).await.unwrap();
    let read = tokio::time::timeout(wait::DEFAULT_TIMEOUT.0, connection.read(&mut [0])).await;
    assert_eq!(read.expect("the proxy closes it").unwrap(), 0);
}

#[test]
fn no_constant_duration_is_out_of_the_reach_of_tests() {
    let tree = SourceTree::of_crate(concat!(env!("CARGO_MANIFEST_DIR"), "/proxy"));
    for source in tree.sources() {
        let constant = source
            .code
            .lines()
            .find(|line| line.contains("const ") && line.contains("Duration"));
        assert_eq!(constant, None, "move it from {} to Timings", source.module);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_that_reads_no_response_is_closed() {
    let timings = Timings {
        response_read_timeout: Duration::from_millis(300),
        ..Timings::default()
    };
    let (proxy, _name_server) = proxy_with_silent_name_server(timings);
    let sdk = Sdk::not_reading(&proxy, "deaf").await;
    let mut call = sdk.begin("Heartbeat", &[]).await;
    assert!(call.next::<Outcome>().await.is_none());
}

//! A receive ends before the SDK gives up, however many slow brokers its topic has. Routes do not grow old.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::POLLING_TIMEOUT;
use minimq_protocol::refusal::{self, RefusalKind};
use minimq_proxy::{Host, Proxy, Timings};
use minimq_remoting::{Answers, Connection, Server, ServerConfig, Service};
use minimq_testkit::Keys;
use serde_json::json;

use super::sdk::*;

const BROKERS: [&str; 3] = ["a", "b", "c"];

/// A name server and all its brokers, which have no messages.
#[derive(Default)]
struct EmptyCluster {
    polls: AtomicUsize,
    routes: AtomicUsize,
    /// So many polls find a broker that is still searching.
    searching_polls: usize,
}

impl Service for EmptyCluster {
    type Session = ();

    fn open(&self, _: &Connection) {}

    fn request(&self, (): &mut (), command: Command, answers: &mut Answers<'_>) {
        let mut answer = Command::response_to(&command, response::SUCCESS);
        if command.code == request::POP_MESSAGE {
            if self.polls.fetch_add(1, Ordering::Relaxed) < self.searching_polls {
                answer = answer.with_ext(refusal::FIELD, RefusalKind::Searching.name());
            }
            answer.code = POLLING_TIMEOUT;
        } else if command.code == request::GET_ROUTEINFO_BY_TOPIC {
            self.routes.fetch_add(1, Ordering::Relaxed);
            let address = answers.connection().local().to_string();
            let route = json!({
                "brokerDatas": BROKERS.map(|name| json!({"brokerName": name, "brokerAddrs": {"0": address}})),
                "queueDatas": BROKERS.map(|name| json!({
                    "brokerName": name, "perm": 6, "readQueueNums": 1, "writeQueueNums": 1
                })),
            });
            answer = answer.with_body(route.to_string());
        }
        answers.answer(command.id(), answer);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_receive_asks_no_further_broker_close_to_its_deadline() {
    let cluster = Arc::new(EmptyCluster::default());
    let config = ServerConfig::new("127.0.0.1:0".parse().unwrap());
    let server = Server::bind(config, cluster.clone()).unwrap().spawn();
    // A receive asks no further broker once less than `receive_margin` is left. So the deadlines below, 1000 s and
    // 99 s, decide the number of polls at any speed of the machine.
    let timings = Timings {
        receive_margin: Duration::from_secs(100),
        max_call_timeout: Duration::from_secs(1000),
        poll_grace: Duration::from_secs(60),
        name_server_timeout: Duration::from_secs(60),
        short_timeout: Duration::from_secs(60),
        ..Timings::default()
    };
    let keys = Keys::proxy().set("namesrvAddr", server.local_addr());
    let proxy = Proxy::start_embedded(&keys.config(), timings, &Host::default()).unwrap();
    let sdk = Sdk::connect(&proxy.local_addr().to_string(), "one").await;
    for (deadline, polls) in [("1000S", BROKERS.len()), ("99S", 1)] {
        sdk.with("grpc-timeout", deadline)
            .gets_nothing(&receive_request("G", "T"))
            .await;
        assert_eq!(
            cluster.polls.swap(0, Ordering::Relaxed),
            polls,
            "{deadline}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_receive_is_empty_only_when_no_broker_is_searching() {
    let cluster = Arc::new(EmptyCluster {
        searching_polls: BROKERS.len() + 1,
        ..EmptyCluster::default()
    });
    let config = ServerConfig::new("127.0.0.1:0".parse().unwrap());
    let server = Server::bind(config, cluster.clone()).unwrap().spawn();
    let timings = Timings {
        poll_grace: Duration::from_secs(60),
        name_server_timeout: Duration::from_secs(60),
        short_timeout: Duration::from_secs(60),
        ..Timings::default()
    };
    let keys = Keys::proxy().set("namesrvAddr", server.local_addr());
    let proxy = Proxy::start_embedded(&keys.config(), timings, &Host::default()).unwrap();
    let sdk = Sdk::connect(&proxy.local_addr().to_string(), "one").await;
    sdk.with("grpc-timeout", "60S")
        .gets_nothing(&receive_request("G", "T"))
        .await;
    assert_eq!(cluster.polls.load(Ordering::Relaxed), 3 * BROKERS.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_route_is_fetched_again_while_no_call_uses_it() {
    let cluster = Arc::new(EmptyCluster::default());
    let config = ServerConfig::new("127.0.0.1:0".parse().unwrap());
    let server = Server::bind(config, cluster.clone()).unwrap().spawn();
    let timings = Timings {
        route_refresh: Duration::from_millis(10),
        name_server_timeout: Duration::from_secs(60),
        ..Timings::default()
    };
    let keys = Keys::proxy().set("namesrvAddr", server.local_addr());
    let proxy = Proxy::start_embedded(&keys.config(), timings, &Host::default()).unwrap();
    let sdk = Sdk::connect(&proxy.local_addr().to_string(), "one").await;
    sdk.route("T").await;
    cluster.routes.store(0, Ordering::Relaxed);
    super::WAIT.until("more fetches", || {
        cluster.routes.load(Ordering::Relaxed) > 5
    });
}

//! A server that does not answer holds up only the requests that need it.

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures_util::FutureExt;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::{JUDGES, PopMessageResponse, ReceiptHandle};
use minimq_remoting::{Answers, Client, ClientConfig, ServerRequests};
use minimq_testkit::wait::until_async;

use super::journal::{done, newest, send_back};
use super::receiving::{ack, pop};
use super::support::{Harness, TIMEOUT};

/// Gives every message the verdict "keep". While `hangs` is set, it holds the requests without an answer.
#[derive(Default)]
struct FilterServer {
    hangs: AtomicBool,
    unanswered: AtomicUsize,
    held: std::sync::Mutex<Vec<minimq_remoting::Responder>>,
}

impl ServerRequests for FilterServer {
    fn request(&self, request: Command, answers: &mut Answers<'_>) {
        if self.hangs.load(Ordering::SeqCst) {
            self.held.lock().unwrap().push(answers.later(request.id()));
            self.unanswered.fetch_add(1, Ordering::SeqCst);
            return;
        }
        let answer = Command::response_to(&request, 0).with_ext("verdicts", "1");
        answers.answer(request.id(), answer);
    }
}

fn deploy(name: &str) -> Command {
    let request = Command::request(request::DEPLOY_FILTER).with_ext("name", name);
    request.with_ext("version", "1").with_body("module")
}

/// A broker that runs one administration request at a time, with a message in T and a filter for group G.
async fn with_filter() -> (Harness, Arc<FilterServer>, Client) {
    let broker = Harness::start(&["brokerName=broker-a", "adminConcurrency=1"]).await;
    let server = Arc::new(FilterServer::default());
    broker.create_topic("T", 1).await;
    broker.send("T", &[], "first").await;
    let client = attach_filter(&broker, server.clone()).await;
    (broker, server, client)
}

/// Registers a filter server, and gives group G a filter for T. The server is connected until the client is dropped.
pub(super) async fn attach_filter(broker: &Harness, server: Arc<dyn ServerRequests>) -> Client {
    let client = Client::with_requests(ClientConfig::default(), server).unwrap();
    let register = Command::request(request::REGISTER_FILTER_SERVER)
        .with_ext("filterServerAddr", "127.0.0.1:1")
        .with_ext(JUDGES, "true");
    assert_eq!(
        client
            .call(&broker.addr, register, TIMEOUT)
            .await
            .unwrap()
            .code,
        0
    );
    done(broker, deploy("f")).await;
    let attachment = r#"{"group":"G","topic":"T","name":"f","version":1,"onError":"fail"}"#;
    done(
        broker,
        Command::request(request::ATTACH_FILTER).with_body(attachment),
    )
    .await;
    broker.broker.settle().await;
    client
}

impl FilterServer {
    async fn until_asked(&self) {
        until_async("a question", async || {
            self.unanswered.load(Ordering::SeqCst) > 0
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acknowledgement_does_not_wait_for_the_filter_server_of_a_search() {
    let (broker, server, _client) = with_filter().await;
    let wish = || {
        pop(
            "G",
            "T",
            &[("invisibleTime", "600000"), ("pollTime", "15000")],
        )
    };
    let first = broker.call(wish()).await;
    let header: PopMessageResponse<'_> = first.header().unwrap();
    let handle = ReceiptHandle {
        pop_time: header.pop_time,
        invisible_time: header.invisible_time,
        revive_qid: header.revive_qid,
        broker_name: "broker-a",
        queue_id: 0,
        offset: 0,
    };
    server.hangs.store(true, Ordering::SeqCst);
    broker.send("T", &[], "second").await;
    broker.broker.settle().await;
    let (second, ()) = tokio::join!(broker.call(wish()), async {
        server.until_asked().await;
        done(&broker, ack("G", 0, &handle.to_string())).await;
        let responder = server.held.lock().unwrap().remove(0);
        let answer = Command::response(responder.request(), 0).with_ext("verdicts", "1");
        responder.respond(answer);
    });
    // The search has not given up, and the acknowledgement has not made it begin again.
    assert_eq!(
        second.ext.get("msgOffsetInfo"),
        Some("0 0 1"),
        "{}",
        second.remark()
    );
    assert_eq!(broker.broker.offsets.get("G", "T", 0), Some(1));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_does_not_wait_for_the_filter_server_of_a_deployment() {
    let (broker, server, client) = with_filter().await;
    let at = newest(&broker, "T").await.start;
    server.hangs.store(true, Ordering::SeqCst);
    let retry = async {
        server.until_asked().await;
        done(&broker, send_back(at)).await;
    };
    tokio::select! {
        biased;
        answer = broker.call(deploy("other")) => panic!("the retry has waited for: {}", answer.remark()),
        () = retry => {}
    }
    client.close_all();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_does_not_wait_for_the_name_server_of_an_assignment() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("namesrvAddr={}", silent.local_addr().unwrap());
    let broker = Harness::start(&[&address, "adminConcurrency=1"]).await;
    broker.send("T", &[], "x").await;
    let at = newest(&broker, "T").await.start;
    let body = r#"{"topic":"T","consumerGroup":"G","clientId":"c","strategyName":"AVG"}"#;
    let connection = broker.client.connect(&broker.addr).await.unwrap();
    let ask = |_| {
        let request = Command::request(request::QUERY_ASSIGNMENT).with_body(body);
        connection.start_call(request, TIMEOUT).unwrap()
    };
    let asked = Vec::from_iter((0..10).map(ask));
    done(&broker, send_back(at)).await;
    let waiting = asked
        .into_iter()
        .map(FutureExt::now_or_never)
        .filter(Option::is_none);
    assert_eq!(waiting.count(), 10);
    broker.stop().await;
}

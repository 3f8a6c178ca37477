//! What a client does: sharing, matching, time-outs, reconnecting, the server's requests.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use minimq_protocol::code::response;
use minimq_protocol::{Command, SerializeType};
use minimq_remoting::{
    Answers, Attempt, CallError, Client, ClientConfig, CloseReason, Connection, Limits, OpenResult,
    Opener, RequestSigner, SendError, ServerRequests,
};
use minimq_testkit::wait::until_async;
use parking_lot::Mutex;

use crate::common::*;

const TIMEOUT: Duration = Duration::from_secs(20);

fn echo(body: &'static str) -> Command {
    Command::request(ECHO).with_body(body)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_callers_share_one_connection_and_each_has_its_own_answer() {
    let (_, server) = serve(Limits::default());
    let addr = server.local_addr().to_string();
    let client = Client::new(ClientConfig::default()).unwrap();
    let mut callers = Vec::new();
    for caller in 0..64 {
        let (client, addr) = (client.clone(), addr.clone());
        callers.push(tokio::spawn(async move {
            for call in 0..50 {
                let text = format!("{caller}/{call}");
                let answer = client
                    .call(
                        &addr,
                        Command::request(ECHO).with_body(text.clone()),
                        TIMEOUT,
                    )
                    .await
                    .unwrap();
                assert_eq!(answer.body, text);
            }
        }));
    }
    for caller in callers {
        caller.await.unwrap();
    }
    assert_eq!(server.accepted(), 1);
    assert_eq!(client.connection(&addr).unwrap().calls(), 0);
}

#[tokio::test]
async fn a_call_that_must_connect_accepts_the_longest_timeout() {
    let (_, server) = serve(Limits::default());
    let addr = server.local_addr().to_string();
    let client = Client::new(ClientConfig::default()).unwrap();
    let answer = client.call(&addr, echo("first"), Duration::MAX).await;
    assert_eq!(answer.unwrap().body, "first");
}

#[tokio::test]
async fn the_configured_encoding_is_used_for_every_request() {
    let (probe, server) = serve(Limits::default());
    let addr = server.local_addr().to_string();
    for serialize in [SerializeType::Json, SerializeType::Rocketmq] {
        let client = Client::new(ClientConfig {
            serialize: Some(serialize),
            ..Default::default()
        })
        .unwrap();
        is_answer(
            &client.call(&addr, echo("x"), TIMEOUT).await.unwrap(),
            response::SUCCESS,
            serialize,
        );
        client.oneway(&addr, echo("y")).await.unwrap();
        until_async("the one-way request came", async || {
            probe.requests.lock().last().is_some_and(|r| r.body == "y")
        })
        .await;
        let request = probe.requests.lock().pop().unwrap();
        assert!(request.is_oneway());
        assert_eq!(request.serialize, serialize);
    }
}

/// Each side has more to write than the sockets hold: if both waited for the other to read, nothing would move.
#[tokio::test]
async fn large_requests_and_large_answers_pass_each_other() {
    let (_, server) = serve(Limits::default());
    let client = Client::new(ClientConfig::default()).unwrap();
    let connection = client
        .connect(&server.local_addr().to_string())
        .await
        .unwrap();
    let calls: Vec<_> = (0..48)
        .map(|_| {
            let request = Command::request(LARGE).with_body(vec![0; 1 << 20]);
            connection.start_call(request, TIMEOUT).unwrap()
        })
        .collect();
    for call in calls {
        assert_eq!(call.await.unwrap().body.len(), 1 << 20);
    }
}

#[tokio::test]
async fn answers_out_of_order_find_their_callers() {
    let (probe, server) = serve(Limits::default());
    let client = Client::new(ClientConfig::default()).unwrap();
    let connection = client
        .connect(&server.local_addr().to_string())
        .await
        .unwrap();
    let mut pending = Vec::new();
    for _ in 0..20 {
        pending.push(
            connection
                .start_call(Command::request(HOLD), TIMEOUT)
                .unwrap(),
        );
    }
    until_async("all are held", async || probe.held.lock().len() == 20).await;
    for (index, held) in probe
        .held
        .lock()
        .drain(..)
        .enumerate()
        .collect::<Vec<_>>()
        .into_iter()
        .rev()
    {
        let answer = Command::response(held.request(), 0).with_body(index.to_string());
        held.respond(answer);
    }
    for (index, call) in pending.into_iter().enumerate() {
        assert_eq!(call.await.unwrap().body, index.to_string());
    }
}

#[tokio::test]
async fn each_call_ends_at_its_own_deadline_while_others_go_on() {
    let (probe, server) = serve(Limits::default());
    let client = Client::new(ClientConfig::default()).unwrap();
    let connection = client
        .connect(&server.local_addr().to_string())
        .await
        .unwrap();
    let start = Instant::now();
    let timed = |ms| {
        let call = connection
            .start_call(Command::request(HOLD), Duration::from_millis(ms))
            .unwrap();
        async move { (call.await, start.elapsed()) }
    };
    let (long, short, middle) = (timed(20_000), timed(60), timed(120));
    // Traffic meanwhile: the peer is not silent.
    let traffic = async {
        while start.elapsed() < Duration::from_millis(140) {
            connection.call(echo("alive"), TIMEOUT).await.unwrap();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let (short, middle, ()) = tokio::join!(short, middle, traffic);
    for ((outcome, elapsed), ms) in [(short, 60), (middle, 120)] {
        assert!(
            matches!(outcome, Err(CallError::Timeout { code: HOLD, .. })),
            "{outcome:?}"
        );
        assert!(elapsed >= Duration::from_millis(ms - 2), "{elapsed:?}");
    }
    // The late answers of the two are dropped, the third's arrives.
    for held in probe.held.lock().drain(..) {
        held.refuse(42, "late");
    }
    assert_eq!(long.await.0.unwrap().code, 42);
    assert!(!connection.is_closed());
}

#[tokio::test]
async fn a_call_that_times_out_costs_the_others_nothing() {
    let (probe, server) = serve(Limits::default());
    let client = Client::new(ClientConfig::default()).unwrap();
    let connection = client
        .connect(&server.local_addr().to_string())
        .await
        .unwrap();
    let hold = |timeout| {
        let request = Command::request(HOLD);
        connection.start_call(request, timeout).unwrap()
    };
    // The peer is silent for the whole time of the short one.
    let (long, short) = (hold(TIMEOUT), hold(Duration::from_millis(50)));
    let outcome = short.await;
    assert!(
        matches!(outcome, Err(CallError::Timeout { .. })),
        "{outcome:?}"
    );
    until_async("both are held", async || probe.held.lock().len() == 2).await;
    probe.held.lock().remove(0).refuse(42, "late");
    assert_eq!(long.await.unwrap().code, 42);
    assert!(!connection.is_closed());
}

#[tokio::test]
async fn a_client_that_does_not_answer_requests_stays_connected() {
    let (probe, server) = serve(Limits::default());
    let mut raw = Raw::connect(server.local_addr()).await;
    raw.call(&request(ECHO, 1, b"")).await;
    let connection = probe.opened.lock()[0].clone();
    for _ in 0..3 {
        let asked = connection.call(Command::request(307), Duration::from_millis(50));
        let outcome = asked.await;
        assert!(
            matches!(outcome, Err(CallError::Timeout { code: 307, .. })),
            "{outcome:?}"
        );
    }
    raw.send(&request(ECHO, 2, b"still here")).await;
    loop {
        let command = raw.next().await.expect("the connection is open");
        if command.is_response() {
            assert_eq!(command.body, "still here");
            break;
        }
    }
}

#[tokio::test]
async fn a_new_connection_replaces_one_to_a_silent_server() {
    let (_, server) = serve(Limits::default());
    let addr = server.local_addr().to_string();
    let client = Client::new(ClientConfig {
        silence: Duration::from_millis(200),
        ..Default::default()
    })
    .unwrap();
    let connection = client.connect(&addr).await.unwrap();
    let outcome = connection
        .call(Command::request(HOLD), Duration::from_millis(50))
        .await;
    assert!(
        matches!(outcome, Err(CallError::Timeout { .. })),
        "{outcome:?}"
    );
    assert!(!connection.is_closed());
    connection.closed().await;
    let reason = connection.close_reason();
    assert!(
        matches!(reason, Some(CloseReason::Silent { .. })),
        "{reason:?}"
    );
    let answer = client.call(&addr, echo("anew"), TIMEOUT).await.unwrap();
    assert_eq!((&*answer.body, server.accepted()), (&b"anew"[..], 2));
}

#[tokio::test]
async fn closing_fails_all_waiting_calls_at_once() {
    let (probe, server) = serve(Limits::default());
    let addr = server.local_addr().to_string();
    let client = Client::new(ClientConfig::default()).unwrap();
    let connection = client.connect(&addr).await.unwrap();
    for client_closes in [true, false] {
        let calls: Vec<_> = (0..5)
            .map(|_| client.connection(&addr).unwrap_or(connection.clone()))
            .map(|connection| {
                connection
                    .start_call(Command::request(HOLD), Duration::from_secs(3600))
                    .unwrap()
            })
            .collect();
        until_async("all are held", async || probe.held.lock().len() == 5).await;
        probe.held.lock().clear_without_answer();
        if client_closes {
            client.close(&addr);
        } else {
            server
                .connections()
                .iter()
                .for_each(|c| c.close(CloseReason::Requested("test")));
        }
        for call in calls {
            let outcome = tokio::time::timeout(TIMEOUT, call)
                .await
                .expect("long before its own timeout");
            assert!(
                matches!(outcome, Err(CallError::Send(SendError::Closed { .. }))),
                "{outcome:?}"
            );
        }
        if client_closes {
            client.connect(&addr).await.unwrap();
        }
    }
}

trait ClearWithoutAnswer {
    fn clear_without_answer(&mut self);
}

impl ClearWithoutAnswer for Vec<minimq_remoting::Responder> {
    /// Dropping would answer: these stay unanswered as long as the test runs.
    fn clear_without_answer(&mut self) {
        self.drain(..).for_each(std::mem::forget);
    }
}

#[tokio::test]
async fn after_a_failed_connection_the_pauses_become_longer() {
    // It never listens. A dropped listener may live on in a process that another test is starting.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let addr = closed.local_addr().unwrap().to_string();
    let config = ClientConfig {
        backoff_min: Duration::from_secs(100),
        backoff_max: Duration::from_secs(150),
        ..Default::default()
    };
    let client = Client::new(config).unwrap();
    let first = client.call(&addr, echo("x"), TIMEOUT).await.unwrap_err();
    assert!(matches!(&first, CallError::Connect { .. }), "{first}");
    assert!(
        first.to_string().contains(&addr) && first.to_string().contains("refused"),
        "{first}"
    );
    let second = client.call(&addr, echo("x"), TIMEOUT).await.unwrap_err();
    assert!(
        matches!(&second, CallError::BackingOff { wait, .. } if *wait > Duration::from_secs(50)),
        "{second}"
    );
    assert!(second.to_string().contains("refused"), "{second}");
    assert!(first.never_sent() && second.never_sent());
}

#[tokio::test]
async fn a_call_that_gives_up_while_another_connects_names_the_last_failure() {
    struct FailsAndThenHangs(Mutex<Option<Arc<str>>>);
    impl Opener for FailsAndThenHangs {
        fn open<'a>(&'a self, _: &'a str, _: Attempt<'a>) -> BoxFuture<'a, OpenResult> {
            match self.0.lock().take() {
                Some(reason) => {
                    Box::pin(async { Err(minimq_remoting::ConnectFailure::unreachable(reason)) })
                }
                None => Box::pin(std::future::pending()),
            }
        }
        fn uses_local_addresses(&self) -> bool {
            false
        }
    }
    let config = ClientConfig {
        backoff_min: Duration::ZERO,
        backoff_max: TIMEOUT,
        ..Default::default()
    };
    let client = Client::new(config).unwrap();
    client.set_opener(FailsAndThenHangs(Mutex::new(Some("the cause".into()))));
    assert!(client.connect("broker").await.is_err());
    let error = tokio::select! {
        biased;
        _ = client.connect("broker") => unreachable!(),
        answer = client.call("broker", echo("x"), Duration::ZERO) => answer.unwrap_err(),
    };
    assert!(error.to_string().contains("the cause"), "{error}");
}

#[tokio::test]
async fn a_restarted_server_is_connected_to_again() {
    let (_, server) = serve(Limits::default());
    let addr = server.local_addr();
    let client = Client::new(ClientConfig::default()).unwrap();
    client
        .call(&addr.to_string(), echo("1"), TIMEOUT)
        .await
        .unwrap();
    server.shutdown(Duration::from_secs(1)).await;
    until_async("the client has noticed", async || {
        client.connections().is_empty()
    })
    .await;
    let down = client
        .call(&addr.to_string(), echo("2"), TIMEOUT)
        .await
        .unwrap_err();
    assert!(matches!(down, CallError::Connect { .. }), "{down}");
    let (_probe, _server) = serve_with(minimq_remoting::ServerConfig::new(addr));
    let start = Instant::now();
    while client
        .call(&addr.to_string(), echo("3"), TIMEOUT)
        .await
        .is_err()
    {
        assert!(start.elapsed() < TIMEOUT);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn an_address_that_does_not_answer_times_out() {
    // A listener whose backlog is full leaves the next connection hanging.
    let listener =
        socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    listener
        .bind(
            &"127.0.0.1:0"
                .parse::<std::net::SocketAddr>()
                .unwrap()
                .into(),
        )
        .unwrap();
    listener.listen(0).unwrap();
    let addr = listener.local_addr().unwrap().as_socket().unwrap();
    let fill: Vec<_> = (0..4)
        .map(|_| std::net::TcpStream::connect_timeout(&addr, Duration::from_millis(200)))
        .collect();
    assert!(fill.iter().any(Result::is_err), "the backlog is full");
    let client = Client::new(ClientConfig {
        connect_timeout: Duration::from_millis(100),
        ..Default::default()
    })
    .unwrap();
    let error = client
        .call(&addr.to_string(), echo("x"), Duration::from_millis(50))
        .await
        .unwrap_err();
    assert!(matches!(error, CallError::Timeout { .. }), "{error}");
    let error = client
        .call(&addr.to_string(), echo("x"), TIMEOUT)
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("no connection within 100 ms"),
        "{error}"
    );
}

#[tokio::test]
async fn calls_above_the_limit_are_refused() {
    let (_, server) = serve(Limits::default());
    let limits = Limits {
        calls: 3,
        ..Default::default()
    };
    let client = Client::new(ClientConfig {
        limits,
        ..Default::default()
    })
    .unwrap();
    let connection = client
        .connect(&server.local_addr().to_string())
        .await
        .unwrap();
    let mut held: Vec<_> = (0..3)
        .map(|_| {
            connection
                .start_call(Command::request(HOLD), TIMEOUT)
                .unwrap()
        })
        .collect();
    assert!(matches!(
        connection.call(echo("x"), TIMEOUT).await,
        Err(CallError::TooMany { limit: 3, .. })
    ));
    // A call that is given up makes room.
    held.pop();
    assert_eq!(connection.call(echo("x"), TIMEOUT).await.unwrap().body, "x");
}

#[tokio::test]
async fn a_request_too_long_for_a_frame_is_not_sent() {
    let (_, server) = serve(Limits::default());
    let client = Client::new(ClientConfig::default()).unwrap();
    let addr = server.local_addr().to_string();
    let long = Command::request(ECHO).with_body(vec![0; 16 << 20]);
    let error = client.call(&addr, long, TIMEOUT).await.unwrap_err();
    assert!(
        matches!(error, CallError::Send(SendError::TooLong { .. })),
        "{error}"
    );
    assert_eq!(
        client
            .call(&addr, echo("short"), TIMEOUT)
            .await
            .unwrap()
            .body,
        "short"
    );
}

#[derive(Default)]
struct Listening {
    requests: Mutex<Vec<i32>>,
    events: Mutex<Vec<String>>,
}

impl ServerRequests for Listening {
    fn request(&self, request: Command, answers: &mut Answers<'_>) {
        self.requests.lock().push(request.code);
        answers.answer(
            request.id(),
            Command::response(request.id(), 0).with_body(request.body.clone()),
        );
    }
    fn opened(&self, _: &Connection) {
        self.events.lock().push("opened".into());
    }
    fn closed(&self, _: &Connection, reason: &CloseReason) {
        self.events.lock().push(reason.to_string());
    }
}

#[tokio::test]
async fn requests_of_the_server_are_handed_to_the_client() {
    let (probe, server) = serve(Limits::default());
    let listening = Arc::new(Listening::default());
    let client = Client::with_requests(ClientConfig::default(), listening.clone()).unwrap();
    client
        .call(&server.local_addr().to_string(), echo("x"), TIMEOUT)
        .await
        .unwrap();
    let connection = probe.opened.lock()[0].clone();
    let answer = connection
        .call(Command::request(221).with_body("state?"), TIMEOUT)
        .await
        .unwrap();
    assert_eq!(answer.body, "state?");
    connection.oneway(Command::request(40)).unwrap();
    until_async("the notice came", async || {
        *listening.requests.lock() == [221, 40]
    })
    .await;
    drop(client);
    until_async("the connection ended", async || {
        listening.events.lock().len() == 2
    })
    .await;
    assert_eq!(
        *listening.events.lock(),
        ["opened", "the client was closed"]
    );

    // A client without a handler refuses the server's requests.
    let client = Client::new(ClientConfig::default()).unwrap();
    client
        .call(&server.local_addr().to_string(), echo("x"), TIMEOUT)
        .await
        .unwrap();
    let connection = probe.opened.lock()[1].clone();
    assert_eq!(
        connection
            .call(Command::request(221), TIMEOUT)
            .await
            .unwrap()
            .code,
        response::REQUEST_CODE_NOT_SUPPORTED
    );
}

#[tokio::test]
async fn every_request_is_signed() {
    struct Sign;
    impl RequestSigner for Sign {
        fn sign(&self, request: &mut Command) {
            let signature = format!(
                "{}+{}",
                request.ext.get("a").unwrap_or(""),
                request.body.len()
            );
            request.ext.push("Signature", &signature);
        }
    }
    let (probe, server) = serve(Limits::default());
    let client = Client::new(ClientConfig {
        signer: Some(Arc::new(Sign)),
        ..Default::default()
    })
    .unwrap();
    let addr = server.local_addr().to_string();
    client
        .oneway(&addr, echo("four").with_ext("a", "1"))
        .await
        .unwrap();
    client
        .call(&addr, echo("six").with_ext("a", "2"), TIMEOUT)
        .await
        .unwrap();
    let requests = probe.requests.lock();
    assert_eq!(requests[0].ext.get("Signature"), Some("1+4"));
    assert_eq!(requests[1].ext.get("Signature"), Some("2+3"));
}

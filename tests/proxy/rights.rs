//! What clients get and keep that have no right, or have lost it.

use minimq_proxy::METHODS;
use minimq_proxy::code::*;
use minimq_proxy::wire::*;

use super::sdk::*;
use super::{WAIT, cluster, start};
use crate::mqadmin::support::Lab;

const ACCOUNTS: &str = "
globalWhiteRemoteAddresses: [127.0.0.1]
accounts:
  - { accessKey: the-owner, secretKey: the-secret, topicPerms: [T=PUB|SUB, U=PUB], groupPerms: [G=SUB] }
  - { accessKey: no-rights, secretKey: the-secret }
  - { accessKey: the-admin, secretKey: the-secret, admin: true }
";

/// A cluster with [`ACCOUNTS`], whose proxy has this many places for connections, and as many for clients.
async fn guarded(folder: &tempfile::TempDir, places: &str) -> (Lab, Sdk) {
    let file = folder.path().join("plain_acl.yml");
    std::fs::write(&file, ACCOUNTS).unwrap();
    let keys = cluster()
        .set("aclEnable", "true")
        .set("aclFile", file.to_str().unwrap());
    start(keys.set("grpcMaxConnections", places)).await
}

fn client(connection: &Sdk, account: &str, id: &str) -> Sdk {
    connection
        .signed(account, "the-secret")
        .with("x-mq-client-id", id)
}

async fn assert_ends_unauthorized(mut stream: Stream, why: &str) {
    let last: TelemetryCommand = stream.next().await.unwrap();
    is(&last.status, UNAUTHORIZED, why);
    assert!(stream.next::<TelemetryCommand>().await.is_none());
    assert_eq!(stream.end.0, grpc_status::PERMISSION_DENIED);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_account_without_rights_gets_nothing_from_any_call() {
    let folder = tempfile::tempdir().unwrap();
    let (_lab, connection) = guarded(&folder, "100").await;
    let owner = client(&connection, "the-owner", "same");
    let stranger = client(&connection, "no-rights", "same");
    owner.send(message("T", "x")).await;
    let got = owner.receive(&receive_request("G", "T"), 1).await.remove(0);
    let half = with(message("T", "x"), |system| {
        system.message_type = message_type::TRANSACTION
    });
    let half = owner.send(half).await;
    let timed = with(message("T", "x"), |system| {
        let now_ms = minimq_common::clock::Clock::system().now_ms();
        system.message_type = message_type::DELAY;
        system.delivery_timestamp = Some(Time::of_ms(now_ms + 3_600_000));
    });
    let recall = RecallMessageRequest {
        topic: Resource::named("T"),
        recall_handle: owner.send(timed).await.recall_handle,
    };
    let assignment = QueryAssignmentRequest {
        topic: Resource::named("T"),
        group: Resource::named("G"),
        endpoints: endpoints(),
    };
    let manual = crate::readme::page("docs/reference/rights.md");
    for method in METHODS {
        assert!(
            manual.contains(&format!("`{method}`")),
            "add {method} to docs/reference/rights.md"
        );
        let status = match method {
            "SendMessage" => stranger.try_send(&[message("T", "x")]).await.status,
            "AckMessage" => stranger.ack("G", &got).await,
            "ReceiveMessage" => stranger.try_receive(&receive_request("G", "T")).await.0,
            "ChangeInvisibleDuration" => stranger.change("G", &got, 0).await,
            "ForwardMessageToDeadLetterQueue" => stranger.forward("G", &got).await,
            "EndTransaction" => stranger.end("T", &half, ROLLBACK).await,
            "RecallMessage" => stranger.outcome(method, &recall).await,
            "QueryRoute" => stranger.route("T").await.status,
            "QueryAssignment" => stranger.outcome(method, &assignment).await,
            "Telemetry" => stranger.telemetry(producer_settings(&["T"])).await.1.status,
            // These concern only what the caller's own account has done.
            "Heartbeat" | "NotifyClientTermination" => {
                is_ok(&stranger.outcome(method, &HeartbeatRequest::default()).await);
                continue;
            }
            "SyncLiteSubscription" => {
                is(
                    &stranger.outcome(method, &assignment).await,
                    NOT_IMPLEMENTED,
                    "",
                );
                continue;
            }
            _ => panic!("try {method} here"),
        };
        is(&status, UNAUTHORIZED, "permission");
    }
    is_ok(&owner.ack("G", &got).await);
    is_ok(&owner.end("T", &half, COMMIT).await);
    is_ok(&owner.outcome("RecallMessage", &recall).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_withdrawn_right_ends_the_streams_that_use_it_and_frees_their_places() {
    let folder = tempfile::tempdir().unwrap();
    let (lab, connection) = guarded(&folder, "3").await;
    let [producer, consumer, idle] =
        ["producer", "consumer", "idle"].map(|id| client(&connection, "the-owner", id));
    let (of_producer, _) = producer.telemetry(producer_settings(&["U"])).await;
    // A topic that its settings do not name.
    producer.send(message("T", "x")).await;
    let (of_consumer, _) = consumer.telemetry(consumer_settings("G", "T")).await;
    let (of_idle, _) = idle.telemetry(producer_settings(&[])).await;

    let file = folder.path().join("plain_acl.yml");
    std::fs::write(file, ACCOUNTS.replace("T=PUB|SUB", "T=SUB")).unwrap();
    assert_ends_unauthorized(of_producer, "topic:T").await;
    producer.send(message("U", "x")).await;

    lab.ok("deleteAclConfig -c DefaultCluster -a the-owner");
    assert_ends_unauthorized(of_consumer, "No acl config").await;
    assert_ends_unauthorized(of_idle, "No acl config").await;
    for id in ["a", "b", "c"] {
        let next = client(&connection, "the-admin", id);
        WAIT.until_async("a place", async || {
            next.route("T").await.status.unwrap().code == OK
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_clients_keep_no_place() {
    let folder = tempfile::tempdir().unwrap();
    let (lab, connection) = guarded(&folder, "2").await;
    client(&connection, "the-owner", "first")
        .send(message("T", "x"))
        .await;
    let address = lab.cluster.proxy().unwrap();
    let refused = Sdk::connect(address, "refused").await;
    let mut silent_streams = Vec::new();
    for (account, id) in [("unknown", "a"), ("no-rights", "b"), ("unknown", "c")] {
        let stranger = client(&connection, account, id);
        is(
            &stranger.try_send(&[message("T", "x")]).await.status,
            UNAUTHORIZED,
            "",
        );
        let (mut stream, answer) = stranger.telemetry(producer_settings(&["T"])).await;
        is(&answer.status, UNAUTHORIZED, "");
        while stream.next::<TelemetryCommand>().await.is_some() {}
    }
    is(
        &refused
            .outcome("Heartbeat", &HeartbeatRequest::default())
            .await,
        UNAUTHORIZED,
        "",
    );
    for id in ["d", "e"] {
        silent_streams.push(client(&connection, "unknown", id).open("Telemetry").await);
    }
    WAIT.until_async("the place of the refused connection", async || {
        let next = client(&Sdk::connect(address, "next").await, "the-owner", "next");
        let answer = next.begin("Heartbeat", &[]).await.next::<Outcome>().await;
        answer.is_some_and(|answer| answer.status.unwrap().code == OK)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_whose_http_requests_are_refused_keeps_no_place() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let folder = tempfile::tempdir().unwrap();
    let (lab, _first) = guarded(&folder, "2").await;
    let address = lab.cluster.proxy().unwrap();
    let mut refused = tokio::net::TcpStream::connect(address).await.unwrap();
    let request = b"POST /v1/topics/T/messages HTTP/1.1\r\nContent-Length: 1\r\n\r\nx";
    // It is never idle, so only its eviction ends it.
    WAIT.until_async("the end of the connection", async || {
        let _ = refused.write_all(request).await;
        refused.read(&mut [0; 4096]).await.unwrap_or(0) == 0
    })
    .await;
}

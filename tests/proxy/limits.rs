//! Each limit refuses by its name, and damaged requests are refused.

use minimq_proxy::code::*;
use minimq_proxy::wire::*;
use minimq_testkit::Random;
use prost::Message as _;

use super::sdk::*;
use super::{WAIT, cluster, start};

/// The `grpc-status` and `grpc-message` with which a heartbeat ends.
async fn end_of_heartbeat(sdk: &Sdk) -> (String, String) {
    let mut stream = sdk.begin("Heartbeat", &[]).await;
    while stream.next::<Outcome>().await.is_some() {}
    stream.end
}

fn is_exhausted((status, why): (String, String), key: &str) -> bool {
    status == grpc_status::RESOURCE_EXHAUSTED && why.contains(key)
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_clients_and_streams_are_limited() {
    let (lab, sdk) = start(
        cluster()
            .set("grpcMaxConnections", "2")
            .set("grpcMaxConcurrentCallsPerConnection", "3"),
    )
    .await;
    let address = lab.cluster.proxy().unwrap();
    let second = Sdk::connect(address, "second").await;
    assert_eq!(
        [
            end_of_heartbeat(&sdk).await.0,
            end_of_heartbeat(&second).await.0
        ],
        [grpc_status::OK, grpc_status::OK]
    );
    assert!(is_exhausted(
        end_of_heartbeat(&Sdk::connect(address, "third").await).await,
        "grpcMaxConnections"
    ));
    is(
        &sdk.with("x-mq-client-id", "third").route("T").await.status,
        TOO_MANY_REQUESTS,
        "grpcMaxConnections",
    );
    drop(second);
    WAIT.until_async("a free place", async || {
        end_of_heartbeat(&Sdk::connect(address, "third").await)
            .await
            .0
            == grpc_status::OK
    })
    .await;

    let mut open = Vec::new();
    for _ in 0..3 {
        open.push(sdk.telemetry(producer_settings(&[])).await);
    }
    assert!(is_exhausted(
        end_of_heartbeat(&sdk).await,
        "grpcMaxConcurrentCallsPerConnection"
    ));
    open.pop();
    WAIT.until_async("a free stream", async || {
        end_of_heartbeat(&sdk).await.0 == grpc_status::OK
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_http_request_counts_as_open_until_its_body_ends() {
    const LIMIT: &str = "grpcMaxConcurrentCallsPerConnection";
    let (_lab, sdk) = start(cluster().set(LIMIT, "3")).await;
    let mut stalled_uploads = Vec::new();
    WAIT.until_async("the limit", async || {
        stalled_uploads.push(sdk.open_path("/v1/elsewhere").await);
        is_exhausted(end_of_heartbeat(&sdk).await, LIMIT)
    })
    .await;

    for upload in &mut stalled_uploads {
        upload.write(&[], true);
        upload.answered().await;
    }
    WAIT.until_async("a free stream", async || {
        end_of_heartbeat(&sdk).await.0 == grpc_status::OK
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_receives_and_bytes_are_limited() {
    let (_lab, sdk) = start(
        cluster()
            .set("grpcMaxWaitingReceives", "1")
            .set("grpcMaxPendingBytes", "1000000"),
    )
    .await;
    let long = ReceiveMessageRequest {
        long_polling_timeout: Some(Time::of_ms(20_000)),
        ..receive_request("G", "T")
    };
    let a = std::pin::pin!(sdk.try_receive(&long));
    let b = std::pin::pin!(sdk.try_receive(&long));
    let (refused, waiting) = {
        let mut a = a;
        let mut b = b;
        tokio::select! {
            (status, _) = &mut a => (status, b),
            (status, _) = &mut b => (status, a),
        }
    };
    is(&refused, TOO_MANY_REQUESTS, "grpcMaxWaitingReceives");
    let (_, (_, got)) = tokio::join!(sdk.send(message("T", vec![1; 900_000])), waiting);
    assert_eq!(got.len(), 1);

    is(
        &sdk.try_send(&[message("T", vec![1; 1_000_001])])
            .await
            .status,
        TOO_MANY_REQUESTS,
        "grpcMaxPendingBytes",
    );
    sdk.send(message("T", vec![1; 900_000])).await;
    // Only the gRPC prefix is sent, with a length one above the limit. A send may have `maxMessageSize` (4 MiB) plus
    // 1 MiB, and any other request 256 KiB.
    for (method, len) in [
        ("SendMessage", (5_u32 << 20) + 1),
        ("AckMessage", (256 << 10) + 1),
    ] {
        let mut stream = sdk.open(method).await;
        stream
            .requests
            .send_data([&[0][..], &len.to_be_bytes()].concat().into(), false)
            .unwrap();
        is(
            &stream.next::<Outcome>().await.unwrap().status,
            PAYLOAD_TOO_LARGE,
            "maxMessageSize",
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_requests_get_a_status_and_the_proxy_goes_on() {
    let (_lab, sdk) = start(cluster()).await;
    // Each message has a prefix of a compression flag and four bytes of length. The rows are: protobuf that ends within
    // a field, no message, a message shorter than its length, and the flag without a `grpc-encoding`.
    for (frames, words) in [
        (&b"\0\0\0\0\x02\x0A\x05"[..], "damaged"),
        (b"", "exactly one"),
        (b"\0\0\0\0\x09a", "damaged"),
        (b"\x01\0\0\0\0", "compress"),
    ] {
        let mut stream = sdk.open("SendMessage").await;
        stream.requests.send_data(frames.into(), true).unwrap();
        is(
            &stream.next::<Outcome>().await.unwrap().status,
            BAD_REQUEST,
            words,
        );
    }
    is(
        &sdk.with("x-mq-client-id", " ").route("T").await.status,
        CLIENT_ID_REQUIRED,
        "x-mq-client-id",
    );
    is(
        &sdk.outcome("SyncLiteSubscription", &Outcome::default())
            .await,
        NOT_IMPLEMENTED,
        "lite",
    );
    for (method, request, status) in [
        ("PullMessage", &[][..], grpc_status::UNIMPLEMENTED),
        ("Telemetry", b"\xFF", grpc_status::INVALID_ARGUMENT),
    ] {
        let mut stream = sdk.begin(method, request).await;
        assert!(
            stream.next::<Outcome>().await.is_none() && stream.end.0 == status,
            "{:?}",
            stream.end
        );
    }

    sdk.send(message("T", "x")).await;
    let got = sdk.receive(&receive_request("G", "T"), 1).await.remove(0);
    let group = Resource::named("G");
    let topic = Resource::named("T");
    let receipt_handle = system(&got).receipt_handle.clone().unwrap();
    let invisible_duration = Some(Time::of_ms(1500));
    let sound = [
        (
            "SendMessage",
            SendMessageRequest {
                messages: vec![got.encode_to_vec().into()],
            }
            .encode_to_vec(),
        ),
        ("ReceiveMessage", receive_request("G", "T").encode_to_vec()),
        (
            "QueryRoute",
            QueryRouteRequest {
                topic: topic.clone(),
                endpoints: endpoints(),
            }
            .encode_to_vec(),
        ),
        (
            "ChangeInvisibleDuration",
            ChangeInvisibleDurationRequest {
                group,
                topic,
                receipt_handle,
                invisible_duration,
                suspend: None,
            }
            .encode_to_vec(),
        ),
    ];
    let mut random = Random::new(37);
    let impatient = sdk.with("grpc-timeout", "200m");
    for _ in 0..600 {
        let (method, mut request) = random.one_of(&sound).clone();
        let at = random.below(request.len());
        request[at] = random.number() as u8;
        let status = impatient
            .begin(method, &request)
            .await
            .next::<Outcome>()
            .await
            .and_then(|outcome| outcome.status);
        assert!(status.is_some(), "{method}: {}", request.escape_ascii());
    }
    sdk.send(message("T", "x")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_at_both_of_its_limits_is_stored() {
    let (_lab, sdk) = start(cluster()).await;
    // The most messages of a batch, whose bodies add up to exactly `maxMessageSize` (4 MiB).
    let mut batch = vec![message("T", vec![1; 1024]); 4096];
    let stored = sdk.try_send(&batch).await;
    is_ok(&stored.status);
    assert_eq!(stored.entries.len(), 4096);
    batch[0].body = vec![1; 1025].into();
    is(
        &sdk.try_send(&batch).await.status,
        MESSAGE_BODY_TOO_LARGE,
        "maxMessageSize",
    );
}

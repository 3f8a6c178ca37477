//! Access control. The brokers trust every connection from this machine, and so from the proxy.

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::SdkCaller;
use minimq_proxy::code::*;
use minimq_proxy::wire::*;

use super::sdk::*;
use super::{cluster, start};
use crate::broker_process::Wire;
use crate::mqadmin::support::Lab;

const ACCOUNTS: &str = "
globalWhiteRemoteAddresses: [127.0.0.1]
accounts:
  - { accessKey: the-seller, secretKey: seller-secret, whiteRemoteAddress: 127.0.0.1, topicPerms: [T=PUB] }
  - { accessKey: the-reader, secretKey: reader-secret, topicPerms: [T=SUB], groupPerms: [G=SUB] }
  - { accessKey: the-admin, secretKey: admin-secret, admin: true }
";

/// A cluster with [`ACCOUNTS`], and three clients: an unsigned one, the seller and the reader.
pub(super) async fn guarded(folder: &tempfile::TempDir) -> (Lab, [Sdk; 3]) {
    let file = folder.path().join("plain_acl.yml");
    std::fs::write(&file, ACCOUNTS).unwrap();
    let (lab, nobody) = start(
        cluster()
            .set("aclEnable", "true")
            .set("aclFile", file.to_str().unwrap()),
    )
    .await;
    let seller = nobody.signed("the-seller", "seller-secret");
    let reader = nobody.signed("the-reader", "reader-secret");
    (lab, [nobody, seller, reader])
}

#[tokio::test(flavor = "multi_thread")]
async fn each_call_needs_the_clients_own_signature_and_permission() {
    let folder = tempfile::tempdir().unwrap();
    let (lab, [nobody, seller, reader]) = guarded(&folder).await;
    seller.send(message("T", "x")).await;
    let open = seller
        .send(with(message("T", "x"), |system| {
            system.message_type = message_type::TRANSACTION
        }))
        .await;
    let got = reader
        .receive(&receive_request("G", "T"), 1)
        .await
        .remove(0);
    for (stranger, why) in [
        (nobody.clone(), "No accessKey"),
        (nobody.signed("", ""), "No accessKey"),
        (nobody.signed("unknown-key", "x"), "No acl config"),
        (nobody.signed("the-seller", "wrong"), "signature"),
        (nobody.signed("the-reader", "wrong"), "signature"),
        // The signature of an overheard remoting request, which covers the values of its fields: the key and the topic.
        // It must not pass as the signature of a date.
        (
            nobody.signing("the-adminT", "the-admin", "admin-secret"),
            "signature",
        ),
    ] {
        for status in [
            stranger.route("T").await.status,
            stranger.route("Missing").await.status,
            stranger.try_send(&[message("T", "x")]).await.status,
            stranger.end("T", &open, COMMIT).await,
            stranger.try_receive(&receive_request("G", "T")).await.0,
            stranger.ack("G", &got).await,
            stranger.change("G", &got, 0).await,
            stranger.forward("G", &got).await,
            stranger.telemetry(producer_settings(&[])).await.1.status,
            stranger
                .telemetry(consumer_settings("G", "T"))
                .await
                .1
                .status,
        ] {
            is(&status, UNAUTHORIZED, why);
        }
    }
    for status in [
        reader.try_send(&[message("T", "x")]).await.status,
        reader.end("T", &open, COMMIT).await,
        // A producer's stream gets the messages of open transactions, so it needs the right to publish.
        reader.telemetry(producer_settings(&["T"])).await.1.status,
        reader.try_receive(&receive_request("Other", "T")).await.0,
        reader
            .telemetry(consumer_settings("Other", "T"))
            .await
            .1
            .status,
        seller.try_receive(&receive_request("G", "T")).await.0,
        seller.ack("G", &got).await,
        seller.route("Missing").await.status,
    ] {
        is(&status, UNAUTHORIZED, "permission");
    }
    let impostor = nobody.signed("the-reader", "wrong");
    is(
        &impostor
            .outcome("NotifyClientTermination", &HeartbeatRequest::default())
            .await,
        UNAUTHORIZED,
        "signature",
    );
    assert!(lab.ok("consumerConnection -g G").contains("first"));
    assert!(!lab.ok("topicList").contains("Missing"));
    is_ok(&reader.route("T").await.status);
    is_ok(&reader.ack("G", &got).await);
    is_ok(&seller.end("T", &open, COMMIT).await);
    reader.receive(&receive_request("G", "T"), 1).await;

    lab.ok("deleteAccessConfig -c DefaultCluster -a the-seller");
    is(
        &seller.try_send(&[message("T", "x")]).await.status,
        UNAUTHORIZED,
        "No acl config",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_signature_of_an_sdk_does_not_administer_a_broker() {
    let folder = tempfile::tempdir().unwrap();
    let (lab, _) = guarded(&folder).await;
    // `printf 20260101T000000Z | openssl sha1 -hmac admin-secret`
    let signature = Some("991af87d85d84ad154787b5a9d6719b1b8aa5b87");
    let caller = SdkCaller {
        peer: "127.0.0.1:1",
        access_key: Some("the-admin"),
        date: Some("20260101T000000Z"),
        signature,
        aws_text: None,
    };
    let mut wire = Wire::connect(lab.broker(0)).unwrap();
    assert_eq!(
        wire.call(&Command::request_with(request::DESCRIBE_FOR_SDK, &caller))
            .code,
        response::SUCCESS
    );
    for code in [
        request::UPDATE_BROKER_CONFIG,
        request::GET_BROKER_CONFIG,
        request::VIEW_MESSAGE_BY_ID,
    ] {
        let answer = wire.call(&Command::request_with(code, &caller));
        assert!(answer.remark().contains("signature failed"), "{answer:?}");
    }
}

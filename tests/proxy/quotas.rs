//! The quotas of an SDK client's own account apply, and it gets the status from which SDKs back off.

use minimq_proxy::code::*;

use super::access::guarded;
use super::sdk::*;

#[tokio::test(flavor = "multi_thread")]
async fn sends_get_too_many_requests_and_receives_get_fewer_messages() {
    let folder = tempfile::tempdir().unwrap();
    let (lab, [nobody, seller, reader]) = guarded(&folder).await;
    lab.topic("T", 1);
    lab.ok("quota set user the-seller send.bytes=1 -c DefaultCluster");
    lab.ok("quota set user the-reader consume.rate=5 -c DefaultCluster");
    // This send passes, and leaves a debt of hours at one byte per second.
    seller.send(message("T", "x".repeat(10_000))).await;
    let refused = seller.try_send(&[message("T", "x")]).await.status;
    is(
        &refused,
        TOO_MANY_REQUESTS,
        "account the-seller has used up its quota send.bytes=1 per second: try again in",
    );
    let other = nobody.signed("the-admin", "admin-secret");
    for _ in 0..4 {
        other.send(message("T", "x")).await;
    }
    // A response has at most a tenth of a second's quota, but at least one message.
    for _ in 0..5 {
        let got = reader.receive(&receive_request("G", "T"), 1).await;
        assert_eq!(got.len(), 1);
        is(&reader.ack("G", &got[0]).await, OK, "");
    }
}

//! What a client learns of a refused start, and what tools learn of a client that has started.

use minimq_client::Client;
use minimq_proxy::code::*;
use minimq_proxy::wire::*;

use super::access::guarded;
use super::sdk::*;
use super::{WAIT, cluster, start};

#[tokio::test(flavor = "multi_thread")]
async fn the_next_routes_of_a_java_client_repeat_why_its_settings_were_refused() {
    let (_lab, sdk) = start(cluster().set("enablePropertyFilter", "true")).await;
    let java = sdk.with("x-mq-language", "JAVA");
    let mut bad_filter = consumer_settings("G", "T");
    bad_filter.subscription.as_mut().unwrap().subscriptions[0].expression =
        Some(FilterExpression {
            kind: FILTER_SQL,
            expression: "a >".to_owned(),
        });
    for (settings, code) in [
        (bad_filter, ILLEGAL_FILTER_EXPRESSION),
        (consumer_settings("no group", "T"), ILLEGAL_CONSUMER_GROUP),
    ] {
        let refusal = java.telemetry(settings).await.1.status;
        is(&refusal, code, "");
        for _ in 0..2 {
            assert_eq!(java.route("T").await.status, refusal);
        }
        is_ok(&java.route("Other").await.status);
        is_ok(
            &java
                .with("x-mq-client-id", "second")
                .route("T")
                .await
                .status,
        );
        is_ok(&java.telemetry(consumer_settings("G", "T")).await.1.status);
        is_ok(&java.route("T").await.status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_client_itself_can_spoil_its_start() {
    let folder = tempfile::tempdir().unwrap();
    let (_lab, [_, _, reader]) = guarded(&folder).await;
    let reader = reader.with("x-mq-language", "JAVA");
    let impostor = reader.signed("the-reader", "wrong");
    for group in ["G", "no group"] {
        impostor.telemetry(consumer_settings(group, "T")).await;
        is_ok(&reader.route("T").await.status);
    }
    reader.telemetry(consumer_settings("Other", "T")).await;
    is(&reader.route("T").await.status, UNAUTHORIZED, "permission");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_report_of_a_consumer_has_what_the_stock_tools_parse() {
    let (lab, sdk) = start(cluster()).await;
    let _stream = sdk.telemetry(consumer_settings("G", "T")).await;
    let admin = Client::connect(lab.name_server()).await.unwrap().admin();
    let report = async || admin.running_info("G", "first", false).await;
    WAIT.until_async("the report", async || report().await.is_ok())
        .await;
    let properties = report().await.unwrap().properties;
    assert!(
        properties["PROP_CONSUMER_START_TIMESTAMP"]
            .parse::<i64>()
            .unwrap()
            > 0
    );
    assert_eq!(properties["PROP_CONSUME_TYPE"], "CONSUME_PASSIVELY");
    assert!(!lab.line("cluster health").out.contains("without owner"));
}

//! Quotas as applications and operators meet them: with the client crate, `mqadmin` and the metrics.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use minimq_client::{Client, Credentials, Filter, Message, Producer, StartFrom};
use minimq_protocol::body::FilterAttachment;
use minimq_protocol::refusal::RefusalKind;
use minimq_testkit::wait::until_async;

use crate::metrics::{metrics, values};
use crate::mqadmin::deployed_filters::DIVISIBLE;
use crate::mqadmin::support::Lab;

const KEEP_ALL: &str = r#"(module (memory (export "memory") 1) (func (export "minimq_filter_abi_1"))
  (func (export "filter") (result i32) (i32.const 1)))"#;

/// A cluster whose topic `T` has this quota.
async fn start(brokers: usize, quota: &str) -> (Lab, Client) {
    let builder = crate::cluster_builder()
        .brokers(brokers)
        .filter_servers(0)
        .set("metricsExporterType", "PROM");
    let lab = Lab {
        cluster: builder.start().await.unwrap(),
    };
    lab.ok(&format!("updateTopic -c DefaultCluster -t T -a {quota}"));
    let client = Client::connect(lab.name_server()).await.unwrap();
    (lab, client)
}

async fn patient_producer(client: &Client) -> Producer {
    let builder = client.producer("patient").timeout(Duration::from_secs(60));
    let producer = builder.build().await.unwrap();
    producer.warm_up(&["T"]).await.unwrap();
    producer
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_sends_wait_for_the_quota_of_each_broker_without_flooding_it() {
    let (lab, client) = start(2, "+send.rate=200").await;
    let producer = patient_producer(&client).await;
    let begun = Instant::now();
    let receipts = join_all((0..600).map(|_| producer.send(Message::new("T", "x")))).await;
    let places: BTreeSet<String> = receipts
        .into_iter()
        .map(|receipt| receipt.unwrap().offset_id)
        .collect();
    assert_eq!(places.len(), 600);
    // Two brokers take 400 messages a second together, so 600 need about 1.5 s.
    assert!(begun.elapsed() >= Duration::from_millis(1200));
    lab.stored("T", 600);
    // A producer that retried without waiting would be refused far more often than four times for each message.
    for quota in lab.json("quota list").as_array().unwrap() {
        assert!(quota["limited"].as_i64().unwrap() < 2400, "{quota}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_sends_with_a_key_keep_their_order() {
    // A message is paid for in so short a time that later ones would often pass right after a refusal.
    let (_lab, client) = start(1, "+send.rate=2000").await;
    let producer = patient_producer(&client).await;
    let message = || Message::new("T", "x");
    let mut receipts = join_all((0..3000).map(|_| producer.send_keyed("key", message()))).await;
    receipts
        .extend(join_all((0..1500).map(|_| producer.send_keyed_batched("key", message()))).await);
    for (receipt, offset) in receipts.into_iter().zip(0..) {
        assert_eq!(receipt.unwrap().queue_offset, offset);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_see_who_is_limited_and_the_remedy_frees_a_waiting_send() {
    let (lab, client) = start(1, "+send.bytes=1,+send.rate=1000").await;
    let patient = patient_producer(&client).await;
    patient
        .send(Message::new("T", vec![0; 4000]))
        .await
        .unwrap();
    assert!(!lab.ok("cluster health").contains("quota"));
    let usual = client.producer("usual").build().await.unwrap();
    until_async("a refusal in time", async || {
        let error = usual.send(Message::new("T", "x")).await.unwrap_err();
        error.is_retryable() && error.refusal_kind() == Some(RefusalKind::Quota)
    })
    .await;

    let status = lab.json("quota list");
    let row = |at: usize| {
        format!(
            "{} {} {}",
            status[at]["name"], status[at]["quota"], status[at]["limiting"]
        )
    };
    assert_eq!(
        [row(0), row(1)],
        [r#""T" "send.bytes" true"#, r#""T" "send.rate" false"#]
    );
    let text = metrics(&lab.cluster.metrics()[1]).await;
    let labels = [
        ("quota_owner_kind", "topic"),
        ("quota_owner", "T"),
        ("quota_key", "send.bytes"),
    ];
    assert_eq!(values(&text, "minimq_quota_limit", &labels), [1.0]);
    assert_eq!(values(&text, "minimq_quota_used_total", &labels), [4000.0]);
    assert_eq!(
        values(&text, "minimq_quota_dropped_requests_total", &labels),
        [0.0]
    );
    assert!(values(&text, "minimq_quota_limited_requests_total", &labels)[0] > 0.0);

    let waiting = tokio::spawn(async move { patient.send(Message::new("T", "x")).await });
    let diagnosis = lab.ok("cluster health");
    let (_, finding) = diagnosis
        .split_once("topic T at broker-a: send.bytes=1")
        .expect(&diagnosis);
    let remedy = finding.split('`').nth(1).unwrap();
    lab.ok(&remedy.replace("mqadmin ", "").replace("=N", "=1000"));
    waiting.await.unwrap().unwrap();
    lab.stored("T", 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_with_uploaded_and_deployed_filters_use_their_own_quotas() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("plain_acl.yml");
    let accounts = "globalWhiteRemoteAddresses: [127.0.0.1]\n\
                    accounts: [{accessKey: the-reader, secretKey: the-secret}]";
    std::fs::write(&file, accounts).unwrap();
    let builder = crate::cluster_builder()
        .set("aclEnable", "true")
        .set("aclFile", file.to_str().unwrap());
    let lab = Lab {
        cluster: builder.start().await.unwrap(),
    };
    lab.topic("T", 2);
    lab.ok("quota set user the-reader consume.rate=40 -c DefaultCluster");
    let builder = Client::builder().name_servers(lab.name_server());
    let client = builder
        .credentials(Credentials::new("the-reader", "the-secret"))
        .build()
        .await
        .unwrap();
    let producer = patient_producer(&client).await;
    for number in 0..40 {
        producer
            .send(Message::new("T", "x").property("SequenceId", number.to_string()))
            .await
            .unwrap();
    }
    let admin = client.admin();
    let mut attachment = FilterAttachment::new("fourth", "deployed", "T");
    attachment.parameters = [("by".into(), "4".into())].into();
    _ = admin.deploy_filter("fourth", DIVISIBLE).await.unwrap();
    _ = admin.attach_filter(&attachment).await.unwrap();
    for (group, filter, wanted) in [
        ("deployed", "*".into(), 10),
        ("uploaded", Filter::wasm(KEEP_ALL), 40),
    ] {
        lab.ok(&format!(
            "updateSubGroup -c DefaultCluster -g {group} --attributes +consume.rate=50"
        ));
        let seen = Arc::new(AtomicUsize::new(0));
        let counter = seen.clone();
        let builder = client
            .push_consumer(group)
            .subscribe("T", filter)
            .start_from(StartFrom::Beginning);
        let count = move |_| {
            counter.fetch_add(1, Ordering::SeqCst);
            async {}
        };
        let consumer = builder.run(count).await.unwrap();
        until_async(group, async || seen.load(Ordering::SeqCst) == wanted).await;
        consumer.stop().await.unwrap();
    }
    let quotas = admin.quotas(lab.broker(0)).await.unwrap().quotas;
    // The quotas are those of the group `deployed`, the group `uploaded`, and the account that both use.
    let used: Vec<i64> = quotas.iter().map(|quota| quota.used).collect();
    // A filter server that runs out of time pulls some messages again.
    assert!(
        used[0] == 10 && used[1] >= 40 && used[2] == used[0] + used[1],
        "{quotas:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tool_does_not_take_a_used_up_quota_for_the_end_of_a_queue() {
    let (lab, client) = start(1, "+send.rate=1000").await;
    lab.ok("updateSubGroup -c DefaultCluster -g TOOLS_CONSUMER --attributes +consume.rate=1");
    let producer = patient_producer(&client).await;
    let queue = producer.send(Message::new("T", "x")).await.unwrap().queue;
    lab.stored("T", 1);
    let admin = client.admin();
    for pulled in join_all((0..4).map(|_| admin.pull(&queue, "*", 0, 1))).await {
        assert_eq!(pulled.unwrap().messages.len(), 1);
    }
}

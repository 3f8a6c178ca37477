//! The attributes that OpenTelemetry's conventions for messaging require of a span.
#![cfg(feature = "opentelemetry")]

use std::sync::Arc;

use futures_util::StreamExt;
use minimq_client::telemetry::{TraceContext, span_of};
use minimq_client::{Delivery, Message, Outcome, StartFrom};
use minimq_protocol::message::properties::name::SHARDING_KEY;
use minimq_testkit::{alone, wait};
use opentelemetry::Value;
use opentelemetry::trace::{Status, TracerProvider};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use parking_lot::Mutex;
use tracing_subscriber::prelude::*;

use crate::support::Cluster;
use crate::support::applications::reading;

#[derive(Debug, Clone, Default)]
struct Spans(Arc<Mutex<Vec<SpanData>>>);

impl SpanExporter for Spans {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.0.lock().extend(batch);
        Ok(())
    }
}

impl Spans {
    async fn first_of(&self, group: &'static str) -> SpanData {
        let is_of_group =
            |span: &&SpanData| value(span, "messaging.consumer.group.name") == Some(group.into());
        wait::until_async(group, async || {
            self.0.lock().iter().find(is_of_group).cloned()
        })
        .await
    }
}

fn value(span: &SpanData, key: &str) -> Option<Value> {
    let found = span.attributes.iter().find(|one| one.key.as_str() == key);
    found.map(|one| one.value.clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn spans_of_handlers_and_of_received_messages_have_the_required_attributes() {
    if alone::passed_in_child() {
        return;
    }
    let spans = Spans::default();
    let provider = SdkTracerProvider::builder()
        .with_simple_exporter(spans.clone())
        .build();
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("test"));
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(layer)).unwrap();
    let cluster = Cluster::start().await;
    cluster.topic("shop%T", 1).await;
    let client = cluster
        .client_builder()
        .namespace("shop")
        .build()
        .await
        .unwrap();
    let producer = client.producer("P").build().await.unwrap();
    for body in ["1", "2"] {
        producer
            .send(Message::new("T", body).property(SHARDING_KEY, "order-7"))
            .await
            .unwrap();
    }

    let receiver = client
        .receiver("simple")
        .subscribe("T", "*")
        .start_from(StartFrom::Beginning)
        .start()
        .await
        .unwrap();
    let mut messages = receiver.messages();
    for _ in 0..2 {
        let received = messages.next().await.unwrap().unwrap();
        drop(span_of(&received));
        received.ack().await.unwrap();
    }
    let _failing = reading(&client, "failing", "T")
        .hook(TraceContext)
        .run_batched(2, |batch: Vec<Delivery>| async move {
            Vec::from_iter(batch.iter().map(|_| Outcome::RetryAtLevel(18)))
        })
        .await
        .unwrap();

    let single = spans.first_of("simple").await;
    let batch = spans.first_of("failing").await;
    for span in [&single, &batch] {
        assert_eq!(span.name, "process T");
        for (key, wanted) in [
            ("messaging.system", "rocketmq"),
            ("messaging.operation.name", "process"),
            ("messaging.operation.type", "process"),
            ("messaging.destination.name", "T"),
            ("messaging.rocketmq.namespace", "shop"),
            ("server.address", "127.0.0.1"),
        ] {
            assert_eq!(value(span, key), Some(wanted.into()), "{key}");
        }
    }
    for (key, of_single, of_batch) in [
        (
            "messaging.rocketmq.message.group",
            Some("order-7".into()),
            None,
        ),
        ("messaging.batch.message_count", None, Some(Value::I64(2))),
        ("error.type", None, Some("failed".into())),
    ] {
        assert_eq!(
            (value(&single, key), value(&batch, key)),
            (of_single, of_batch),
            "{key}"
        );
    }
    assert!(matches!(batch.status, Status::Error { .. }));
    client.shutdown().await;
}

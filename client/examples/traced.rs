//! One trace across a producer and a handler. Needs the feature `opentelemetry`.

mod common;

use std::sync::{Arc, Mutex};

use minimq_client::telemetry::TraceContext;
use minimq_client::{Filter, Message};
use opentelemetry::trace::TracerProvider;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use tracing::Instrument;
use tracing_subscriber::prelude::*;

/// Keeps the spans in memory. A service would export them to its collector.
#[derive(Debug, Clone, Default)]
struct Spans(Arc<Mutex<Vec<SpanData>>>);

impl SpanExporter for Spans {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.0.lock().expect("nothing panics").extend(batch);
        Ok(())
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let exporter = Spans::default();
    let provider = SdkTracerProvider::builder()
        .with_simple_exporter(exporter.clone())
        .build();
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("shop"));
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(layer))?;

    let client = common::client().await?;
    let topic = common::own("traced");
    let producer = client
        .producer("traced-producer")
        .hook(TraceContext)
        .build()
        .await?;
    producer
        .send(Message::new(&topic, "order"))
        .instrument(tracing::info_span!("checkout"))
        .await?;

    let consumer = client
        .push_consumer(common::own("traced-consumer"))
        .subscribe(&topic, Filter::all());
    let consumer = consumer.hook(TraceContext);
    let consumer = consumer
        .run(|_| async { tracing::info_span!("charge").in_scope(|| ()) })
        .await?;
    let spans = || exporter.0.lock().expect("nothing panics").clone();
    common::wait_for("three spans have ended", || spans().len() == 3).await?;
    consumer.stop().await?;
    client.shutdown().await;

    let spans = spans();
    let mut child = spans.iter().find(|span| span.name == "charge");
    let mut names = Vec::new();
    while let Some(span) = child {
        println!("trace {}: {}", span.span_context.trace_id(), span.name);
        names.push(&*span.name);
        child = spans
            .iter()
            .find(|parent| parent.span_context.span_id() == span.parent_span_id);
    }
    anyhow::ensure!(
        names == ["charge", &format!("process {topic}"), "checkout"],
        "{names:?}"
    );
    Ok(())
}

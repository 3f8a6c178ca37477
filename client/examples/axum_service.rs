//! A web service with a consumer: `/readyz` says whether it consumes, and SIGTERM or Ctrl-C stops it cleanly.
//!
//! It consumes the topic `Payments`, and listens on `HTTP_ADDR` or 127.0.0.1:3000. Try `mqadmin topic produce Payments 12.50`
//! and `curl -i 127.0.0.1:3000/readyz`.

mod common;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use minimq_client::{Delivery, Filter, PushConsumer};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let address = std::env::var("HTTP_ADDR");
    let listener = TcpListener::bind(address.as_deref().unwrap_or("127.0.0.1:3000")).await?;
    println!("listening on {}", listener.local_addr()?);

    let client = common::client().await?;
    // Before the first handler runs: until here, a signal ends the process at once.
    let stop_signal = stop_signal()?;
    let consumer = client
        .push_consumer("payment-service")
        .subscribe("Payments", Filter::all())
        .run(book)
        .await?;

    let routes = Router::new()
        .route("/readyz", get(readiness))
        .with_state(consumer.clone());
    let (stop_server, server_must_stop) = oneshot::channel();
    let server =
        axum::serve(listener, routes).with_graceful_shutdown(async { _ = server_must_stop.await });
    let server = tokio::spawn(server.into_future());

    // After the signal, this waits for running handlers and commits. Meanwhile `/readyz` answers 503.
    let stopped = consumer.run_until(stop_signal).await;
    let _ = stop_server.send(());
    server.await??;
    client.shutdown().await;
    // If the commit was lost, some messages will come again, and the exit status says so.
    Ok(stopped?)
}

/// After an error the message is delivered again.
async fn book(payment: Delivery) -> anyhow::Result<()> {
    println!("booked {}", str::from_utf8(payment.body())?);
    Ok(())
}

/// The body of the answer names the consumer's problems, if it has any.
async fn readiness(State(consumer): State<PushConsumer>) -> (StatusCode, String) {
    let status = consumer.status();
    let code = match status.is_ready() {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    };
    (code, format!("{status}\n"))
}

/// Catches SIGTERM and Ctrl-C from now on. The future ends with the first of them.
fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

//! The HTTP server that answers `/metrics` and the health probes.

use std::future::poll_fn;
use std::sync::{Arc, LazyLock, OnceLock};
use std::task::Poll;
use std::time::Duration;

use minimq_protocol::report::health::{Impact, Problem, ProblemKind, ProblemList};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::{MonitoringState, series};
use crate::escape::escape_line;
use crate::http;
use crate::http::{HttpAcceptor, Request, Response, StatusCode};

/// The maximum number of `/metrics` requests in flight. Further ones are refused.
const MAX_SCRAPES: usize = 64;
/// Limit of a request's body in bytes. No page needs one.
const MAX_BODY: usize = 16 * 1024;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause after a failed accept, as when the process has no file descriptors left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

const PROMETHEUS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPEN_METRICS_MEDIA_TYPE: &str = "application/openmetrics-text";
const OPEN_METRICS_CONTENT_TYPE: &str =
    "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// A dedicated runtime for all monitoring servers in this process. A hung disk can block the threads that serve
/// clients, and health probes must still be answered then.
pub(super) fn runtime() -> std::io::Result<&'static Runtime> {
    static RUNTIME: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(1).thread_name("monitoring");
        builder.enable_all().build()
    });
    RUNTIME.as_ref().map_err(std::io::Error::other)
}

pub(super) async fn serve(
    mut acceptor: HttpAcceptor,
    shared: Arc<MonitoringState>,
    stop: CancellationToken,
) {
    let scrapes = Arc::new(Semaphore::new(MAX_SCRAPES));
    loop {
        let accept = poll_fn(|cx| match &*shared.listener.lock() {
            Some(listener) => listener.poll_accept(cx),
            // The listener was closed for shutdown, and `stop` will end this wait.
            None => Poll::Pending,
        });
        match stop.run_until_cancelled(accept).await {
            None => return,
            Some(Ok((stream, _))) => {
                let (shared, scrapes) = (shared.clone(), scrapes.clone());
                // A scrape must keep its permit until the answer is written, which is after the handler has returned.
                // So the handler puts the permit into a slot that the connection's task owns.
                let permit_slot = Arc::new(OnceLock::new());
                let held_permit = permit_slot.clone();
                let exchange =
                    acceptor.exchange(stream, MAX_BODY, async move |request: Request| {
                        if request.uri().path() == "/metrics" {
                            let Ok(acquired) = scrapes.try_acquire_owned() else {
                                return http::text(
                                    StatusCode::SERVICE_UNAVAILABLE,
                                    "too many requests for metrics at a time\n",
                                );
                            };
                            let _ = permit_slot.set(acquired);
                        }
                        answer(request, &shared).await
                    });
                tokio::spawn(async move {
                    // A client that is too slow gets no answer. Errors are ignored, because they mean that the
                    // connection is gone.
                    let _ = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
                    drop(held_permit);
                });
            }
            Some(Err(error)) => {
                tracing::warn!(%error, "a connection for metrics was not accepted");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

fn accepts_open_metrics(request: &Request) -> bool {
    http::header_values(request, "Accept")
        .any(|accepted| accepted.contains(OPEN_METRICS_MEDIA_TYPE))
}

fn prefix_of(problem: &Problem) -> &'static str {
    use ProblemKind::{Elections, Proxy, Registration, Replication, Sends, Server};
    match (problem.impact, problem.kind) {
        (Impact::NotReady, _) => "",
        // For these kinds, `Degraded` always means that this server cannot reach another one.
        (Impact::Degraded, Elections | Proxy | Registration | Replication | Sends | Server) => {
            "waiting for other servers: "
        }
        (Impact::Degraded, _) => "degraded: ",
        (Impact::Warning, _) => "warning: ",
    }
}

/// The answer to `/readyz`. A degraded server answers 200, but without the line `ok`.
fn readiness(list: &ProblemList) -> Response {
    let mut text = String::new();
    let has_at_most_warnings = list.failures().next().is_none();
    if has_at_most_warnings {
        text.push_str("ok\n");
    }
    for problem in &list.problems {
        let prefix = prefix_of(problem);
        text += &format!("{prefix}{}\n", escape_line(&problem.reason));
    }
    let status = if list.is_ready() {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    http::text(status, text)
}

async fn answer(request: Request, shared: &Arc<MonitoringState>) -> Response {
    let is_get_or_head = http::only_reads(&request);
    if !is_get_or_head {
        return http::text(StatusCode::METHOD_NOT_ALLOWED, "only GET is answered\n");
    }
    match request.uri().path() {
        "/metrics" => scrape_metrics(shared.clone(), accepts_open_metrics(&request)).await,
        "/healthz" => http::text(StatusCode::OK, "ok\n"),
        "/masterz" if shared.monitored().is_master() => http::text(StatusCode::OK, "master\n"),
        "/masterz" => http::text(StatusCode::SERVICE_UNAVAILABLE, "no master\n"),
        "/readyz" => {
            // The role's health checks may wait for the disk.
            let monitored = shared.monitored();
            let checked = tokio::task::spawn_blocking(move || readiness(&monitored.problems()));
            checked.await.unwrap_or_else(|error| {
                http::text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n"))
            })
        }
        _ => http::text(
            StatusCode::NOT_FOUND,
            "there are /metrics, /healthz, /readyz and /masterz\n",
        ),
    }
}

async fn scrape_metrics(shared: Arc<MonitoringState>, open_metrics: bool) -> Response {
    let _scrape_guard = shared.scrape_lock.lock().await;
    let state = shared.clone();
    let written = tokio::task::spawn_blocking(move || {
        series::write(
            state.monitored(),
            &state.labels,
            state.series_limit,
            open_metrics,
        )
    });
    match written.await {
        Ok(Ok((text, dropped_series))) => {
            shared.warn_of_dropped_series(dropped_series);
            let content_type = if open_metrics {
                OPEN_METRICS_CONTENT_TYPE
            } else {
                PROMETHEUS_CONTENT_TYPE
            };
            http::response(StatusCode::OK, content_type, text)
        }
        failed => {
            tracing::error!(?failed, "the metrics could not be written");
            let why = "the metrics could not be written, see the log\n";
            http::text(StatusCode::INTERNAL_SERVER_ERROR, why)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_does_not_wait_for_others_to_repair_its_own_parts() {
        let prefix = |kind| prefix_of(&Problem::new(Impact::Degraded, kind, "why"));
        for kind in [ProblemKind::Archive, ProblemKind::Store, ProblemKind::Disk] {
            assert_eq!(prefix(kind), "degraded: ");
        }
        assert_eq!(
            prefix(ProblemKind::Elections),
            "waiting for other servers: "
        );
    }
}

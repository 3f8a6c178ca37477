//! The proxy's standard gRPC health service, `grpc.health.v1.Health`, for load balancers and Kubernetes. It reports the
//! same readiness as the HTTP endpoint `/readyz`, and needs no authentication.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt};
use tokio::time::timeout;

use crate::transport::connection::Connection;
use crate::transport::port::ProxyState;
use crate::wire::requests::{RequestReader, decode};
use crate::wire::responses::Frames;
use crate::wire::status::code;
use crate::wire::{HealthCheckRequest, HealthCheckResponse, SERVICE, serving_status};

pub(super) const MAX_REQUEST_BYTES: usize = 1 << 10;

pub(super) async fn answer(
    connection: &Arc<Connection>,
    method: &str,
    requests: RequestReader,
) -> tonic::Result<Frames> {
    if !["Check", "Watch"].contains(&method) {
        return Err(tonic::Status::unimplemented(
            "the health service has Check and Watch",
        ));
    }
    let proxy = &connection.proxy;
    let context = &proxy.context;
    let request: HealthCheckRequest = timeout(
        context.timings.request_read_timeout,
        requests.read_single(&context.memory),
    )
    .await
    .map_err(|_| tonic::Status::deadline_exceeded("the request has not ended"))?
    .and_then(|(bytes, _)| decode(bytes))
    .map_err(|refusal| match refusal.code {
        code::BAD_REQUEST => tonic::Status::invalid_argument(refusal.message),
        _ => tonic::Status::resource_exhausted(refusal.message),
    })?;
    let service_name = SERVICE.trim_matches('/');
    let is_known_service = request.service.is_empty() || request.service == service_name;
    if method == "Watch" {
        Ok(watch(connection.clone(), is_known_service))
    } else if is_known_service {
        Ok(connection.shared.responses.unary(&HealthCheckResponse {
            status: status_of(proxy),
        }))
    } else {
        Err(tonic::Status::not_found(format!(
            "the only service here is {service_name}"
        )))
    }
}

fn status_of(proxy: &ProxyState) -> i32 {
    if proxy.unready_reason().is_none() {
        serving_status::SERVING
    } else {
        serving_status::NOT_SERVING
    }
}

fn watch(connection: Arc<Connection>, is_known_service: bool) -> Frames {
    let changes = stream::unfold(
        (connection, None),
        move |(connection, last_sent)| async move {
            let proxy = &connection.proxy;
            let context = &proxy.context;
            loop {
                let has_stopped = context.stopping.is_cancelled();
                let next_shutdown_stage = if proxy.draining.is_cancelled() {
                    &context.stopping
                } else {
                    &proxy.draining
                };
                let status = if is_known_service {
                    status_of(proxy)
                } else {
                    serving_status::SERVICE_UNKNOWN
                };
                if last_sent != Some(status) {
                    let frame = connection
                        .shared
                        .responses
                        .encode(&HealthCheckResponse { status });
                    return Some((Ok(frame), (connection, Some(status))));
                }
                if has_stopped {
                    return None;
                }
                let _ = timeout(
                    context.timings.health_watch,
                    next_shutdown_stage.cancelled(),
                )
                .await;
            }
        },
    );
    let end = tonic::Status::unavailable("the proxy stops");
    Frames::Stream(changes.chain(stream::iter([Err(end)])).boxed())
}

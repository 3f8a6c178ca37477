//! The service `grpc.health.v1.Health`, which balancers and Kubernetes ask. It agrees with `/readyz`, and needs no account.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt};
use tokio::time::timeout;

use crate::transport::connection::Connection;
use crate::transport::port::Port;
use crate::wire::requests::{Requests, decode};
use crate::wire::responses::Frames;
use crate::wire::status::code;
use crate::wire::{HealthCheckRequest, HealthCheckResponse, SERVICE, serving_status};

pub(super) const LARGEST_REQUEST: usize = 1 << 10;

pub(super) async fn answer(
    connection: &Arc<Connection>,
    method: &str,
    requests: Requests,
) -> tonic::Result<Frames> {
    if !["Check", "Watch"].contains(&method) {
        return Err(tonic::Status::unimplemented(
            "the health service has Check and Watch",
        ));
    }
    let port = &connection.port;
    let context = &port.context;
    let request: HealthCheckRequest =
        timeout(context.timings.request_read, requests.only(&context.memory))
            .await
            .map_err(|_| tonic::Status::deadline_exceeded("the request has not ended"))?
            .and_then(|(bytes, _)| decode(bytes))
            .map_err(|refusal| match refusal.code {
                code::BAD_REQUEST => tonic::Status::invalid_argument(refusal.message),
                _ => tonic::Status::resource_exhausted(refusal.message),
            })?;
    let served = SERVICE.trim_matches('/');
    let is_known = request.service.is_empty() || request.service == served;
    if method == "Watch" {
        Ok(watch(connection.clone(), is_known))
    } else if is_known {
        Ok(connection.link.responses.one(&HealthCheckResponse {
            status: status_of(port),
        }))
    } else {
        Err(tonic::Status::not_found(format!(
            "the only service here is {served}"
        )))
    }
}

fn status_of(port: &Port) -> i32 {
    if port.unready_reason().is_none() {
        serving_status::SERVING
    } else {
        serving_status::NOT_SERVING
    }
}

/// The status, and each change of it until the proxy stops.
fn watch(connection: Arc<Connection>, is_known: bool) -> Frames {
    let changes = stream::unfold((connection, None), move |(connection, last)| async move {
        let port = &connection.port;
        let context = &port.context;
        loop {
            let has_stopped = context.stopping.is_cancelled();
            let next_stage = if port.draining.is_cancelled() {
                &context.stopping
            } else {
                &port.draining
            };
            let status = if is_known {
                status_of(port)
            } else {
                serving_status::SERVICE_UNKNOWN
            };
            if last != Some(status) {
                let frame = connection
                    .link
                    .responses
                    .encode(&HealthCheckResponse { status });
                return Some((Ok(frame), (connection, Some(status))));
            }
            if has_stopped {
                return None;
            }
            let _ = timeout(context.timings.health_watch, next_stage.cancelled()).await;
        }
    });
    let end = tonic::Status::unavailable("the proxy stops");
    Frames::Stream(changes.chain(stream::iter([Err(end)])).boxed())
}

//! The service `grpc.health.v1.Health`, which balancers and Kubernetes ask. It agrees with `/readyz`, and needs no account.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt};
use minimq_common::monitoring::Monitored;
use tokio::time::timeout;

use crate::grpc::{Frames, decode, one};
use crate::link::Link;
use crate::requests::Requests;
use crate::server::State;
use crate::status::code;
use crate::wire::{HealthCheckRequest, HealthCheckResponse, SERVICE, serving_status};

pub(crate) const LARGEST_REQUEST: usize = 1 << 10;

pub(crate) async fn answer(
    link: &Arc<Link>,
    method: &str,
    requests: Requests,
) -> tonic::Result<Frames> {
    if !["Check", "Watch"].contains(&method) {
        return Err(tonic::Status::unimplemented(
            "the health service has Check and Watch",
        ));
    }
    let state = &link.state;
    let request: HealthCheckRequest =
        timeout(state.timings.request_read, requests.only(&state.memory))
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
        Ok(watch(link.clone(), is_known))
    } else if is_known {
        Ok(one(
            link,
            &HealthCheckResponse {
                status: status_of(state),
            },
        ))
    } else {
        Err(tonic::Status::not_found(format!(
            "the only service here is {served}"
        )))
    }
}

fn status_of(state: &State) -> i32 {
    if state.ready().is_ok() {
        serving_status::SERVING
    } else {
        serving_status::NOT_SERVING
    }
}

/// The status, and each change of it until the proxy stops.
fn watch(link: Arc<Link>, is_known: bool) -> Frames {
    let changes = stream::unfold((link, None), move |(link, last)| async move {
        let state = &link.state;
        loop {
            let has_stopped = state.stopping.is_cancelled();
            let next_stage = if state.draining.is_cancelled() {
                &state.stopping
            } else {
                &state.draining
            };
            let status = if is_known {
                status_of(state)
            } else {
                serving_status::SERVICE_UNKNOWN
            };
            if last != Some(status) {
                let frame = link.responses.encode(&HealthCheckResponse { status });
                return Some((Ok(frame), (link, Some(status))));
            }
            if has_stopped {
                return None;
            }
            let _ = timeout(state.timings.health_watch, next_stage.cancelled()).await;
        }
    });
    let end = tonic::Status::unavailable("the proxy stops");
    changes.chain(stream::iter([Err(end)])).boxed()
}

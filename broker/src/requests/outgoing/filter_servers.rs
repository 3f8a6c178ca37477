//! The broker's calls to runners, which support these two requests:
//!
//! - `LOAD_FILTER` compiles a filter, and starts it for an attachment.
//! - `JUDGE_MESSAGES` evaluates messages, and names the filter only by the attachment's id. A server that lacks the
//!   filter, for example after a restart, answers `QUERY_NOT_FOUND`. The broker then loads it there, and asks again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use minimq_protocol::body::FilterAttachment;
use minimq_protocol::code::{request, response};
use minimq_protocol::filter::mismatches::MismatchReport;
use minimq_protocol::filter::verdicts::{
    DRY_RUN, IGNORES_BODIES, MAX_KEPT, STILL_COMPILING, append_without_body,
};
use minimq_protocol::header::{JudgeMessagesRequest, JudgeMessagesResponse, LoadFilterRequest};
use minimq_protocol::message::MessageView;
use minimq_protocol::{Command, SerializeType};
use minimq_remoting::{CallError, Connection};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::base::Refusal;
use crate::clients::FilterServerRegistry;
use crate::consume::filters::{Evaluation, EvaluationError, FilterRunner, NO_SERVER, Purpose};
use crate::state::ActiveAttachment;

/// How long an evaluation keeps trying to find a usable filter server. RocketMQ's clients allow 10 s or more for a
/// pull.
const SERVER_WAIT: Duration = Duration::from_secs(3);

const RETRY_BACKOFF: Duration = Duration::from_millis(50);

const EVALUATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Time for a filter server to compile a module. Admin tools time out after 15 s.
const LOAD_TIMEOUT: Duration = Duration::from_secs(12);

pub(crate) struct ConnectedFilterServers {
    pub(crate) filter_servers: Arc<FilterServerRegistry>,
    pub(crate) stopping: CancellationToken,
}

impl FilterRunner for ConnectedFilterServers {
    fn is_available(&self) -> bool {
        // The argument only chooses among the runners, so any value will do.
        self.filter_servers.pick_runner(0).is_some()
    }

    fn evaluate<'a>(
        &'a self,
        attached: &'a ActiveAttachment,
        messages: &'a [MessageView],
        purpose: Purpose,
    ) -> BoxFuture<'a, Result<Evaluation, EvaluationError>> {
        Box::pin(async move {
            let answer = self
                .request_evaluation(attached, messages, purpose)
                .await
                .map_err(EvaluationError::NoServer)?;
            if answer.code != response::SUCCESS {
                return Err(EvaluationError::Refused(answer.remark().to_owned()));
            }
            let header = answer.header::<JudgeMessagesResponse<'_>>();
            let header = header.map_err(|error| EvaluationError::Refused(error.to_string()))?;
            if answer.ext.contains(IGNORES_BODIES) {
                attached.ignores_bodies.store(true, Ordering::Relaxed);
            }
            Ok(Evaluation {
                verdicts: header
                    .verdicts
                    .bytes()
                    .map(|verdict| verdict == b'1')
                    .collect(),
                failure: header.failure.map(str::to_owned),
                log: answer.body.clone(),
                mismatches: answer
                    .ext
                    .get(MismatchReport::FIELD)
                    .and_then(|json| MismatchReport::from_json(json.as_bytes()).ok()),
            })
        })
    }

    /// Loads a module into all filter servers, blocking the thread. Without an attachment they only compile it, which
    /// validates it. Returns whether at least one has loaded it.
    ///
    /// Fails if any server refuses the module or is still compiling it. If no server answers, fails only if the call to
    /// the first server has timed out.
    fn load_everywhere(
        &self,
        attachment: Option<&FilterAttachment>,
        module: &Bytes,
    ) -> Result<bool, Refusal> {
        let servers = self.filter_servers.runners();
        let loads = servers
            .iter()
            .map(|server| load(&self.filter_servers, server, attachment, module));
        let answers =
            tokio::runtime::Handle::current().block_on(futures_util::future::join_all(loads));
        if let Some(refused) = answers
            .iter()
            .flatten()
            .find(|answer| answer.code != response::SUCCESS)
        {
            if refused.code == STILL_COMPILING {
                return Err(Refusal::new(STILL_COMPILING, refused.remark().to_owned()));
            }
            return Err(Refusal::error(format!(
                "the filter server refuses the filter: {}",
                refused.remark()
            )));
        }
        let is_loaded = answers.iter().any(Result::is_ok);
        match answers
            .iter()
            .flat_map(|answer| answer.as_ref().err())
            .next()
        {
            Some(error @ CallError::Timeout { .. }) if !is_loaded => Err(Refusal::error(format!(
                "no filter server has compiled the filter in time; try again, or make it smaller: {error}"
            ))),
            _ => Ok(is_loaded),
        }
    }
}

impl ConnectedFilterServers {
    async fn request_evaluation(
        &self,
        attached: &ActiveAttachment,
        messages: &[MessageView],
        purpose: Purpose,
    ) -> Result<Command, String> {
        let header = JudgeMessagesRequest {
            id: attached.attachment.id,
        };
        let request = Command::request_with(request::JUDGE_MESSAGES, &header)
            .with_serialize(SerializeType::Rocketmq)
            .with_body(records_for(attached, messages));
        let request = match purpose {
            Purpose::Delivery { max_kept } => request.with_ext(MAX_KEPT, &max_kept.to_string()),
            Purpose::Trial => request.with_ext(DRY_RUN, "true"),
        };
        // Each queue stays with one server, and the queues of a topic are spread over all of them.
        let affinity =
            (attached.attachment.id as usize).wrapping_add(messages[0].queue_id() as usize);
        let started = Instant::now();
        let mut last_error = NO_SERVER.to_owned();
        while started.elapsed() < SERVER_WAIT && !self.stopping.is_cancelled() {
            if let Some(server) = self.filter_servers.pick_runner(affinity) {
                match evaluate_on(&self.filter_servers, &server, attached, &request).await {
                    // The server still lacks the filter: it is compiling it for another request, or has evicted it for
                    // newer attachments.
                    Ok(answer) if answer.code == response::QUERY_NOT_FOUND => {
                        last_error = "the filter server has not loaded it yet".to_owned()
                    }
                    Ok(answer) if answer.code == STILL_COMPILING => {
                        last_error = answer.remark().to_owned()
                    }
                    Ok(answer) => return Ok(answer),
                    Err(error) => {
                        self.filter_servers.record_failure(&server);
                        last_error = format!("the filter server does not answer: {error}");
                    }
                }
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
        Err(last_error)
    }
}

fn records_for(attached: &ActiveAttachment, messages: &[MessageView]) -> Vec<u8> {
    if !attached.ignores_bodies.load(Ordering::Relaxed) {
        let whole: Vec<_> = messages.iter().map(MessageView::raw).collect();
        return whole.concat();
    }
    let lens_without_body = messages
        .iter()
        .map(|message| message.size() - message.body().len());
    let mut records = Vec::with_capacity(lens_without_body.sum());
    for message in messages {
        append_without_body(message, &mut records);
    }
    records
}

/// Sends `request` to one server. If that server lacks the filter, loads the filter there and sends `request` again.
async fn evaluate_on(
    registry: &FilterServerRegistry,
    server: &Connection,
    attached: &ActiveAttachment,
    request: &Command,
) -> Result<Command, CallError> {
    let answer = server.call(request.clone(), EVALUATION_TIMEOUT).await?;
    if answer.code != response::QUERY_NOT_FOUND {
        return Ok(answer);
    }
    let load_lock = attached.load_lock(server.id());
    let Ok(load_guard) = load_lock.try_lock() else {
        // Another request is loading the filter. Wait for it, but release the lock at once, so that the waiters run
        // concurrently.
        drop(load_lock.lock().await);
        return server.call(request.clone(), EVALUATION_TIMEOUT).await;
    };
    // The previous holder of the lock may have loaded the filter.
    let answer = server.call(request.clone(), EVALUATION_TIMEOUT).await?;
    if answer.code != response::QUERY_NOT_FOUND {
        return Ok(answer);
    }
    let loaded = load(
        registry,
        server,
        Some(&attached.attachment),
        &attached.module,
    )
    .await?;
    drop(load_guard);
    match loaded.code {
        response::SUCCESS => server.call(request.clone(), EVALUATION_TIMEOUT).await,
        _ => Ok(loaded),
    }
}

/// Makes a server compile a module, and start it for an attachment if there is one.
pub(super) async fn load(
    registry: &FilterServerRegistry,
    server: &Connection,
    attachment: Option<&FilterAttachment>,
    module: &Bytes,
) -> Result<Command, CallError> {
    let json = attachment.map(FilterAttachment::to_wire);
    let json = json.as_deref().map(String::from_utf8_lossy);
    let header = LoadFilterRequest {
        attachment: json.as_deref(),
    };
    let request = Command::request_with(request::LOAD_FILTER, &header).with_body(module.clone());
    let answer = server.call(request, LOAD_TIMEOUT).await?;
    if let Some(attachment) = attachment {
        let is_compiled_or_rejected = answer.code != STILL_COMPILING;
        registry.set_module_processed(server, &attachment.hash, is_compiled_or_rejected);
    }
    Ok(answer)
}

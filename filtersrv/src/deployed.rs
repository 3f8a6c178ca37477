//! Handles the broker's requests for deployed filters. `LOAD_FILTER` compiles and starts a filter, and `JUDGE_MESSAGES`
//! carries messages and asks which of them the filter keeps.
//!
//! These requests arrive only over the connection that this filter server has opened to its broker.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use minimq_filter_engine::{Deployment, Failure, InstanceError};
use minimq_protocol::Command;
use minimq_protocol::body::FilterAttachment;
use minimq_protocol::code::{request, response};
use minimq_protocol::filter::mismatches::MismatchReport;
use minimq_protocol::filter::verdicts::{DRY_RUN, IGNORES_BODIES, MAX_KEPT, STILL_COMPILING};
use minimq_protocol::header::{JudgeMessagesRequest, JudgeMessagesResponse, LoadFilterRequest};
use minimq_remoting::{Answers, ServerRequests};
use minimq_sql::WhereExpression;
use tokio::time::{Instant, timeout_at};

use crate::active_filter::{ActiveFilter, FilterKey};
use crate::batch::BatchEnd;
use crate::evaluator::{Expression, FilterCode};
use crate::handler::not_supported;
use crate::state::State;
use crate::upload::hash_of;

/// The error for a filter whose start function has failed. Such a filter often returns the error code that it got from
/// reading a parameter, so the text explains those codes.
const WRONG_PARAMETERS: &str = "it does not start with these parameters (-1 stands for a missing one, -3 for one that \
    is no number)";

/// The broker gives up after 12 s, so this leaves 2 s for transferring a large module on a busy machine.
const MAX_COMPILE_WAIT: Duration = Duration::from_secs(10);
/// `LOAD_FILTER` waits for the compiler up to this many times as long as an upload does (`filterCompileWait`).
/// Consumers repeat an upload that has timed out, but `mqadmin` of earlier releases never repeats a deployment.
const DEPLOY_WAIT_FACTOR: u32 = 3;

#[derive(Default)]
pub(crate) struct BrokerRequests(OnceLock<Weak<State>>);

impl BrokerRequests {
    pub(crate) fn set_state(&self, state: &Arc<State>) {
        self.0.get_or_init(|| Arc::downgrade(state));
    }
}

impl ServerRequests for BrokerRequests {
    fn request(&self, command: Command, answers: &mut Answers<'_>) {
        let is_known = matches!(command.code, request::LOAD_FILTER | request::JUDGE_MESSAGES);
        let Some(state) = self.0.get().and_then(Weak::upgrade).filter(|_| is_known) else {
            return not_supported(&command, answers);
        };
        let responder = answers.later(command.id());
        tokio::spawn(async move {
            let answer = match command.code {
                request::LOAD_FILTER => load(&state, &command).await,
                _ => evaluate(&state, &command).await,
            };
            match answer {
                Ok(answer) => responder.respond(answer),
                Err(remark) => responder.refuse(response::SYSTEM_ERROR, &remark),
            }
        });
    }
}

fn error_text(error: impl ToString) -> String {
    error.to_string()
}

async fn load(state: &State, command: &Command) -> Result<Command, String> {
    let header: LoadFilterRequest<'_> = command.header().map_err(error_text)?;
    // The body is the module. If the request has no attachment, the module is only validated by compiling it.
    let attachment = header
        .attachment
        .map(|json| FilterAttachment::from_json(json.as_bytes()));
    let attachment = attachment.transpose().map_err(error_text)?;
    let compiled = match attachment.as_ref().and_then(FilterAttachment::expression) {
        Some(expression) => FilterCode::Expression(Expression {
            compiled: WhereExpression::parse_attached(expression).map_err(error_text)?,
            max_body: state.engine.config().max_body_size,
        }),
        None => {
            let wait = Duration::from_millis(state.config.filter_compile_wait)
                .saturating_mul(DEPLOY_WAIT_FACTOR)
                .min(MAX_COMPILE_WAIT);
            let deadline = Instant::now() + wait;
            let hash = hash_of(&command.body).await;
            let mut compilation = state
                .compiler
                .compile(hash, command.body.clone())
                .map_err(error_text)?;
            let Ok(compiled) = timeout_at(deadline, compilation.wait()).await else {
                return Ok(still_compiling(command));
            };
            let compiled = compiled.map_err(error_text)?;
            FilterCode::Module(compiled)
        }
    };
    if let Some(attachment) = attachment {
        let key = FilterKey {
            topic: attachment.topic.as_str().into(),
            group: attachment.group.as_str().into(),
        };
        // Name a filter expression by its attachment's name, never by its text. The name appears in metrics, which
        // everybody may read, and the text may hold a secret.
        let name = attachment
            .expression()
            .map_or_else(|| attachment.filter(), |_| attachment.name.clone());
        let mut filter = ActiveFilter::new(key, name.into(), compiled);
        filter.deployment = Some(Arc::new(Deployment::new(attachment.parameters)));
        // Create an instance now, so that wrong parameters fail this request instead of the first message.
        let start = move || {
            let time_limit_override = None;
            let started = filter
                .evaluator(&mut filter.slot().blocking_lock(), time_limit_override)
                .map(drop);
            started.map(|()| Arc::new(filter))
        };
        let started = tokio::task::spawn_blocking(start)
            .await
            .map_err(error_text)?;
        let filter = started.map_err(|failure| match failure {
            InstanceError::Start(Failure::Guest { .. }) => format!("{WRONG_PARAMETERS}: {failure}"),
            _ => format!("it does not start: {failure}"),
        })?;
        state.deployed.insert(attachment.id, filter);
    }
    Ok(Command::response_to(command, response::SUCCESS))
}

fn still_compiling(command: &Command) -> Command {
    Command::response_to(command, STILL_COMPILING)
        .with_remark("the filter server is still compiling the module; try again")
}

async fn evaluate(state: &State, command: &Command) -> Result<Command, String> {
    let header: JudgeMessagesRequest = command.header().map_err(error_text)?;
    let Some(mut filter) = state.deployed.get_and_touch(header.id) else {
        // This response code makes the broker send `LOAD_FILTER` again.
        return Ok(Command::response_to(command, response::QUERY_NOT_FOUND));
    };
    // A dry run must not change the real filter's statistics and backoff.
    if command.ext.contains(DRY_RUN) {
        filter = Arc::new(filter.clone_for_test_run());
    }
    if let Some(reason) = filter.backoff_reason() {
        return Err(reason);
    }
    let max_kept = command
        .ext
        .get(MAX_KEPT)
        .map_or(Ok(u64::MAX), str::parse)
        .map_err(error_text)?;
    let mut permit = state.flow.try_acquire(&filter.key.group)?;
    permit.reserve_bytes(command.body.len())?;
    let batch = state
        .batches
        .run(&filter, command.body.clone(), max_kept)
        .await?;
    // If the filter failed on a message, report that along with the verdicts so far. The broker then applies the
    // attachment's error policy to that message.
    let failure = match batch.end {
        BatchEnd::Failed {
            reason,
            has_started: true,
            ..
        } => Some(reason),
        // The filter could not start, or the first record is damaged. Fail the whole request: if the failure were
        // blamed on a message, the error policy could deliver that message unfiltered.
        BatchEnd::Failed { reason, .. } | BatchEnd::Damaged { reason, .. }
            if batch.verdicts.is_empty() =>
        {
            return Err(reason);
        }
        _ => None,
    };
    let header = JudgeMessagesResponse {
        verdicts: &batch.verdicts,
        failure: failure.as_deref(),
    };
    let log_lines = filter
        .deployment
        .iter()
        .flat_map(|deployment| deployment.take_lines());
    let mut answer = Command::response_to(command, response::SUCCESS).with_header(&header);
    // Tell the broker that it may omit message bodies from later requests.
    if !filter.reads_bodies {
        answer.ext.push(IGNORES_BODIES, "true");
    }
    if let Some(report) = filter.code.mismatches(&batch.mismatches) {
        answer.ext.push(
            MismatchReport::FIELD,
            &String::from_utf8_lossy(&report.to_wire()),
        );
    }
    Ok(answer.with_body(Vec::from_iter(log_lines).join("\n")))
}

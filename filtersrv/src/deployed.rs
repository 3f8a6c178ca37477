//! Deployed filters: the broker loads one (31011), and asks which messages it keeps (31012). These requests come only over the
//! connection that this server has made to its broker. The broker loads a filter again whenever this server does not know it.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use minimq_filter_engine::{Deployment, Failure, InstanceError};
use minimq_protocol::Command;
use minimq_protocol::body::FilterAttachment;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{JudgeMessagesRequest, JudgeMessagesResponse, LoadFilterRequest};
use minimq_protocol::internal::sql::{MismatchReport, WhereExpression};
use minimq_protocol::internal::verdicts::{IGNORES_BODIES, MOST_KEPT, STILL_COMPILING, TRIAL};
use minimq_remoting::{Answers, ServerRequests};
use tokio::time::{Instant, timeout_at};

use crate::active_filter::{ActiveFilter, Key};
use crate::batch::End;
use crate::evaluator::{Code, Expression};
use crate::handler::not_supported;
use crate::state::State;
use crate::upload::hash_of;

const WRONG_PARAMETERS: &str = "it does not start with these parameters (-1 stands for a missing one, -3 for one that is no number)";

/// A broker waits 12 s for the answer, and then fails the deployment. On a busy machine, megabytes need the rest to get here.
const MAX_COMPILE_WAIT: Duration = Duration::from_secs(10);
/// A deployment waits this many times as long as an upload, because the tools of earlier releases do not ask again.
const WAITS_OF_AN_UPLOAD: u32 = 3;

/// Receives the requests of the broker.
#[derive(Default)]
pub(crate) struct BrokerRequests(OnceLock<Weak<State>>);

impl BrokerRequests {
    pub(crate) fn serve(&self, state: &Arc<State>) {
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
                _ => judge(&state, &command).await,
            };
            match answer {
                Ok(answer) => responder.respond(answer),
                Err(remark) => responder.refuse(response::SYSTEM_ERROR, &remark),
            }
        });
    }
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

/// Compiles a module or an expression, and starts it with its parameters.
async fn load(state: &State, command: &Command) -> Result<Command, String> {
    let header: LoadFilterRequest<'_> = command.header().map_err(text)?;
    let attachment = header
        .attachment
        .map(|json| FilterAttachment::from_json(json.as_bytes()));
    let attachment = attachment.transpose().map_err(text)?;
    let compiled = match attachment.as_ref().and_then(FilterAttachment::expression) {
        Some(expression) => Code::Expression(Expression {
            compiled: WhereExpression::parse_attached(expression).map_err(text)?,
            max_body: state.engine.config().max_body_size,
        }),
        None => {
            let wait = Duration::from_millis(state.config.filter_compile_wait)
                .saturating_mul(WAITS_OF_AN_UPLOAD)
                .min(MAX_COMPILE_WAIT);
            let deadline = Instant::now() + wait;
            let hash = hash_of(&command.body).await;
            let mut flight = state
                .compiler
                .compile(hash, command.body.clone())
                .map_err(text)?;
            let Ok(compiled) = timeout_at(deadline, flight.land()).await else {
                return Ok(still_compiling(command));
            };
            let compiled = compiled.map_err(text)?;
            Code::Module(compiled)
        }
    };
    if let Some(attachment) = attachment {
        let key = Key {
            topic: attachment.topic.as_str().into(),
            group: attachment.group.as_str().into(),
        };
        // The name goes into metrics, which everybody may read, and an expression may hold a secret.
        let name = attachment
            .expression()
            .map_or_else(|| attachment.filter(), |_| attachment.name.clone());
        let mut filter = ActiveFilter::new(key, name.into(), compiled);
        filter.deployment = Some(Arc::new(Deployment::new(attachment.parameters)));
        let start = move || {
            let started = filter
                .evaluator(&mut filter.slot().blocking_lock(), None)
                .map(drop);
            started.map(|()| Arc::new(filter))
        };
        let started = tokio::task::spawn_blocking(start).await.map_err(text)?;
        let filter = started.map_err(|failure| match failure.error {
            InstanceError::Start(Failure::Guest(_)) => format!("{WRONG_PARAMETERS}: {failure}"),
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

async fn judge(state: &State, command: &Command) -> Result<Command, String> {
    let header: JudgeMessagesRequest = command.header().map_err(text)?;
    let Some(mut filter) = state.deployed.judge_with(header.id) else {
        return Ok(Command::response_to(command, response::QUERY_NOT_FOUND));
    };
    if command.ext.contains(TRIAL) {
        filter = Arc::new(filter.for_trial());
    }
    if let Some(why) = filter.why_paused() {
        return Err(why);
    }
    let most_kept = command
        .ext
        .get(MOST_KEPT)
        .map_or(Ok(u64::MAX), str::parse)
        .map_err(text)?;
    let mut permit = state.flow.begin(&filter.key.group)?;
    permit.hold(command.body.len())?;
    let batch = state
        .batches
        .run(&filter, command.body.clone(), most_kept)
        .await?;
    let failure = match batch.end {
        End::Failed {
            reason,
            has_started: true,
            ..
        } => Some(reason),
        // No policy may let messages pass that the filter has not seen.
        End::Failed { reason, .. } | End::Damaged { reason, .. } if batch.verdicts.is_empty() => {
            return Err(reason);
        }
        _ => None,
    };
    let header = JudgeMessagesResponse {
        verdicts: &batch.verdicts,
        failure: failure.as_deref(),
    };
    let lines = filter.deployment.iter().flat_map(|one| one.take_lines());
    let mut answer = Command::response_to(command, response::SUCCESS).with_header(&header);
    if !filter.reads_bodies {
        answer.ext.push(IGNORES_BODIES, "true");
    }
    if let Some(report) = filter.code.mismatches(&batch.mismatches) {
        answer.ext.push(
            MismatchReport::FIELD,
            &String::from_utf8_lossy(&report.to_wire()),
        );
    }
    Ok(answer.with_body(Vec::from_iter(lines).join("\n")))
}

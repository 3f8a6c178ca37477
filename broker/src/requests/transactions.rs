//! The requests that end transactions, and that resume their checks.

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::header::{
    EndTransactionRequest, ResumeCheckHalfMessageRequest, TRANSACTION_COMMIT, TRANSACTION_ROLLBACK,
    sdk_peer,
};

use crate::base::{Refusal, spawn};
use crate::services::Broker;
use crate::transaction::{EndOutcome, EndStart};

use super::context::{Handled, PendingResponse, RequestContext, success, success_default_remark};

/// Whether an `END_TRANSACTION` request carries a decision, rather than reporting that the outcome is still unknown.
pub(crate) fn is_commit_or_rollback(command: &Command) -> bool {
    let decision = command
        .ext
        .get("commitOrRollback")
        .and_then(|decision| decision.parse().ok());
    matches!(decision, Some(TRANSACTION_COMMIT | TRANSACTION_ROLLBACK))
}

/// Blocks the thread if the commit log has to wait for its next file to be created.
pub(super) fn end(cx: &mut RequestContext<'_, '_>, command: &Command) -> Result<(), Refusal> {
    let (broker, request_id) = (cx.broker, command.id());
    let header: EndTransactionRequest<'_> = command.header()?;
    let is_grpc_client = sdk_peer(command).is_some();
    let start = broker.transactions.end(&header, is_grpc_client)?;
    // As in RocketMQ, the answer to a rollback carries a placeholder remark, and the answer to a commit has none.
    let answer = if header.commit_or_rollback == TRANSACTION_COMMIT {
        success(command)
    } else {
        success_default_remark(command)
    };
    match start {
        // The producer does not know the outcome yet: there is nothing to store and nothing to answer.
        EndStart::Done(EndOutcome::Undecided) => {}
        EndStart::Done(EndOutcome::Stored(change)) => {
            PendingResponse::after(change, answer).send(broker, request_id, cx.answers)
        }
        unfinished => {
            let responder = cx.answers.later(request_id);
            let broker = broker.clone();
            spawn(async move {
                let handled = finish_end(&broker, unfinished, answer).await;
                responder.respond(handled.unwrap_or_else(|refusal| refusal.to_answer(request_id)));
            });
        }
    }
    Ok(())
}

async fn finish_end(broker: &Arc<Broker>, start: EndStart, answer: Command) -> Handled {
    let outcome = match start {
        EndStart::Done(outcome) => outcome,
        EndStart::Waiting(commit) => broker.transactions.commit_after_wait(commit).await?,
    };
    match outcome {
        EndOutcome::Undecided => Ok(answer),
        EndOutcome::Stored(change) => PendingResponse::after(change, answer).finish(broker).await,
        // The transaction had already ended. This request is refused if the two decisions conflict.
        EndOutcome::Repeated(repeated) => {
            repeated
                .check(&broker.transactions, &broker.admin_permits)
                .await?;
            Ok(answer)
        }
    }
}

/// Resumes the checks of a transaction that the broker had abandoned as undecided.
pub(super) fn resume(broker: &Arc<Broker>, request: &Command) -> Result<PendingResponse, Refusal> {
    broker.log.refuse_on_slave()?;
    let header: ResumeCheckHalfMessageRequest<'_> = request.header()?;
    let change = broker.transactions.resume(header.msg_id)?;
    Ok(PendingResponse::after(change, success(request)))
}

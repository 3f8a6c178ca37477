//! Requests that commit or roll back a transactional message, and that resume the checks of an abandoned transaction.

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::header::{
    EndTransactionRequest, ResumeCheckHalfMessageRequest, TRANSACTION_COMMIT, TRANSACTION_ROLLBACK,
    sdk_peer,
};

use crate::base::{Refusal, spawn};
use crate::services::Broker;
use crate::transaction::EndOutcome;

use super::context::{PendingResponse, RequestContext, success, success_default_remark};

/// Whether a request commits or rolls back.
pub(crate) fn is_commit_or_rollback(command: &Command) -> bool {
    let how = command
        .ext
        .get("commitOrRollback")
        .and_then(|how| how.parse().ok());
    matches!(how, Some(TRANSACTION_COMMIT | TRANSACTION_ROLLBACK))
}

/// Ends a transaction (code 37). If it had ended before, the answer says whether the outcomes conflict. Blocks this
/// thread if the log has to wait for its next file.
pub(super) fn end(cx: &mut RequestContext<'_, '_>, command: &Command) -> Result<(), Refusal> {
    let (broker, id) = (cx.broker, command.id());
    let header: EndTransactionRequest<'_> = command.header()?;
    let outcome = broker
        .transactions
        .end(&header, sdk_peer(command).is_some())?;
    let answer = if header.commit_or_rollback == TRANSACTION_COMMIT {
        success(command)
    } else {
        success_default_remark(command)
    };
    match outcome {
        // Not decided: there is nothing to do and nothing to answer.
        EndOutcome::Undecided => {}
        EndOutcome::Stored(change) => {
            PendingResponse::after(change, answer).send(broker, id, cx.answers)
        }
        EndOutcome::Repeated(repeated) => {
            let responder = cx.answers.later(id);
            let broker = broker.clone();
            spawn(async move {
                let checked = repeated
                    .check(&broker.transactions, &broker.admin_permits)
                    .await;
                responder
                    .respond(checked.map_or_else(|refusal| refusal.to_answer(id), |()| answer));
            });
        }
    }
    Ok(())
}

/// Resumes the checks of a transaction that the broker had abandoned as undecided (code 323).
pub(super) fn resume(broker: &Arc<Broker>, request: &Command) -> Result<PendingResponse, Refusal> {
    broker.log.refuse_on_slave()?;
    let header: ResumeCheckHalfMessageRequest<'_> = request.header()?;
    let change = broker.transactions.resume(header.msg_id)?;
    Ok(PendingResponse::after(change, success(request)))
}

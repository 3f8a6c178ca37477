//! A send waits in a task of its own while its topic's window loads, or while earlier requests of its lane are at work. The
//! connection is served meanwhile, because it carries other topics too.

use std::sync::Arc;

use minimq_remoting::Answers;

use crate::base::{Refusal, spawn};
use crate::produce::Plan;
use crate::requests::context::{Lanes, SendRequest, admit};
use crate::services::Broker;

use super::append::append_alone;

#[cold]
pub(super) fn park(
    broker: &Arc<Broker>,
    lanes: &mut Lanes,
    request: &SendRequest,
    plan: &Plan<'_>,
    answers: &mut Answers<'_>,
) {
    let id = request.id();
    answers.answers_to(request.code());
    let admitted = request
        .to_command()
        .ok_or_else(|| Refusal::error("the send cannot be kept waiting: try again"))
        .and_then(|command| Ok((admit(broker, &command)?, SendRequest::Parsed(command))));
    let (admission, request) = match admitted {
        Ok(admitted) => admitted,
        Err(refusal) => return answers.answer(id, refusal.to_answer(id)),
    };
    let mut deferred = answers.deferred();
    deferred.promise(id);
    let connection = answers.connection().clone();
    let topic = plan.header.topic.to_owned();
    let turn = lanes.join(&topic);
    let broker = broker.clone();
    spawn(async move {
        let window = broker.sends.dedup.wait_for_window(&topic);
        broker.stopping.run_until_cancelled(window).await;
        turn.wait().await;
        append_alone(&broker, &request, &connection, deferred).await;
        drop(admission);
    });
}

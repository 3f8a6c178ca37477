//! What every handler of a request works with: the broker, the connection's session, the answers.

use std::sync::Arc;

use minimq_protocol::code::response;
use minimq_protocol::{Command, Header, NoHeader, RequestId};
use minimq_remoting::{Answers, Connection};

use crate::broker::Broker;
use crate::session::Session;

pub use crate::refusal::Refusal;

/// One request's surroundings.
pub struct RequestContext<'r, 'a> {
    /// The broker.
    pub broker: &'r Arc<Broker>,
    /// The state of the connection.
    pub session: &'r mut Session,
    /// Where answers go.
    pub answers: &'r mut Answers<'a>,
}

/// The answer of a handler that answers at once.
pub type Handled = Result<Command, Refusal>;

type SlowWork = Box<dyn FnOnce(&Arc<Broker>, &Command) -> Handled + Send>;

/// Success without fields, body or remark.
pub fn success(request: &Command) -> Command {
    Command::response_to(request, response::SUCCESS)
}

/// Success with the remark that RocketMQ gives where a handler sets only the code.
pub fn success_default_remark(request: &Command) -> Command {
    success(request).with_remark("not set any response code")
}

impl RequestContext<'_, '_> {
    /// The connection of the request.
    pub fn connection(&self) -> &Connection {
        self.answers.connection()
    }

    /// Sends the answer or refusal of a handler.
    pub fn reply(&mut self, id: RequestId, handled: Handled) {
        match handled {
            Ok(answer) => self.answers.answer(id, answer),
            Err(refusal) => self.answers.refuse(id, refusal.code, &refusal.remark),
        }
    }

    /// Runs `work` on the blocking pool, within the limit for administration requests, and answers when it is done. For
    /// requests that read files, search tables or wait.
    pub fn slow(
        &mut self,
        request: Command,
        work: impl FnOnce(&Arc<Broker>, &Command) -> Handled + Send + 'static,
    ) {
        self.slow_boxed(request, Box::new(work));
    }

    /// Not generic: the compiler would otherwise make the code of two tasks for each of some fifty handlers.
    fn slow_boxed(&mut self, request: Command, work: SlowWork) {
        let responder = self.answers.later(request.id());
        let broker = self.broker.clone();
        let id = request.id();
        tokio::spawn(async move {
            let Ok(_permit) = broker.admin_permits.clone().acquire_owned().await else {
                return;
            };
            // The request keeps the read buffer alive, so it is dropped with the work.
            let done = tokio::task::spawn_blocking(move || work(&broker, &request)).await;
            match done {
                Ok(Ok(answer)) => responder.respond(answer),
                Ok(Err(refusal)) => responder.refuse(refusal.code, &refusal.remark),
                Err(error) => {
                    tracing::error!(opaque = id.opaque, %error, "a request's work failed");
                    responder.refuse(
                        response::SYSTEM_ERROR,
                        "the request's work failed, see the broker's log",
                    );
                }
            }
        });
    }

    /// Success with a header.
    pub fn ok_with<'h>(&mut self, id: RequestId, header: &impl Header<'h>) {
        self.answers
            .answer_head(id, response::SUCCESS, None, Some(header), &[]);
    }

    /// Success with nothing else.
    pub fn ok(&mut self, id: RequestId) {
        self.answers
            .answer_head(id, response::SUCCESS, None, None::<&NoHeader>, &[]);
    }
}

//! What every handler of a request works with: the broker, the connection's session, the answers.

use std::sync::Arc;

use minimq_protocol::code::response;
use minimq_protocol::{Command, Header, NoHeader, RequestId};
use minimq_remoting::{Answers, Connection};
use tokio::sync::Semaphore;

use crate::broker::Broker;
use crate::durable::Durability;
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

type SlowWork = Box<dyn FnOnce(&Arc<Broker>, &Command) -> Result<Done, Refusal> + Send>;

/// Whom the work of a request waits for.
#[derive(Clone, Copy)]
pub(crate) enum Peer {
    Consumers,
    FilterServers,
    Slaves,
}

/// Turns for the work that waits for each kind of [`Peer`]. One that is silent holds up only the requests that need it.
pub(crate) struct PeerTurns([Arc<Semaphore>; 3]);

impl PeerTurns {
    /// With so many turns for each kind.
    pub(crate) fn new(count: usize) -> Self {
        Self(std::array::from_fn(|_| Arc::new(Semaphore::new(count))))
    }
}

/// An answer, and what it still waits for.
pub struct Done {
    answer: Command,
    /// The log must be durable up to this offset.
    durable: Option<(Durability, i64)>,
    tells_name_servers: bool,
}

impl From<Command> for Done {
    fn from(answer: Command) -> Self {
        Self {
            answer,
            durable: None,
            tells_name_servers: false,
        }
    }
}

impl Done {
    /// The answer to a request whose changes end at `end` in the log.
    pub(crate) fn when(durability: Durability, end: i64, answer: Command) -> Self {
        Self {
            durable: Some((durability, end)),
            ..answer.into()
        }
    }

    /// It also waits until the name servers know all changes of topics.
    pub(crate) fn and_registered(self, waits: bool) -> Self {
        Self {
            tells_name_servers: waits,
            ..self
        }
    }

    pub(crate) async fn finish(self, broker: &Arc<Broker>) -> Handled {
        let mut durable = Ok(());
        if let Some((durability, end)) = &self.durable {
            durable = durability.wait(broker, *end).await;
        }
        if self.tells_name_servers {
            broker.name_servers_told().await;
        }
        durable.map(|()| self.answer)
    }

    /// Sends the answer to a request as soon as it waits for nothing.
    pub(crate) fn send(self, broker: &Arc<Broker>, id: RequestId, answers: &mut Answers<'_>) {
        let waits = |(durability, _): &(Durability, i64)| !durability.is_met(broker);
        if id.oneway || !self.tells_name_servers && !self.durable.as_ref().is_some_and(waits) {
            return answers.answer(id, self.answer);
        }
        let (responder, broker) = (answers.later(id), broker.clone());
        tokio::spawn(async move {
            let handled = self.finish(&broker).await;
            responder.respond(handled.unwrap_or_else(|refusal| refusal.to_answer(id)));
        });
    }
}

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
            Err(refusal) => self.answers.answer(id, refusal.to_answer(id)),
        }
    }

    /// As [`RequestContext::reply`], for a handler whose answer may have to wait.
    pub(crate) fn reply_when_done(&mut self, id: RequestId, done: Result<Done, Refusal>) {
        match done {
            Ok(done) => done.send(self.broker, id, self.answers),
            Err(refusal) => self.reply(id, Err(refusal)),
        }
    }

    /// Runs `work` on the blocking pool, within the limit for administration requests, and answers when it is done. For
    /// requests that read files or search tables. The work must not wait for another server.
    pub fn slow<A: Into<Done>>(
        &mut self,
        request: Command,
        work: impl FnOnce(&Arc<Broker>, &Command) -> Result<A, Refusal> + Send + 'static,
    ) {
        self.slow_boxed(
            self.broker.admin_permits.clone(),
            request,
            Box::new(|broker, request| work(broker, request).map(A::into)),
        );
    }

    /// As [`RequestContext::slow`], for work that waits for a peer.
    pub(crate) fn slow_with<A: Into<Done>>(
        &mut self,
        peer: Peer,
        request: Command,
        work: impl FnOnce(&Arc<Broker>, &Command) -> Result<A, Refusal> + Send + 'static,
    ) {
        self.slow_boxed(
            self.broker.peer_turns.0[peer as usize].clone(),
            request,
            Box::new(|broker, request| work(broker, request).map(A::into)),
        );
    }

    /// Not generic: the compiler would otherwise make the code of two tasks for each of some fifty handlers.
    fn slow_boxed(&mut self, turns: Arc<Semaphore>, request: Command, work: SlowWork) {
        let responder = self.answers.later(request.id());
        let broker = self.broker.clone();
        let id = request.id();
        tokio::spawn(async move {
            let Ok(permit) = turns.acquire_owned().await else {
                return;
            };
            // The request keeps the read buffer alive, so it is dropped with the work.
            let worker = broker.clone();
            let done = tokio::task::spawn_blocking(move || work(&worker, &request)).await;
            drop(permit);
            match done {
                Ok(Ok(done)) => {
                    let handled = done.finish(&broker).await;
                    responder.respond(handled.unwrap_or_else(|refusal| refusal.to_answer(id)));
                }
                Ok(Err(refusal)) => responder.respond(refusal.to_answer(id)),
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

//! What every handler of a request works with: the broker, the connection's session, the answers.

mod admitted;
mod audit;
mod client_fields;
mod collected;
mod forward;
mod lanes;
mod removal;
mod session;
mod turns;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use minimq_common::acl::internal::Rights;
use minimq_protocol::code::response;
use minimq_protocol::{Command, Header, RequestId, refusal};
use minimq_remoting::{Answers, Connection};

use crate::base::{Peer, Refusal, in_thread, spawn};
use crate::clients::Admission;
use crate::log::PendingChange;
use crate::services::Broker;

pub(crate) use admitted::Admitted;
pub(crate) use client_fields::of_client;
pub(crate) use collected::{Planned, SendRequest, StoreBuffers};
pub(crate) use forward::{Forwarded, may_leave_to_master};
pub(crate) use lanes::Lanes;
pub(crate) use removal::Removal;
pub(crate) use session::{Queued, Session};

/// One request's surroundings.
pub(crate) struct RequestContext<'r, 'a> {
    /// The broker.
    pub(crate) broker: &'r Arc<Broker>,
    /// The state of the connection.
    pub(crate) session: &'r mut Session,
    /// Where answers go.
    pub(crate) answers: &'r mut Answers<'a>,
    /// What the sender may do. The rights on all that the request names are checked already.
    pub(crate) rights: Rights,
}

/// The answer of a handler that answers at once.
pub(crate) type Handled = Result<Command, Refusal>;

type SlowWork = Box<dyn FnOnce(&Arc<Broker>, &Command) -> Result<PendingResponse, Refusal> + Send>;

/// An answer, and what it still waits for.
pub(crate) struct PendingResponse {
    answer: Command,
    change: PendingChange,
    tells_name_servers: bool,
    asks_other_sets: bool,
    removal: Option<Removal>,
    /// Work that gives the real answer.
    deferred: Option<BoxFuture<'static, Result<Self, Refusal>>>,
}

impl From<Command> for PendingResponse {
    fn from(answer: Command) -> Self {
        Self {
            answer,
            change: PendingChange::NONE,
            tells_name_servers: false,
            asks_other_sets: false,
            removal: None,
            deferred: None,
        }
    }
}

impl PendingResponse {
    /// The answer to a request that has made this change.
    pub(crate) fn after(change: PendingChange, answer: Command) -> Self {
        Self {
            change,
            ..answer.into()
        }
    }

    /// The answer of work that waits for the name servers, and holds neither a thread nor a turn. Only for [`RequestContext::slow`].
    pub(crate) fn deferred(
        request: &Command,
        work: impl Future<Output = Result<Self, Refusal>> + Send + 'static,
    ) -> Self {
        Self {
            deferred: Some(Box::pin(work)),
            ..success(request).into()
        }
    }

    /// It also waits until the name servers know all changes of topics.
    pub(crate) fn and_registered(self, waits: bool) -> Self {
        Self {
            tells_name_servers: waits,
            ..self
        }
    }

    /// As [`PendingResponse::and_registered`], and until the groups of other sets have their offsets in new topics.
    pub(crate) fn and_readers_adopted(self) -> Self {
        Self {
            asks_other_sets: true,
            ..self.and_registered(true)
        }
    }

    /// It also waits until the archive knows of a removal. Only for [`RequestContext::slow`] work.
    pub(crate) fn and_noted(self, removal: Removal) -> Self {
        Self {
            removal: Some(removal),
            ..self
        }
    }

    pub(crate) async fn finish(self, broker: &Arc<Broker>) -> Handled {
        let durable = self.change.wait(&broker.log).await;
        if self.asks_other_sets {
            tokio::join!(
                broker.registration.wait_briefly(&broker.stopping),
                broker
                    .positions
                    .new_sets
                    .wait_for_discovery(broker.registration.changes())
            );
        } else if self.tells_name_servers {
            broker.registration.wait_briefly(&broker.stopping).await;
        }
        durable?;
        if let Some(removal) = self.removal {
            return Box::pin(removal.until_noted(&broker.archiver, self.answer)).await;
        }
        Ok(self.answer)
    }

    /// Sends the answer to a request as soon as it waits for nothing.
    pub(crate) fn send(self, broker: &Arc<Broker>, id: RequestId, answers: &mut Answers<'_>) {
        if id.oneway || !self.tells_name_servers && self.change.is_durable(&broker.log) {
            return answers.answer(id, self.answer);
        }
        let responder = answers.later(id);
        let broker = broker.clone();
        spawn(async move {
            let handled = self.finish(&broker).await;
            responder.respond(handled.unwrap_or_else(|refusal| refusal.to_answer(id)));
        });
    }
}

/// Success without fields, body or remark.
pub(crate) fn success(request: &Command) -> Command {
    Command::response_to(request, response::SUCCESS)
}

/// Success with the remark that RocketMQ gives where a handler sets only the code.
pub(crate) fn success_default_remark(request: &Command) -> Command {
    success(request).with_remark("not set any response code")
}

impl RequestContext<'_, '_> {
    /// The connection of the request.
    pub(crate) fn connection(&self) -> &Connection {
        self.answers.connection()
    }

    /// Runs a handler that sees to its own answer, unless it refuses the request.
    pub(crate) fn serve(
        &mut self,
        request: Command,
        handler: impl FnOnce(&mut Self, Command) -> Result<(), Refusal>,
    ) {
        let id = request.id();
        if let Err(refusal) = handler(self, request) {
            self.answers.answer(id, refusal.to_answer(id));
        }
    }

    /// Runs a handler on the task of the connection. Its answer may have to wait.
    pub(crate) fn at_once<A: Into<PendingResponse>>(
        &mut self,
        request: &Command,
        handler: impl FnOnce(&Self, &Command) -> Result<A, Refusal>,
    ) -> Result<(), Refusal> {
        let done: PendingResponse = handler(self, request)?.into();
        done.send(self.broker, request.id(), self.answers);
        Ok(())
    }

    /// Runs `work` on the blocking pool, within the limit for administration requests, and answers when it is done. For
    /// requests that read files or search tables. The work must not wait for another server, unless `turns` knows of that.
    pub(crate) fn slow<A: Into<PendingResponse>>(
        &mut self,
        request: Command,
        work: impl FnOnce(&Arc<Broker>, &Command) -> Result<A, Refusal> + Send + 'static,
    ) -> Result<(), Refusal> {
        self.slow_boxed(
            request,
            Box::new(|broker, request| work(broker, request).map(A::into)),
        )
    }

    /// As [`RequestContext::slow`], for work that depends on the sender's rights.
    pub(crate) fn slow_as<A: Into<PendingResponse>>(
        &mut self,
        request: Command,
        work: impl FnOnce(&Arc<Broker>, &Command, &Rights) -> Result<A, Refusal> + Send + 'static,
    ) -> Result<(), Refusal> {
        let rights = self.rights.clone();
        self.slow(request, move |broker, request| {
            work(broker, request, &rights)
        })
    }

    /// As [`RequestContext::slow`], for work that needs no thread while it waits for a peer.
    pub(crate) fn await_peer(
        &mut self,
        peer: Peer,
        request: Command,
        work: impl for<'w> FnOnce(&'w Arc<Broker>, &'w Command) -> BoxFuture<'w, Handled>
        + Send
        + 'static,
    ) -> Result<(), Refusal> {
        let admission = admit(self.broker, &request)?;
        let responder = self.later_audited(&request);
        let broker = self.broker.clone();
        spawn(async move {
            let Ok(_turn) = broker.peer_turns.semaphore(peer).acquire_owned().await else {
                return;
            };
            let handled = work(&broker, &request).await;
            drop(admission);
            responder.respond(handled);
        });
        Ok(())
    }

    /// Not generic: the compiler would otherwise make the code of two tasks for each of some fifty handlers.
    fn slow_boxed(&mut self, request: Command, work: SlowWork) -> Result<(), Refusal> {
        let turns = turns::turns_for(self.broker, &request);
        let admission = admit(self.broker, &request)?;
        let removal = self.session.sends.lanes.hold_for(self.broker, &request);
        let responder = self.later_audited(&request);
        let broker = self.broker.clone();
        let id = request.id();
        spawn(async move {
            let Ok(permit) = turns.acquire_owned().await else {
                return;
            };
            // The request keeps the read buffer alive, so it is dropped with the work.
            let worker = broker.clone();
            let mut done = in_thread(move || work(&worker, &request)).await;
            drop(permit);
            if let Ok(Ok(response)) = &mut done
                && let Some(deferred) = response.deferred.take()
            {
                done = Ok(deferred.await);
            }
            drop(removal);
            drop(admission);
            match done {
                Ok(Ok(done)) => responder.respond(done.finish(&broker).await),
                Ok(Err(refusal)) => responder.respond(Err(refusal)),
                Err(error) => {
                    tracing::error!(opaque = id.opaque, %error, "a request's work failed");
                    responder.respond(Err(Refusal::error(
                        "the request's work failed, see the broker's log",
                    )));
                }
            }
        });
        Ok(())
    }

    /// Success with a header.
    pub(crate) fn ok_with<'h>(&mut self, id: RequestId, header: &impl Header<'h>) {
        self.answers
            .answer_head(id, response::SUCCESS, None, Some(header), &[]);
    }
}

/// Counts a request that is kept whole while it waits.
pub(crate) fn admit(broker: &Broker, request: &Command) -> Result<Admission, Refusal> {
    let fields = request
        .ext
        .iter()
        .map(|(name, value)| name.len() + value.len());
    let bytes = fields.sum::<usize>() + request.remark().len() + request.body.len();
    broker.pending_requests.admit(bytes, &broker.config.get())
}

impl Refusal {
    /// The answer to a request.
    pub(crate) fn to_answer(&self, id: RequestId) -> Command {
        let answer = Command::response(id, self.code).with_remark(&self.remark);
        match self.kind {
            Some(kind) => answer.with_ext(refusal::FIELD, kind.name()),
            None => answer,
        }
    }
}

//! The framework for request handlers. A handler is run by one of these methods of `RequestContext`:
//!
//! - `serve`: on the connection's task; the handler sends its own answer.
//! - `run_inline`: on the connection's task; the handler returns its answer.
//! - `run_blocking`: on the blocking pool, for a handler that reads files or scans tables.
//! - `run_awaiting_peer`: in a new task, for an async handler that waits for another process.
//!
//! Under `run_inline` and `run_blocking`, a handler may return a `PendingResponse` instead of a plain answer. The
//! framework then delays the answer until the request's effects are durable and, if needed, registered with the name
//! servers.

mod admitted;
mod audit;
mod client_fields;
mod collected;
mod forward;
mod pending_queues;
mod permits;
mod removal;
mod session;

use std::sync::Arc;

pub(crate) use admitted::AuthorizedRequest;
pub(crate) use client_fields::unwrap_forwarded;
pub(crate) use collected::{Planned, SendRequest, StoreBuffers, account_of};
pub(crate) use forward::{ForwardQueue, may_leave_to_master, was_forwarded};
use futures_util::future::BoxFuture;
use minimq_common::acl::Rights;
use minimq_protocol::code::response;
use minimq_protocol::{Command, Header, RequestId};
use minimq_remoting::{Answers, Connection};
pub(crate) use pending_queues::PendingQueues;
pub(crate) use removal::Removal;
pub(crate) use session::{RequestAfterSends, Session};

use crate::base::{Peer, Refusal, in_thread, spawn};
use crate::clients::Admission;
use crate::log::PendingChange;
use crate::services::Broker;

pub(crate) struct RequestContext<'r, 'a> {
    pub(crate) broker: &'r Arc<Broker>,
    pub(crate) session: &'r mut Session,
    pub(crate) answers: &'r mut Answers<'a>,
    /// The sender's rights. They have already been checked for the resources that the request names.
    pub(crate) rights: Rights,
}

/// The answer of a handler that answers at once.
pub(crate) type Handled = Result<Command, Refusal>;

type BlockingWork =
    Box<dyn FnOnce(&Arc<Broker>, &Command) -> Result<PendingResponse, Refusal> + Send>;

pub(crate) struct PendingResponse {
    answer: Command,
    /// The metadata change that must be durable first.
    change: PendingChange,
    awaits_registration: bool,
    awaits_group_discovery: bool,
    /// A topic purge or deletion that the archive must record first.
    removal: Option<Removal>,
    /// If set, this response is only a placeholder, which the future's result replaces.
    deferred: Option<BoxFuture<'static, Result<Self, Refusal>>>,
}

impl From<Command> for PendingResponse {
    fn from(answer: Command) -> Self {
        Self {
            answer,
            change: PendingChange::NONE,
            awaits_registration: false,
            awaits_group_discovery: false,
            removal: None,
            deferred: None,
        }
    }
}

impl PendingResponse {
    pub(crate) fn after(change: PendingChange, answer: Command) -> Self {
        Self {
            change,
            ..answer.into()
        }
    }

    /// An answer that the future `work` produces, for a handler that must wait for the name servers. `work` runs after
    /// the handler has released its thread and its concurrency permit. Only for handlers under
    /// `RequestContext::run_blocking`.
    pub(crate) fn deferred(
        request: &Command,
        work: impl Future<Output = Result<Self, Refusal>> + Send + 'static,
    ) -> Self {
        Self {
            deferred: Some(Box::pin(work)),
            ..success(request).into()
        }
    }

    /// If `waits`, the answer also waits briefly until all topic changes are registered with the name servers.
    pub(crate) fn and_registered(self, waits: bool) -> Self {
        Self {
            awaits_registration: waits,
            ..self
        }
    }

    /// Like [`PendingResponse::and_registered`], for a topic that is new on this broker. Consumer groups may already
    /// read the topic on other brokers, so the answer also waits briefly until this broker has discovered those groups
    /// and given them start offsets.
    pub(crate) fn and_groups_discovered(self) -> Self {
        Self {
            awaits_group_discovery: true,
            ..self.and_registered(true)
        }
    }

    /// Only for handlers under `RequestContext::run_blocking`.
    pub(crate) fn and_recorded_in_archive(self, removal: Removal) -> Self {
        Self {
            removal: Some(removal),
            ..self
        }
    }

    pub(crate) async fn finish(self, broker: &Arc<Broker>) -> Handled {
        let durable = self.change.wait(&broker.log).await;
        if self.awaits_group_discovery {
            tokio::join!(
                broker.registration.wait_briefly(&broker.stopping),
                broker
                    .positions
                    .new_sets
                    .wait_for_discovery(broker.registration.changes())
            );
        } else if self.awaits_registration {
            broker.registration.wait_briefly(&broker.stopping).await;
        }
        durable?;
        if let Some(removal) = self.removal {
            return Box::pin(removal.wait_until_recorded(&broker.archiver, self.answer)).await;
        }
        Ok(self.answer)
    }

    pub(crate) fn send(self, broker: &Arc<Broker>, id: RequestId, answers: &mut Answers<'_>) {
        if id.oneway || !self.awaits_registration && self.change.is_durable(&broker.log) {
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

pub(crate) fn success(request: &Command) -> Command {
    Command::response_to(request, response::SUCCESS)
}

/// A success answer with the remark that RocketMQ sends if a handler sets only the code.
pub(crate) fn success_default_remark(request: &Command) -> Command {
    success(request).with_remark("not set any response code")
}

impl RequestContext<'_, '_> {
    pub(crate) fn connection(&self) -> &Connection {
        self.answers.connection()
    }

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

    pub(crate) fn run_inline<A: Into<PendingResponse>>(
        &mut self,
        request: &Command,
        handler: impl FnOnce(&Self, &Command) -> Result<A, Refusal>,
    ) -> Result<(), Refusal> {
        let response: PendingResponse = handler(self, request)?.into();
        response.send(self.broker, request.id(), self.answers);
        Ok(())
    }

    /// Runs `work` within the concurrency limit for admin requests. Work that waits for another process needs a
    /// separate limit in `permits::semaphore_for`, or it would hold up the other admin requests.
    pub(crate) fn run_blocking<A: Into<PendingResponse>>(
        &mut self,
        request: Command,
        work: impl FnOnce(&Arc<Broker>, &Command) -> Result<A, Refusal> + Send + 'static,
    ) -> Result<(), Refusal> {
        self.run_blocking_boxed(
            request,
            Box::new(|broker, request| work(broker, request).map(A::into)),
        )
    }

    pub(crate) fn run_blocking_with_rights<A: Into<PendingResponse>>(
        &mut self,
        request: Command,
        work: impl FnOnce(&Arc<Broker>, &Command, &Rights) -> Result<A, Refusal> + Send + 'static,
    ) -> Result<(), Refusal> {
        let rights = self.rights.clone();
        self.run_blocking(request, move |broker, request| {
            work(broker, request, &rights)
        })
    }

    /// Each kind of `peer`, such as consumers or slaves, has its own concurrency limit.
    pub(crate) fn run_awaiting_peer(
        &mut self,
        peer: Peer,
        request: Command,
        work: impl for<'w> FnOnce(&'w Arc<Broker>, &'w Command) -> BoxFuture<'w, Handled>
        + Send
        + 'static,
    ) -> Result<(), Refusal> {
        let reserved_bytes = reserve_request_bytes(self.broker, &request)?;
        let responder = self.audited_responder(&request);
        let broker = self.broker.clone();
        spawn(async move {
            let Ok(_permit) = broker.peer_permits.semaphore(peer).acquire_owned().await else {
                return;
            };
            let handled = work(&broker, &request).await;
            drop(reserved_bytes);
            responder.respond(handled);
        });
        Ok(())
    }

    /// The body of `run_blocking`. It is not generic, so that it is compiled once and not for each of some fifty
    /// handlers.
    fn run_blocking_boxed(&mut self, request: Command, work: BlockingWork) -> Result<(), Refusal> {
        let semaphore = permits::semaphore_for(self.broker, &request);
        let reserved_bytes = reserve_request_bytes(self.broker, &request)?;
        // If the request removes messages of a topic, this guard keeps the connection's later deduplicated sends to
        // that topic from overtaking the request.
        let removal_guard = self.session.sends.pending_queues.register_removal(&request);
        let responder = self.audited_responder(&request);
        let broker = self.broker.clone();
        let id = request.id();
        spawn(async move {
            let Ok(permit) = semaphore.acquire_owned().await else {
                return;
            };
            // Move the request into the closure, so that its read buffer is freed when the work ends. The outer
            // `Result` fails if the work panics, and the inner one if it refuses the request.
            let broker_for_work = broker.clone();
            let mut outcome = in_thread(move || work(&broker_for_work, &request)).await;
            drop(permit);
            if let Ok(Ok(response)) = &mut outcome
                && let Some(deferred) = response.deferred.take()
            {
                outcome = Ok(deferred.await);
            }
            drop(removal_guard);
            drop(reserved_bytes);
            match outcome {
                Ok(Ok(response)) => responder.respond(response.finish(&broker).await),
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

    /// Answers `SUCCESS`, with `header` and no body.
    pub(crate) fn ok_with<'h>(&mut self, id: RequestId, header: &impl Header<'h>) {
        self.answers
            .answer_head(id, response::SUCCESS, None, Some(header), &[]);
    }
}

/// Charges the size of a waiting request against `maxPendingRequestBytes`.
pub(crate) fn reserve_request_bytes(
    broker: &Broker,
    request: &Command,
) -> Result<Admission, Refusal> {
    let fields = request
        .ext
        .iter()
        .map(|(name, value)| name.len() + value.len());
    let bytes = fields.sum::<usize>() + request.remark().len() + request.body.len();
    broker.pending_requests.admit(bytes, &broker.config.get())
}

impl Refusal {
    pub(crate) fn to_answer(&self, id: RequestId) -> Command {
        Command::response(id, self.code)
            .with_remark(&self.remark)
            .with_refusal_kind(self.kind)
    }
}

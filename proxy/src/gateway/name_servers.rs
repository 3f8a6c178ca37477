//! Forwards one client's name-server requests, one at a time. A read goes to any name server, and a change to all of
//! them. Broker addresses in the answers are replaced by gateway addresses.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::code::traits::Trait;
use minimq_protocol::gateway::{GATEWAY_FIELD, KNOWS_GATEWAYS_FIELD};
use minimq_protocol::wire::frame;
use minimq_remoting::FrameQueue;
use tokio::time::timeout;

use crate::gateway::addresses::Addresses;
use crate::gateway::dial::{ClientDialer, ServerConnection, unreachable_error};
use crate::gateway::request::{Refusal, Request};
use crate::gateway::topology::no_name_server;

/// The maximum size of one request. The gateway also stops reading from the client once this many bytes are queued.
const MAX_BYTES: usize = 64 << 10;

pub(super) struct NameServerRelay {
    dialer: ClientDialer,
    queue: VecDeque<(Request, Bytes)>,
    queued_bytes: usize,
    /// The idle connection. The call in flight takes it, and returns it with the answer.
    connection: Option<ServerConnection>,
    call_in_flight: Option<BoxFuture<'static, (Option<ServerConnection>, Command)>>,
}

impl NameServerRelay {
    pub(super) fn new(dialer: ClientDialer) -> Self {
        Self {
            dialer,
            queue: VecDeque::new(),
            queued_bytes: 0,
            connection: None,
            call_in_flight: None,
        }
    }

    pub(super) fn push(&mut self, request: Request, frame: &Bytes) -> Result<(), Refusal> {
        if request.id.oneway || frame.len() > MAX_BYTES {
            return Err(Refusal::needs_internal_address(&format!(
                "{} as a one-way request or with more than {MAX_BYTES} bytes",
                request.name()
            )));
        }
        self.queued_bytes += frame.len();
        // Copy the frame, because a slice would keep the whole read buffer in memory.
        self.queue
            .push_back((request, Bytes::copy_from_slice(frame)));
        Ok(())
    }

    pub(super) fn is_congested(&self) -> bool {
        self.queued_bytes >= MAX_BYTES
    }

    pub(super) fn is_idle(&self) -> bool {
        self.call_in_flight.is_none() && self.queue.is_empty()
    }

    /// Runs the queued requests in order, and appends their answers to `to_client`. Pauses while `to_client` is full.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, to_client: &mut FrameQueue) {
        loop {
            if let Some(call) = &mut self.call_in_flight {
                let Poll::Ready((connection, answer)) = call.poll_unpin(cx) else {
                    return;
                };
                to_client.push(&answer.to_frame());
                self.connection = connection;
                self.call_in_flight = None;
            }
            if to_client.is_congested() {
                return;
            }
            let Some((request, frame)) = self.queue.pop_front() else {
                return;
            };
            self.queued_bytes -= frame.len();
            let call = NameServerCall {
                dialer: self.dialer.clone(),
                request,
                frame,
            };
            self.call_in_flight = Some(call.run(self.connection.take()).boxed());
        }
    }
}

struct NameServerCall {
    dialer: ClientDialer,
    request: Request,
    frame: Bytes,
}

impl NameServerCall {
    async fn run(
        self,
        mut connection: Option<ServerConnection>,
    ) -> (Option<ServerConnection>, Command) {
        let gateway = &self.dialer.gateway;
        let outcome = async {
            if Trait::Changes.applies_to(self.request.code) {
                self.call_all().await
            } else {
                self.rewrite(self.call_any(&mut connection).await?).await
            }
        };
        let answer = outcome.await.unwrap_or_else(|refusal| {
            gateway.stats.refusals.fetch_add(1, Ordering::Relaxed);
            gateway.log_refusal(self.dialer.client, &refusal.remark);
            refusal.to_answer(self.request.id)
        });
        // `GATEWAY_FIELD` tells the client that it has reached a gateway, and lists the name servers behind it.
        (
            connection,
            answer.with_ext(GATEWAY_FIELD, &gateway.topology.name_servers.join(";")),
        )
    }

    /// Sends a change to every name server, because the client sees only the gateway, and name servers do not copy
    /// changes from each other.
    async fn call_all(&self) -> Result<Command, Refusal> {
        let gateway = &self.dialer.gateway;
        let calls = gateway
            .topology
            .name_servers
            .iter()
            .map(|address| async move {
                let outcome = timeout(
                    gateway.timings.failover_wait,
                    self.call_one(address, &mut None),
                )
                .await;
                outcome.map_err(|elapsed| unreachable_error(address, elapsed))?
            });
        let answers: Result<Vec<_>, Refusal> = join_all(calls).await.into_iter().collect();
        let mut answers = answers.map_err(|refusal| {
            Refusal::error(format!(
                "only some name servers may have the change, so repeat it: {}",
                refusal.remark
            ))
        })?;
        let first_failed = answers
            .iter()
            .position(|answer| answer.code != response::SUCCESS);
        Ok(answers.swap_remove(first_failed.unwrap_or(0)))
    }

    async fn call_any(
        &self,
        connection: &mut Option<ServerConnection>,
    ) -> Result<Command, Refusal> {
        let gateway = &self.dialer.gateway;
        let mut last_error = String::new();
        let mut addresses = gateway.topology.name_servers_in_order().peekable();
        while let Some(address) = addresses.next() {
            // The last name server gets a longer timeout, since there is none left to try.
            let time_limit = match addresses.peek() {
                Some(_) => gateway.timings.name_server_timeout,
                None => gateway.timings.probe_timeout,
            };
            last_error = match timeout(time_limit, self.call_one(address, connection)).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(refusal)) => refusal.remark,
                Err(elapsed) => unreachable_error(address, elapsed).remark,
            };
        }
        Err(no_name_server(&last_error))
    }

    /// Sends the request to one name server, reusing the `cached` connection if it leads there. The connection is put
    /// back into `cached` only after the answer has arrived. Otherwise the next call could get a cancelled call's
    /// answer.
    async fn call_one(
        &self,
        address: &str,
        cached: &mut Option<ServerConnection>,
    ) -> Result<Command, Refusal> {
        // If the cached connection fails, dial again: the name server may have closed it while it was idle.
        if let Some(mut connection) = cached.take().filter(|cached| cached.address == address)
            && let Ok(answer) = connection.call(&self.frame).await
        {
            *cached = Some(connection);
            return Ok(answer);
        }
        let mut connection = self.dialer.dial(address).await?;
        let answer = connection.call(&self.frame).await?;
        *cached = Some(connection);
        Ok(answer)
    }

    /// Replaces the broker addresses in an answer. A request with `KNOWS_GATEWAYS_FIELD` is answered with the internal
    /// addresses instead, so that its client can select a specific server.
    async fn rewrite(&self, mut answer: Command) -> Result<Command, Refusal> {
        let knows_gateways = frame::parse(self.frame.clone())
            .is_ok_and(|request| request.ext.contains(KNOWS_GATEWAYS_FIELD));
        if let Some(rewrite) = Addresses::rewriter(self.request.code)
            && answer.code == response::SUCCESS
            && !knows_gateways
        {
            let gateway = &self.dialer.gateway;
            let topology = gateway.topology.fresh().await?;
            answer.body = rewrite(&gateway.addresses(&topology), &answer.body)?.into();
        }
        Ok(answer)
    }
}

//! Sends one pull request (`PullAPIWrapper` of RocketMQ 4.9.8): to a filter server if the subscription has a
//! WebAssembly filter, and otherwise to the master or a slave.
//!
//! If the liveness monitor finds the server unresponsive and the route has another one, the pull ends with `TryAgain`,
//! and the next pull goes to the other server.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::Command;
use minimq_protocol::body::MASTER_ID;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{OWN_FILTER, PullMessageRequest, PullMessageResponse};
use minimq_protocol::message::split_records;
use minimq_protocol::message::sys_flag::pull;
use minimq_protocol::refusal::RefusalKind;
use tokio::time::Instant;

use super::filter_servers::FilterServers;
use super::lease::Lease;
use super::queue::AssignedQueue;
use crate::consumer::health::HealthIndicator;
use crate::consumer::liveness::LongPoll;
use crate::consumer::membership::Membership;
use crate::consumer::process_queue::ProcessQueue;
use crate::error::answers::header_of;
use crate::error::{Error, Result};
use crate::message::filter::Subscription;
use crate::routes::route::{Route, address_to_read};

pub(super) enum PullOutcome {
    /// The answer's header and its encoded records, which may be empty.
    Records(PullMessageResponse, Bytes),
    /// The offset does not exist, perhaps because its messages were deleted.
    OffsetMoved(PullMessageResponse),
    /// The broker is overloaded, or the filter, the server or the offset has changed during the pull.
    TryAgain,
}

pub(super) struct Pull<'a> {
    pub(super) queue: &'a AssignedQueue,
    /// `None` for a manually assigned queue without a subscription, from which all messages are pulled.
    pub(super) subscription: Option<&'a Arc<Subscription>>,
    /// The id of the master or slave that the last answer suggested pulling from.
    pub(super) broker_id: i64,
    pub(super) is_polled: bool,
    pub(super) indicator: &'a HealthIndicator,
    pub(super) filter_servers: &'a FilterServers,
}

struct PullTarget<'r> {
    addr: &'r str,
    is_slave: bool,
}

impl Pull<'_> {
    fn membership(&self) -> &Membership {
        &self.queue.membership
    }

    fn topic(&self) -> &str {
        &self.queue.queue.topic
    }

    fn has_wasm_filter(&self) -> bool {
        self.subscription
            .is_some_and(|subscription| subscription.is_class_filter())
    }

    pub(super) async fn send(&self) -> Result<PullOutcome> {
        let core = &self.membership().core;
        let route = core.route(self.topic()).await?;
        let broker = self
            .choose_broker(&route)
            .ok_or_else(|| Error::broker_not_found(&self.queue.queue.broker_name))?;
        // `verify_continuity` rewinds the queue if the master has lost messages that were already pulled.
        if !broker.is_slave && !self.queue.verify_continuity(broker.addr).await? {
            return Ok(PullOutcome::TryAgain);
        }
        let request = self.build_request(&broker);
        let has_alternative = |route: &Route| {
            self.choose_broker(route)
                .is_some_and(|current| current.addr != broker.addr)
        };
        let pulled = if self.has_wasm_filter() {
            // `call` monitors only the filter server, which may still answer probes while the broker behind it hangs.
            // So monitor the broker too. `broker_watch` only describes what to monitor, and sends no second pull.
            //
            // With a `hold` of zero, a successful probe of the broker clears only the problem that its hang has caused.
            // Any other problem of the queue must stay, because the filter server may still refuse this pull.
            let broker_watch = LongPoll {
                hold: Duration::ZERO,
                ..self.long_poll(broker.addr)
            };
            let failover = self
                .membership()
                .liveness
                .wait_for_failover(broker_watch, || self.route_matches(has_alternative));
            tokio::select! {
                biased;
                pulled = Box::pin(self.pull_through_filter_server(&route, broker.addr, request)) => pulled?,
                () = failover => PullOutcome::TryAgain,
            }
        } else {
            self.call(broker.addr, request, has_alternative).await?
        };
        // `verify_answer` repeats the check of `verify_continuity`, using the answer's first message.
        if let PullOutcome::Records(_, records) = &pulled
            && let Some(Ok(first)) = split_records(records.clone()).next()
            && !self.queue.verify_answer(&first)
        {
            return Ok(PullOutcome::TryAgain);
        }
        match (
            self.subscription,
            self.membership().subscription(self.topic()),
        ) {
            // The subscription changed during the pull, and the messages have passed only the old filter.
            (Some(before), Some(current)) if !Arc::ptr_eq(before, &current) => {
                Ok(PullOutcome::TryAgain)
            }
            _ => Ok(pulled),
        }
    }

    fn choose_broker<'r>(&self, route: &'r Route) -> Option<PullTarget<'r>> {
        let liveness = &self.membership().liveness;
        let addrs = route.broker(&self.queue.queue.broker_name)?;
        let (addr, is_slave) = address_to_read(addrs, self.broker_id)?;
        if liveness.is_unresponsive(addr)
            && let Some((id, addr)) = addrs
                .iter()
                .find(|(_, addr)| !liveness.is_unresponsive(addr))
        {
            return Some(PullTarget {
                addr,
                is_slave: *id != MASTER_ID,
            });
        }
        Some(PullTarget { addr, is_slave })
    }

    fn build_request(&self, broker: &PullTarget<'_>) -> Command {
        let Membership {
            group, settings, ..
        } = self.membership();
        let subscription = self.subscription.map(Arc::as_ref);
        let has_wasm_filter = self.has_wasm_filter();
        let committable = self.queue.committable();
        // A pull through a filter server never commits, because that commit might arrive after a newer one that was
        // sent directly.
        let commits = !self.is_polled
            && !broker.is_slave
            && !has_wasm_filter
            && committable > 0
            && self.queue.lease.as_ref().is_some_and(Lease::is_owner);
        // A `PullConsumer` sends its filter with each pull. For other consumers, and for a WebAssembly filter, the
        // server uses the filter registered earlier.
        let send_expression = self.is_polled && !has_wasm_filter;
        let (is_long_poll, is_lite_pull) = (true, false);
        let header = PullMessageRequest {
            consumer_group: group,
            topic: self.topic(),
            queue_id: self.queue.queue.queue_id,
            queue_offset: self.queue.with_buffer(ProcessQueue::next_offset),
            max_msg_nums: settings.pull_batch(),
            sys_flag: pull::build(
                commits,
                is_long_poll,
                send_expression,
                has_wasm_filter,
                is_lite_pull,
            ),
            commit_offset: if commits { committable } else { 0 },
            suspend_timeout_millis: settings.pull_hold.as_millis() as i64,
            subscription: send_expression
                .then(|| subscription.map_or("*", Subscription::expression)),
            sub_version: subscription.map_or(0, Subscription::version),
            expression_type: Some(subscription.map_or("TAG", Subscription::expression_type)),
            max_msg_bytes: settings.pull_bytes(),
            bname: Some(&self.queue.queue.broker_name),
        };
        let request = Command::request_with(request::PULL_MESSAGE, &header);
        // Broadcast members may have different filters, so the server must apply this member's own.
        match has_wasm_filter && settings.broadcast {
            true => request.with_ext(OWN_FILTER, "true"),
            false => request,
        }
    }

    fn long_poll<'a>(&'a self, addr: &'a str) -> LongPoll<'a> {
        LongPoll {
            addr,
            topic: self.topic(),
            hold: self.membership().settings.pull_hold,
            indicator: self.indicator,
        }
    }

    fn route_matches(&self, predicate: impl Fn(&Route) -> bool) -> bool {
        self.membership()
            .core
            .routes
            .get(self.topic())
            .is_some_and(|route| predicate(&route))
    }

    async fn call(
        &self,
        addr: &str,
        request: Command,
        has_alternative: impl Fn(&Route) -> bool,
    ) -> Result<PullOutcome> {
        let answer = self
            .membership()
            .liveness
            .call(self.long_poll(addr), request, || {
                self.route_matches(&has_alternative)
            });
        let Some(answer) = answer.await? else {
            return Ok(PullOutcome::TryAgain);
        };
        let header = || header_of(addr, &answer);
        match answer.code {
            response::SUCCESS => Ok(PullOutcome::Records(header()?, answer.body)),
            response::PULL_NOT_FOUND | response::PULL_RETRY_IMMEDIATELY => {
                Ok(PullOutcome::Records(header()?, Bytes::new()))
            }
            response::PULL_OFFSET_MOVED => Ok(PullOutcome::OffsetMoved(header()?)),
            response::FLOW_CONTROL => Ok(PullOutcome::TryAgain),
            _ => Err(Error::refused(addr, &answer)),
        }
    }

    fn live_filter_servers(&self, route: &Route, broker_addr: &str) -> Vec<String> {
        let servers = route.filter_servers(broker_addr).iter();
        servers
            .filter(|addr| !self.membership().liveness.is_unresponsive(addr))
            .cloned()
            .collect()
    }

    async fn pull_through_filter_server(
        &self,
        route: &Route,
        broker: &str,
        request: Command,
    ) -> Result<PullOutcome> {
        let Membership { core, group, .. } = self.membership();
        let live = self.live_filter_servers(route, broker);
        // If all servers hang, try one of them anyway.
        let servers = if live.is_empty() {
            route.filter_servers(broker)
        } else {
            &live
        };
        let addr = self.filter_servers.pick(servers, Instant::now());
        let addr = addr.ok_or_else(|| Error::NoFilterServer {
            topic: self.topic().to_owned(),
            broker_addr: broker.to_owned(),
        })?;
        let has_alternative = |route: &Route| !self.live_filter_servers(route, broker).is_empty();
        let mut pulled = self.call(addr, request.clone(), has_alternative).await;
        if let Err(error) = &pulled
            && error.refusal_kind() == Some(RefusalKind::FilterMissing)
            && let Some(upload) = self
                .subscription
                .and_then(|subscription| subscription.filter_upload(group))
        {
            pulled = match core.upload_to(&upload, addr).await {
                Ok(()) => self.call(addr, request, has_alternative).await,
                // The other servers would refuse the filter too.
                Err(refused @ Error::Refused { .. }) => return Err(refused),
                Err(error) => Err(error),
            };
        }
        match &pulled {
            Err(
                Error::Call(_)
                | Error::Refused {
                    code: response::SYSTEM_ERROR,
                    ..
                },
            ) => self.filter_servers.record_failure(addr, Instant::now()),
            _ => self.filter_servers.record_success(addr),
        }
        // An unreachable server is no error while another can take over.
        match pulled {
            Err(Error::Call(_)) if self.filter_servers.has_healthy(servers, Instant::now()) => {
                Ok(PullOutcome::TryAgain)
            }
            pulled => pulled,
        }
    }
}

//! The sends of one connection that are appended to the commit log together. One send may hold several messages.
//!
//! A batch takes its buffers from the connection and returns them, so that an ordinary send allocates nothing.

use std::mem::take;
use std::net::SocketAddr;

use minimq_protocol::message::properties::{Properties, name as property};
use minimq_remoting::Connection;
use minimq_store::{AppendOutcome, AppendResult};
use tokio::time::Instant;

use super::acknowledge::StoredSend;
use crate::base::Refusal;
use crate::config::BrokerConfig;
use crate::dedup::Skipped;
use crate::log::DurabilityWait;
use crate::produce::{Confirmation, Plan, Planner, SendMessage};
use crate::requests::context::{Planned, SendRequest, StoreBuffers};
use crate::services::Broker;
use crate::statistics::ReadTimer;

/// A scratch buffer with a larger capacity is freed instead of reused.
const MAX_REUSED_BYTES: usize = 256 * 1024;
/// A list with a larger capacity is freed instead of reused.
const MAX_REUSED_ITEMS: usize = 1024;

pub(super) struct Batch<'b> {
    broker: &'b Broker,
    planner: Planner<'b>,
    plans: Vec<Planned<'b>>,
    /// The encoded properties of all plans.
    scratch: Vec<u8>,
    /// Sends whose message is already in the log as a dead letter, each with its position there.
    already_stored: Vec<(Planned<'b>, AppendResult)>,
    /// Once the batch is stored: an outcome for each message, in the order of `plans`.
    outcomes: Vec<AppendOutcome>,
    /// The messages that deduplication kept out of the log, by their index in `outcomes`.
    skipped: Skipped,
    buffers: &'b mut StoreBuffers,
}

impl<'b> Batch<'b> {
    pub(super) fn new(
        broker: &'b Broker,
        config: &'b BrokerConfig,
        peer: SocketAddr,
        buffers: &'b mut StoreBuffers,
    ) -> Self {
        Self {
            broker,
            planner: broker.sends.planner(config, peer),
            plans: take(&mut buffers.plans),
            scratch: take(&mut buffers.scratch),
            already_stored: Vec::new(),
            outcomes: take(&mut buffers.outcomes),
            skipped: Skipped::new(),
            buffers,
        }
    }

    pub(super) fn check_master(&self) -> Result<(), Refusal> {
        self.planner.check_master()
    }

    #[inline]
    pub(super) fn plan(&mut self, message: SendMessage<'b>) -> Result<Plan<'b>, Refusal> {
        self.planner.plan(message, &mut self.scratch)
    }

    #[inline]
    pub(super) fn push(&mut self, request: &'b SendRequest, plan: Plan<'b>) {
        self.plans.push((request, plan));
    }

    /// Adds a send whose message is in the log already. It gets a result as if it had been stored now, so that its
    /// answer also waits until the message is durable.
    pub(super) fn push_already_stored(
        &mut self,
        request: &'b SendRequest,
        plan: Plan<'b>,
        existing: AppendResult,
    ) {
        self.already_stored.push(((request, plan), existing));
    }

    pub(super) async fn store(
        &mut self,
        connection: &Connection,
        timer: &mut ReadTimer,
        started: Instant,
    ) {
        let (sends, stats) = (&self.broker.sends, &self.broker.stats);
        let mut messages = take(&mut self.buffers.messages);
        for (request, plan) in &self.plans {
            register_requester(self.broker, request, plan, connection);
            self.planner.messages(plan, &self.scratch, &mut messages);
        }
        timer.messages(messages.len());
        // Each `stage` call ends a latency stage: here parsing, and below appending.
        timer.stage();
        self.skipped = sends
            .append_planned(&self.plans, &messages, &mut self.outcomes)
            .await;
        stats
            .store
            .put_took(messages.len() as u64, started.elapsed());
        timer.stage();
        self.buffers.messages = recycle_list(messages);
        let counters = &mut self.buffers.put_stats;
        sends.record_stats(counters, &self.plans, &self.outcomes, &self.skipped);
        for (planned, existing) in self.already_stored.drain(..) {
            self.plans.push(planned);
            self.outcomes.push(Ok(existing));
        }
    }

    #[inline]
    pub(super) fn results(
        &self,
        durability: DurabilityWait,
    ) -> impl Iterator<Item = (&Planned<'b>, Result<StoredSend, Refusal>)> {
        let sends = &self.broker.sends;
        let mut remaining = self.outcomes.as_slice();
        self.plans.iter().map(move |planned| {
            let (request, plan) = planned;
            let first_index = self.outcomes.len() - remaining.len();
            let (outcomes_of_plan, rest) = remaining.split_at(plan.count.min(remaining.len()));
            remaining = rest;
            let receipt = sends.receipt(plan, outcomes_of_plan, first_index, &self.skipped);
            let result = receipt.map(|receipt| StoredSend {
                id: request.id(),
                confirmation: Confirmation::of(plan, durability),
                receipt,
            });
            (planned, result)
        })
    }

    pub(super) fn recycle(mut self) {
        self.buffers.plans = recycle_list(self.plans);
        self.buffers.outcomes = recycle_list(self.outcomes);
        if self.scratch.capacity() <= MAX_REUSED_BYTES {
            self.scratch.clear();
            self.buffers.scratch = self.scratch;
        }
    }
}

/// Returns an empty list that reuses the allocation of `list`, unless that is too large to keep.
///
/// `A` and `B` must be the same type except for lifetimes. They then have the same layout, so `collect` reuses the
/// allocation. This lets a list of borrowed items outlive the borrow.
pub(super) fn recycle_list<A, B>(mut list: Vec<A>) -> Vec<B> {
    if list.capacity() > MAX_REUSED_ITEMS {
        return Vec::new();
    }
    list.clear();
    list.into_iter().filter_map(|_| None).collect()
}

/// If the send begins a request-reply call, records the connection on which its producer waits for the reply.
fn register_requester(
    broker: &Broker,
    request: &SendRequest,
    plan: &Plan<'_>,
    connection: &Connection,
) {
    if plan.expects_reply
        && let Some(client) = Properties::new(plan.header.properties.unwrap_or_default())
            .get(property::REPLY_TO_CLIENT)
    {
        broker
            .clients
            .register_requester(client, connection, request.account(broker));
    }
}

//! The broker's send path (`SendMessageProcessor` of RocketMQ 4.9.8). Each send is validated and turned into a `Plan`
//! of what to store. All sends from one socket read are then appended together.

mod confirmation;
mod count;
mod plan;
mod properties;
mod receipt;
mod scaling;
mod topic_rules;

use std::net::SocketAddr;
use std::sync::Arc;

pub(crate) use confirmation::{Confirmation, Wait};
use minimq_common::clock::Clock;
use minimq_protocol::code::response;
use minimq_protocol::message::delay_level::DelayLevels;
use minimq_protocol::name::TRANS_HALF_TOPIC;
use minimq_store::{AppendMessage, AppendOutcome, Appended, Store};
pub(crate) use plan::{Plan, Planner, RECONSUME_LIMIT_VERSION, SendMessage};
pub(crate) use properties::rewrite;
pub(crate) use receipt::{MessageIds, Receipt};

use crate::base::{Identity, Refusal, may_block};
use crate::config::BrokerConfig;
use crate::dedup::{Dedup, Rule, Skipped};
use crate::log::Log;
use crate::log::records::{ROOM_TIMEOUT, wait_for_room};
use crate::metadata::Metadata;
use crate::state::TopicTable;
use crate::statistics::Stats;
use crate::waiting::Waiting;

pub(crate) struct Sends {
    pub(crate) identity: Arc<Identity>,
    pub(crate) clock: Clock,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) delay_levels: DelayLevels,
    pub(crate) stats: Arc<Stats>,
    pub(crate) metadata: Arc<Metadata>,
    pub(crate) waiting: Arc<Waiting>,
    pub(crate) dedup: Arc<Dedup>,
}

impl Sends {
    /// The `SYSTEM_BUSY` refusal for all sends, if the current append has held the append lock for too long.
    pub(crate) fn refusal_if_busy(&self, config: &BrokerConfig) -> Option<Refusal> {
        let held = self.store.log_store().append_lock_held_ms();
        let busy = held > config.store.os_page_cache_busy_time_out_mills;
        busy.then(|| {
            let remark = format!(
                "[REJECTREQUEST]system busy, start flow control for a while: an append has been running for {held} ms"
            );
            Refusal::new(response::SYSTEM_BUSY, remark)
        })
    }

    pub(crate) fn planner<'p>(&'p self, config: &'p BrokerConfig, peer: SocketAddr) -> Planner<'p> {
        Planner {
            sends: self,
            config,
            peer,
            now_ms: self.clock.now_ms(),
            last_topic: None,
            dedup_rule: Rule::default(),
            created_topic: false,
        }
    }

    /// Appends `messages`, which were built from `plans` in order, and pushes an outcome for each. Returns the messages
    /// that deduplication has skipped, by index. `R` is the request of a plan, and is not used here.
    pub(crate) async fn append_planned<R>(
        &self,
        plans: &[(R, Plan<'_>)],
        messages: &[AppendMessage<'_>],
        outcomes: &mut Vec<AppendOutcome>,
    ) -> Skipped {
        if plans.iter().all(|(_, plan)| plan.dedup_rule.is_none()) {
            self.append_all(messages, outcomes).await;
            return Skipped::new();
        }
        // Collect the half messages. Each counts as a new transaction only if deduplication does not skip it.
        let mut rules = Vec::with_capacity(messages.len());
        let mut half_messages = Vec::new();
        for (_, plan) in plans {
            if plan.dedup_rule.is_some() && plan.topic == TRANS_HALF_TOPIC {
                let message_index = rules.len();
                half_messages.push((message_index, plan.header.topic));
            }
            rules.extend(std::iter::repeat_n(plan.dedup_rule, plan.count));
        }
        let skipped = Box::pin(self.dedup.append(messages, &rules, outcomes)).await;
        for (index, topic) in half_messages {
            if !skipped.contains_key(&index) {
                self.stats.transactions.of(topic).begun();
            }
        }
        skipped
    }

    /// Appends all messages, normally under one acquisition of the append lock. The store prepares room in the log in
    /// the background. If that room runs out, this waits up to `ROOM_TIMEOUT` for more, and appends the rest.
    async fn append_all(&self, messages: &[AppendMessage<'_>], outcomes: &mut Vec<AppendOutcome>) {
        loop {
            let remaining = messages.get(outcomes.len()..).unwrap_or_default();
            if remaining.is_empty() {
                return;
            }
            // `append_untold` does not wake the dispatch and flush threads. The connection's task wakes them later.
            let Appended::Waiting(ticket) =
                self.store.log_store().append_untold(remaining, outcomes)
            else {
                return;
            };
            // Boxed, so that the timer does not enlarge the future of every connection.
            let room = Box::pin(tokio::time::timeout(
                ROOM_TIMEOUT,
                wait_for_room(&self.store, ticket),
            ));
            if room.await.is_err() {
                // Fall back to a blocking append. If that times out too, the store's error names the path and the
                // cause.
                let remaining = messages.get(outcomes.len()..).unwrap_or_default();
                may_block(|| self.store.append_blocking(remaining, outcomes));
                return;
            }
        }
    }
}

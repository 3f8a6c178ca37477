//! Sending (`SendMessageProcessor` of RocketMQ 4.9.8). `plan` turns each send into what is to be stored or refuses it, and
//! `properties` rewrites its properties. All sends of one read are then stored together.

mod plan;
mod properties;
mod topic_rules;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use minimq_common::clock::Clock;
use minimq_protocol::delay_level::DelayLevels;
use minimq_store::{AppendMessage, AppendOutcome, Appended, Store};

use crate::base::{Identity, may_block};
use crate::catalog::Catalog;
use crate::config::BrokerConfig;
use crate::log::Log;
use crate::log::records::wait_for_room;
use crate::state::TopicTable;
use crate::statistics::Stats;
use crate::waiting::Waiting;

use plan::Planner;

pub(crate) use plan::{Plan, RECONSUME_LIMIT_VERSION, SendMessage};
pub(crate) use properties::rewrite;

/// How long a read waits for room in the commit log before its sends are refused.
const ROOM_WAIT: Duration = Duration::from_secs(5);

/// Checks and stores what producers send.
pub(crate) struct Sends {
    pub(crate) identity: Arc<Identity>,
    pub(crate) clock: Clock,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) delay_levels: DelayLevels,
    pub(crate) stats: Arc<Stats>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) waiting: Arc<Waiting>,
}

impl Sends {
    /// For the sends of one read from this address.
    pub(crate) fn planner<'p>(&'p self, config: &'p BrokerConfig, peer: SocketAddr) -> Planner<'p> {
        Planner {
            sends: self,
            config,
            peer,
            now_ms: self.clock.now_ms(),
            last_topic: None,
            made_topic: false,
        }
    }

    /// Stores messages under one hold of the append lock. Waits for a while if the log has no room yet.
    pub(crate) async fn append_all(
        &self,
        messages: &[AppendMessage<'_>],
        outcomes: &mut Vec<AppendOutcome>,
    ) {
        loop {
            let rest = messages.get(outcomes.len()..).unwrap_or_default();
            if rest.is_empty() {
                return;
            }
            let Appended::Waiting(ticket) = self.store.log_store().append_untold(rest, outcomes)
            else {
                return;
            };
            if tokio::time::timeout(ROOM_WAIT, wait_for_room(&self.store, ticket))
                .await
                .is_err()
            {
                // The store returns the same error, with path and reason, when its time limit is over.
                let rest = messages.get(outcomes.len()..).unwrap_or_default();
                may_block(|| self.store.append_blocking(rest, outcomes));
                return;
            }
        }
    }
}

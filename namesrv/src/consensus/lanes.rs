//! Limits the concurrent requests to the Raft group. Each *lane* has a limit of its own, so that a flood of one kind of
//! request cannot keep the group from electing a leader or a master.

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::code::request;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::network::step;

const MAX_REQUESTS_PER_LANE: usize = 64;

pub(super) struct Lanes {
    /// Brokers' heartbeats.
    heartbeats: Arc<Semaphore>,
    /// Raft appends. They are frequent, because the leader confirms its leadership with empty ones for catalog reads,
    /// and they pile up on a slow disk.
    appends: Arc<Semaphore>,
    /// The other Raft messages: hellos, votes and snapshots.
    peers: Arc<Semaphore>,
    /// Requests that begin at a tool. They wait for a majority.
    tools: Arc<Semaphore>,
}

impl Lanes {
    pub(super) fn new() -> Self {
        let lane = || Arc::new(Semaphore::new(MAX_REQUESTS_PER_LANE));
        Self {
            heartbeats: lane(),
            appends: lane(),
            peers: lane(),
            tools: lane(),
        }
    }

    /// `None` if the request's lane is full.
    pub(super) fn enter(&self, request: &Command) -> Option<OwnedSemaphorePermit> {
        let lane = match (request.code, request.ext.get("step")) {
            (request::REPORT_MEMBER, _) => &self.heartbeats,
            (request::AGREE, Some(step::APPEND)) => &self.appends,
            (request::AGREE, Some(step::HELLO | step::VOTE | step::SNAPSHOT)) => &self.peers,
            _ => &self.tools,
        };
        lane.clone().try_acquire_owned().ok()
    }
}

//! Polls the name servers for the topology.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::gateway::Topology;
use minimq_remoting::Client;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::gateway::request::Refusal;
use crate::timings::Timings;

/// The last fetched topology, or the reason why no fetch has succeeded yet.
pub(super) type TopologyResult = Result<Arc<Topology>, String>;

pub(super) struct TopologyWatch {
    client: Client,
    pub(super) name_servers: Vec<String>,
    /// The index of the name server to ask first: the one that last gave a reliable answer.
    preferred: AtomicUsize,
    /// When the last complete fetch began. Locked during a fetch.
    last_fetch_start: Mutex<Option<Instant>>,
    latest: watch::Sender<TopologyResult>,
    timings: Timings,
}

impl TopologyWatch {
    pub(super) fn new(client: Client, name_servers: Vec<String>, timings: Timings) -> Self {
        Self {
            client,
            preferred: AtomicUsize::new(fastrand::usize(..name_servers.len())),
            name_servers,
            last_fetch_start: Mutex::default(),
            latest: watch::Sender::new(Err("none has answered yet".to_owned())),
            timings,
        }
    }

    /// While a receiver exists, the topology is fetched more often: every `timings.topology_poll` instead of every
    /// `timings.route_refresh`.
    pub(super) fn subscribe(&self) -> watch::Receiver<TopologyResult> {
        self.latest.subscribe()
    }

    /// The last fetched topology. It stays in use while no name server answers.
    pub(super) fn cached(&self) -> Result<Arc<Topology>, Refusal> {
        let latest = self.latest.borrow().clone();
        latest.map_err(|cause| no_name_server(&cause))
    }

    /// Fetches the topology, and falls back to the cached one on timeout. If none is cached, the timeout is longer.
    /// Concurrent callers share a fetch.
    pub(super) async fn fresh(&self) -> Result<Arc<Topology>, Refusal> {
        let max_wait = if self.cached().is_ok() {
            self.timings.topology_poll
        } else {
            self.timings.failover_wait
        };
        let _ = timeout(max_wait, self.fetch()).await;
        self.cached()
    }

    /// All name servers, beginning with the preferred one.
    pub(super) fn name_servers_in_order(&self) -> impl Iterator<Item = &String> {
        let (before_preferred, from_preferred) = self
            .name_servers
            .split_at(self.preferred.load(Ordering::Relaxed));
        from_preferred.iter().chain(before_preferred)
    }

    pub(super) async fn poll_forever(&self) {
        let mut last_poll = Instant::now();
        loop {
            sleep(self.timings.topology_poll).await;
            if self.latest.receiver_count() > 0 || last_poll.elapsed() >= self.timings.route_refresh
            {
                self.fetch().await;
                last_poll = Instant::now();
            }
        }
    }

    async fn fetch(&self) {
        let called_at = Instant::now();
        let mut last_fetch_start = self.last_fetch_start.lock().await;
        // Skip the fetch if another caller has started and finished one while this caller waited for the lock.
        if last_fetch_start.is_some_and(|at| at > called_at) {
            return;
        }
        let started = Instant::now();
        for _ in 0..self.name_servers.len() {
            let index = self.preferred.load(Ordering::Relaxed);
            let answer = self.fetch_from(&self.name_servers[index]).await;
            // A name server marks its answer as in doubt if it is cut off from the others, which may know newer
            // masters. Such an answer, or an error, is published only while no topology is known at all.
            let is_reliable = answer.as_ref().is_ok_and(|topology| !topology.is_in_doubt);
            self.latest.send_if_modified(|latest| {
                let has_changed = (is_reliable || latest.is_err()) && *latest != answer;
                if has_changed {
                    *latest = answer;
                }
                has_changed
            });
            if is_reliable {
                break;
            }
            self.preferred
                .store((index + 1) % self.name_servers.len(), Ordering::Relaxed);
        }
        *last_fetch_start = Some(started);
    }

    async fn fetch_from(&self, name_server: &str) -> TopologyResult {
        let request = Command::request(request::GET_TOPOLOGY);
        let call = self
            .client
            .call(name_server, request, self.timings.name_server_timeout);
        let answer = call.await.map_err(|error| error.to_string())?;
        if answer.code != response::SUCCESS {
            return Err(format!("{name_server} is no name server of mini-MQ"));
        }
        Topology::from_json(&answer.body)
            .map(Arc::new)
            .map_err(|error| error.to_string())
    }
}

pub(super) fn no_name_server(cause: &str) -> Refusal {
    Refusal::unavailable(format!(
        "the gateway reaches no name server (namesrvAddr): {cause}"
    ))
}

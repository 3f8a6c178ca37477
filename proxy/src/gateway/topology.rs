//! Follows which servers the cluster has, and which brokers are masters.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::internal::gateway::Topology;
use minimq_remoting::Client;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::gateway::request::Refusal;
use crate::timings::Timings;

/// The last topology, or why there has been none yet.
pub(super) type Known = Result<Arc<Topology>, String>;

pub(super) struct TopologyWatch {
    client: Client,
    pub(super) name_servers: Vec<String>,
    /// The index of the name server to ask first.
    preferred: AtomicUsize,
    /// When the last complete fetch began. Locked during a fetch.
    fetched: Mutex<Option<Instant>>,
    known: watch::Sender<Known>,
    timings: Timings,
}

impl TopologyWatch {
    pub(super) fn new(client: Client, name_servers: Vec<String>, timings: Timings) -> Self {
        Self {
            client,
            preferred: AtomicUsize::new(fastrand::usize(..name_servers.len())),
            name_servers,
            fetched: Mutex::default(),
            known: watch::Sender::new(Err("none has answered yet".to_owned())),
            timings,
        }
    }

    /// While a receiver exists, the topology is fetched often.
    pub(super) fn subscribe(&self) -> watch::Receiver<Known> {
        self.known.subscribe()
    }

    /// Still holds while no name server answers.
    pub(super) fn last(&self) -> Result<Arc<Topology>, Refusal> {
        let known = self.known.borrow().clone();
        known.map_err(|cause| no_name_server(&cause))
    }

    /// Asks a name server, but does not wait long for a silent one. Concurrent callers share a fetch.
    pub(super) async fn fresh(&self) -> Result<Arc<Topology>, Refusal> {
        let time = if self.last().is_ok() {
            self.timings.topology_poll
        } else {
            self.timings.hold
        };
        let _ = timeout(time, self.fetch()).await;
        self.last()
    }

    /// All name servers, beginning with the one that has answered last.
    pub(super) fn name_servers_in_order(&self) -> impl Iterator<Item = &String> {
        let (later, first) = self
            .name_servers
            .split_at(self.preferred.load(Ordering::Relaxed));
        first.iter().chain(later)
    }

    pub(super) async fn follow(&self) {
        let mut last = Instant::now();
        loop {
            sleep(self.timings.topology_poll).await;
            if self.known.receiver_count() > 0 || last.elapsed() >= self.timings.route_refresh {
                self.fetch().await;
                last = Instant::now();
            }
        }
    }

    async fn fetch(&self) {
        let called = Instant::now();
        let mut fetched = self.fetched.lock().await;
        if fetched.is_some_and(|at| at > called) {
            return;
        }
        let started = Instant::now();
        for _ in 0..self.name_servers.len() {
            let index = self.preferred.load(Ordering::Relaxed);
            let answer = self.ask(&self.name_servers[index]).await;
            let is_reliable = answer.as_ref().is_ok_and(|topology| !topology.is_in_doubt);
            self.known.send_if_modified(|known| {
                let is_news = (is_reliable || known.is_err()) && *known != answer;
                if is_news {
                    *known = answer;
                }
                is_news
            });
            if is_reliable {
                break;
            }
            self.preferred
                .store((index + 1) % self.name_servers.len(), Ordering::Relaxed);
        }
        *fetched = Some(started);
    }

    async fn ask(&self, name_server: &str) -> Known {
        let request = Command::request(request::GET_TOPOLOGY);
        let call = self
            .client
            .call(name_server, request, self.timings.name_server_answer);
        let answer = call.await.map_err(|error| error.to_string())?;
        if answer.code != response::SUCCESS {
            return Err(format!(
                "{name_server} is no name server of mini-MQ 0.1.6 or later"
            ));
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

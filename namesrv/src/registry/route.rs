//! A topic's queue counts at each broker, with the cached answer to a route request. Topics that have the same queues
//! at the same brokers share one route and therefore one answer ([`Routes`]).

use std::borrow::Borrow;
use std::collections::HashSet;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use minimq_protocol::body::{Flavour, QueueData, TopicConfig, TopicRouteData};
use smallvec::SmallVec;

use super::broker::Broker;

/// The queues of a topic at one broker.
#[derive(Debug, Clone)]
pub struct TopicQueue {
    pub broker: Arc<Broker>,
    pub read_queue_nums: i32,
    pub write_queue_nums: i32,
    /// Permission bits ([`minimq_protocol::perm`]).
    pub perm: i32,
    /// RocketMQ's `topicSysFlag`, which is passed on to clients.
    pub topic_sys_flag: i32,
}

impl TopicQueue {
    pub(super) fn new(broker: &Arc<Broker>, topic: &TopicConfig) -> Self {
        Self {
            broker: broker.clone(),
            read_queue_nums: topic.read_queue_nums,
            write_queue_nums: topic.write_queue_nums,
            perm: topic.perm,
            topic_sys_flag: topic.topic_sys_flag,
        }
    }

    fn settings(&self) -> [i32; 4] {
        [
            self.read_queue_nums,
            self.write_queue_nums,
            self.perm,
            self.topic_sys_flag,
        ]
    }

    pub(super) fn data(&self) -> QueueData {
        QueueData {
            broker_name: self.broker.name().to_string(),
            perm: self.perm,
            read_queue_nums: self.read_queue_nums,
            topic_sys_flag: self.topic_sys_flag,
            write_queue_nums: self.write_queue_nums,
        }
    }
}

/// Compares brokers by identity, not by name. A broker that was removed and has registered again is a new object, and
/// must not share routes that point to the old one.
impl PartialEq for TopicQueue {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.broker, &other.broker) && self.settings() == other.settings()
    }
}

impl Eq for TopicQueue {}

impl Hash for TopicQueue {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Arc::as_ptr(&self.broker).hash(state);
        self.settings().hash(state);
    }
}

pub(super) type Queues = SmallVec<[TopicQueue; 4]>;

/// The queues of a topic: at least one entry, one for each broker, sorted by broker name.
#[derive(Debug)]
pub struct Route {
    queues: Box<[TopicQueue]>,
    standard: ArcSwapOption<CachedBody>,
    fastjson: ArcSwapOption<CachedBody>,
}

#[derive(Debug)]
struct CachedBody {
    /// The sum of the brokers' generations (counters of their address changes) when `body` was encoded.
    generation: u64,
    body: Option<Bytes>,
}

impl Route {
    fn new(queues: &[TopicQueue]) -> Self {
        Self {
            queues: queues.into(),
            standard: ArcSwapOption::empty(),
            fastjson: ArcSwapOption::empty(),
        }
    }

    pub fn queues(&self) -> &[TopicQueue] {
        &self.queues
    }

    pub fn queue_of(&self, broker: &str) -> Option<&TopicQueue> {
        self.queues
            .iter()
            .find(|queue| &**queue.broker.name() == broker)
    }

    /// The encoded answer to a route request, without the topic's order configuration. It is cached until a broker
    /// changes. `None` if no broker has an address.
    pub fn body(&self, flavour: Flavour) -> Option<Bytes> {
        let cache = match flavour {
            Flavour::Standard => &self.standard,
            Flavour::Fastjson => &self.fastjson,
        };
        // Read the generation before the addresses: if an address changes in between, the body is merely encoded again
        // next time. The brokers' generations only grow, so an equal sum means that no broker has changed.
        let generation = self.generation();
        if let Some(cached) = &*cache.load()
            && cached.generation == generation
        {
            return cached.body.clone();
        }
        let body = self
            .data(None)
            .map(|data| Bytes::from(data.to_json(flavour)));
        cache.store(Some(Arc::new(CachedBody {
            generation,
            body: body.clone(),
        })));
        body
    }

    /// The answer to a route request, not yet encoded. `None` if no broker has an address.
    pub fn data(&self, order_topic_conf: Option<String>) -> Option<TopicRouteData> {
        let mut data = TopicRouteData {
            order_topic_conf,
            ..TopicRouteData::default()
        };
        for queue in &self.queues {
            data.queue_datas.push(queue.data());
            let members = queue.broker.members();
            if members.addrs.is_empty() {
                continue;
            }
            data.broker_datas.push(queue.broker.data_of(&members));
            for (addr, servers) in &members.filter_servers {
                data.filter_server_table
                    .insert(addr.to_string(), servers.to_vec());
            }
        }
        (!data.broker_datas.is_empty()).then_some(data)
    }

    fn generation(&self) -> u64 {
        let generations = self.queues.iter().map(|queue| queue.broker.generation());
        generations.fold(0, u64::wrapping_add)
    }
}

impl PartialEq for Route {
    fn eq(&self, other: &Self) -> bool {
        self.queues == other.queues
    }
}

impl Eq for Route {}

impl Hash for Route {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.queues.hash(state);
    }
}

/// An `Arc<Route>` that a hash set finds by its queues.
#[derive(Debug, PartialEq, Eq, Hash)]
struct InternedRoute(Arc<Route>);

impl Borrow<[TopicQueue]> for InternedRoute {
    fn borrow(&self) -> &[TopicQueue] {
        &self.0.queues
    }
}

#[derive(Debug, Default)]
pub(super) struct Routes {
    all: HashSet<InternedRoute>,
    kept_by_last_sweep: usize,
    added_since_sweep: usize,
}

const SWEEP_THRESHOLD: usize = 1024;

impl Routes {
    /// `queues` must be sorted by broker name and not be empty.
    pub(super) fn intern(&mut self, queues: &[TopicQueue]) -> Arc<Route> {
        if let Some(known) = self.all.get(queues) {
            return known.0.clone();
        }
        let route = Arc::new(Route::new(queues));
        self.all.insert(InternedRoute(route.clone()));
        self.added_since_sweep += 1;
        // A change of a topic may leave its old route unused. Sweep once the number of routes has more than doubled,
        // which keeps the amortized cost constant.
        if self.added_since_sweep > self.kept_by_last_sweep + SWEEP_THRESHOLD {
            self.sweep();
        }
        route
    }

    /// Removes unused routes. A route that a reader still holds is removed in a later sweep.
    pub(super) fn sweep(&mut self) {
        self.all.retain(|route| Arc::strong_count(&route.0) > 1);
        self.all.shrink_to(self.all.len() * 2);
        (self.kept_by_last_sweep, self.added_since_sweep) = (self.all.len(), 0);
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }
}

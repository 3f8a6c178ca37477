//! Two name servers and two broker sets. Clients reach each server through a proxy, which can make it hang.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use minimq_client::{Admin, Client, ClientBuilder, Delivery, MessageQueue};
use minimq_protocol::body::TopicConfig;
use minimq_test_servers::LocalCluster;

use crate::support::WAIT;
use crate::support::proxy::{Fault, Proxy};

pub(super) const TOPIC: &str = "jobs";
pub(super) const GROUP: &str = "workers";
const RETRY_TOPIC: &str = "%RETRY%workers";
const DEAD_LETTER_TOPIC: &str = "%DLQ%workers";
const QUEUES_PER_BROKER: i32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Server {
    NamesA,
    NamesB,
    BrokerA,
    BrokerB,
}

impl Server {
    pub(super) const ALL: [Self; 4] = [Self::NamesA, Self::NamesB, Self::BrokerA, Self::BrokerB];
    pub(super) const NAME_SERVERS: [Self; 2] = [Self::NamesA, Self::NamesB];
    pub(super) const BROKERS: [Self; 2] = [Self::BrokerA, Self::BrokerB];

    fn name(self) -> String {
        format!("{self:?}")
    }
}

pub(super) struct Cluster {
    folder: PathBuf,
    local: LocalCluster,
    proxies: BTreeMap<Server, Proxy>,
}

impl Cluster {
    pub(super) async fn start(folder: &Path) -> Self {
        let mut cluster = Self {
            folder: folder.to_owned(),
            local: LocalCluster::start(2),
            proxies: BTreeMap::new(),
        };
        for (server, addr) in Server::NAME_SERVERS
            .into_iter()
            .zip(cluster.local.name_servers())
        {
            let proxy = Proxy::start(([127, 0, 0, 1], 0).into(), addr.parse().unwrap()).await;
            cluster.proxies.insert(server, proxy);
        }
        for server in Server::BROKERS {
            cluster.start_broker(server).await;
        }
        cluster.create_topic(TOPIC, QUEUES_PER_BROKER).await;
        // A client that finds a topic on one broker only would learn of the other after half a minute.
        cluster.create_topic(RETRY_TOPIC, 1).await;
        cluster.create_topic(DEAD_LETTER_TOPIC, 1).await;
        cluster
    }

    async fn start_broker(&mut self, server: Server) {
        // Routes name the broker's own port, so the proxy has that port at another loopback address.
        let keys = self
            .local
            .broker_keys(&server.name(), "127.0.0.2")
            .set("messageDelayLevel", "1s")
            .set("messageIndexEnable", false)
            .set("mappedFileSizeConsumeQueue", 20_000)
            // In a young topic, the broker's default offset would hide a wrong start.
            .set("accessMessageInMemoryMaxRatio", 0)
            .set("coldDataFlowControlEnable", false);
        let broker = self.local.start_broker(&server.name(), keys).await;
        let outer = broker.running().advertised().parse().unwrap();
        self.proxies
            .insert(server, Proxy::start(outer, broker.addr()).await);
    }

    /// Returns when both name servers know the topic on both brokers.
    async fn create_topic(&self, topic: &str, queues: i32) {
        let config = TopicConfig {
            read_queue_nums: queues,
            write_queue_nums: queues,
            ..TopicConfig::new(topic)
        };
        let client = self.client().await;
        for broker in self.local.brokers() {
            let addr = broker.addr().to_string();
            let create = async || client.admin().create_topic(&addr, &config).await.ok();
            WAIT.until_async("the topic is created", create).await;
        }
        for addr in self.local.name_servers() {
            client.set_name_servers(&addr);
            WAIT.until_async("the route has both brokers", async || {
                let route = client.route(topic).await;
                route.is_ok_and(|route| route.each_broker().count() == Server::BROKERS.len())
            })
            .await;
        }
        client.shutdown().await;
    }

    pub(super) fn client_builder(&self) -> ClientBuilder {
        let addrs = Server::NAME_SERVERS.map(|server| self.proxies[&server].addr().to_string());
        Client::builder()
            .name_servers(addrs.join(";"))
            .offset_dir(self.folder.join("offsets"))
    }

    pub(super) async fn client(&self) -> Client {
        self.client_builder().build().await.unwrap()
    }

    pub(super) fn hang(&self, server: Server) {
        self.proxies[&server].set(Fault::BlackHole);
    }

    /// The server now gets the requests that were sent while it hung.
    pub(super) fn thaw(&self, server: Server) {
        self.proxies[&server].set(Fault::None);
    }

    pub(super) async fn stop(mut self) {
        self.proxies.clear();
        for server in Server::BROKERS {
            self.local.stop_broker(&server.name()).await;
        }
    }
}

/// Reads each dead letter of the group once.
pub(super) struct DeadLetters {
    admin: Admin,
    next_offsets: BTreeMap<Server, i64>,
}

impl DeadLetters {
    pub(super) fn new(client: &Client) -> Self {
        Self {
            admin: client.admin(),
            next_offsets: BTreeMap::new(),
        }
    }

    pub(super) async fn read_more(&mut self) -> Vec<Delivery> {
        let mut letters = Vec::new();
        for broker in Server::BROKERS {
            let queue = MessageQueue::new(DEAD_LETTER_TOPIC, broker.name(), 0);
            let offset = self.next_offsets.entry(broker).or_default();
            if let Ok(pulled) = self.admin.pull(&queue, "*", *offset, 32).await {
                *offset = pulled.next_offset;
                letters.extend(pulled.messages);
            }
        }
        letters
    }
}

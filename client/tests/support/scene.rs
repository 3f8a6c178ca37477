//! A cluster with the topic `T`, numbered messages, and members of the group `G`.

use std::ops::Range;
use std::time::Duration;

use minimq_client::{
    Client, Message, MessageQueue, Producer, PullConsumerBuilder, PushConsumerBuilder,
    ReceiverBuilder, StartFrom,
};

use super::applications::{producer, reading};
use super::{Cluster, WAIT};

/// No test lasts so long.
pub const LONG: Duration = Duration::from_secs(3600);
pub const SHORT: Duration = Duration::from_millis(100);

/// A queue of `T` at the first broker.
pub fn queue(id: i32) -> MessageQueue {
    MessageQueue::new("T", "broker-a", id)
}

pub struct Scene {
    pub cluster: Cluster,
    pub client: Client,
    producer: Producer,
}

impl Scene {
    /// The topic gets one message for each of `numbers`, with that number as its body.
    pub async fn start(queues: i32, numbers: Range<usize>) -> Self {
        let scene = Self::on(Self::cold_cluster().await, queues).await;
        scene.send(numbers).await;
        scene
    }

    /// No message counts as being in memory, as in a topic that is no longer young.
    pub async fn cold_cluster() -> Cluster {
        Cluster::start_with(&[("accessMessageInMemoryMaxRatio", "0")]).await
    }

    pub async fn on(cluster: Cluster, queues: i32) -> Self {
        cluster.topic("T", queues).await;
        let client = cluster.client().await;
        let producer = producer(&client, "P").await;
        Self {
            cluster,
            client,
            producer,
        }
    }

    /// Sends to the queues in turn.
    pub async fn send(&self, numbers: Range<usize>) {
        let queues = self.producer.queues("T").await.unwrap();
        for number in numbers {
            self.send_to(&queues[number % queues.len()], number.to_string())
                .await;
        }
    }

    /// Returns when consumers can get the message.
    pub async fn send_to(&self, queue: &MessageQueue, body: String) {
        let message = Message::new(&queue.topic, body);
        let send = async || self.producer.send_to(queue, message.clone()).await.ok();
        let sent = WAIT.until_async("the queue takes messages", send).await;
        let is_there = async || {
            self.client
                .admin()
                .max_offset(queue)
                .await
                .is_ok_and(|end| end > sent.queue_offset)
        };
        WAIT.until_async("the message is in its queue", is_there)
            .await;
    }

    /// The group's offset in queue 0.
    pub async fn committed(&self) -> i64 {
        let stored = self.client.admin().consumer_offset("G", &queue(0)).await;
        stored.unwrap().unwrap_or(0)
    }

    pub async fn pushing(&self) -> PushConsumerBuilder {
        reading(&self.cluster.client().await, "G", "T").drain(LONG)
    }

    pub async fn broadcasting(&self, instance: &str) -> PushConsumerBuilder {
        let client = self
            .cluster
            .client_builder()
            .instance(instance)
            .build()
            .await;
        reading(&client.unwrap(), "G", "T").broadcast(true)
    }

    pub async fn polling(&self) -> PullConsumerBuilder {
        let builder = self.cluster.client().await.pull_consumer("G");
        builder
            .subscribe("T", "*")
            .start_from(StartFrom::Beginning)
            .max_polled(1)
    }

    pub async fn receiving(&self) -> ReceiverBuilder {
        let builder = self.cluster.client().await.receiver("G");
        builder
            .subscribe("T", "*")
            .start_from(StartFrom::Beginning)
            .invisible_for(LONG)
    }
}

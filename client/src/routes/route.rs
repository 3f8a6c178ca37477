//! Routes: the brokers and queues of a topic, for sending and for consuming.
//!
//! A broker name stands for a whole broker set, in which broker id 0 is the master.

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_protocol::body::{MASTER_ID, MessageQueue, TopicRouteData};
use minimq_protocol::perm;

use crate::system::random;

/// Maximum number of queues of one broker in a route, so that a bad answer cannot exhaust memory.
const MAX_QUEUES: i32 = 65_536;

/// The route of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Route {
    /// The answer of the name server, with lists sorted by broker name.
    pub data: TopicRouteData,
    /// The queues for sending, in an order that is the same for all producers.
    pub writable: Arc<[MessageQueue]>,
    /// Queues to consume from, sorted.
    pub readable: Arc<[MessageQueue]>,
}

impl Route {
    pub(crate) fn new(topic: &str, mut data: TopicRouteData) -> Self {
        data.queue_datas
            .sort_by(|a, b| a.broker_name.cmp(&b.broker_name));
        data.broker_datas
            .sort_by(|a, b| a.broker_name.cmp(&b.broker_name));
        let writable = writable_queues(topic, &data);
        let mut readable = Vec::new();
        for queue_data in &data.queue_datas {
            if perm::is_readable(queue_data.perm) {
                push_queues(
                    &mut readable,
                    topic,
                    &queue_data.broker_name,
                    queue_data.read_queue_nums,
                );
            }
        }
        Self {
            writable: writable.into(),
            readable: readable.into(),
            data,
        }
    }

    /// The addresses of the master and slaves with this broker name, by broker id.
    pub fn broker(&self, broker_name: &str) -> Option<&BTreeMap<i64, String>> {
        let broker = self
            .data
            .broker_datas
            .iter()
            .find(|broker| broker.broker_name == broker_name)?;
        Some(&broker.broker_addrs)
    }

    pub(crate) fn has_master(&self, broker_name: &str) -> bool {
        self.broker(broker_name)
            .is_some_and(|addrs| addrs.contains_key(&MASTER_ID))
    }

    /// The master of a random broker set, or a slave if that set has no master.
    pub fn any_broker(&self) -> Option<&str> {
        let brokers = &self.data.broker_datas;
        let first = random::below(brokers.len());
        (0..brokers.len())
            .filter_map(|step| brokers.get((first + step) % brokers.len()))
            .find_map(|broker| any_address(&broker.broker_addrs))
    }

    /// One address for each broker set: the master, or a slave if there is no master.
    pub fn each_broker(&self) -> impl Iterator<Item = (&str, &str)> {
        self.data
            .broker_datas
            .iter()
            .filter_map(|broker| Some((&*broker.broker_name, any_address(&broker.broker_addrs)?)))
    }

    /// The addresses of the filter servers that are registered with the broker at `broker_addr`.
    pub fn filter_servers(&self, broker_addr: &str) -> &[String] {
        self.data
            .filter_server_table
            .get(broker_addr)
            .map_or(&[], Vec::as_slice)
    }

    /// The provisional route of `topic`, with up to `max_queues` queues at each broker. `self` is the route of
    /// `AUTO_CREATE_TOPIC`, the template from which brokers create topics.
    pub(crate) fn for_new_topic(&self, topic: &str, max_queues: i32) -> Self {
        let mut data = self.data.clone();
        for queue_data in &mut data.queue_datas {
            let count = queue_data.read_queue_nums.min(max_queues);
            queue_data.read_queue_nums = count;
            queue_data.write_queue_nums = count;
        }
        Self::new(topic, data)
    }
}

pub(crate) fn any_address(addrs: &BTreeMap<i64, String>) -> Option<&str> {
    let master = addrs.get(&MASTER_ID);
    master
        .or_else(|| addrs.values().nth(random::below(addrs.len())))
        .map(String::as_str)
}

/// The broker to pull from, as `(address, is_slave)`. Prefers broker `id`. If `id` names a slave that is not listed,
/// tries `id + 1`. The last resort is the broker with the lowest id.
pub(crate) fn address_to_read(addrs: &BTreeMap<i64, String>, id: i64) -> Option<(&str, bool)> {
    let found = addrs
        .get_key_value(&id)
        .or_else(|| {
            if id == MASTER_ID {
                None
            } else {
                addrs.get_key_value(&(id + 1))
            }
        })
        .or_else(|| addrs.iter().next());
    found.map(|(id, addr)| (addr.as_str(), *id != MASTER_ID))
}

fn writable_queues(topic: &str, data: &TopicRouteData) -> Vec<MessageQueue> {
    let mut queues = Vec::new();
    if let Some(order) = data
        .order_topic_conf
        .as_deref()
        .filter(|conf| !conf.is_empty())
    {
        return ordered_queues(topic, order);
    }
    for queue_data in &data.queue_datas {
        let has_master = data.broker_datas.iter().any(|broker| {
            broker.broker_name == queue_data.broker_name
                && broker.broker_addrs.contains_key(&MASTER_ID)
        });
        if perm::is_writable(queue_data.perm) && has_master {
            push_queues(
                &mut queues,
                topic,
                &queue_data.broker_name,
                queue_data.write_queue_nums,
            );
        }
    }
    queues
}

/// Parses a topic's order configuration (`orderTopicConf`), as in `broker-a:4;broker-b:4`.
pub(crate) fn ordered_queues(topic: &str, order: &str) -> Vec<MessageQueue> {
    let mut queues = Vec::new();
    for (broker, count) in order.split(';').filter_map(|item| item.split_once(':')) {
        push_queues(
            &mut queues,
            topic,
            broker,
            count.trim().parse().unwrap_or(0),
        );
    }
    queues
}

pub(crate) fn push_queues(queues: &mut Vec<MessageQueue>, topic: &str, broker: &str, count: i32) {
    queues.extend((0..count.min(MAX_QUEUES)).map(|id| MessageQueue::new(topic, broker, id)));
}

#[cfg(test)]
mod tests {
    use minimq_protocol::body::{BrokerData, QueueData};
    use minimq_protocol::perm::READ_WRITE;

    use super::*;

    fn queues(broker: &str, perm: i32, read: i32, write: i32) -> QueueData {
        QueueData {
            broker_name: broker.into(),
            perm,
            read_queue_nums: read,
            write_queue_nums: write,
            ..QueueData::default()
        }
    }

    fn broker(name: &str, ids: &[i64]) -> BrokerData {
        BrokerData {
            broker_name: name.into(),
            broker_addrs: ids.iter().map(|id| (*id, format!("{name}:{id}"))).collect(),
            cluster: None,
        }
    }

    fn ids(queues: &[MessageQueue]) -> Vec<String> {
        queues
            .iter()
            .map(|queue| format!("{}:{}", queue.broker_name, queue.queue_id))
            .collect()
    }

    #[test]
    fn only_writable_brokers_with_a_master_are_sent_to_in_order_of_their_names() {
        let data = TopicRouteData {
            queue_datas: vec![
                queues("b", READ_WRITE, 1, 2),
                queues("a", READ_WRITE, 1, 1),
                queues("c", perm::READ, 2, 2),
                queues("d", READ_WRITE, 1, 1),
            ],
            broker_datas: vec![
                broker("b", &[0]),
                broker("a", &[0, 1]),
                broker("c", &[0]),
                broker("d", &[1]),
            ],
            ..TopicRouteData::default()
        };
        let route = Route::new("t", data);
        assert_eq!(ids(&route.writable), ["a:0", "b:0", "b:1"]);
        assert_eq!(ids(&route.readable), ["a:0", "b:0", "c:0", "c:1", "d:0"]);
        assert_eq!(route.each_broker().count(), 4);
        assert_eq!(ids(&route.for_new_topic("n", 1).writable), ["a:0", "b:0"]);
    }

    #[test]
    fn an_order_configuration_decides_alone() {
        let data = TopicRouteData {
            order_topic_conf: Some("b:1;a:2".into()),
            ..TopicRouteData::default()
        };
        assert_eq!(ids(&Route::new("t", data).writable), ["b:0", "a:0", "a:1"]);
    }

    #[test]
    fn a_missing_slave_is_replaced_by_the_next_id_and_then_by_any() {
        let addrs = broker("a", &[0, 2]).broker_addrs;
        assert_eq!(address_to_read(&addrs, 1), Some(("a:2", true)));
        assert_eq!(address_to_read(&addrs, 7), Some(("a:0", false)));
        assert_eq!(
            address_to_read(&broker("a", &[3]).broker_addrs, 0),
            Some(("a:3", true))
        );
        assert_eq!(address_to_read(&BTreeMap::new(), 0), None);
    }
}

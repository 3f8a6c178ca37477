//! Decides which member of a group consumes which queue. All members compute the same result (`RebalanceImpl` of
//! RocketMQ 4.9.8).

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use md5::{Digest, Md5};
use minimq_protocol::body::MessageQueue;

/// The strategy by which the members of a group divide the queues. All members must use the same strategy. A *room* is
/// RocketMQ's "machine room": a data centre or zone.
#[derive(Clone, Default)]
#[must_use = "an allocation does nothing until a consumer is built with it"]
#[non_exhaustive]
pub enum Allocation {
    /// Each member gets adjacent queues, as evenly as possible.
    #[default]
    Average,
    /// The members get one queue each in turn.
    AverageByCircle,
    /// A hash ring assigns the queues. If the members change, few queues move.
    ConsistentHash {
        /// How many points each member has on the ring. RocketMQ's clients use 10.
        virtual_nodes: usize,
    },
    /// Always these queues, whatever the other members do.
    Fixed(Vec<MessageQueue>),
    /// Only the queues of brokers in these rooms are consumed, and they are shared evenly. A broker's name gives its
    /// room, as in `room@…`.
    MachineRoom(BTreeSet<String>),
    /// Members get the queues of their own room. Queues of rooms without members are shared by all.
    Nearby {
        /// How queues are shared out within a room.
        inner: Box<Allocation>,
        /// Maps brokers and clients to their rooms.
        rooms: Arc<dyn Rooms>,
    },
    /// A function of the application.
    Custom(Arc<dyn CustomAllocation>),
}

/// Knows the rooms of brokers and clients.
pub trait Rooms: Send + Sync {
    /// The room of a broker.
    fn of_broker(&self, broker_name: &str) -> Option<String>;
    /// The room of a client.
    fn of_client(&self, client_id: &str) -> Option<String>;
}

/// An allocation that the application implements.
pub trait CustomAllocation: Send + Sync {
    /// The queues of the member `client_id`. Both lists are sorted. Each queue should go to exactly one member.
    fn allocate(
        &self,
        client_id: &str,
        queues: &[MessageQueue],
        member_ids: &[String],
    ) -> Vec<MessageQueue>;
}

/// Why queues could not be shared. The consumer keeps its present queues.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AllocationError {
    /// There are no queues or no members.
    #[error("no queues or no members")]
    Empty,
    /// The broker does not know this member, perhaps because it has just started.
    #[error("the client id {0} is not among the members of the group")]
    NotAMember(String),
    /// The room of a broker or client is unknown.
    #[error("{0} is in no room")]
    NoRoom(String),
}

impl Allocation {
    /// The queues of the member `client_id`. Both lists may be unsorted.
    ///
    /// ```
    /// # use minimq_client::{MessageQueue, rebalance::Allocation};
    /// let queues = [0, 1, 2].map(|id| MessageQueue::new("orders", "broker-a", id));
    /// let members = ["a", "b"].map(String::from);
    /// assert_eq!(Allocation::Average.allocate("a", &queues, &members)?, queues[..2]);
    /// assert_eq!(Allocation::Average.allocate("b", &queues, &members)?, queues[2..]);
    /// # Ok::<(), minimq_client::rebalance::AllocationError>(())
    /// ```
    pub fn allocate(
        &self,
        client_id: &str,
        queues: &[MessageQueue],
        member_ids: &[String],
    ) -> Result<Vec<MessageQueue>, AllocationError> {
        if let Allocation::Fixed(queues) = self {
            return Ok(queues.clone());
        }
        if client_id.is_empty() || queues.is_empty() || member_ids.is_empty() {
            return Err(AllocationError::Empty);
        }
        let mut queues = queues.to_vec();
        queues.sort_by(java_queue_order);
        let mut member_ids = member_ids.to_vec();
        member_ids.sort_by(|a, b| java_order(a, b));
        let mut assigned: Vec<MessageQueue> = Vec::new();
        let mut is_member = false;
        // A broker that has not yet noticed the end of an old connection lists this client twice. The other members
        // then leave two shares of the queues to this client, so it must take both.
        for (index, _) in member_ids
            .iter()
            .enumerate()
            .filter(|(_, id)| *id == client_id)
        {
            is_member = true;
            for queue in self.share(client_id, index, &queues, &member_ids)? {
                if !assigned.contains(&queue) {
                    assigned.push(queue);
                }
            }
        }
        match is_member {
            true => Ok(assigned),
            false => Err(AllocationError::NotAMember(client_id.to_owned())),
        }
    }

    /// The queues of `client_id`, which is at `index` in `member_ids`. Both lists are sorted.
    fn share(
        &self,
        client_id: &str,
        index: usize,
        queues: &[MessageQueue],
        member_ids: &[String],
    ) -> Result<Vec<MessageQueue>, AllocationError> {
        let slice = |start: usize, len: usize| {
            queues
                .iter()
                .skip(start)
                .take(len)
                .cloned()
                .collect::<Vec<_>>()
        };
        Ok(match self {
            Allocation::Average => {
                // The first `remainder` members get one extra queue. With more members than queues, the surplus members
                // start past the end and get none.
                let (per_member, remainder) = (
                    queues.len() / member_ids.len(),
                    queues.len() % member_ids.len(),
                );
                let size = match queues.len() <= member_ids.len() {
                    true => 1,
                    false => per_member + usize::from(index < remainder),
                };
                let start = if remainder > 0 && index < remainder {
                    index * size
                } else {
                    index * size + remainder
                };
                slice(start, size)
            }
            Allocation::AverageByCircle => queues
                .iter()
                .skip(index)
                .step_by(member_ids.len())
                .cloned()
                .collect(),
            Allocation::ConsistentHash { virtual_nodes } => {
                let ring = ring(member_ids, *virtual_nodes);
                queues
                    .iter()
                    .filter(|queue| owner(&ring, &queue.to_string()) == Some(client_id))
                    .cloned()
                    .collect()
            }
            Allocation::Fixed(queues) => queues.clone(),
            Allocation::MachineRoom(rooms) => {
                let is_in_rooms = |queue: &&MessageQueue| {
                    let mut parts = queue.broker_name.split('@');
                    matches!(
                        (parts.next(), parts.next(), parts.next()),
                        (Some(room), Some(_), None) if rooms.contains(room)
                    )
                };
                let queues: Vec<_> = queues.iter().filter(is_in_rooms).cloned().collect();
                let (per_member, remainder) = (
                    queues.len() / member_ids.len(),
                    queues.len() % member_ids.len(),
                );
                let mut assigned: Vec<_> = queues
                    .iter()
                    .skip(index * per_member)
                    .take(per_member)
                    .cloned()
                    .collect();
                // The leftover queues at the end go to the first members, one each.
                if index < remainder {
                    assigned.extend(queues.get(index + member_ids.len() * per_member).cloned());
                }
                assigned
            }
            Allocation::Nearby { inner, rooms } => {
                nearby(inner, &**rooms, client_id, queues, member_ids)?
            }
            Allocation::Custom(custom) => custom.allocate(client_id, queues, member_ids),
        })
    }

    /// The strategy's name in RocketMQ's clients.
    #[must_use]
    pub fn name(&self) -> String {
        match self {
            Allocation::Average => "AVG".to_owned(),
            Allocation::AverageByCircle => "AVG_BY_CIRCLE".to_owned(),
            Allocation::ConsistentHash { .. } => "CONSISTENT_HASH".to_owned(),
            Allocation::Fixed(_) => "CONFIG".to_owned(),
            Allocation::MachineRoom(_) => "MACHINE_ROOM".to_owned(),
            Allocation::Nearby { inner, .. } => format!("MACHINE_ROOM_NEARBY-{}", inner.name()),
            Allocation::Custom(_) => "CUSTOM".to_owned(),
        }
    }
}

impl std::fmt::Debug for Allocation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name())
    }
}

fn nearby(
    inner: &Allocation,
    rooms: &dyn Rooms,
    client_id: &str,
    queues: &[MessageQueue],
    member_ids: &[String],
) -> Result<Vec<MessageQueue>, AllocationError> {
    let require_room = |found: Option<String>, broker_or_client: &str| {
        found
            .filter(|room| !room.is_empty())
            .ok_or_else(|| AllocationError::NoRoom(broker_or_client.to_owned()))
    };
    let mut queues_by_room: BTreeMap<String, Vec<MessageQueue>> = BTreeMap::new();
    for queue in queues {
        let room = require_room(rooms.of_broker(&queue.broker_name), &queue.broker_name)?;
        queues_by_room.entry(room).or_default().push(queue.clone());
    }
    let mut members_by_room: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for id in member_ids {
        members_by_room
            .entry(require_room(rooms.of_client(id), id)?)
            .or_default()
            .push(id.clone());
    }
    let own_room = require_room(rooms.of_client(client_id), client_id)?;
    let mut assigned = Vec::new();
    for (room, queues) in &queues_by_room {
        match members_by_room.get(room) {
            Some(room_members) if *room == own_room => {
                assigned.extend(inner.allocate(client_id, queues, room_members)?)
            }
            Some(_) => {}
            None => assigned.extend(inner.allocate(client_id, queues, member_ids)?),
        }
    }
    Ok(assigned)
}

fn ring(member_ids: &[String], virtual_nodes: usize) -> BTreeMap<u32, &str> {
    let nodes = member_ids.iter().flat_map(|id| {
        (0..virtual_nodes).map(move |node| (ring_hash(&format!("{id}-{node}")), id.as_str()))
    });
    nodes.collect()
}

fn owner<'a>(ring: &BTreeMap<u32, &'a str>, key: &str) -> Option<&'a str> {
    let position = ring_hash(key);
    ring.range(position..)
        .next()
        .or_else(|| ring.iter().next())
        .map(|(_, id)| *id)
}

fn ring_hash(key: &str) -> u32 {
    let digest = Md5::digest(key.as_bytes());
    let (first_bytes, _) = digest.split_at(4);
    first_bytes
        .iter()
        .fold(0, |hash, byte| hash << 8 | u32::from(*byte))
}

/// Compares UTF-16 code units, as Java does, so that Java members of the group get the same order.
fn java_order(a: &str, b: &str) -> Ordering {
    a.encode_utf16().cmp(b.encode_utf16())
}

fn java_queue_order(a: &MessageQueue, b: &MessageQueue) -> Ordering {
    java_order(&a.topic, &b.topic)
        .then_with(|| java_order(&a.broker_name, &b.broker_name))
        .then_with(|| a.queue_id.cmp(&b.queue_id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn queues(count: usize) -> Vec<MessageQueue> {
        (0..count)
            .map(|n| MessageQueue::new("TopicA", format!("b{}", n % 3), (n / 3) as i32))
            .collect()
    }

    fn strategy(name: &str) -> Allocation {
        match name {
            "AVG" => Allocation::Average,
            "AVG_BY_CIRCLE" => Allocation::AverageByCircle,
            "CONSISTENT_HASH" => Allocation::ConsistentHash { virtual_nodes: 10 },
            other => panic!("no strategy {other}"),
        }
    }

    /// Each row of the golden file has the queues that the stock client assigns to one member.
    #[test]
    fn results_are_those_of_the_stock_client() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../tests/golden/values/allocate.tsv"
        );
        let text = std::fs::read_to_string(path).unwrap();
        let rows: Vec<Vec<serde_json::Value>> = text
            .lines()
            .skip(1)
            .map(|line| {
                line.split('\t')
                    .map(|cell| serde_json::from_str(cell).unwrap())
                    .collect()
            })
            .collect();
        assert!(rows.len() > 100);
        let texts = |value: &serde_json::Value| -> Vec<String> {
            value
                .as_array()
                .unwrap()
                .iter()
                .map(|one| one.as_str().unwrap().to_owned())
                .collect()
        };
        for row in &rows {
            let [strategy_name, queue_count, member_ids, client_id, expected] = &row[..] else {
                panic!("{row:?}")
            };
            let all = golden_queues(queue_count.as_u64().unwrap() as usize);
            let got = strategy(strategy_name.as_str().unwrap())
                .allocate(client_id.as_str().unwrap(), &all, &texts(member_ids))
                .unwrap();
            let got: Vec<_> = got
                .iter()
                .map(|queue| format!("{}:{}", queue.broker_name, queue.queue_id))
                .collect();
            assert_eq!(got, texts(expected), "{row:?}");
        }
    }

    /// The queues for which the golden values were computed: topic `T`, alternating between `broker-b` and
    /// `broker-a`.
    fn golden_queues(count: usize) -> Vec<MessageQueue> {
        let broker = |n: usize| {
            if n.is_multiple_of(2) {
                "broker-b"
            } else {
                "broker-a"
            }
        };
        (0..count)
            .map(|n| MessageQueue::new("T", broker(n), (n / 2) as i32))
            .collect()
    }

    #[test]
    fn a_member_the_broker_does_not_know_is_told_so() {
        let error = Allocation::Average
            .allocate("x", &queues(3), &["a".into()])
            .unwrap_err();
        assert_eq!(error, AllocationError::NotAMember("x".into()));
        assert_eq!(
            Allocation::Average.allocate("x", &[], &["x".into()]),
            Err(AllocationError::Empty)
        );
    }

    #[test]
    fn a_machine_room_gets_only_its_own_queues() {
        let all: Vec<_> = ["r1@a", "r2@b", "plain"]
            .iter()
            .map(|broker| MessageQueue::new("t", *broker, 0))
            .collect();
        let rooms = Allocation::MachineRoom(BTreeSet::from(["r1".to_owned()]));
        assert_eq!(rooms.allocate("x", &all, &["x".into()]).unwrap(), all[..1]);
    }

    struct FirstLetter;
    impl Rooms for FirstLetter {
        fn of_broker(&self, broker_name: &str) -> Option<String> {
            broker_name.get(..1).map(str::to_owned)
        }
        fn of_client(&self, client_id: &str) -> Option<String> {
            client_id.get(..1).map(str::to_owned)
        }
    }

    #[test]
    fn rooms_without_members_are_shared_by_all() {
        let all: Vec<_> = ["a1", "b1", "c1"]
            .iter()
            .map(|broker| MessageQueue::new("t", *broker, 0))
            .collect();
        let nearby = Allocation::Nearby {
            inner: Box::default(),
            rooms: Arc::new(FirstLetter),
        };
        let ids = ["ax".to_owned(), "bx".to_owned()];
        assert_eq!(
            nearby.allocate("ax", &all, &ids).unwrap(),
            [all[0].clone(), all[2].clone()]
        );
        assert_eq!(nearby.allocate("bx", &all, &ids).unwrap(), [all[1].clone()]);
    }

    proptest! {
        /// Every queue has exactly one owner, in whatever order the members see queues and ids.
        #[test]
        fn every_queue_has_one_owner(
            count in 1usize..60,
            members in proptest::collection::btree_set("[abc][a-z0-9]{0,5}", 1..12),
            strategy_index in 0usize..6,
            rotation in 0usize..60,
            lists_first_twice in any::<bool>(),
        ) {
            // Brokers in the rooms `a`, `b` and `c`. Their names work both for machine rooms (`a@1`) and by their
            // first letter.
            let all: Vec<MessageQueue> = (0..count)
                .map(|n| MessageQueue::new("t", format!("{}@{}", ["a", "b", "c"][n % 3], n % 7), n as i32))
                .collect();
            let ids: Vec<String> = members.into_iter().collect();
            let mut listed = ids.clone();
            if lists_first_twice {
                listed.extend(ids.first().cloned());
            }
            let mut owned = Vec::new();
            for (member_index, client_id) in ids.iter().enumerate() {
                let strategy = match strategy_index {
                    0 => Allocation::Average,
                    1 => Allocation::AverageByCircle,
                    2 => Allocation::ConsistentHash { virtual_nodes: 10 },
                    3 => Allocation::MachineRoom(["a", "b", "c"].map(str::to_owned).into()),
                    4 => Allocation::Nearby {
                        inner: Box::default(),
                        rooms: Arc::new(FirstLetter),
                    },
                    // Each member gets a fixed part.
                    _ => Allocation::Fixed(all.iter().skip(member_index).step_by(ids.len()).cloned().collect()),
                };
                let (mut queues, mut ids) = (all.clone(), listed.clone());
                queues.rotate_left(rotation % count);
                let id_rotation = rotation % ids.len();
                ids.rotate_left(id_rotation);
                owned.extend(strategy.allocate(client_id, &queues, &ids).unwrap());
            }
            owned.sort();
            let mut all = all;
            all.sort();
            prop_assert_eq!(owned, all);
        }
    }
}

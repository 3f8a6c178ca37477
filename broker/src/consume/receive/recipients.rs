//! Tells an operator who has a group's messages in flight.
//!
//! A pending run has only a number for its *recipient*, the consumer that got its last delivery. The name must outlast
//! that consumer's connection and membership, because one that hangs has lost both.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use minimq_protocol::body::Recipient;

use crate::base::{HashMap, Mutex};
use crate::state::Tables;

/// Beyond this many names, the oldest is forgotten, and its messages are listed under no name.
const MAX_NAMES: usize = 16_384;

#[derive(Default)]
struct Names {
    /// The oldest first. Their numbers are consecutive.
    in_order: VecDeque<Arc<str>>,
    numbers: HashMap<Arc<str>, u32>,
    /// Numbers begin at 1, because a run without a recipient has 0.
    last_number: u32,
}

#[derive(Default)]
pub(crate) struct Recipients(Mutex<Names>);

impl Recipients {
    pub(crate) fn number_of(&self, name: Arc<str>) -> u32 {
        let mut names = self.0.lock();
        if let Some(number) = names.numbers.get(&name) {
            return *number;
        }
        if names.last_number == u32::MAX {
            *names = Names::default();
        }
        if names.in_order.len() == MAX_NAMES
            && let Some(oldest) = names.in_order.pop_front()
        {
            names.numbers.remove(&oldest);
        }
        let number = names.last_number + 1;
        names.last_number = number;
        names.in_order.push_back(name.clone());
        names.numbers.insert(name, number);
        debug_assert_eq!(names.in_order.len(), names.numbers.len());
        number
    }

    fn name_of(&self, number: u32) -> Option<Arc<str>> {
        let names = self.0.lock();
        let later_names = names.last_number.checked_sub(number)?;
        let mut newest_first = names.in_order.iter().rev();
        newest_first.nth(later_names as usize).cloned()
    }

    pub(crate) fn in_queue(
        &self,
        tables: &Tables,
        group_and_topic: (&str, &str),
        queue_id: i32,
    ) -> Vec<Recipient> {
        let mut by_number = BTreeMap::<u32, Recipient>::new();
        tables.with_in_flight_queue(group_and_topic, queue_id, |queue| {
            for (_, run) in queue.runs().filter(|(_, run)| run.is_with_consumer()) {
                let recipient = by_number.entry(run.recipient).or_default();
                if recipient.in_flight == 0 || run.delivered_ms < recipient.since_timestamp {
                    recipient.since_timestamp = run.delivered_ms;
                }
                recipient.in_flight += i64::from(run.len);
            }
        });
        let named = by_number.into_iter().filter_map(|(number, mut recipient)| {
            recipient.name = self.name_of(number)?.to_string();
            Some(recipient)
        });
        named.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_gives_its_own_name_or_none() {
        let names = Recipients::default();
        let number_of = |index: usize| names.number_of(index.to_string().into());
        let numbers = Vec::from_iter((0..=MAX_NAMES).map(number_of));
        assert_eq!(number_of(1), numbers[1]);
        for index in [1, MAX_NAMES] {
            assert_eq!(
                names.name_of(numbers[index]),
                Some(index.to_string().into())
            );
        }
        for unknown in [0, numbers[0], numbers[MAX_NAMES] + 1] {
            assert_eq!(names.name_of(unknown), None);
        }
    }
}

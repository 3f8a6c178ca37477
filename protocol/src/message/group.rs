//! The rule that gives a message group its queue. The proxy, the Rust client and the tool share it.

use crate::message::hash::java_string_hash;

/// The index of a message group's queue among a topic's `queue_count` writable queues. These are sorted by the name of
/// their broker set and then by id, and include those of sets that are down.
pub fn queue_index(group: &str, queue_count: i32) -> i32 {
    jump_hash(java_string_hash(group), queue_count)
}

/// The consistent hash of Lamping and Veach (arXiv:1406.2294). When queues are added at the end, only a few message
/// groups move to another queue.
fn jump_hash(key: i32, count: i32) -> i32 {
    let mut key = i64::from(key) as u64;
    let mut bucket = 0;
    let mut next = 0;
    while next < i64::from(count) {
        bucket = next;
        key = key.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
        next = ((bucket + 1) as f64 * (f64::from(1_u32 << 31) / ((key >> 33) + 1) as f64)) as i64;
    }
    bucket as i32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_groups_spread_evenly_and_a_new_queue_takes_only_its_share() {
        let hashes: Vec<_> = (0..8000)
            .map(|group| java_string_hash(&format!("order-{group}")))
            .collect();
        for queue in 0..8 {
            let share = hashes
                .iter()
                .filter(|hash| jump_hash(**hash, 8) == queue)
                .count();
            assert!((800..1200).contains(&share), "{share}");
        }
        // With a ninth queue, each group either keeps its queue or moves to the new one, queue 8.
        assert!(
            hashes
                .iter()
                .all(|hash| [jump_hash(*hash, 8), 8].contains(&jump_hash(*hash, 9)))
        );
    }

    /// Proxies and clients of different releases must agree.
    #[test]
    fn the_queue_of_a_message_group_never_changes() {
        let queues = ["a", "order-1", "order-2", "Ω"].map(|group| queue_index(group, 1000));
        assert_eq!(queues, [346, 489, 184, 365]);
    }
}

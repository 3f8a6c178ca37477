//! Lets a pull skip a message that its SQL filter does not match, without reading the message
//! (`ExpressionMessageFilter` of RocketMQ 4.9.8).

use std::sync::Arc;

use minimq_store::consume_queue::ExtUnit;

use super::bloom::all_set;

/// The bloom bit positions of one registered filter, and the messages for which they are valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredBits {
    pub(super) positions: Arc<[u32]>,
    /// The length of a bitmap in bytes under the current Bloom filter parameters.
    pub(super) bitmap_len: usize,
    /// Only messages stored after this Unix time were evaluated against this filter.
    pub(super) valid_after_ms: i64,
    /// Distinguishes successive filters of one consumer group, even if their `valid_after_ms` is equal.
    pub(super) generation: i64,
}

impl StoredBits {
    /// Whether the bits in a message's extension entry prove that the filter does not match it.
    pub fn rule_out(&self, unit: &ExtUnit) -> bool {
        unit.store_timestamp > self.valid_after_ms
            && unit.bit_map.len() == self.bitmap_len
            && !all_set(&unit.bit_map, &self.positions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(store_timestamp: i64, bit_map: &[u8]) -> ExtUnit {
        ExtUnit {
            tags_code: 0,
            store_timestamp,
            bit_map: bit_map.to_vec(),
        }
    }

    #[test]
    fn stored_bits_are_used_only_after_the_birth_of_the_filter_and_with_its_length() {
        let bits = StoredBits {
            positions: Arc::from([0, 9]),
            bitmap_len: 2,
            valid_after_ms: 100,
            generation: 0,
        };
        assert!(bits.rule_out(&unit(101, &[0, 0])));
        assert!(bits.rule_out(&unit(101, &[1, 0])), "bit 9 is not set");
        assert!(!bits.rule_out(&unit(101, &[1, 2])), "bits 0 and 9 are set");
        assert!(
            !bits.rule_out(&unit(100, &[0, 0])),
            "the message is too old"
        );
        assert!(!bits.rule_out(&unit(101, &[])), "no bitmap was computed");
        assert!(
            !bits.rule_out(&unit(101, &[0])),
            "the bitmap has another length"
        );
    }
}

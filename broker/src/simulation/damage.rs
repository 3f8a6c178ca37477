//! A disk damages a record of one member. That member must get it back, and must never let a reader skip it.

use minimq_protocol::message::{Verdict, VerifyBody, check};
use minimq_store::PhysicalOffset;

use crate::log::journal::is_journal_record;
use crate::services::Broker;

/// A record that may be damaged.
#[derive(Clone, Copy, Debug)]
pub(super) struct Victim {
    pub(super) at: i64,
    len: usize,
    /// The log offset of a byte of its body.
    pub(super) body: u64,
    pub(super) is_of_journal: bool,
}

impl Victim {
    /// The records with a body in the log file that begins at `base`.
    pub(super) fn all_in(file: &[u8], base: u64) -> Vec<Self> {
        let mut victims = Vec::new();
        let mut at = 0;
        while let Verdict::Whole(record) = check(&file[at..], VerifyBody::Crc) {
            if let Some(byte) = record.body().get(1) {
                victims.push(Self {
                    at: record.physical_offset(),
                    len: record.size(),
                    body: base + (std::ptr::from_ref(byte).addr() - file.as_ptr().addr()) as u64,
                    is_of_journal: is_journal_record(&record),
                });
            }
            at += record.size();
        }
        victims
    }

    /// Reads the record as a consumer would. Returns whether the consumer need not wait for it any longer.
    pub(super) fn is_settled_at(&self, broker: &Broker, expired_below: i64) -> bool {
        if broker.log.refuse_while_damaged().is_err() || broker.log.end() <= self.at {
            return false;
        }
        let place = (PhysicalOffset(self.at), self.len);
        let Ok(records) = broker.store.reader().records(&[place]) else {
            return false;
        };
        assert!(
            records[0].is_some() || self.at < expired_below,
            "a reader skips {self:?}"
        );
        true
    }
}

//! Copies damaged records of the journal from another member of the set. All members have the same bytes at the same offsets.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::header::LONGEST_LOG_READ;
use minimq_protocol::message::{Verdict, VerifyBody, check};
use minimq_store::internal::Patch;
use tokio::runtime::Handle;

use crate::base::{PeerError, Peers, Target, name_servers_of};
use crate::config::BrokerConfig;
use crate::ha::{RoleFiles, members_of_set};
use crate::log::journal::{Cause, Gap, JournalLog, is_journal_record};
use crate::log::records::read_bytes;

use super::Opened;

/// How long a member may take for an answer.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The longest damaged part that is copied.
const LONGEST_PART: i64 = 64 << 20;
/// So many bytes beside a damaged part are compared. In the head of a record they include its checksum and times.
const COMPARED: i64 = 64;

/// The brokers that may have the same log.
pub(super) struct Members<'p> {
    peers: &'p dyn Peers,
    addresses: Vec<String>,
}

impl<'p> Members<'p> {
    /// Asks the name servers.
    pub(super) fn find(keys: &BrokerConfig, peers: &'p dyn Peers) -> Self {
        let members = members_of_set(peers, name_servers_of(keys), &keys.broker.broker_name);
        let mut addresses: Vec<String> =
            Handle::current().block_on(members).into_values().collect();
        let last_master = RoleFiles::open(keys)
            .ok()
            .and_then(|files| files.last_master());
        addresses.extend(last_master.filter(|master| !addresses.contains(master)));
        Self { peers, addresses }
    }

    /// Sound bytes for as many gaps as possible.
    pub(super) fn patches(mut self, opened: &Opened, gaps: &[Gap]) -> Vec<Patch> {
        let damaged = gaps.iter().filter(|gap| gap.cause == Cause::Damaged);
        damaged.filter_map(|gap| self.patch(opened, gap)).collect()
    }

    fn patch(&mut self, opened: &Opened, gap: &Gap) -> Option<Patch> {
        let log = opened.journal.log();
        let file_size = opened.store.log().file_size();
        let part = log
            .damaged_part(gap)
            .filter(|part| part.end - part.start <= LONGEST_PART)?;
        let own = |range: Range<i64>| {
            read_in_pieces(range, file_size, |piece| {
                read_bytes(&opened.store, piece).ok()?
            })
        };
        let as_patch = |bytes: Bytes| {
            has_journal_record(&bytes, part.start, gap.at).then_some(Patch {
                at: part.start,
                bytes,
            })
        };
        // Equal bytes after the part show that the logs have not diverged before it. The end of the log has only bytes before it.
        let beside = if part.end < log.end() {
            part.end..log.end().min(part.end + COMPARED)
        } else {
            log.start().max(part.start - COMPARED)..part.start
        };
        let own_beside = own(beside.clone())?;
        for address in self.addresses.clone() {
            let mut theirs =
                |range| read_in_pieces(range, file_size, |piece| self.read(&address, piece));
            if theirs(beside.clone()).as_ref() == Some(&own_beside)
                && let Some(patch) = theirs(part.clone()).and_then(as_patch)
            {
                tracing::warn!("{gap}: it is copied from the broker at {address}");
                return Some(patch);
            }
        }
        // If only its queue entry is damaged, the record is found when the log is read again.
        own(part.clone()).and_then(as_patch)
    }

    /// A broker that does not answer is not asked again.
    fn read(&mut self, address: &str, range: Range<i64>) -> Option<Bytes> {
        let call = self.peers.read_log(Target::new(address, TIMEOUT), range);
        match Handle::current().block_on(call) {
            Ok(bytes) => return Some(bytes),
            Err(PeerError::Refused { remark, .. }) => {
                tracing::warn!("the broker at {address} does not send its log: {remark}")
            }
            Err(error) => {
                tracing::warn!("the broker at {address} does not send its log: {error}");
                self.addresses.retain(|other| other != address);
            }
        }
        None
    }
}

/// Reads a range of a log in pieces that one request may have, each within one file.
fn read_in_pieces(
    range: Range<i64>,
    file_size: i64,
    mut read: impl FnMut(Range<i64>) -> Option<Bytes>,
) -> Option<Bytes> {
    let mut bytes = Vec::new();
    let mut at = range.start;
    while at < range.end {
        let file_end = (at / file_size + 1) * file_size;
        let end = range.end.min(file_end).min(at + LONGEST_LOG_READ);
        bytes.extend_from_slice(&read(at..end).filter(|piece| piece.len() as i64 == end - at)?);
        at = end;
    }
    Some(bytes.into())
}

/// Whether bytes from the offset `from` are sound records and nothing else, with one of the journal at `wanted`.
fn has_journal_record(bytes: &[u8], from: i64, wanted: i64) -> bool {
    let mut checked = 0;
    let mut is_found = false;
    while checked < bytes.len() {
        let at = from + checked as i64;
        checked += match check(&bytes[checked..], VerifyBody::Crc) {
            Verdict::Whole(record) if record.physical_offset() == at => {
                is_found |= at == wanted && is_journal_record(&record);
                record.size()
            }
            Verdict::Blank { size: size @ 1.. } => size as usize,
            _ => return false,
        };
    }
    is_found && checked == bytes.len()
}

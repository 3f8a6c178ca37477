//! Copies damaged records of the journal from another member of the set. All members have the same bytes at the same offsets.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{LONGEST_LOG_READ, ReadLogRequest};
use minimq_protocol::message::{Verdict, VerifyBody, check};
use minimq_remoting::Client;
use minimq_store::internal::Patch;
use tokio::runtime::Handle;

use crate::config::BrokerConfig;
use crate::durable::read_bytes;
use crate::ha::{RoleFiles, members_of_set};
use crate::journal::{Cause, Gap, Log, is_journal_record};
use crate::registration::name_servers_of;
use crate::start::{StartError, client_of};

use super::Opened;

/// How long a member may take for an answer.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The longest damaged part that is copied.
const LONGEST_PART: i64 = 64 << 20;
/// So many bytes beside a damaged part are compared. In the head of a record they include its checksum and times.
const COMPARED: i64 = 64;

/// The brokers that may have the same log.
pub(super) struct Peers {
    client: Client,
    addresses: Vec<String>,
}

impl Peers {
    /// Asks the name servers.
    pub(super) fn find(keys: &BrokerConfig) -> Result<Self, StartError> {
        let client = client_of(keys)?;
        let members = members_of_set(&client, name_servers_of(keys), &keys.broker.broker_name);
        let mut addresses: Vec<String> =
            Handle::current().block_on(members).into_values().collect();
        let last_master = RoleFiles::open(keys)
            .ok()
            .and_then(|files| files.last_master());
        addresses.extend(last_master.filter(|master| !addresses.contains(master)));
        Ok(Self { client, addresses })
    }

    /// Sound bytes for as many gaps as possible.
    pub(super) fn patches(mut self, opened: &Opened, gaps: &[Gap]) -> Vec<Patch> {
        let damaged = gaps.iter().filter(|gap| gap.cause == Cause::Damaged);
        let patches = damaged.filter_map(|gap| self.patch(opened, gap)).collect();
        self.client.close_all();
        patches
    }

    fn patch(&mut self, opened: &Opened, gap: &Gap) -> Option<Patch> {
        let (log, file_size) = (opened.journal.log(), opened.store.log().file_size());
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
        let header = ReadLogRequest {
            offset: range.start,
            length: range.end - range.start,
        };
        let call = self.client.call(
            address,
            Command::request_with(request::READ_LOG, &header),
            TIMEOUT,
        );
        match Handle::current().block_on(call) {
            Ok(answer) if answer.code == response::SUCCESS => return Some(answer.body),
            Ok(answer) => tracing::warn!(
                "the broker at {address} does not send its log: {}",
                answer.remark()
            ),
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
    let (mut bytes, mut at) = (Vec::new(), range.start);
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
    let (mut checked, mut is_found) = (0, false);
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

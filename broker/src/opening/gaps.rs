//! Finds the sound bytes that close gaps of the journal.

use minimq_protocol::message::{Verdict, VerifyBody, check};
use minimq_store::internal::Patch;
use tokio::runtime::Handle;

use crate::ha::{LONGEST_COPY, Members, Search, own_bytes};
use crate::log::journal::{Cause, Gap, is_journal_record};

use super::Opened;

/// Sound bytes for as many gaps of the journal as possible.
pub(super) fn patches(opened: &Opened, members: &mut Members<'_>, gaps: &[Gap]) -> Vec<Patch> {
    let damaged = gaps.iter().filter(|gap| gap.cause == Cause::Damaged);
    damaged
        .filter_map(|gap| patch(opened, members, gap))
        .collect()
}

fn patch(opened: &Opened, members: &mut Members<'_>, gap: &Gap) -> Option<Patch> {
    let part = opened.journal.log().damaged_part(gap);
    let part = part.filter(|part| part.end - part.start <= LONGEST_COPY)?;
    let closes_gap =
        |patch: &Patch| patch.place() == part && has_journal_record(&patch.bytes, patch.at, gap.at);
    if let Search::Found(copy) = Handle::current().block_on(members.search_where(&part, closes_gap))
    {
        tracing::warn!("{gap}: it is copied from the broker at {}", copy.address);
        return Some(copy.patch);
    }
    // If only its queue entry is damaged, the record is found when the log is read again.
    let own = Patch {
        at: part.start,
        bytes: own_bytes(&opened.store, part.clone())?,
    };
    closes_gap(&own).then_some(own)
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

//! Limits the number and total size of the filter versions that a broker stores, and chooses old versions to evict for
//! a new one.

use std::cmp::Reverse;

use minimq_protocol::body::FilterVersion;

use crate::base::Refusal;

/// The maximum total size of all modules, because they are copied into every snapshot.
const MAX_BYTES: i64 = 32 << 20;
const MAX_VERSIONS: usize = 1_000;
/// The number of newest versions of each filter that are never evicted: the latest, and one for a rollback.
const KEPT_VERSIONS: usize = 2;

fn total_bytes(versions: &[&FilterVersion]) -> i64 {
    versions.iter().map(|version| version.size).sum()
}

/// Returns the unused versions to delete so that `new` fits, or an error if deleting them all would not make enough
/// room. Each step picks the filter with the most evictable bytes, and evicts its oldest evictable version. If only the
/// count is over its limit, a step picks the filter with the most evictable versions.
pub(super) fn versions_to_evict(
    new: &FilterVersion,
    stored: &[FilterVersion],
    is_unused: impl Fn(&FilterVersion) -> bool,
) -> Result<Vec<FilterVersion>, Refusal> {
    let mut all = Vec::from_iter(stored.iter().chain([new]));
    all.sort_by_key(|version| (&version.name, Reverse(version.version)));
    // One list for each filter, newest first, so that `pop` yields the oldest version.
    let mut evictable_by_name =
        Vec::from_iter(all.chunk_by(|a, b| a.name == b.name).map(|versions| {
            let older = versions.iter().copied().skip(KEPT_VERSIONS);
            Vec::from_iter(older.filter(|version| *version != new && is_unused(version)))
        }));
    let mut bytes = total_bytes(&all);
    let mut evicted = Vec::new();
    while bytes > MAX_BYTES || all.len() - evicted.len() > MAX_VERSIONS {
        let largest = match bytes > MAX_BYTES {
            true => evictable_by_name
                .iter_mut()
                .max_by_key(|evictable| total_bytes(evictable)),
            false => evictable_by_name
                .iter_mut()
                .max_by_key(|evictable| evictable.len()),
        };
        let oldest = largest.and_then(Vec::pop).ok_or_else(|| {
            Refusal::error(format!(
                "a broker keeps at most {MAX_VERSIONS} versions of filters, with {} MiB together: delete some with \
                 `mqadmin filter delete`",
                MAX_BYTES >> 20
            ))
        })?;
        bytes -= oldest.size;
        evicted.push(oldest.clone());
    }
    Ok(evicted)
}

//! Loads bytes into the processor's cache before they are parsed.

const CACHE_LINE: usize = 64;

/// Reads one byte of each cache line. These loads are independent, so their cache misses overlap, whereas a parser
/// would wait for each in turn. Prefetch instructions would save 2 to 3 % of the broker's CPU time, but they need
/// `unsafe`.
#[inline]
pub(crate) fn prefetch(bytes: &[u8]) {
    // If the slice is unaligned, stepping through it can miss its last cache line.
    let last = bytes.last().copied().unwrap_or(0);
    let lines = bytes.iter().step_by(CACHE_LINE);
    std::hint::black_box(lines.fold(last, |combined, byte| combined | byte));
}

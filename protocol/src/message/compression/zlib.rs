//! Compresses and decompresses message bodies in the zlib format (RFC 1950).

use std::cell::Cell;

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};

use super::initial_capacity;

thread_local! {
    /// The compressor that this thread has used last. A new one has to allocate and clear some 300 KiB.
    static SPARE_COMPRESSOR: Cell<Option<(Compression, Compress)>> = const { Cell::new(None) };
}

pub(super) fn deflate(body: &[u8], level: i32) -> Result<Vec<u8>, flate2::CompressError> {
    let level = Compression::new(u32::try_from(level.clamp(0, 9)).unwrap_or(5));
    let mut compressor = match SPARE_COMPRESSOR.take() {
        Some((spare_level, mut spare)) if spare_level == level => {
            spare.reset();
            spare
        }
        // `true`: write the zlib header and checksum.
        _ => Compress::new(level, true),
    };
    let mut out = Vec::with_capacity(body.len() / 2 + 64);
    loop {
        let rest = body
            .get(saturating_usize(compressor.total_in())..)
            .unwrap_or_default();
        if compressor.compress_vec(rest, &mut out, FlushCompress::Finish)? == Status::StreamEnd {
            SPARE_COMPRESSOR.set(Some((level, compressor)));
            return Ok(out);
        }
        out.reserve(body.len() / 2 + 64);
    }
}

/// Stops after `limit + 1` bytes, so that the caller can detect output that exceeds `limit`. Uses flate2's low-level
/// API, because its `Read` adapter does not report a truncated stream.
pub(super) fn inflate(body: &[u8], limit: usize) -> Result<Vec<u8>, &'static str> {
    let max_len = limit.saturating_add(1);
    // `true`: expect the zlib header and checksum.
    let mut inflater = Decompress::new(true);
    let mut out = Vec::with_capacity(initial_capacity(body.len(), limit));
    loop {
        let rest = body
            .get(saturating_usize(inflater.total_in())..)
            .unwrap_or_default();
        let status = inflater
            .decompress_vec(rest, &mut out, FlushDecompress::None)
            .map_err(|_| "corrupt data")?;
        if status == Status::StreamEnd || out.len() >= max_len {
            out.truncate(max_len);
            return Ok(out);
        }
        // The decompressor stopped although the output had room, so the input ended before the stream did.
        if out.len() < out.capacity() {
            return Err("it ends too early");
        }
        out.reserve_exact(out.len().min(max_len - out.len()));
    }
}

fn saturating_usize(total: u64) -> usize {
    usize::try_from(total).unwrap_or(usize::MAX)
}

//! Decompresses Zstandard message bodies, with limits on the output size and on the decoder's window.

use super::read_limited;

/// Windows of up to 2^23 bytes (8 MiB) are always accepted. A streaming compressor chooses the window size by
/// compression level, so even a small body may declare a window larger than the output limit.
const MIN_WINDOW_LOG: u32 = 23;
/// Windows above 2^27 bytes (128 MiB) are always refused, to bound the decoder's memory.
const MAX_WINDOW_LOG: u32 = 27;

/// Returns at most `limit + 1` decompressed bytes, so that the caller can detect output that exceeds `limit`.
pub(super) fn decompress(body: &[u8], limit: usize) -> std::io::Result<Vec<u8>> {
    // log2 of `limit`, rounded up.
    let window_log = usize::BITS - limit.saturating_sub(1).leading_zeros();
    let mut decoder = zstd::stream::read::Decoder::with_buffer(body)?;
    decoder.window_log_max(window_log.clamp(MIN_WINDOW_LOG, MAX_WINDOW_LOG))?;
    read_limited(decoder, body.len(), limit)
}

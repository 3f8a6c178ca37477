//! Decompresses Zstandard message bodies, with limits on the output size and on the decoder's window.

use super::read_limited;

/// Zstandard windows of up to 8 MiB are accepted even if the limit for the body is smaller: a stream compressor
/// states the window of its level, whatever the size of the body.
const MIN_WINDOW_LOG: u32 = 23;
const MAX_WINDOW_LOG: u32 = 27;

pub(super) fn decompress(body: &[u8], limit: usize) -> std::io::Result<Vec<u8>> {
    // log2 of `limit`, rounded up.
    let window_log = usize::BITS - limit.saturating_sub(1).leading_zeros();
    let mut decoder = zstd::stream::read::Decoder::with_buffer(body)?;
    decoder.window_log_max(window_log.clamp(MIN_WINDOW_LOG, MAX_WINDOW_LOG))?;
    read_limited(decoder, body.len(), limit)
}

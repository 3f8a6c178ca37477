//! Compresses and decompresses message bodies in the LZ4 frame format.

use std::io::{self, Read, Write};

use lz4_flex::frame::{FrameDecoder, FrameEncoder};

use super::read_limited;

pub(super) fn compress(body: &[u8]) -> Result<Vec<u8>, lz4_flex::frame::Error> {
    let mut encoder = FrameEncoder::new(Vec::new());
    encoder
        .write_all(body)
        .map_err(lz4_flex::frame::Error::IoError)?;
    encoder.finish()
}

pub(super) fn decompress(body: &[u8], limit: usize) -> io::Result<Vec<u8>> {
    let mut decoder = FrameDecoder::new(Source {
        rest: body,
        read_past_end: false,
    });
    let plain = read_limited(&mut decoder, body.len(), limit)?;
    // The decoder does not notice if the end mark of a frame is missing.
    if decoder.get_ref().read_past_end {
        return Err(io::Error::other("it ends too early"));
    }
    Ok(plain)
}

/// Reads the compressed bytes, and records whether the decoder asked for more than were left.
struct Source<'a> {
    rest: &'a [u8],
    read_past_end: bool,
}

impl Read for Source<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_past_end |= self.rest.len() < buffer.len();
        self.rest.read(buffer)
    }
}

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

pub(super) fn decompress(body: &[u8], max_decompressed_len: usize) -> io::Result<Vec<u8>> {
    let mut decoder = FrameDecoder::new(EofTrackingReader {
        rest: body,
        read_past_end: false,
    });
    let decompressed = read_limited(&mut decoder, body.len(), max_decompressed_len)?;
    // The decoder accepts a frame that lacks its end mark, but its attempt to read past the end of the input reveals
    // the truncation.
    if decoder.get_ref().read_past_end {
        return Err(io::Error::other("it ends too early"));
    }
    Ok(decompressed)
}

struct EofTrackingReader<'a> {
    rest: &'a [u8],
    read_past_end: bool,
}

impl Read for EofTrackingReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_past_end |= self.rest.len() < buffer.len();
        self.rest.read(buffer)
    }
}

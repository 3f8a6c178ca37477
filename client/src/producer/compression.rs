//! Compresses the body of a message, unless that would not pay.

use bytes::Bytes;
use minimq_protocol::message::compression::CompressionType;
use minimq_protocol::message::sys_flag;

use super::shared::ProducerState;
use crate::message::outgoing::Outgoing;

/// A body of this size takes most of a millisecond. For smaller ones, a change of threads would add much to the cost.
const OFF_THREAD_BYTES: usize = 128 * 1024;
/// Limits the blocking threads that a producer uses, each of which keeps a compressor.
pub(super) const MAX_OFF_THREAD: usize = 32;

/// A sample has pieces from all over the body, because a file's header says little about the rest.
const SAMPLE_PIECES: usize = 4;
const PIECE_BYTES: usize = 512;
/// For a smaller body, the sample would cost nearly as much as it could save.
const MIN_SAMPLED_BYTES: usize = 8 * SAMPLE_PIECES * PIECE_BYTES;

impl ProducerState {
    pub(super) fn compress(&self, outgoing: Outgoing) -> Outgoing {
        if !outgoing.awaits_compression {
            return outgoing;
        }
        let (codec, level) = (self.settings.compression, self.settings.compression_level);
        let compressed = shrink(codec, level, &outgoing.body);
        outgoing.after_compression(codec, compressed)
    }

    /// Leaves a large body to a blocking thread, so later sends may overtake this one. If too many bodies are there
    /// already, compresses on this thread, which slows the caller down.
    pub(super) async fn compress_off_thread(&self, outgoing: Outgoing) -> Outgoing {
        if !outgoing.awaits_compression || outgoing.body.len() < OFF_THREAD_BYTES {
            return self.compress(outgoing);
        }
        let Ok(permit) = self.compression_permits.clone().try_acquire_owned() else {
            return self.compress(outgoing);
        };
        let (codec, level) = (self.settings.compression, self.settings.compression_level);
        let body = outgoing.body.clone();
        let compressing = self.core.runtime.spawn_blocking(move || {
            let _permit = permit;
            shrink(codec, level, &body)
        });
        // The application may keep all blocking threads busy. The body then goes as it is, while there is time.
        let compressed = match tokio::time::timeout(self.settings.timeout / 2, compressing).await {
            Ok(Ok(compressed)) => compressed,
            _ => None,
        };
        outgoing.after_compression(codec, compressed)
    }
}

impl Outgoing {
    fn after_compression(mut self, codec: CompressionType, compressed: Option<Bytes>) -> Self {
        self.awaits_compression = false;
        if let Some(body) = compressed {
            self.body = body;
            self.sys_flag |= sys_flag::message::COMPRESSED | codec.sys_flag();
        }
        self
    }
}

/// The compressed body, if it is smaller.
fn shrink(codec: CompressionType, level: i32, body: &[u8]) -> Option<Bytes> {
    let if_smaller = |plain: &[u8]| match codec.compress(plain, level) {
        Ok(compressed) => (compressed.len() < plain.len()).then_some(compressed),
        Err(error) => {
            tracing::warn!(%error, "the body is sent uncompressed");
            None
        }
    };
    if body.len() >= MIN_SAMPLED_BYTES {
        if_smaller(&sample_of(body))?;
    }
    if_smaller(body).map(Bytes::from)
}

fn sample_of(body: &[u8]) -> Vec<u8> {
    let parts = body.chunks_exact(body.len() / SAMPLE_PIECES);
    Vec::from_iter(parts.map(|part| &part[part.len() / 2..][..PIECE_BYTES])).concat()
}

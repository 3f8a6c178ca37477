//! A workaround for TLS clients whose server name (SNI) is not a valid host name. RocketMQ's SDK for Go sends its whole
//! list of endpoints as the name.
//!
//! rustls 0.23 refuses such a ClientHello, and has no setting to allow it
//! (<https://github.com/rustls/rustls/issues/2403>). So the server *masks* the SNI extension: it changes the
//! extension's type to one that rustls ignores. Both sides must still compute the same transcript hash, so a wrapper
//! around the server's hash function restores the real type. Connections with a valid name, or without one, are
//! unaffected.

use std::io;
use std::sync::{Arc, LazyLock};

use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use rustls::pki_types::ServerName;
use rustls::{SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

const RECORD_HEADER_LEN: usize = 5;
const MAX_RECORD_LEN: u16 = 1 << 14;
const CLIENT_HELLO: u8 = 1;
const SERVER_NAME: [u8; 2] = [0, 0];
/// The type of a masked extension, from the range for private use (RFC 8446, section 11).
const MASKED: [u8; 2] = [0xFF, 0x4D];

/// Reads one TLS record with its header. A truncated record is returned as it is, and rustls refuses it.
pub(super) async fn read_record(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut header = [0; RECORD_HEADER_LEN];
    stream.read_exact(&mut header).await?;
    let len = u16::from_be_bytes([header[3], header[4]]).min(MAX_RECORD_LEN);
    let mut record = header.to_vec();
    stream.take(len.into()).read_to_end(&mut record).await?;
    Ok(record)
}

/// Masks an invalid server name in a connection's first record. If this returns true, the handshake needs the
/// [`unmasking_provider`].
pub(super) fn mask_if_invalid(record: &mut [u8]) -> bool {
    let hello = record.get_mut(RECORD_HEADER_LEN..).unwrap_or_default();
    // Skip the five bytes before the name: the length of the name list (2), the name's type (1) and its length (2).
    let Some((at, [_, _, _, _, _, name @ ..])) = find_extension(hello, SERVER_NAME) else {
        return false;
    };
    // If the client itself uses the type `MASKED`, unmasking could restore the wrong extension, so leave the record
    // alone.
    if ServerName::try_from(name).is_ok() || find_extension(hello, MASKED).is_some() {
        return false;
    }
    hello[at..at + 2].copy_from_slice(&MASKED);
    true
}

/// The position and the content of an extension, if the message is a whole ClientHello (RFC 8446, section 4.1.2).
fn find_extension(message: &[u8], extension_type: [u8; 2]) -> Option<(usize, &[u8])> {
    let mut rest = message.strip_prefix(&[CLIENT_HELLO])?;
    // Skip the message's length, the version and the random number.
    rest.split_off(..3 + 2 + 32)?;
    let _session_id = take_vector(&mut rest, 1)?;
    let _cipher_suites = take_vector(&mut rest, 2)?;
    let _compressions = take_vector(&mut rest, 1)?;
    let mut extensions = take_vector(&mut rest, 2)?;
    loop {
        let at = message.len() - rest.len() - extensions.len();
        let found_type = extensions.split_off(..2)?;
        let content = take_vector(&mut extensions, 2)?;
        if found_type == extension_type {
            return Some((at, content));
        }
    }
}

/// Takes a TLS vector from `rest`: a big-endian length of `prefix_len` bytes, then that many bytes.
fn take_vector<'a>(rest: &mut &'a [u8], prefix_len: usize) -> Option<&'a [u8]> {
    let prefix = rest.split_off(..prefix_len)?;
    let len = prefix
        .iter()
        .fold(0, |len, byte| len << 8 | usize::from(*byte));
    rest.split_off(..len)
}

/// The usual cipher suites, with hashes that undo the mask.
pub(super) fn unmasking_provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let mut provider = Arc::unwrap_or_clone(super::provider());
        for suite in &mut provider.cipher_suites {
            *suite = unmasking_suite(*suite);
        }
        Arc::new(provider)
    });
    PROVIDER.clone()
}

/// The result is leaked, because rustls requires `'static` suites.
fn unmasking_suite(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    let unmasking = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(UnmaskingHash(common.hash_provider))),
        ..*common
    };
    match suite {
        SupportedCipherSuite::Tls12(suite) => {
            let common = unmasking(&suite.common);
            SupportedCipherSuite::Tls12(Box::leak(Box::new(Tls12CipherSuite { common, ..*suite })))
        }
        SupportedCipherSuite::Tls13(suite) => {
            let common = unmasking(&suite.common);
            SupportedCipherSuite::Tls13(Box::leak(Box::new(Tls13CipherSuite { common, ..*suite })))
        }
    }
}

struct UnmaskingHash(&'static dyn Hash);

impl Hash for UnmaskingHash {
    fn start(&self) -> Box<dyn Context> {
        Box::new(Transcript {
            hash: self.0.start(),
            is_empty: true,
        })
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(data)
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

struct Transcript {
    hash: Box<dyn Context>,
    /// Whether nothing has been hashed yet. Only the first message, the ClientHello, is masked.
    is_empty: bool,
}

impl Context for Transcript {
    fn update(&mut self, data: &[u8]) {
        if self.is_empty
            && let Some((at, _)) = find_extension(data, MASKED)
        {
            self.hash.update(&data[..at]);
            self.hash.update(&SERVER_NAME);
            self.hash.update(&data[at + 2..]);
        } else {
            self.hash.update(data);
        }
        self.is_empty &= data.is_empty();
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Self {
            hash: self.hash.fork(),
            is_empty: self.is_empty,
        })
    }

    fn fork_finish(&self) -> Output {
        self.hash.fork_finish()
    }

    fn finish(self: Box<Self>) -> Output {
        self.hash.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(name: &str) -> Vec<u8> {
        let vector = |content: &[u8]| [&[0, content.len() as u8], content].concat();
        let names = vector(&[vec![0], vector(name.as_bytes())].concat());
        let extensions = vector(&[SERVER_NAME.to_vec(), vector(&names)].concat());
        // After the record's header and the message type, the 41 zeros are the message's length, the version, the
        // random number, and three empty vectors.
        [&[0x16, 3, 1, 0, 0, CLIENT_HELLO][..], &[0; 41], &extensions].concat()
    }

    #[test]
    fn only_an_invalid_name_is_masked_and_the_hash_is_that_of_the_original() {
        assert!(!mask_if_invalid(&mut record("mq.example")));
        assert!(!mask_if_invalid(&mut record("127.0.0.1")));
        let original = record("a:1;b:2");
        let mut masked = original.clone();
        for len in 0..original.len() {
            assert!(!mask_if_invalid(&mut masked[..len]));
        }
        assert!(mask_if_invalid(&mut masked) && masked != original);
        let hash = unmasking_provider().cipher_suites[0]
            .tls13()
            .unwrap()
            .common
            .hash_provider;
        let mut transcript = hash.start();
        transcript.update(&masked[RECORD_HEADER_LEN..]);
        assert_eq!(
            transcript.finish().as_ref(),
            hash.hash(&original[RECORD_HEADER_LEN..]).as_ref()
        );
    }
}

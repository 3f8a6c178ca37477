//! Passphrase encryption for the file of user accounts in a backup: scrypt derives the key for ChaCha20-Poly1305. An
//! encrypted file consists of a fixed header, the salt, and the ciphertext with its tag (see
//! `docs/internals/backup-format.md`).

use minimq_ops::failure::Failure;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};

/// Identifies the format. The algorithms and their cost parameters are fixed rather than read from the file, so that a
/// crafted file cannot make its reader allocate arbitrary memory.
const FILE_HEADER: &[u8] = b"mini-MQ encrypted 1\n";
const SALT_LEN: usize = 32;
const KEY_LEN: usize = 32;
/// With these parameters, each key derivation (and so each guess of the passphrase) takes 128 MiB.
const SCRYPT_LOG_N: u8 = 17;
const SCRYPT_R: u32 = 8;
const SCRYPT_P: u32 = 1;
const MIN_PASSPHRASE_CHARS: usize = 12;

pub(super) struct Passphrase(String);

impl Passphrase {
    pub(super) fn new(text: &str) -> Result<Self, Failure> {
        let text = text.trim_end_matches(['\r', '\n']);
        if text.chars().count() < MIN_PASSPHRASE_CHARS {
            return Err(Failure::Usage(format!(
                "the passphrase must have at least {MIN_PASSPHRASE_CHARS} characters"
            )));
        }
        Ok(Self(text.to_owned()))
    }

    pub(super) fn encrypt(&self, associated_data: &str, plain: &[u8]) -> Result<Vec<u8>, Failure> {
        let no_randomness =
            |_| Failure::Refused("cannot encrypt: the system gives no random numbers".to_owned());
        let mut salt = [0; SALT_LEN];
        SystemRandom::new().fill(&mut salt).map_err(no_randomness)?;
        let mut bytes = plain.to_vec();
        self.derive_key(&salt)
            .seal_in_place_append_tag(zero_nonce(), Aad::from(associated_data), &mut bytes)
            .expect("the cipher takes 256 GiB");
        Ok([FILE_HEADER, &salt, &bytes].concat())
    }

    /// `None` if the passphrase or the associated data is wrong, or the file was modified.
    pub(super) fn decrypt(&self, associated_data: &str, encrypted: &[u8]) -> Option<Vec<u8>> {
        let (salt, ciphertext) = encrypted.strip_prefix(FILE_HEADER)?.split_first_chunk()?;
        let mut bytes = ciphertext.to_vec();
        let plain = self.derive_key(salt).open_in_place(
            zero_nonce(),
            Aad::from(associated_data),
            &mut bytes,
        );
        Some(plain.ok()?.to_vec())
    }

    fn derive_key(&self, salt: &[u8; SALT_LEN]) -> LessSafeKey {
        let costs = scrypt::Params::new(SCRYPT_LOG_N, SCRYPT_R, SCRYPT_P, KEY_LEN)
            .expect("the costs are valid");
        let mut key = [0; KEY_LEN];
        scrypt::scrypt(self.0.as_bytes(), salt, &costs, &mut key).expect("the key is not empty");
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).expect("the length fits"))
    }
}

/// A constant nonce is safe: each encryption has a new salt, so no key encrypts twice.
fn zero_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

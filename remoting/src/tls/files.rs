//! Loads TLS certificates and private keys from PEM files, and reloads them when the files change. If a file has an
//! unsupported format, the error gives the `openssl` command that converts it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use pkcs8::der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use pkcs8::der::{DateTime, Decode, SliceReader};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::ParsedCertificate;

use super::{Chain, TlsError, provider};

const OPENSSL_LEGACY_FLAGS: &str = "-provider legacy -provider default";

/// A value that is built from files, and rebuilt when their modification times change.
pub(super) struct Reloadable<T> {
    files: Vec<PathBuf>,
    /// The modification times of `files` at the last attempt to load them, and the last value that was loaded
    /// successfully.
    loaded: Mutex<(Vec<Option<SystemTime>>, Arc<T>)>,
}

impl<T> Reloadable<T> {
    pub(super) fn new(
        files: [&Option<PathBuf>; 3],
        load: impl FnOnce() -> Result<Arc<T>, TlsError>,
    ) -> Result<Self, TlsError> {
        let files: Vec<PathBuf> = files.into_iter().flatten().cloned().collect();
        let loaded = Mutex::new((modification_times(&files), load()?));
        Ok(Self { files, loaded })
    }

    /// Calls `load` again if a file has changed. Returns the previous value if loading fails.
    pub(super) fn get(&self, load: impl FnOnce() -> Result<Arc<T>, TlsError>) -> Arc<T> {
        let current_times = modification_times(&self.files);
        let (previous_times, loaded) = &mut *self.loaded.lock();
        if *previous_times != current_times {
            *previous_times = current_times;
            match load() {
                Ok(new) => {
                    *loaded = new;
                    tracing::info!("TLS certificates read again");
                }
                Err(error) => {
                    tracing::warn!(%error, "TLS certificates changed and cannot be used; the old ones stay")
                }
            }
        }
        loaded.clone()
    }
}

fn modification_times(files: &[PathBuf]) -> Vec<Option<SystemTime>> {
    let time = |path| {
        std::fs::metadata(path)
            .and_then(|file| file.modified())
            .ok()
    };
    files.iter().map(time).collect()
}

/// `setting` is the configuration key that errors name. `conversion_hint` is the error text if the file is not PEM,
/// with `FILE` standing for the path.
fn read_pem(setting: &'static str, path: &Path, conversion_hint: &str) -> Result<String, TlsError> {
    let mut bytes = std::fs::read(path).map_err(|error| TlsError::file(setting, path, error))?;
    // Keep only non-zero ASCII bytes, because PEM has no others. This removes a byte order mark, and turns UTF-16 into
    // ASCII.
    bytes.retain(|byte| (1..0x80).contains(byte));
    let text = String::from_utf8_lossy(&bytes).replace("\r\n", "\n");
    match text.find("-----BEGIN") {
        Some(at) => Ok(text[at..].to_owned()),
        None => Err(TlsError::file(
            setting,
            path,
            conversion_hint.replace("FILE", &path.display().to_string()),
        )),
    }
}

fn read_certificates(setting: &'static str, path: &Path) -> Result<Chain, TlsError> {
    let conversion_hint = "no certificate in it, in PEM. Convert DER with `openssl x509 -inform der -in FILE -out \
        cert.pem`, PKCS #12 with `openssl pkcs12 -nokeys -in FILE -out cert.pem`";
    let certificates =
        CertificateDer::pem_slice_iter(read_pem(setting, path, conversion_hint)?.as_bytes())
            .collect::<Result<Chain, _>>()
            .map_err(|error| TlsError::file(setting, path, error))?;
    if certificates.is_empty() {
        return Err(TlsError::file(setting, path, "no certificate in it"));
    }
    Ok(certificates)
}

pub(super) fn read_chain(setting: &'static str, path: &Path) -> Result<Chain, TlsError> {
    let chain = read_certificates(setting, path)?;
    if let Some(Err(error)) = chain.first().map(ParsedCertificate::try_from) {
        return Err(TlsError::file(
            setting,
            path,
            format!(
                "{error}. It has to be of X.509 version 3. Sign it again as such, with its key in key.pem: \
                 `openssl x509 -x509toreq -in {} -signkey key.pem | openssl x509 -req -CA ca.pem -CAkey ca.key \
                 -CAcreateserial -days 365 -extfile <(echo basicConstraints=CA:FALSE) -out new.pem`",
                path.display()
            ),
        ));
    }
    if let Some(expired) = expiry_warning(&chain, path) {
        tracing::warn!("{expired}");
    }
    Ok(chain)
}

pub(super) fn file_expiry_warning(path: &Path) -> Option<String> {
    // The setting's name appears only in errors, which are discarded here.
    expiry_warning(&read_certificates("", path).ok()?, path)
}

fn expiry_warning(chain: &[CertificateDer<'_>], path: &Path) -> Option<String> {
    let end = not_after(chain.first()?)?;
    let path = path.display();
    (end.to_system_time() < SystemTime::now()).then(|| {
        format!(
            "the certificate {path} has expired at {end}, and whoever checks it refuses it: renew the file"
        )
    })
}

/// The end of a certificate's validity (RFC 5280, 4.1).
fn not_after(certificate: &[u8]) -> Option<DateTime> {
    fn nth_member(outer: AnyRef<'_>, index: usize) -> Option<AnyRef<'_>> {
        let mut members = SliceReader::new(outer.value()).ok()?;
        std::iter::from_fn(|| AnyRef::decode(&mut members).ok()).nth(index)
    }
    let tbs_certificate = nth_member(AnyRef::from_der(certificate).ok()?, 0)?;
    // `validity` follows version, serial number, algorithm and issuer. It holds `notBefore` and `notAfter`.
    let validity = nth_member(tbs_certificate, 4)?;
    let end = nth_member(validity, 1)?;
    let utc_time = UtcTime::try_from(end).map(|time| time.to_date_time());
    utc_time
        .or_else(|_| GeneralizedTime::try_from(end).map(|time| time.to_date_time()))
        .ok()
}

pub(super) fn read_roots(
    setting: &'static str,
    path: &Path,
) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in read_certificates(setting, path)? {
        roots
            .add(certificate)
            .map_err(|error| TlsError::file(setting, path, error))?;
    }
    Ok(Arc::new(roots))
}

pub(super) fn read_key(
    setting: &'static str,
    path: &Path,
    password: Option<&str>,
) -> Result<PrivateKeyDer<'static>, TlsError> {
    let conversion_hint = "no key in it, in PEM. Convert DER with `openssl pkey -inform der -in FILE -out key.pem`, \
                   PKCS #12 with `openssl pkcs12 -nocerts -in FILE -out key.pem`";
    let pem = read_pem(setting, path, conversion_hint)?;
    let file_error = |error: &dyn std::fmt::Display| TlsError::file(setting, path, error);
    let decryption_error = |why: &dyn std::fmt::Display| {
        file_error(&format!(
            "the key cannot be decrypted ({why}). If the password is right, encrypt it with AES: \
             `openssl pkcs8 -topk8 -v2 aes-256-cbc {OPENSSL_LEGACY_FLAGS} -in {} -out new.key`",
            path.display()
        ))
    };
    let key = match (pem.find("-----BEGIN ENCRYPTED PRIVATE KEY"), password) {
        // OpenSSL's legacy PEM encryption, which is not supported.
        _ if pem.contains("Proc-Type: 4,ENCRYPTED") => {
            return Err(decryption_error(&"it is not in PKCS #8"));
        }
        (None, _) => {
            PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|error| file_error(&error))?
        }
        (Some(_), None) => return Err(file_error(&"the key is encrypted and no password is set")),
        (Some(at), Some(password)) => {
            decrypt(&pem[at..], password).map_err(|why| decryption_error(&why))?
        }
    };
    // Load the key once, so that an unsupported algorithm is reported with the file's name.
    match provider().key_provider.load_private_key(key.clone_key()) {
        Ok(_) => Ok(key),
        Err(_) => Err(file_error(
            &"the key is not RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519. Make a new one with \
              `openssl genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:2048 -out new.key`, and a certificate for it",
        )),
    }
}

/// Decrypts the PKCS #8 key with which `pem` begins. Ignores what follows, such as certificates.
fn decrypt(pem: &str, password: &str) -> pkcs8::Result<PrivateKeyDer<'static>> {
    const END: &str = "-----END ENCRYPTED PRIVATE KEY-----";
    let (_, document) =
        pkcs8::SecretDocument::from_pem(pem.split_inclusive(END).next().unwrap_or(pem))?;
    let plain = pkcs8::EncryptedPrivateKeyInfo::try_from(document.as_bytes())?.decrypt(password)?;
    Ok(PrivatePkcs8KeyDer::from(plain.as_bytes().to_vec()).into())
}

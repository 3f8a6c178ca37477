//! Repository mode: modules are fetched from a configured URL, so that only the repository's owner decides what runs
//! here. The module of a new class name is fetched at once. All modules are then polled for changes, with conditional
//! HTTP requests.

use std::collections::HashMap;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use minimq_filter_engine::FilterHash;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};

use crate::active_filter::FilterKey;
use crate::config::FiltersrvConfig;
use crate::filter_registry::UploadInfo;
use crate::state::State;

/// Applies to connecting, and again to waiting for the response's headers.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_HASH_FILE_BYTES: u64 = 4096;

pub(crate) struct Repository {
    url: String,
    verifies_hashes: bool,
    interval: Duration,
    max_bytes: u64,
    agent: ureq::Agent,
}

/// A module's `ETag` and `Last-Modified` headers, which make its next fetch conditional.
#[derive(Debug, Default, Clone)]
struct CacheValidators {
    etag: Option<String>,
    modified: Option<String>,
}

enum Fetched {
    NotModified,
    Module(Bytes, CacheValidators),
}

impl Repository {
    pub(crate) fn new(config: &FiltersrvConfig) -> io::Result<Self> {
        #[allow(
            deprecated,
            reason = "rustls 0.23.48 deprecates ring for lacking post-quantum algorithms"
        )]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let roots = match &config.filter_class_repertory_trust {
            Some(path) => RootCerts::from(certificates(path)?),
            None => system_roots(),
        };
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(provider)
            .root_certs(roots);
        let agent = ureq::Agent::config_builder()
            .tls_config(tls.build())
            .timeout_connect(Some(STEP_TIMEOUT))
            .timeout_recv_response(Some(STEP_TIMEOUT))
            .timeout_global(Some(FETCH_TIMEOUT))
            .http_status_as_error(false)
            .user_agent(concat!("mqfiltersrv/", env!("CARGO_PKG_VERSION")))
            .build()
            .new_agent();
        Ok(Self {
            url: config
                .filter_class_repertory_url
                .trim()
                .trim_end_matches('/')
                .to_owned(),
            verifies_hashes: config.filter_class_repertory_hashes,
            interval: Duration::from_millis(config.filter_class_repertory_interval),
            // Allow twice the size limit, since a module may be served as WebAssembly text or base64, which are longer
            // than the binary form.
            max_bytes: config.max_filter_module_size.0.saturating_mul(2),
            agent,
        })
    }

    pub(crate) async fn run(self: Arc<Self>, state: Arc<State>) {
        let mut validators: HashMap<Arc<str>, CacheValidators> = HashMap::new();
        loop {
            let classes = state.registry.lock().classes();
            validators.retain(|name, _| classes.contains_key(name));
            for (name, keys) in classes {
                if state.stop.is_cancelled() {
                    return;
                }
                // If a group still lacks this module, fetch it unconditionally.
                let is_missing = keys.iter().any(|key| state.lacks_filter(key));
                let previous = validators
                    .get(&name)
                    .filter(|_| !is_missing)
                    .cloned()
                    .unwrap_or_default();
                match self.fetch_and_install(&state, &name, &keys, previous).await {
                    Ok(Some(latest)) => drop(validators.insert(name, latest)),
                    Ok(None) => {}
                    Err(reason) => {
                        tracing::warn!(%name, reason, "the repository gave no filter");
                        let mut registry = state.registry.lock();
                        for key in &keys {
                            registry.record_refusal(key, reason.clone(), Instant::now());
                        }
                    }
                }
            }
            tokio::select! {
                () = state.stop.cancelled() => return,
                () = tokio::time::sleep(self.interval) => {}
                () = state.class_registered.notified() => {}
            }
        }
    }

    /// Fetches the module of class `name`, compiles it, and puts it in use for each topic and group in `keys`. Returns
    /// the new validators, or `None` if the module is unchanged.
    async fn fetch_and_install(
        self: &Arc<Self>,
        state: &State,
        name: &Arc<str>,
        keys: &[FilterKey],
        previous: CacheValidators,
    ) -> Result<Option<CacheValidators>, String> {
        let (this, class) = (self.clone(), name.clone());
        let fetched = tokio::task::spawn_blocking(move || this.fetch(&class, &previous))
            .await
            .map_err(|error| error.to_string())??;
        let Fetched::Module(module, validators) = fetched else {
            return Ok(None);
        };
        let hash = FilterHash::of(&module);
        let mut compilation = state
            .compiler
            .compile(hash, module)
            .map_err(|busy| busy.to_string())?;
        let filter = compilation
            .wait()
            .await
            .map_err(|error| error.to_string())?;
        for key in keys {
            let info = UploadInfo {
                key: key.clone(),
                class_name: name.clone(),
                crc: 0, // No checksum was sent.
                hash,
                connection: None,
            };
            state
                .registry
                .lock()
                .replace(&info, &filter, Instant::now())
                .map_err(|error| error.to_string())?;
        }
        tracing::info!(%name, %hash, "filter of the repository in use");
        state.uploaded.notify_waiters();
        Ok(Some(validators))
    }

    /// Blocks while it downloads the module, and its hash file if hashes are verified.
    fn fetch(&self, name: &str, previous: &CacheValidators) -> Result<Fetched, String> {
        let url = format!("{}/{name}.wasm", self.url);
        let mut request = self.agent.get(&url);
        if let Some(etag) = &previous.etag {
            request = request.header("If-None-Match", etag);
        }
        if let Some(modified) = &previous.modified {
            request = request.header("If-Modified-Since", modified);
        }
        let answer = request
            .call()
            .map_err(|error| format!("GET {url}: {error}{}", remedy(&error)))?;
        let header = |name| {
            answer
                .headers()
                .get(name)
                .and_then(|value| value.to_str().ok())
                .map(str::to_owned)
        };
        let validators = CacheValidators {
            etag: header("ETag"),
            modified: header("Last-Modified"),
        };
        match answer.status().as_u16() {
            304 => return Ok(Fetched::NotModified),
            200 => {}
            status => return Err(format!("GET {url}: status {status}")),
        }
        let module = self.read_body(&url, answer, self.max_bytes)?;
        if self.verifies_hashes {
            self.check_hash(&url, &module)?;
        }
        Ok(Fetched::Module(module.into(), validators))
    }

    fn read_body(
        &self,
        url: &str,
        answer: ureq::http::Response<ureq::Body>,
        max_bytes: u64,
    ) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        let mut reader = answer
            .into_body()
            .into_reader()
            .take(max_bytes.saturating_add(1));
        reader
            .read_to_end(&mut bytes)
            .map_err(|error| format!("GET {url}: {error}"))?;
        if bytes.len() as u64 > max_bytes {
            return Err(format!(
                "GET {url}: longer than the {max_bytes} bytes that are accepted"
            ));
        }
        Ok(bytes)
    }

    /// Compares the module's SHA-256 with the hash in the file beside it. That file has the format of `sha256sum`: the
    /// hash, perhaps followed by a name.
    fn check_hash(&self, url: &str, module: &[u8]) -> Result<(), String> {
        let url = format!("{url}.sha256");
        let answer = self
            .agent
            .get(&url)
            .call()
            .map_err(|error| format!("GET {url}: {error}"))?;
        if answer.status().as_u16() != 200 {
            return Err(format!("GET {url}: status {}", answer.status().as_u16()));
        }
        let text = self.read_body(&url, answer, MAX_HASH_FILE_BYTES)?;
        let text = String::from_utf8_lossy(&text);
        let expected = text.split_whitespace().next().unwrap_or_default();
        let hash = FilterHash::of(module).to_string();
        if expected.eq_ignore_ascii_case(&hash) {
            Ok(())
        } else {
            Err(format!(
                "{url} says {expected:.64}, but the module has {hash}"
            ))
        }
    }
}

/// If the system has no CAs, as in the container image, falls back to Mozilla's.
fn system_roots() -> RootCerts {
    match &rustls_native_certs::load_native_certs().certs[..] {
        [] => RootCerts::WebPki,
        found => RootCerts::from(
            found
                .iter()
                .map(|der| Certificate::from_der(der).to_owned()),
        ),
    }
}

/// What the operator can do about a failed request, to be appended to its error.
fn remedy(error: &ureq::Error) -> &'static str {
    let cause = match error {
        ureq::Error::Io(error) => error.get_ref().and_then(|cause| cause.downcast_ref()),
        _ => None,
    };
    match cause {
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
            ": set filterClassRepertoryTrustCertPath to the repository's CA"
        }
        _ => "",
    }
}

fn certificates(path: &Path) -> io::Result<Vec<Certificate<'static>>> {
    let file_error = |what: String| {
        let key = "filterClassRepertoryTrustCertPath";
        io::Error::other(format!("{key} {}: {what}", path.display()))
    };
    let text = std::fs::read(path).map_err(|error| file_error(error.to_string()))?;
    let mut all = Vec::new();
    for item in parse_pem(&text) {
        if let PemItem::Certificate(certificate) =
            item.map_err(|error| file_error(error.to_string()))?
        {
            all.push(certificate);
        }
    }
    if all.is_empty() {
        return Err(file_error("there is no certificate in it".to_owned()));
    }
    Ok(all)
}

/// Registers the class name of a consumer's group, and triggers a fetch if the group had none yet. The error is the
/// text for the consumer.
pub(crate) fn register_class(state: &State, key: &FilterKey, name: &str) -> Result<(), String> {
    if !is_class_name(name) {
        return Err(format!(
            "className {name:?} is not a valid name for the repository: letters, digits, . _ - $"
        ));
    }
    let is_new = state
        .registry
        .lock()
        .register_class(key, name, Instant::now());
    if is_new.map_err(|error| error.to_string())? {
        state.class_registered.notify_one();
    }
    Ok(())
}

/// Whether a name is safe in the path of a URL.
fn is_class_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '$');
    name.chars().all(is_allowed) && !name.split('.').any(str::is_empty)
}

#[cfg(test)]
mod tests {
    use super::is_class_name;

    #[test]
    fn names_stay_inside_the_repository() {
        for good in ["MyFilter", "org.example.My_Filter-2", "a$b"] {
            assert!(is_class_name(good), "{good}");
        }
        for bad in [
            "", "..", "../x", "a/b", "a..b", ".a", "a?b", "a b", "a%2fb", "ä",
        ] {
            assert!(!is_class_name(bad), "{bad}");
        }
    }
}

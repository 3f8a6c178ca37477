//! The TLS settings of `mqadmin`, which use the same `tls.*` keys as a server's configuration. A key is looked up first
//! in the options, then in the file of `--tls-config`, and last in the environment. Without `--tls-config`, the saved
//! context takes the file's place.

use std::collections::{BTreeMap, HashMap};

use minimq_client::ClientTls;
use minimq_common::config::environment_name;
use minimq_common::properties_file::PropertiesFile;

use crate::failure::{Failure, cannot};
use crate::options::common_args::CommonArgs;
use crate::process;

const BOOLEAN: &[&str] = &["true", "false"];
/// The keys that take one of a few words.
const CHOICES: &[(&str, &[&str])] = &[
    ("tls.enable", BOOLEAN),
    ("tls.test.mode.enable", BOOLEAN),
    ("tls.client.authServer", BOOLEAN),
    ("tls.server.authClient", BOOLEAN),
    ("tls.server.mode", &["disabled", "permissive", "enforcing"]),
    (
        "tls.server.need.client.auth",
        &["none", "optional", "require"],
    ),
];

#[derive(Clone, Debug, Default)]
pub struct TlsKeys(pub HashMap<String, String>);

impl TlsKeys {
    pub fn from_args(args: &CommonArgs) -> Result<Self, Failure> {
        let mut keys = HashMap::new();
        let path = args.tls_config.as_ref();
        if let Some(path) = path {
            let bytes = std::fs::read(path).map_err(cannot("read", path))?;
            let file = PropertiesFile::parse(&bytes)
                .map_err(|error| Failure::Usage(format!("{path}: {error}")))?;
            keys.extend(
                file.entries()
                    .map(|entry| (entry.key.to_owned(), entry.value.trim().to_owned())),
            );
            keys.retain(|key, _| key.starts_with("tls."));
            if keys.is_empty() {
                return Err(Failure::Usage(format!(
                    "{path} has no key that begins with tls."
                )));
            }
        } else if let Some(saved) = &args.saved {
            keys.extend(saved.tls.clone());
        }
        if let Some(authorities) = &args.tls_ca {
            keys.insert("tls.client.trustCertPath".to_owned(), authorities.clone());
            keys.insert("tls.client.authServer".to_owned(), "true".to_owned());
        }
        if path.is_some() || args.tls_ca.is_some() || args.tls {
            keys.insert("tls.enable".to_owned(), "true".to_owned());
        }
        let mut keys = Self(keys);
        keys.validate_and_normalize()?;
        Ok(keys)
    }

    /// Rejects a misspelt value of a key in `CHOICES`, which would otherwise silently turn off encryption or a check.
    fn validate_and_normalize(&mut self) -> Result<(), Failure> {
        for (key, choices) in CHOICES {
            let Some(value) = self.get(key).filter(|value| !value.is_empty()) else {
                continue;
            };
            let choice = value.trim().to_ascii_lowercase();
            if !choices.contains(&choice.as_str()) {
                let name = if self.0.contains_key(*key) {
                    (*key).to_owned()
                } else {
                    environment_name(key)
                };
                return Err(Failure::Usage(format!(
                    "{name}={value} is wrong: expected {}",
                    choices.join(" or ")
                )));
            }
            self.0.insert((*key).to_owned(), choice);
        }
        Ok(())
    }

    /// The value of a key, falling back to its environment variable.
    pub fn get(&self, key: &str) -> Option<String> {
        let configured = self.0.get(key).cloned();
        configured.or_else(|| process::variable(&environment_name(key)))
    }

    /// The keys to store in a saved context. They must work in any folder, and without this shell's environment
    /// variables.
    pub fn to_saved(&self) -> Result<BTreeMap<String, String>, Failure> {
        let client = self.client();
        let mut keys = BTreeMap::new();
        if !client.enable {
            return Ok(keys);
        }
        keys.insert("tls.enable".to_owned(), "true".to_owned());
        if !client.auth_server || client.trust_cert_path.is_some() {
            keys.insert(
                "tls.client.authServer".to_owned(),
                client.auth_server.to_string(),
            );
        }
        keys.extend(
            client
                .key_password
                .map(|password| ("tls.client.keyPassword".to_owned(), password)),
        );
        for (key, path) in [
            ("tls.client.certPath", client.cert_path),
            ("tls.client.keyPath", client.key_path),
            ("tls.client.trustCertPath", client.trust_cert_path),
        ] {
            let Some(path) = path else { continue };
            let path = std::path::absolute(path).map_err(cannot("resolve", key))?;
            keys.insert(key.to_owned(), path.display().to_string());
        }
        Ok(keys)
    }

    /// The client settings, built as for a server's outgoing connections: unset `tls.client` keys fall back to the
    /// `tls.server` keys.
    pub fn client(&self) -> ClientTls {
        ClientTls {
            remedy: "give its CA with --tls-ca FILE, or accept any server with MINIMQ_TLS_CLIENT_AUTHSERVER=false",
            ..ClientTls::of_server(|key| self.get(key))
        }
    }
}

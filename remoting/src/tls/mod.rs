//! TLS settings of servers and clients, read from the `tls.*` keys of RocketMQ 4.9.8 (`TlsSystemConfig`).

#[cfg(not(feature = "tls"))]
mod absent;
#[cfg(feature = "tls")]
mod client;
#[cfg(feature = "tls")]
mod files;
#[cfg(feature = "tls")]
pub(crate) mod reading;
#[cfg(feature = "tls")]
mod server;
#[cfg(feature = "tls")]
mod server_name;
#[cfg(feature = "tls")]
mod verify;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

#[cfg(not(feature = "tls"))]
pub use absent::Acceptor;
#[cfg(not(feature = "tls"))]
pub(crate) use absent::{Connector, is_about_certificate};
#[cfg(feature = "tls")]
pub(crate) use client::{Connector, is_about_certificate};
#[cfg(feature = "tls")]
pub use server::Acceptor;

/// Which connections a server encrypts. (Clients have a setting of their own.)
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// No connection is encrypted. One that begins with a TLS handshake is closed.
    Disabled,
    /// Connections that begin with a TLS handshake are encrypted; others stay plain.
    #[default]
    Permissive,
    /// All connections are encrypted. A plain connection is closed.
    Enforcing,
}

/// Whether clients must show a certificate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ClientAuth {
    /// The server does not ask for one.
    #[default]
    None,
    /// The server asks for one; a client may have none.
    Optional,
    /// A client without one is refused.
    Require,
}

/// TLS settings of a server. As in RocketMQ, the default accepts both plain and TLS connections on each port. The
/// default certificate is generated at startup, so clients cannot verify it.
#[derive(Clone)]
pub struct ServerTls {
    /// `tls.server.mode`
    pub mode: TlsMode,
    /// `tls.test.mode.enable`: use a generated certificate and ignore all settings below.
    pub test_mode: bool,
    /// `tls.server.need.client.auth`
    pub client_auth: ClientAuth,
    /// `tls.server.keyPath`: private key, PEM.
    pub key_path: Option<PathBuf>,
    /// `tls.server.keyPassword`: password of an encrypted private key (PKCS #8).
    pub key_password: Option<String>,
    /// `tls.server.certPath`: certificate chain, PEM.
    pub cert_path: Option<PathBuf>,
    /// `tls.server.authClient`: whether to verify certificates of clients. If not, any certificate is accepted.
    pub auth_client: bool,
    /// `tls.server.trustCertPath`: the authorities that may sign certificates of clients, PEM.
    pub trust_cert_path: Option<PathBuf>,
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ServerTls")
            .field("mode", &self.mode)
            .field("test_mode", &self.test_mode)
            .field("client_auth", &self.client_auth)
            .field("key_path", &self.key_path)
            .field("key_password", &hidden(&self.key_password))
            .field("cert_path", &self.cert_path)
            .field("auth_client", &self.auth_client)
            .field("trust_cert_path", &self.trust_cert_path)
            .finish()
    }
}

impl Default for ServerTls {
    fn default() -> Self {
        Self {
            mode: TlsMode::Permissive,
            test_mode: true,
            client_auth: ClientAuth::None,
            key_path: None,
            key_password: None,
            cert_path: None,
            auth_client: false,
            trust_cert_path: None,
        }
    }
}

/// TLS settings of a client. TLS is off by default. With it, a server needs a certificate of a CA in `trust_cert_path`,
/// or else of one that the system trusts.
#[derive(Clone)]
pub struct ClientTls {
    /// `tls.enable`
    pub enable: bool,
    /// `tls.test.mode.enable`: show no certificate, and trust any server unless `trust_cert_path` is set.
    pub test_mode: bool,
    /// `tls.client.keyPath`: private key, PEM.
    pub key_path: Option<PathBuf>,
    /// `tls.client.keyPassword`: password of an encrypted private key (PKCS #8).
    pub key_password: Option<String>,
    /// `tls.client.certPath`: certificate chain that is shown to servers, PEM.
    pub cert_path: Option<PathBuf>,
    /// `tls.client.authServer`: whether to verify the server's certificate. If not, any certificate is accepted.
    pub auth_server: bool,
    /// `tls.client.trustCertPath`: the authorities that may sign certificates of servers, PEM. They replace the system's.
    pub trust_cert_path: Option<PathBuf>,
    /// Whether a certificate of `trust_cert_path` must name the host of the connection. Java clients do not check this,
    /// and certificates made for RocketMQ seldom name the host. A certificate of the system's CAs always must.
    pub verify_host: bool,
    /// How the user of this program gives a CA, for the error about an untrusted server.
    pub remedy: &'static str,
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ClientTls")
            .field("enable", &self.enable)
            .field("test_mode", &self.test_mode)
            .field("key_path", &self.key_path)
            .field("key_password", &hidden(&self.key_password))
            .field("cert_path", &self.cert_path)
            .field("auth_server", &self.auth_server)
            .field("trust_cert_path", &self.trust_cert_path)
            .field("verify_host", &self.verify_host)
            .finish_non_exhaustive()
    }
}

fn hidden(password: &Option<String>) -> Option<&'static str> {
    password.as_ref().map(|_| "******")
}

impl Default for ClientTls {
    fn default() -> Self {
        Self {
            enable: false,
            test_mode: false,
            key_path: None,
            key_password: None,
            cert_path: None,
            auth_server: true,
            trust_cert_path: None,
            verify_host: false,
            remedy: "give its CA to `ClientBuilder::tls_ca`",
        }
    }
}

impl ServerTls {
    /// Validates the settings by loading the certificates, as a server does at startup.
    ///
    /// # Errors
    /// Names the first setting that cannot be used, and its file.
    pub fn check(self) -> Result<(), TlsError> {
        Acceptor::new(self).map(drop)
    }

    /// A warning if the configured certificate has expired.
    #[cfg(feature = "tls")]
    pub fn expired(&self) -> Option<String> {
        let is_used = !self.test_mode && self.mode != TlsMode::Disabled;
        files::file_expiry_warning(self.cert_path.as_ref().filter(|_| is_used)?)
    }

    /// Reads the `tls.*` keys; `value` looks up a key. Invalid values are treated as in RocketMQ: an unknown mode is
    /// permissive, an unknown client authentication is none, and anything but `true` is false. Test mode is the default
    /// unless there is a certificate.
    pub fn from_keys(value: impl Fn(&str) -> Option<String>) -> Self {
        let path = |key| non_empty(&value, key).map(PathBuf::from);
        Self {
            mode: match value("tls.server.mode").as_deref() {
                Some("disabled") => TlsMode::Disabled,
                Some("enforcing") => TlsMode::Enforcing,
                _ => TlsMode::Permissive,
            },
            test_mode: flag_or(
                &value,
                "tls.test.mode.enable",
                path("tls.server.certPath").is_none(),
            ),
            client_auth: match value("tls.server.need.client.auth").as_deref() {
                Some("optional") => ClientAuth::Optional,
                Some("require") => ClientAuth::Require,
                _ => ClientAuth::None,
            },
            key_path: path("tls.server.keyPath"),
            key_password: non_empty(&value, "tls.server.keyPassword"),
            cert_path: path("tls.server.certPath"),
            auth_client: flag_or(&value, "tls.server.authClient", false),
            trust_cert_path: path("tls.server.trustCertPath"),
        }
    }
}

impl ClientTls {
    /// The settings for a server's outgoing connections, from its `tls.client` keys. The certificate and the trusted
    /// authorities default to those of the `tls.server` keys.
    pub fn of_server(value: impl Fn(&str) -> Option<String>) -> Self {
        let server = ServerTls::from_keys(&value);
        let mut client = Self::from_keys(|key| match key {
            "tls.client.trustCertPath" => {
                non_empty(&value, key).or_else(|| value("tls.server.trustCertPath"))
            }
            _ => value(key),
        });
        if client.cert_path.is_none() && !server.test_mode {
            (client.cert_path, client.key_path, client.key_password) =
                (server.cert_path, server.key_path, server.key_password);
        }
        Self {
            // A server that accepts only TLS also uses TLS for its own connections.
            enable: client.enable || server.mode == TlsMode::Enforcing,
            // A server shows its `tls.client` certificate in test mode too.
            test_mode: false,
            ..client
        }
    }

    /// Reads the configured certificates, as a client does when it is created.
    ///
    /// # Errors
    /// Names the first setting that cannot be used, and its file.
    pub fn check(&self) -> Result<(), TlsError> {
        Connector::new(self).map(drop)
    }

    /// A warning if these settings name a certificate authority, yet accept the certificate of any server.
    pub fn unchecked_authority(&self) -> Option<&'static str> {
        (self.enable && self.trust_cert_path.is_some() && !self.auth_server).then_some(
            "a trustCertPath names a CA, but tls.client.authServer=false accepts any server: remove that key",
        )
    }

    /// Reads the `tls.*` keys; `value` looks up a key. Servers are verified unless `tls.client.authServer` is `false`.
    /// That is its default only with `tls.test.mode.enable=true` and no CA.
    pub fn from_keys(value: impl Fn(&str) -> Option<String>) -> Self {
        let path = |key| non_empty(&value, key).map(PathBuf::from);
        let trust_cert_path = path("tls.client.trustCertPath");
        let test_mode = flag_or(&value, "tls.test.mode.enable", false);
        let auth_server = match non_empty(&value, "tls.client.authServer") {
            Some(word) => !word.eq_ignore_ascii_case("false"),
            None => trust_cert_path.is_some() || !test_mode,
        };
        Self {
            enable: flag_or(&value, "tls.enable", false),
            test_mode: test_mode && !auth_server,
            key_path: path("tls.client.keyPath"),
            key_password: non_empty(&value, "tls.client.keyPassword"),
            cert_path: path("tls.client.certPath"),
            auth_server,
            trust_cert_path,
            verify_host: false,
            remedy: "set tls.client.trustCertPath to its CA, or accept any server with tls.client.authServer=false",
        }
    }
}

fn non_empty(value: &impl Fn(&str) -> Option<String>, key: &str) -> Option<String> {
    value(key).filter(|text| !text.is_empty())
}

fn flag_or(value: &impl Fn(&str) -> Option<String>, key: &str, default: bool) -> bool {
    non_empty(value, key).map_or(default, |word| word.eq_ignore_ascii_case("true"))
}

/// An error in the TLS settings.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TlsError {
    /// A setting is missing.
    #[error("{key} is not set: {why}")]
    Missing {
        /// Its key.
        key: &'static str,
        /// Why it is needed.
        why: &'static str,
    },
    /// A file cannot be used.
    #[error("{path} ({key}): {reason}", path = .path.display())]
    File {
        /// Key of the setting.
        key: &'static str,
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: Arc<str>,
    },
    /// Key and certificate can be read but not used.
    #[error("{what}: {reason}")]
    Unusable {
        /// What cannot be used.
        what: &'static str,
        /// What is wrong.
        reason: Arc<str>,
    },
}

impl TlsError {
    #[cfg(feature = "tls")]
    fn file(key: &'static str, path: &std::path::Path, reason: impl std::fmt::Display) -> Self {
        Self::File {
            key,
            path: path.to_owned(),
            reason: reason.to_string().into(),
        }
    }

    #[cfg(not(feature = "generated-certificate"))]
    fn without(key: &'static str, feature: &str) -> Self {
        Self::unusable(
            key,
            format!("build this program with the feature `{feature}` of minimq-remoting"),
        )
    }

    fn unusable(what: &'static str, reason: impl std::fmt::Display) -> Self {
        Self::Unusable {
            what,
            reason: reason.to_string().into(),
        }
    }
}

#[cfg(feature = "tls")]
type Chain = Vec<rustls::pki_types::CertificateDer<'static>>;

#[cfg(feature = "tls")]
#[allow(
    deprecated,
    reason = "rustls 0.23.48 deprecates ring for lacking post-quantum algorithms"
)]
fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

#[cfg(feature = "tls")]
fn required_path<'a>(
    key: &'static str,
    why: &'static str,
    path: &'a Option<PathBuf>,
) -> Result<&'a std::path::Path, TlsError> {
    path.as_deref().ok_or(TlsError::Missing { key, why })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_hides_the_password_of_the_key() {
        let value = |key: &str| match key.rsplit('.').next() {
            Some("keyPassword") => Some("sesame".to_owned()),
            Some("keyPath") => Some("/key.pem".to_owned()),
            _ => None,
        };
        for output in [
            format!("{:?}", ServerTls::from_keys(value)),
            format!("{:?}", ClientTls::from_keys(value)),
        ] {
            assert!(output.contains("/key.pem"), "{output}");
            assert!(!output.contains("sesame"), "{output}");
        }
    }

    #[test]
    fn only_a_key_that_says_so_turns_the_check_of_servers_off() {
        for (keys, is_checked) in [
            ("", true),
            ("client.authServer=", true),
            ("client.authServer=yes", true),
            ("client.authServer=false", false),
            ("client.authServer=false client.trustCertPath=ca", false),
            ("test.mode.enable=true", false),
            ("test.mode.enable=true client.authServer=true", true),
            ("test.mode.enable=true client.trustCertPath=ca", true),
            ("test.mode.enable=true server.trustCertPath=ca", true),
        ] {
            let tls = ClientTls::of_server(|key| {
                let mut pairs = keys.split(' ').filter_map(|pair| pair.split_once('='));
                let (_, value) = pairs.find(|(name, _)| key == format!("tls.{name}"))?;
                Some(value.to_owned())
            });
            assert_eq!(tls.auth_server, is_checked, "{keys}");
        }
    }

    #[test]
    fn keys_are_read_as_java_reads_them() {
        let given = [
            ("tls.server.mode", "enforcing"),
            ("tls.test.mode.enable", "FALSE"),
            ("tls.server.need.client.auth", "require"),
            ("tls.server.authClient", "True"),
            ("tls.server.keyPath", "/k"),
            ("tls.server.keyPassword", ""),
            ("tls.enable", "yes"),
            ("tls.client.certPath", ""),
        ];
        let value = |key: &str| {
            given
                .iter()
                .find(|(k, _)| *k == key)
                .map(|(_, v)| v.to_string())
        };
        let server = ServerTls::from_keys(value);
        assert_eq!(server.mode, TlsMode::Enforcing);
        assert_eq!(server.client_auth, ClientAuth::Require);
        assert!(!server.test_mode && server.auth_client);
        assert_eq!(server.key_path.as_deref(), Some(std::path::Path::new("/k")));
        assert_eq!(server.key_password, None);
        let client = ClientTls::from_keys(value);
        assert!(!client.enable && !client.test_mode);
        assert_eq!(client.cert_path, None);

        let defaults = ServerTls::from_keys(|_| None);
        assert_eq!(defaults.mode, TlsMode::Permissive);
        assert!(defaults.test_mode && !ClientTls::from_keys(|_| None).enable);
        let capitalised =
            ServerTls::from_keys(|key| (key == "tls.server.mode").then(|| "Enforcing".into()));
        assert_eq!(capitalised.mode, TlsMode::Permissive);
    }
}

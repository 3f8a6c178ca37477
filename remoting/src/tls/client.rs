//! The client side of TLS. Certificates are reloaded when their files change.

use std::io;
use std::sync::{Arc, LazyLock};

use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::ServerName;
use rustls::{CertificateError, ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::files::{Reloadable, read_chain, read_key, read_roots};
use super::verify::{AnyServer, SignedServer};
use super::{ClientTls, TlsError, provider, required_path};
use crate::stream::Stream;

/// The CAs that the system trusts, or those of `SSL_CERT_FILE` and `SSL_CERT_DIR`. A container may have none.
static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let found = rustls_native_certs::load_native_certs();
    for error in found.errors {
        tracing::warn!(%error, "some of the system's CAs cannot be read");
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    Arc::new(roots)
});

#[derive(Debug, thiserror::Error)]
#[error("the server is not trusted ({source}): {remedy}")]
struct UntrustedServer {
    source: rustls::Error,
    remedy: &'static str,
}

pub(crate) struct Connector {
    settings: ClientTls,
    config: Reloadable<ClientConfig>,
}

impl Connector {
    /// `None` when TLS is off.
    pub(crate) fn new(settings: &ClientTls) -> Result<Option<Self>, TlsError> {
        if !settings.enable {
            return Ok(None);
        }
        let files = [
            &settings.key_path,
            &settings.cert_path,
            &settings.trust_cert_path,
        ];
        Ok(Some(Self {
            config: Reloadable::new(files, || build_config(settings))?,
            settings: settings.clone(),
        }))
    }

    pub(crate) async fn connect(&self, addr: &str, stream: TcpStream) -> io::Result<Stream> {
        let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
        let host = host
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned();
        let name = ServerName::try_from(host)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let config = self.config.get(|| build_config(&self.settings));
        let handshake = TlsConnector::from(config).connect(name, stream).await;
        let stream = handshake.map_err(|error| self.with_remedy(error))?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }

    fn with_remedy(&self, error: io::Error) -> io::Error {
        use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
        let Some(source @ rustls::Error::InvalidCertificate(fault)) =
            error.get_ref().and_then(|cause| cause.downcast_ref())
        else {
            return error;
        };
        let remedy = match fault {
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. } => {
                "renew its certificate, or correct the clocks"
            }
            // rustls has no variant for a CA's certificate in the place of a server's, which `openssl req -x509` makes.
            CertificateError::Other(_) => {
                "give it a certificate for a server, not a CA's: `openssl req -x509` needs `-addext \
                 basicConstraints=CA:FALSE`"
            }
            _ => self.settings.remedy,
        };
        let source = source.clone();
        io::Error::new(error.kind(), UntrustedServer { source, remedy })
    }
}

impl ClientTls {
    /// Builds the rustls configuration, for a client that does not use the async runtime.
    pub fn to_rustls(&self) -> Result<Arc<ClientConfig>, TlsError> {
        build_config(self)
    }
}

fn build_config(settings: &ClientTls) -> Result<Arc<ClientConfig>, TlsError> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::unusable("TLS versions", error))?
        .dangerous()
        .with_custom_certificate_verifier(server_verifier(settings)?);
    let config = match (&settings.cert_path, settings.test_mode) {
        (Some(cert), false) => {
            let why_required = "tls.client.certPath is of no use without its private key";
            let key = required_path("tls.client.keyPath", why_required, &settings.key_path)?;
            let key = read_key("tls.client.keyPath", key, settings.key_password.as_deref())?;
            config
                .with_client_auth_cert(read_chain("tls.client.certPath", cert)?, key)
                .map_err(|error| {
                    TlsError::unusable("tls.client.keyPath and tls.client.certPath", error)
                })?
        }
        _ => config.with_no_client_auth(),
    };
    Ok(Arc::new(config))
}

fn server_verifier(settings: &ClientTls) -> Result<Arc<dyn ServerCertVerifier>, TlsError> {
    if let Some(warning) = settings.unchecked_authority() {
        tracing::warn!("{warning}");
    }
    Ok(match &settings.trust_cert_path {
        _ if !settings.auth_server => AnyServer::new(),
        Some(path) => {
            let roots = read_roots("tls.client.trustCertPath", path)?;
            SignedServer::new(roots, settings.verify_host)
        }
        None if settings.test_mode => AnyServer::new(),
        // Public CAs sign for anyone, so only the name tells this server from others.
        None => SignedServer::new(SYSTEM_ROOTS.clone(), true),
    })
}

/// Whether a handshake has failed because one side does not accept the other's certificate.
pub(crate) fn is_about_certificate(error: &io::Error) -> bool {
    use rustls::AlertDescription::{
        BadCertificate, CertificateExpired, CertificateRequired, CertificateUnknown, UnknownCA,
    };
    error.get_ref().is_some_and(|cause| {
        cause.is::<UntrustedServer>()
            || matches!(
                cause.downcast_ref(),
                Some(rustls::Error::AlertReceived(
                    BadCertificate
                        | CertificateExpired
                        | CertificateRequired
                        | CertificateUnknown
                        | UnknownCA
                ))
            )
    })
}

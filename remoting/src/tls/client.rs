//! The client side of TLS. Certificates are reloaded when their files change.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::files::{Reloadable, read_chain, read_key, read_roots};
use super::verify::{AnyServer, ChainOnly};
use super::{ClientTls, TlsError, provider, required_path};
use crate::stream::Stream;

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
        let stream = TlsConnector::from(config).connect(name, stream).await?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }
}

impl ClientTls {
    /// Builds the rustls configuration, for a client that does not use the async runtime.
    #[doc(hidden)]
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
    if settings.test_mode || !settings.auth_server {
        return Ok(AnyServer::new());
    }
    let why_required =
        "with tls.client.authServer=true certificates of servers are checked against it";
    let path = required_path(
        "tls.client.trustCertPath",
        why_required,
        &settings.trust_cert_path,
    )?;
    let roots = read_roots("tls.client.trustCertPath", path)?;
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider())
        .build()
        .map_err(|error| TlsError::file("tls.client.trustCertPath", path, error))?;
    Ok(if settings.verify_host {
        verifier
    } else {
        ChainOnly::new(verifier)
    })
}

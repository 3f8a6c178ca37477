//! The server side of TLS: distinguishes TLS from plain connections by their first byte, and performs the handshake.
//! Certificates are reloaded when their files change.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::files::{Reloadable, read_chain, read_key, read_roots};
use super::verify::AnyClient;
use super::{
    Chain, ClientAuth, ServerTls, TlsError, TlsMode, provider, required_path, server_name,
};
use crate::address::canonical_addr;
use crate::is_due;
use crate::stream::Stream;

/// First byte of a TLS connection; a plain frame begins with 0.
const HANDSHAKE: u8 = 0x16;
/// Limits how often a port warns about clients without TLS, because they keep reconnecting.
const PLAIN_CLIENT_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Turns each new TCP connection into a [`Stream`], with or without TLS.
pub struct Acceptor {
    settings: ServerTls,
    is_grpc: bool,
    config: Reloadable<Configs>,
    last_plain_client_warning: Mutex<Option<Instant>>,
}

struct Configs {
    standard: Arc<ServerConfig>,
    /// Only on a gRPC port, for clients whose invalid server name (SNI) had to be masked; see the module `server_name`.
    unmasking: Option<Arc<ServerConfig>>,
}

impl Configs {
    async fn accept(&self, mut stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let Some(unmasking) = &self.unmasking else {
            return TlsAcceptor::from(self.standard.clone())
                .accept(stream)
                .await;
        };
        let mut record = server_name::read_record(&mut stream).await?;
        let config = if server_name::mask_if_invalid(&mut record) {
            unmasking
        } else {
            &self.standard
        };
        // `read_record` has taken the ClientHello from the socket, so pass it to rustls here.
        let mut refusal = None;
        let accept = TlsAcceptor::from(config.clone()).accept_with(stream, |connection| {
            let mut unread = &record[..];
            while !unread.is_empty() && connection.read_tls(&mut unread).is_ok_and(|len| len > 0) {}
            refusal = connection.process_new_packets().err();
        });
        match refusal {
            None => accept.await,
            Some(error) => {
                // Poll the handshake once, to send the TLS alert to the client.
                let _ = tokio::time::timeout(Duration::ZERO, accept).await;
                Err(io::Error::new(io::ErrorKind::InvalidData, error))
            }
        }
    }
}

impl Acceptor {
    /// Reads the certificate files, so that errors are reported at startup. Returns `None` if TLS is disabled.
    pub fn new(settings: ServerTls) -> Result<Option<Arc<Self>>, TlsError> {
        let is_grpc = false;
        Self::build(settings, is_grpc)
    }

    /// As [`Acceptor::new`], for a port that speaks HTTP/2.
    pub fn for_grpc(settings: ServerTls) -> Result<Option<Arc<Self>>, TlsError> {
        let is_grpc = true;
        Self::build(settings, is_grpc)
    }

    fn build(settings: ServerTls, is_grpc: bool) -> Result<Option<Arc<Self>>, TlsError> {
        if settings.mode == TlsMode::Disabled {
            return Ok(None);
        }
        let files = [
            &settings.key_path,
            &settings.cert_path,
            &settings.trust_cert_path,
        ];
        let config = Reloadable::new(files, || configure(&settings, is_grpc))?;
        Ok(Some(Arc::new(Self {
            settings,
            is_grpc,
            config,
            last_plain_client_warning: Mutex::default(),
        })))
    }

    /// Waits for the first byte, without a time limit, and performs the handshake if it is TLS.
    pub async fn accept(
        &self,
        stream: TcpStream,
        handshake_timeout: Duration,
    ) -> io::Result<Stream> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if first == [HANDSHAKE] {
            let config = self.config.get(|| configure(&self.settings, self.is_grpc));
            // Boxed to keep this future small: there may be many connections that have not sent anything.
            let accept = Box::pin(config.accept(stream));
            return match tokio::time::timeout(handshake_timeout, accept).await {
                Ok(stream) => Ok(Stream::Tls(Box::new(stream?.into()))),
                Err(_) => Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "the handshake took too long",
                )),
            };
        }
        if self.settings.mode == TlsMode::Enforcing {
            self.log_plain_client(&stream, first[0])?;
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "a plain connection where only TLS is allowed",
            ));
        }
        Ok(Stream::Plain(stream))
    }

    /// Logs why a client without TLS is refused. The client itself sees only a closed connection.
    fn log_plain_client(&self, stream: &TcpStream, first_byte: u8) -> io::Result<()> {
        let (peer, port) = (
            canonical_addr(stream.peer_addr()?),
            stream.local_addr()?.port(),
        );
        // Do not log the local health check (`minimq probe`), which tries a plain HTTP GET before it uses TLS.
        let is_probe = first_byte == b'G' && peer.ip().is_loopback();
        if !is_probe && is_due(&self.last_plain_client_warning, PLAIN_CLIENT_LOG_INTERVAL) {
            tracing::warn!(
                %peer, port,
                "a client without TLS was turned away: turn TLS on there (mqadmin: --tls-ca FILE; Java: \
                 -Dtls.enable=true; Spring Boot: rocketmq.producer.tls-enable=true, and tlsEnable of each listener; \
                 HTTP: https://), or admit such clients with tls.server.mode=permissive"
            );
        }
        Ok(())
    }
}

fn configure(settings: &ServerTls, is_grpc: bool) -> Result<Arc<Configs>, TlsError> {
    let (chain, key) = if settings.test_mode {
        self_signed_certificate()?
    } else {
        from_files(settings)?
    };
    let verifier = match is_grpc && settings.test_mode {
        true => WebPkiClientVerifier::no_client_auth(),
        false => client_verifier(settings)?,
    };
    let build_config = |provider: Arc<CryptoProvider>| -> Result<ServerConfig, TlsError> {
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| TlsError::unusable("TLS versions", error))?
            .with_client_cert_verifier(verifier.clone())
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(|error| {
                TlsError::unusable("tls.server.keyPath and tls.server.certPath", error)
            })?;
        if is_grpc {
            // The proxy's port also serves HTTP clients, many of which speak only HTTP/1.1.
            config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        }
        Ok(config)
    };
    let mut configs = Configs {
        standard: Arc::new(build_config(provider())?),
        unmasking: None,
    };
    if is_grpc {
        let mut config = build_config(server_name::unmasking_provider())?;
        // Disable session resumption: it hashes a part of the ClientHello in a way that bypasses the unmasking.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        configs.unmasking = Some(Arc::new(config));
    }
    Ok(Arc::new(configs))
}

fn from_files(settings: &ServerTls) -> Result<(Chain, PrivateKeyDer<'static>), TlsError> {
    let why = "with tls.test.mode.enable=false a TLS server needs its own certificate";
    let key = required_path("tls.server.keyPath", why, &settings.key_path)?;
    let cert = required_path("tls.server.certPath", why, &settings.cert_path)?;
    Ok((
        read_chain("tls.server.certPath", cert)?,
        read_key("tls.server.keyPath", key, settings.key_password.as_deref())?,
    ))
}

#[cfg(not(feature = "generated-certificate"))]
fn self_signed_certificate() -> Result<(Chain, PrivateKeyDer<'static>), TlsError> {
    let key = "tls.test.mode.enable";
    Err(TlsError::without(key, "generated-certificate"))
}

#[cfg(feature = "generated-certificate")]
fn self_signed_certificate() -> Result<(Chain, PrivateKeyDer<'static>), TlsError> {
    let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()])
        .map_err(|error| TlsError::unusable("certificate for the test mode", error))?;
    let key = PrivateKeyDer::try_from(generated.signing_key.serialize_der())
        .map_err(|error| TlsError::unusable("key for the test mode", error))?;
    Ok((vec![generated.cert.der().clone()], key))
}

fn client_verifier(settings: &ServerTls) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    // Test mode ignores `client_auth`: it asks the client for a certificate, and accepts any or none.
    let auth = if settings.test_mode {
        ClientAuth::Optional
    } else {
        settings.client_auth
    };
    if auth == ClientAuth::None {
        return Ok(WebPkiClientVerifier::no_client_auth());
    }
    let required = auth == ClientAuth::Require;
    if settings.test_mode || !settings.auth_client {
        return Ok(AnyClient::new(required));
    }
    let why = "with tls.server.authClient=true certificates of clients are checked against it";
    let path = required_path("tls.server.trustCertPath", why, &settings.trust_cert_path)?;
    let roots = read_roots("tls.server.trustCertPath", path)?;
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider());
    let verifier = if required {
        verifier
    } else {
        verifier.allow_unauthenticated()
    };
    verifier
        .build()
        .map(|verifier| verifier as _)
        .map_err(|error| TlsError::file("tls.server.trustCertPath", path, error))
}

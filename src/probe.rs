//! `minimq probe`: queries `/readyz` of the local servers. It serves as the health check in the container image, which
//! has no other HTTP client.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use ureq::tls::TlsConfig;

use minimq_common::ready::announce;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Prints each server's answer, and returns whether all are ready. Ports where nothing listens are skipped, so one
/// command fits every kind of server.
pub(crate) fn all_ready(ports: &[u16]) -> Result<bool, String> {
    // `None` until a server has answered.
    let mut are_all_ready = None;
    for &port in ports {
        let (is_ready, text) = match readiness("http", port) {
            Ok(answer) => answer,
            Err(ureq::Error::Io(error)) if error.kind() == ErrorKind::ConnectionRefused => continue,
            // A server that enforces TLS closes a plain connection.
            Err(_) => readiness("https", port)
                .map_err(|error| format!("port {port} does not answer in HTTP: {error}"))?,
        };
        announce(format_args!("{port}: {}", text.trim()));
        *are_all_ready.get_or_insert(true) &= is_ready;
    }
    are_all_ready.ok_or_else(|| {
        format!("no server at the ports {ports:?}; servers need metricsExporterType=PROM")
    })
}

/// The certificate is not verified, since the request stays on this machine.
#[allow(
    deprecated,
    reason = "rustls 0.23.48 deprecates ring for lacking post-quantum algorithms"
)]
fn readiness(scheme: &str, port: u16) -> Result<(bool, String), ureq::Error> {
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .disable_verification(true);
    let config = ureq::Agent::config_builder()
        .tls_config(tls.build())
        .proxy(None)
        .timeout_global(Some(TIMEOUT))
        .http_status_as_error(false);
    let mut answer = config
        .build()
        .new_agent()
        .get(format!("{scheme}://127.0.0.1:{port}/readyz"))
        .call()?;
    Ok((answer.status() == 200, answer.body_mut().read_to_string()?))
}

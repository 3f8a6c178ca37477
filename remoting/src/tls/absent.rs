//! Stubs for the TLS connector and acceptor in builds without the Cargo feature `tls`. Settings that enable TLS are
//! refused.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;

use super::{ClientTls, ServerTls, TlsError, TlsMode};
use crate::stream::Stream;

pub(crate) enum Connector {}

impl Connector {
    pub(crate) fn new(settings: &ClientTls) -> Result<Option<Self>, TlsError> {
        match settings.enable {
            true => Err(TlsError::without("tls.enable", "tls")),
            false => Ok(None),
        }
    }

    pub(crate) async fn connect(&self, _: &str, _: TcpStream) -> io::Result<Stream> {
        match *self {}
    }
}

/// An uninhabited stub: no acceptor exists without the feature `tls`.
pub enum Acceptor {}

impl Acceptor {
    /// Returns `None` if TLS is disabled. Otherwise fails with an error that names the setting and the missing feature.
    pub fn new(settings: ServerTls) -> Result<Option<Arc<Self>>, TlsError> {
        match settings.mode {
            TlsMode::Disabled => Ok(None),
            _ => Err(TlsError::without("tls.server.mode", "tls")),
        }
    }

    /// Cannot be called.
    pub async fn accept(&self, _: TcpStream, _: Duration) -> io::Result<Stream> {
        match *self {}
    }
}

pub(crate) fn is_about_certificate(_: &std::io::Error) -> bool {
    false
}

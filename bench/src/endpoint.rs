//! A server's address, together with the TLS and the signatures that the server requires.

use std::net::SocketAddr;
use std::path::PathBuf;

use minimq_protocol::Command;
use minimq_remoting::{Credentials, RequestSigner};

use crate::options::CommonOptions;
use crate::peer::{BlockingClient, Peer, call_once};

#[derive(Debug)]
pub(crate) struct Endpoint {
    pub(crate) addr: SocketAddr,
    /// `None` for connections without TLS.
    pub(crate) tls_ca: Option<PathBuf>,
    pub(crate) credentials: Option<Credentials>,
}

impl Endpoint {
    pub(crate) fn of(common: &CommonOptions) -> Self {
        let account = common.account.first_chunk();
        Self {
            addr: common.addr,
            tls_ca: common.tls_ca.clone(),
            credentials: account
                .map(|[access_key, secret_key]| Credentials::new(access_key, secret_key)),
        }
    }

    pub(crate) fn connect(&self) -> anyhow::Result<Peer> {
        match &self.tls_ca {
            Some(ca) => Peer::connect_with_tls(self.addr, ca),
            None => Peer::connect(self.addr),
        }
    }

    pub(crate) fn signs(&self) -> bool {
        self.credentials.is_some()
    }

    pub(crate) fn signed(&self, mut request: Command) -> Command {
        if let Some(credentials) = &self.credentials {
            credentials.sign(&mut request);
        }
        request
    }

    /// Sends one request on a new connection. Fails unless the answer is a success.
    pub(crate) fn call(&self, request: Command) -> anyhow::Result<Command> {
        let request = self.signed(request);
        match &self.tls_ca {
            Some(ca) => {
                BlockingClient::connect_with_tls(self.addr, ca)?.call_expecting_success(&request)
            }
            None => call_once(self.addr, &request),
        }
    }
}

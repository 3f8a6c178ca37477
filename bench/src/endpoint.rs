//! A server's address, together with the TLS and the signatures that the server requires.

use std::net::SocketAddr;

use minimq_protocol::Command;
use minimq_remoting::{Credentials, RequestSigner};

use crate::options::CommonOptions;
use crate::peer::{BlockingClient, Peer, call_once};

#[derive(Debug)]
pub(crate) struct Endpoint {
    pub(crate) addr: SocketAddr,
    pub(crate) tls: bool,
    pub(crate) credentials: Option<Credentials>,
}

impl Endpoint {
    pub(crate) fn of(common: &CommonOptions) -> Self {
        let account = common.account.first_chunk();
        Self {
            addr: common.addr,
            tls: common.tls,
            credentials: account
                .map(|[access_key, secret_key]| Credentials::new(access_key, secret_key)),
        }
    }

    pub(crate) fn connect(&self) -> anyhow::Result<Peer> {
        match self.tls {
            true => Peer::connect_with_tls(self.addr),
            false => Peer::connect(self.addr),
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
        match self.tls {
            true => BlockingClient::connect_with_tls(self.addr)?.call_expecting_success(&request),
            false => call_once(self.addr, &request),
        }
    }
}

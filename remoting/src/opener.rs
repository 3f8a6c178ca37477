//! A hook that customises how a [`Client`] opens connections. It can dial another address, such as a gateway's, and
//! send handshake requests before the connection joins the pool.

use futures_util::future::BoxFuture;
use minimq_protocol::Command;

use crate::client::DnsLookups;
use crate::{CallError, Client, CloseReason, ConnectFailure, Connection};

/// A connection, or the reason why there is none.
pub type OpenResult = Result<NewConnection, ConnectFailure>;

/// Makes the connections of a client.
pub trait Opener: Send + Sync {
    /// Opens a connection for `addr`. The client's requests to `addr` wait until this returns, so sending such a
    /// request from here would deadlock.
    fn open<'a>(&'a self, addr: &'a str, attempt: Attempt<'a>) -> BoxFuture<'a, OpenResult>;

    /// Whether a server in this process is dialled at the [address on which it
    /// listens](crate::local_address), instead of the address that it advertises.
    fn uses_local_addresses(&self) -> bool;
}

/// An attempt to reach one address.
pub struct Attempt<'a> {
    /// The client, which may be used for requests to other addresses.
    pub client: &'a Client,
    pub(crate) lookups: &'a mut DnsLookups,
}

impl Attempt<'_> {
    /// Connects to any address, with the client's settings.
    pub async fn dial(&mut self, addr: &str) -> OpenResult {
        Ok(NewConnection {
            connection: self.client.dial(addr, self.lookups).await?,
            timeout: self.client.connect_timeout(),
            is_pooled: false,
        })
    }
}

/// A connection that has not joined the client's pool yet. It is closed if it is dropped before that.
pub struct NewConnection {
    connection: Connection,
    timeout: std::time::Duration,
    is_pooled: bool,
}

impl NewConnection {
    /// Sends a handshake request and waits for the answer, for at most the client's connect timeout.
    pub async fn call(&self, request: Command) -> Result<Command, CallError> {
        self.connection.call(request, self.timeout).await
    }

    pub(crate) fn accept(mut self) -> Connection {
        self.is_pooled = true;
        self.connection.clone()
    }
}

impl Drop for NewConnection {
    fn drop(&mut self) {
        if !self.is_pooled {
            self.connection
                .close(CloseReason::Requested("given up before its first use"));
        }
    }
}

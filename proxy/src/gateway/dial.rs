//! Opens the gateway's connections to servers. Each connection serves one client, and starts with the request
//! `INTRODUCE_CLIENT`, which gives the server that client's address.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::gateway::{CERTIFIED_FIELD, CLIENT_FIELD};
use minimq_protocol::wire::frame;
use minimq_remoting::{FrameStream, local_address};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::gateway::addresses::Target;
use crate::gateway::request::Refusal;
use crate::gateway::shared::{ClientIdentity, Gateway};

pub(super) struct ServerConnection {
    pub(super) address: String,
    pub(super) stream: FrameStream,
}

impl ServerConnection {
    /// Sends a request and takes the next frame as its answer, so no other request may be in flight.
    pub(super) async fn call(&mut self, request: &Bytes) -> Result<Command, Refusal> {
        self.stream.output.push(request);
        let answer = self
            .stream
            .next_frame()
            .await
            .map_err(|error| unreachable_error(&self.address, error))?;
        frame::parse(answer).map_err(|error| unreachable_error(&self.address, error))
    }
}

pub(super) fn unreachable_error(address: &str, cause: impl std::fmt::Display) -> Refusal {
    Refusal::unavailable(format!(
        "the gateway gets no answer from {address}: {cause}"
    ))
}

#[derive(Clone)]
pub(super) struct ClientDialer {
    pub(super) gateway: Arc<Gateway>,
    pub(super) client: ClientIdentity,
}

impl ClientDialer {
    /// Connects and introduces the client. Fails if the server refuses the introduction, because that server would
    /// grant the client the rights of the gateway's address.
    pub(super) async fn dial(&self, address: &str) -> Result<ServerConnection, Refusal> {
        let mut connection = ServerConnection {
            address: address.to_owned(),
            stream: self
                .open(address)
                .await
                .map_err(|error| unreachable_error(address, error))?,
        };
        let mut introduction = Command::request(request::INTRODUCE_CLIENT)
            .with_ext(CLIENT_FIELD, &self.client.address.to_string());
        if self.client.has_verified_certificate {
            introduction.ext.push(CERTIFIED_FIELD, "true");
        }
        let answer = connection.call(&introduction.to_frame()).await?;
        if answer.code != response::SUCCESS {
            return Err(Refusal::error(format!(
                "{address} is no server of mini-MQ, or takes no clients of this gateway: {}",
                answer.remark().trim()
            )));
        }
        Ok(connection)
    }

    async fn open(&self, address: &str) -> io::Result<FrameStream> {
        let gateway = &self.gateway;
        // A server in this process is reached through a pipe, or else at the address on which it listens.
        if let Some(pipe) = gateway
            .local_brokers
            .as_ref()
            .and_then(|dial| dial(address))
        {
            return Ok(FrameStream::from_pipe(pipe?, &gateway.budget));
        }
        let socket = match local_address(address) {
            Some(local) => TcpStream::connect(local).await?,
            None => TcpStream::connect(address).await?,
        };
        socket.set_nodelay(true)?;
        let already_read: &[u8] = &[];
        FrameStream::from_socket(
            gateway.client.secure(address, socket).await?,
            already_read,
            &gateway.budget,
        )
    }

    /// Dials an address that the client has chosen, if it is one of the cluster's servers.
    pub(super) async fn dial_selected(&self, address: &str) -> Result<ServerConnection, Refusal> {
        let gateway = &self.gateway;
        let is_name_server = gateway
            .topology
            .name_servers
            .iter()
            .any(|server| server == address);
        let is_known = is_name_server || {
            let topology = gateway.topology.fresh().await?;
            gateway.addresses(&topology).is_registered(address)
        };
        if !is_known {
            return Err(Refusal::error(format!(
                "no server behind this gateway has registered the inner address {address:.300}"
            )));
        }
        timeout(gateway.timings.failover_wait, self.dial(address))
            .await
            .map_err(|elapsed| unreachable_error(address, elapsed))?
    }

    /// Dials the server that currently has the role `target`. Retries until `failover_wait` has passed, in case a
    /// master is being elected.
    pub(super) async fn dial_target(self, target: Target) -> Result<ServerConnection, Refusal> {
        let gateway = &self.gateway;
        let mut last_failure =
            Refusal::unavailable("the gateway gets no answer from its broker set");
        let attempts = async {
            let mut changes = gateway.topology.subscribe();
            let mut topology = gateway.topology.fresh().await;
            loop {
                changes.mark_unchanged();
                let attempt = async {
                    let topology = topology?;
                    let address = gateway.addresses(&topology).resolve(&target)?;
                    self.dial(&address).await
                };
                tokio::select! {
                    outcome = attempt => match outcome {
                        Err(refusal) if refusal.code == response::SERVICE_NOT_AVAILABLE => last_failure = refusal,
                        outcome => return outcome,
                    },
                    // Start over if the topology changes, because an attempt to connect to a vanished machine would
                    // hang.
                    _ = changes.changed() => {}
                }
                sleep(gateway.timings.retry_backoff).await;
                topology = gateway.topology.cached();
            }
        };
        let outcome = timeout(gateway.timings.failover_wait, attempts).await;
        outcome
            .unwrap_or(Err(last_failure))
            .inspect_err(|refusal| gateway.log_refusal(self.client, &refusal.remark))
    }
}

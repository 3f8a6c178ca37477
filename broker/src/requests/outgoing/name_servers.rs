//! The network implementation of the `NameServers` trait, through which the broker reads and changes the catalog.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use minimq_common::config::Config;
use minimq_protocol::Command;
use minimq_remoting::{CallError, Client, NameServers};

use crate::base::name_servers_of;
use crate::config::BrokerConfig;

pub(super) struct ConfiguredNameServers {
    pub(super) config: Arc<Config<BrokerConfig>>,
    pub(super) client: Client,
}

impl NameServers for ConfiguredNameServers {
    fn addresses(&self) -> Vec<String> {
        name_servers_of(&self.config.get())
    }

    fn call<'a>(
        &'a self,
        address: &'a str,
        request: Command,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Command, CallError>> {
        Box::pin(self.client.call(address, request, timeout))
    }
}

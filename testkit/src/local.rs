//! Roles in the test's process.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use minimq_broker::broker::Running;
use minimq_broker::{Broker, BrokerConfig, Environment};
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_namesrv::{NameServer, NamesrvConfig};

use crate::{Keys, wait};

/// Starts a name server. Must be called inside a tokio runtime.
pub fn name_server(keys: &Keys) -> minimq_namesrv::Running {
    NameServer::start(name_server_config(keys)).unwrap()
}

/// As [`name_server`], but it replaces a master that has been silent for this long.
pub fn name_server_with_silence(keys: &Keys, silence: Duration) -> minimq_namesrv::Running {
    let embedding = minimq_namesrv::internal::Embedding {
        heartbeat_timeout_ms: silence.as_millis().try_into().unwrap(),
        ..Default::default()
    };
    minimq_namesrv::internal::start(name_server_config(keys), embedding).unwrap()
}

fn name_server_config(keys: &Keys) -> Arc<Config<NamesrvConfig>> {
    let config = Config::load_with(&keys.sources(), NamesrvConfig::finish, Clock::system());
    Arc::new(config.unwrap())
}

/// A broker that can stop and start again. Its tasks end when it is dropped.
pub struct LocalBroker {
    /// The settings of its next start.
    pub keys: Keys,
    /// The clock, disk and timings of its next start.
    pub environment: Environment,
    /// The file to which `updateBrokerConfig` writes after its next start.
    pub config_file: Option<PathBuf>,
    running: Option<Running>,
}

impl LocalBroker {
    /// A broker that has not started yet.
    pub fn new(keys: Keys) -> Self {
        Self {
            keys,
            environment: Environment::default(),
            config_file: None,
            running: None,
        }
    }

    /// Starts a broker with the machine's clock and disk.
    pub async fn start(keys: Keys) -> Self {
        let mut broker = Self::new(keys);
        broker.open().await;
        broker
    }

    /// Starts the broker, which must not be running.
    pub async fn open(&mut self) {
        assert!(self.running.is_none(), "the broker runs already");
        let config: Config<BrokerConfig> = self.keys.config();
        if let Some(file) = &self.config_file {
            config.store_in(file.clone());
        }
        let started = Broker::start_in(config, self.environment.clone()).await;
        self.running = Some(started.unwrap());
    }

    /// Stops the broker cleanly.
    pub async fn stop(&mut self) {
        self.take().stop().await.unwrap();
    }

    /// Stops the broker and starts it again.
    pub async fn restart(&mut self) {
        self.stop().await;
        self.open().await;
    }

    /// Hands the running broker to a test that expects its stop to fail.
    pub fn take(&mut self) -> Running {
        self.running.take().expect("the broker runs")
    }

    /// Whether it has started and not stopped.
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Its sockets and state.
    pub fn running(&self) -> &Running {
        self.running.as_ref().expect("the broker runs")
    }

    /// Its tables and store.
    pub fn state(&self) -> &Arc<Broker> {
        &self.running().broker
    }

    /// The address on which it listens.
    pub fn addr(&self) -> SocketAddr {
        self.running().local_addr()
    }

    /// [`Broker::settle`], with the usual time limit.
    pub async fn settle(&self) {
        let settled = tokio::time::timeout(wait::USUAL.0, self.state().settle()).await;
        settled.expect("the broker finishes its background work");
    }
}

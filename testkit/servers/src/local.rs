//! Runs a name server or a broker inside the test's process, where the test can inspect its state.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use minimq_broker::{Broker, BrokerConfig, Environment, Running};
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_namesrv::{NameServer, NamesrvConfig};
use minimq_testkit::{Keys, turn, wait};

/// Starts a name server. Must be called inside a tokio runtime.
pub fn name_server(keys: &Keys) -> minimq_namesrv::Running {
    turn::take();
    NameServer::start(name_server_config(keys)).unwrap()
}

/// Like [`name_server`], but sets how long a master may miss heartbeats before the name server replaces it.
pub fn name_server_with_heartbeat_timeout(
    keys: &Keys,
    heartbeat_timeout: Duration,
) -> minimq_namesrv::Running {
    turn::take_for_elections();
    let embedding = minimq_namesrv::Embedding {
        heartbeat_timeout_ms: heartbeat_timeout.as_millis().try_into().unwrap(),
        ..Default::default()
    };
    minimq_namesrv::NameServer::start_embedded(name_server_config(keys), embedding).unwrap()
}

fn name_server_config(keys: &Keys) -> Arc<Config<NamesrvConfig>> {
    let config = Config::load_with(&keys.sources(), NamesrvConfig::finish, Clock::system());
    Arc::new(config.unwrap())
}

/// A broker that can stop and start again. Its tasks end when it is dropped.
pub struct LocalBroker {
    /// The settings for the next start.
    pub keys: Keys,
    /// The clock, disk and timings for the next start.
    pub environment: Environment,
    /// The file to which `updateBrokerConfig` writes after the next start.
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

    /// Creates and starts a broker with the real clock and disk.
    pub async fn start(keys: Keys) -> Self {
        let mut broker = Self::new(keys);
        broker.open().await;
        broker
    }

    /// Starts this broker from its current settings. Panics if it is already running.
    pub async fn open(&mut self) {
        assert!(self.running.is_none(), "the broker runs already");
        turn::take();
        let config: Config<BrokerConfig> = self.keys.config();
        if let Some(file) = &self.config_file {
            config.store_in(file.clone());
        }
        let started = Broker::start_in(config, self.environment.clone(), |_| ()).await;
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

    /// Takes the running broker's handle, for a test that expects stopping to fail.
    pub fn take(&mut self) -> Running {
        self.running.take().expect("the broker runs")
    }

    /// Whether the broker is running.
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// The running broker's handle. Panics if the broker is stopped.
    pub fn running(&self) -> &Running {
        self.running.as_ref().expect("the broker runs")
    }

    /// The broker's internal state, such as its metadata tables and store.
    pub fn state(&self) -> &Arc<Broker> {
        &self.running().broker
    }

    /// The broker's listen address.
    pub fn addr(&self) -> SocketAddr {
        self.running().local_addr()
    }

    /// Waits until the broker has finished its background work ([`Broker::settle`]). Panics after the default timeout.
    pub async fn settle(&self) {
        let settled = tokio::time::timeout(wait::DEFAULT_TIMEOUT.0, self.state().settle()).await;
        settled.expect("the broker finishes its background work");
    }
}

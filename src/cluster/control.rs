//! Stops and starts individual roles of a running cluster.

use std::path::Path;
use std::time::{Duration, Instant};

use minimq_broker::StartError;
use minimq_namesrv::LogError;
use minimq_namesrv::StartError::Consensus;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::catalog::wait_for_catch_up;
use super::roles::Roles;
use super::slot::Slot;
use super::{Cluster, ClusterBuilder};
use crate::defaults::DRAIN_TIMEOUT;
use crate::error::ClusterError;
use crate::roles::name_servers;

/// How long a starting name server waits for the brokers to register, and how long a starting filter server waits to be
/// registered. The wait is limited, because the other roles may be stopped, or be electing a master.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a name server may take to release its files after its stop.
const LOCK_RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// One server of a [`Cluster`]. The number is its index in the cluster's list of addresses of that kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Role {
    /// One of the addresses that [`Cluster::name_server`] separates by `;`.
    NameServer(usize),
    /// One of [`Cluster::brokers`], even if it has become a slave since.
    Broker(usize),
    /// One of [`Cluster::slaves`], even if it has become a master since.
    Slave(usize),
    /// One of [`Cluster::filter_servers`].
    FilterServer(usize),
    /// [`Cluster::proxy`].
    Proxy,
}

/// Why a role did not stop or start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RoleError {
    /// The cluster has no role with this index.
    #[error("the cluster has no {role:?}: it has {count} of that kind, counted from 0")]
    Unknown {
        /// The role that was asked for.
        role: Role,
        /// How many of its kind the cluster has.
        count: usize,
    },
    /// A broker has stopped, but could not write everything to disk. Its next start recovers as after a crash.
    #[error("the broker did not close cleanly: {0}")]
    Close(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The role did not start. It stays stopped.
    #[error(transparent)]
    Start(#[from] ClusterError),
    /// The proxy did not start. It stays stopped.
    #[error("{0}")]
    Proxy(String),
    /// The cluster's thread has ended unexpectedly.
    #[error("the cluster has ended; start a new one")]
    Ended,
}

#[derive(Debug, Clone, Copy)]
enum Action {
    Stop,
    Start,
    Restart,
}

#[derive(Debug)]
pub(super) struct RoleCommand {
    action: Action,
    role: Role,
    done: oneshot::Sender<Result<(), RoleError>>,
}

impl Cluster {
    /// Stops one role cleanly, as SIGTERM would stop its program. The other roles keep running, and the role keeps its
    /// files and its address. Does nothing if the role is already stopped. Like `start_role` and `restart_role`, this
    /// call completes even if its future is dropped after the first poll.
    ///
    /// ```no_run
    /// # async fn test(cluster: minimq::Cluster) -> Result<(), minimq::RoleError> {
    /// use minimq::Role;
    ///
    /// cluster.stop_role(Role::Broker(0)).await?;
    /// // Check here what your program does without its broker.
    /// cluster.start_role(Role::Broker(0)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the cluster has no such role, or a broker cannot write its files.
    pub async fn stop_role(&self, role: Role) -> Result<(), RoleError> {
        self.send_command(Action::Stop, role).await
    }

    /// Starts a stopped role again, and returns when it accepts requests. Does nothing if the role is running.
    ///
    /// * A starting name server waits until the running brokers have registered with it, and a starting filter server
    ///   until its broker knows it. After 3 s, the call logs a warning and returns.
    /// * A broker starts with the settings of the builder. Changes made with `updateBrokerConfig` are lost.
    /// * The other roles reconnect to a restarted broker by themselves, which takes some seconds. Until then routes
    ///   lack its filter servers, a master lacks its slaves, and an elected set may lack a master.
    ///
    /// # Errors
    /// If the cluster has no such role, or the role does not start.
    pub async fn start_role(&self, role: Role) -> Result<(), RoleError> {
        self.send_command(Action::Start, role).await
    }

    /// [Stops](Self::stop_role) one role and [starts](Self::start_role) it again.
    ///
    /// # Errors
    /// The errors of both steps.
    pub async fn restart_role(&self, role: Role) -> Result<(), RoleError> {
        self.send_command(Action::Restart, role).await
    }

    async fn send_command(&self, action: Action, role: Role) -> Result<(), RoleError> {
        let (done, result) = oneshot::channel();
        if let Some(commands) = &self.commands {
            // If the cluster's thread has ended, `done` is dropped here.
            let _ = commands.send(RoleCommand { action, role, done });
        }
        result.await.unwrap_or(Err(RoleError::Ended))
    }
}

/// A role's index in [`Roles`], where masters and slaves share one list.
#[derive(Clone, Copy)]
enum RoleIndex {
    NameServer(usize),
    Broker(usize),
    FilterServer(usize),
    Proxy,
}

impl Roles {
    fn find(&self, role: Role) -> Result<RoleIndex, RoleError> {
        let find_broker = |list: &[usize], index: usize| {
            (list.get(index).copied().map(RoleIndex::Broker), list.len())
        };
        let (found, count) = match role {
            Role::Broker(index) => find_broker(&self.masters, index),
            Role::Slave(index) => find_broker(&self.slaves, index),
            // The count is used only in the error, when there is no proxy.
            Role::Proxy => (self.proxy.as_ref().map(|_| RoleIndex::Proxy), 0),
            Role::NameServer(index) => {
                let count = self.name_servers.len();
                (
                    (index < count).then_some(RoleIndex::NameServer(index)),
                    count,
                )
            }
            Role::FilterServer(index) => {
                let count = self.filter_servers.len();
                (
                    (index < count).then_some(RoleIndex::FilterServer(index)),
                    count,
                )
            }
        };
        found.ok_or(RoleError::Unknown { role, count })
    }

    async fn stop_one(&mut self, role_index: RoleIndex) -> Result<(), RoleError> {
        match role_index {
            RoleIndex::NameServer(index) => {
                let slot = &mut self.name_servers[index];
                slot.stop(async |server| server.stop(DRAIN_TIMEOUT).await)
                    .await;
            }
            RoleIndex::FilterServer(index) => {
                let slot = &mut self.filter_servers[index];
                slot.stop(async |server| server.stop(DRAIN_TIMEOUT).await)
                    .await;
            }
            RoleIndex::Proxy => {
                if let Some(slot) = &mut self.proxy {
                    slot.stop(async |server| server.stop().await).await;
                }
            }
            RoleIndex::Broker(index) => {
                let stopped = self.brokers[index]
                    .stop(async |server| server.stop().await)
                    .await;
                let stopped = stopped.unwrap_or(Ok(()));
                stopped.map_err(|error| RoleError::Close(error.into()))?;
            }
        }
        Ok(())
    }
}

impl ClusterBuilder {
    /// Executes commands until the cluster is stopped or dropped. Also restarts a broker that asks for it, such as a
    /// master that gives up its role, or a slave whose log differs from its master's.
    pub(super) async fn supervise(
        &self,
        folder: &Path,
        roles: &mut Roles,
        mut commands: mpsc::UnboundedReceiver<RoleCommand>,
    ) {
        loop {
            let mut restart_requests = JoinSet::new();
            for (index, slot) in roles.brokers.iter().enumerate() {
                if let Some(running) = slot.running() {
                    // A broker asks for its restart by cancelling this token.
                    let restart_requested = running.broker.start_again.clone();
                    restart_requests.spawn(async move {
                        restart_requested.cancelled().await;
                        RoleIndex::Broker(index)
                    });
                }
            }
            tokio::select! {
                command = commands.recv() => {
                    let Some(RoleCommand { action, role, done }) = command else { return };
                    let result = match roles.find(role) {
                        Ok(role_index) => self.execute(action, role_index, folder, roles).await,
                        Err(error) => Err(error),
                    };
                    let _ = done.send(result);
                }
                Some(Ok(broker)) = restart_requests.join_next() => {
                    if let Err(error) = self.execute(Action::Restart, broker, folder, roles).await {
                        tracing::error!("{error}. The cluster goes on without it; start it again");
                    }
                }
            }
        }
    }

    async fn execute(
        &self,
        action: Action,
        role_index: RoleIndex,
        folder: &Path,
        roles: &mut Roles,
    ) -> Result<(), RoleError> {
        if matches!(action, Action::Stop | Action::Restart) {
            roles.stop_one(role_index).await?;
        }
        if matches!(action, Action::Start | Action::Restart) {
            match role_index {
                RoleIndex::NameServer(index) => {
                    self.resume_name_server(index, folder, roles).await?
                }
                RoleIndex::Broker(index) => self.resume_broker(index, folder, roles).await?,
                RoleIndex::FilterServer(index) => self.resume_filter_server(index, roles).await?,
                RoleIndex::Proxy => self.resume_proxy(folder, roles).map_err(RoleError::Proxy)?,
            }
        }
        Ok(())
    }

    async fn resume_name_server(
        &self,
        index: usize,
        folder: &Path,
        roles: &mut Roles,
    ) -> Result<(), ClusterError> {
        let Some((_, metrics_port)) = roles.name_servers[index].ports_if_stopped() else {
            return Ok(());
        };
        let addresses: Vec<_> = roles.name_servers.iter().map(Slot::address).collect();
        let started_at = Instant::now();
        let running = loop {
            match name_servers::start_one(
                index,
                &addresses,
                metrics_port,
                folder,
                &self.name_server_setup,
            ) {
                // Remaining tasks of the stopped name server may still hold the lock on its Raft log.
                Err(ClusterError::NameServer(Consensus(LogError::InUse { .. })))
                    if started_at.elapsed() < LOCK_RELEASE_TIMEOUT =>
                {
                    tokio::time::sleep(POLL_INTERVAL).await
                }
                started => break started?,
            }
        };
        let registered = async {
            loop {
                let brokers = roles.running_brokers();
                let missing: Vec<_> = brokers
                    .filter(|server| !running.knows(server.advertised()))
                    .collect();
                if missing.is_empty() {
                    break;
                }
                // Trigger a registration now. By itself, a broker would try again only after up to
                // `registerNameServerPeriod`.
                for server in missing {
                    server.broker.registration.changed();
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(REGISTRATION_TIMEOUT, registered)
            .await
            .is_err()
        {
            tracing::warn!(
                "name server {index} lacks brokers after {REGISTRATION_TIMEOUT:?}; `mqadmin cluster list` shows which \
                 it has"
            );
        }
        roles.name_servers[index].set_running(running);
        Ok(())
    }

    async fn resume_broker(
        &self,
        index: usize,
        folder: &Path,
        roles: &mut Roles,
    ) -> Result<(), ClusterError> {
        let Some(ports) = roles.brokers[index].ports_if_stopped() else {
            return Ok(());
        };
        let running = self.start_broker(folder, index, roles, ports).await?;
        let address = roles.brokers[index].address();
        // A broker configured for any free port takes another if its old one is in use. Fail then, because clients and
        // filter servers know only the old port.
        if running.local_addr() != address {
            let _ = running.stop().await;
            let in_use = std::io::ErrorKind::AddrInUse.into();
            let error = StartError::Listen(minimq_remoting::cannot_listen(&address, &in_use));
            return Err(self.broker_start_error(index, error));
        }
        wait_for_catch_up([&running]).await;
        roles.brokers[index].set_running(running);
        Ok(())
    }

    fn resume_proxy(&self, folder: &Path, roles: &mut Roles) -> Result<(), String> {
        if let Some((port, _)) = roles.proxy.as_ref().and_then(Slot::ports_if_stopped) {
            let running = self.start_proxy(folder, roles, Some(port))?;
            if let Some(slot) = &mut roles.proxy {
                slot.set_running(running);
            }
        }
        Ok(())
    }

    async fn resume_filter_server(
        &self,
        index: usize,
        roles: &mut Roles,
    ) -> Result<(), ClusterError> {
        let Some(ports) = roles.filter_servers[index].ports_if_stopped() else {
            return Ok(());
        };
        // The list of filter servers is grouped by broker.
        let filter_servers_per_broker = self.filter_servers;
        let broker_index = index / filter_servers_per_broker;
        let running = self.start_filter_server(broker_index, roles, ports)?;
        if tokio::time::timeout(REGISTRATION_TIMEOUT, running.registered())
            .await
            .is_err()
        {
            tracing::warn!(
                "filter server {index} has not registered after {REGISTRATION_TIMEOUT:?}; it keeps trying to reach its \
                 broker"
            );
        }
        roles.filter_servers[index].set_running(running);
        Ok(())
    }
}

//! Stops and starts single roles of a running cluster.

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
use crate::defaults::DRAIN;
use crate::error::ClusterError;
use crate::name_servers;

/// How long the start of a role waits until the others know it. They may be stopped, or elect a master first.
const KNOWN: Duration = Duration::from_secs(3);
/// How long a name server may take to release its files after its stop.
const RELEASE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(20);

/// One server of a [`Cluster`], by its index in the cluster's list of such addresses.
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

/// What a [`Cluster`] asks of its thread.
#[derive(Debug)]
pub(super) struct Order {
    action: Action,
    role: Role,
    done: oneshot::Sender<Result<(), RoleError>>,
}

impl Cluster {
    /// Stops one role cleanly, as SIGTERM stops its program. The others go on, and the role keeps its files and its address.
    /// A role that is stopped already stays so. Like the other calls, this one is carried out even if its future is dropped after the first poll.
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
        self.order(Action::Stop, role).await
    }

    /// Starts a stopped role again, and returns when it accepts requests. A role that runs already goes on.
    ///
    /// * The start of a name server waits until the running brokers have registered there, and that of a filter server until its
    ///   broker knows it. After 3 s it logs a warning and returns.
    /// * A broker starts with the settings of the builder: what `updateBrokerConfig` changed is gone.
    /// * The others find a broker again by themselves, which takes some seconds. Until then routes lack its filter servers, a
    ///   master lacks its slaves, and a set that elects its master may have none.
    ///
    /// # Errors
    /// If the cluster has no such role, or the role does not start.
    pub async fn start_role(&self, role: Role) -> Result<(), RoleError> {
        self.order(Action::Start, role).await
    }

    /// [Stops](Self::stop_role) one role and [starts](Self::start_role) it again.
    ///
    /// # Errors
    /// Those of both steps.
    pub async fn restart_role(&self, role: Role) -> Result<(), RoleError> {
        self.order(Action::Restart, role).await
    }

    async fn order(&self, action: Action, role: Role) -> Result<(), RoleError> {
        let (done, is_done) = oneshot::channel();
        if let Some(orders) = &self.orders {
            // If the thread has ended, `done` is dropped here.
            let _ = orders.send(Order { action, role, done });
        }
        is_done.await.unwrap_or(Err(RoleError::Ended))
    }
}

/// A role by its index in a list of [`Roles`].
#[derive(Clone, Copy)]
enum Member {
    NameServer(usize),
    Broker(usize),
    FilterServer(usize),
    Proxy,
}

impl Roles {
    fn find(&self, role: Role) -> Result<Member, RoleError> {
        let broker =
            |list: &[usize], at: usize| (list.get(at).copied().map(Member::Broker), list.len());
        let (found, count) = match role {
            Role::Broker(at) => broker(&self.masters, at),
            Role::Slave(at) => broker(&self.slaves, at),
            Role::Proxy => (self.proxy.as_ref().map(|_| Member::Proxy), 0),
            Role::NameServer(at) => {
                let count = self.name_servers.len();
                ((at < count).then_some(Member::NameServer(at)), count)
            }
            Role::FilterServer(at) => {
                let count = self.filter_servers.len();
                ((at < count).then_some(Member::FilterServer(at)), count)
            }
        };
        found.ok_or(RoleError::Unknown { role, count })
    }

    async fn stop_one(&mut self, member: Member) -> Result<(), RoleError> {
        match member {
            Member::NameServer(at) => {
                let slot = &mut self.name_servers[at];
                slot.stop(async |one| one.stop(DRAIN).await).await;
            }
            Member::FilterServer(at) => {
                let slot = &mut self.filter_servers[at];
                slot.stop(async |one| one.stop(DRAIN).await).await;
            }
            Member::Proxy => {
                if let Some(slot) = &mut self.proxy {
                    slot.stop(async |one| one.stop().await).await;
                }
            }
            Member::Broker(at) => {
                let stopped = self.brokers[at].stop(async |one| one.stop().await).await;
                let stopped = stopped.unwrap_or(Ok(()));
                stopped.map_err(|error| RoleError::Close(error.into()))?;
            }
        }
        Ok(())
    }
}

impl ClusterBuilder {
    /// Carries out orders until the cluster is stopped or dropped. Also restarts the brokers that need it: a master that hands
    /// over, or a slave whose log differs from its master's.
    pub(super) async fn keep(
        &self,
        folder: &Path,
        roles: &mut Roles,
        mut orders: mpsc::UnboundedReceiver<Order>,
    ) {
        loop {
            let mut wishes = JoinSet::new();
            for (at, slot) in roles.brokers.iter().enumerate() {
                if let Some(running) = slot.running() {
                    let wish = running.broker.start_again.clone();
                    wishes.spawn(async move {
                        wish.cancelled().await;
                        Member::Broker(at)
                    });
                }
            }
            tokio::select! {
                order = orders.recv() => {
                    let Some(Order { action, role, done }) = order else { return };
                    let result = match roles.find(role) {
                        Ok(member) => self.carry_out(action, member, folder, roles).await,
                        Err(error) => Err(error),
                    };
                    let _ = done.send(result);
                }
                Some(Ok(broker)) = wishes.join_next() => {
                    if let Err(error) = self.carry_out(Action::Restart, broker, folder, roles).await {
                        tracing::error!("{error}. The cluster goes on without it; start it again");
                    }
                }
            }
        }
    }

    async fn carry_out(
        &self,
        action: Action,
        member: Member,
        folder: &Path,
        roles: &mut Roles,
    ) -> Result<(), RoleError> {
        if matches!(action, Action::Stop | Action::Restart) {
            roles.stop_one(member).await?;
        }
        if matches!(action, Action::Start | Action::Restart) {
            match member {
                Member::NameServer(at) => self.name_server_again(at, folder, roles).await?,
                Member::Broker(at) => self.broker_again(at, folder, roles).await?,
                Member::FilterServer(at) => self.filter_server_again(at, roles).await?,
                Member::Proxy => self.proxy_again(folder, roles).map_err(RoleError::Proxy)?,
            }
        }
        Ok(())
    }

    async fn name_server_again(
        &self,
        at: usize,
        folder: &Path,
        roles: &mut Roles,
    ) -> Result<(), ClusterError> {
        let Some((_, metrics)) = roles.name_servers[at].vacant_ports() else {
            return Ok(());
        };
        let addresses: Vec<_> = roles.name_servers.iter().map(Slot::address).collect();
        let begun = Instant::now();
        let running = loop {
            match name_servers::start_one(at, &addresses, metrics, folder, &self.name_server_setup)
            {
                // The last tasks of the stopped name server may still have its log.
                Err(ClusterError::NameServer(Consensus(LogError::InUse { .. })))
                    if begun.elapsed() < RELEASE =>
                {
                    tokio::time::sleep(PAUSE).await
                }
                started => break started?,
            }
        };
        let registered = async {
            loop {
                let brokers = roles.running_brokers();
                let missing: Vec<_> = brokers
                    .filter(|one| !running.knows(one.advertised()))
                    .collect();
                if missing.is_empty() {
                    break;
                }
                // By itself, a broker would try again only after a pause of up to `registerNameServerPeriod`.
                for one in missing {
                    one.broker.registration.changed();
                }
                tokio::time::sleep(PAUSE).await;
            }
        };
        if tokio::time::timeout(KNOWN, registered).await.is_err() {
            tracing::warn!(
                "name server {at} lacks brokers after {KNOWN:?}; `mqadmin cluster list` shows which it has"
            );
        }
        roles.name_servers[at].fill(running);
        Ok(())
    }

    async fn broker_again(
        &self,
        at: usize,
        folder: &Path,
        roles: &mut Roles,
    ) -> Result<(), ClusterError> {
        let Some(ports) = roles.brokers[at].vacant_ports() else {
            return Ok(());
        };
        let running = self.start_broker(folder, at, roles, ports).await?;
        let address = roles.brokers[at].address();
        // A broker that may take any free port takes another one if its own is in use. Users and filter servers know the old one.
        if running.local_addr() != address {
            let _ = running.stop().await;
            let in_use = std::io::ErrorKind::AddrInUse.into();
            let error = StartError::Listen(minimq_remoting::cannot_listen(&address, &in_use));
            return Err(self.does_not_start(at, error));
        }
        wait_for_catch_up([&running]).await;
        roles.brokers[at].fill(running);
        Ok(())
    }

    fn proxy_again(&self, folder: &Path, roles: &mut Roles) -> Result<(), String> {
        if let Some((port, _)) = roles.proxy.as_ref().and_then(Slot::vacant_ports) {
            let running = self.start_proxy(folder, roles, Some(port))?;
            if let Some(slot) = &mut roles.proxy {
                slot.fill(running);
            }
        }
        Ok(())
    }

    async fn filter_server_again(&self, at: usize, roles: &mut Roles) -> Result<(), ClusterError> {
        let Some(ports) = roles.filter_servers[at].vacant_ports() else {
            return Ok(());
        };
        let running = self.start_filter_server(at / self.filter_servers, roles, ports)?;
        if tokio::time::timeout(KNOWN, running.registered())
            .await
            .is_err()
        {
            tracing::warn!(
                "filter server {at} has not registered after {KNOWN:?}; it keeps trying to reach its broker"
            );
        }
        roles.filter_servers[at].fill(running);
        Ok(())
    }
}

//! Refuses a master or slave that is older than the previous release.
//!
//! The frames of 0.1.5, 0.1.6 and 0.1.7 are the same, so a peer with such frames is asked for its release. One that does
//! not answer is accepted.

use std::net::SocketAddr;
use std::time::Duration;

use minimq_protocol::header::MINIMQ_VERSION;
use minimq_protocol::replication::release;

use super::Replication;
use super::frame::MasterLog;
use super::join::JoinError;
use super::role::slave_id_in_routes;
use crate::base::Target;

/// How long a master may take to learn a slave's release. After a failover, sends wait for that slave.
const SLAVE_CHECK_TIMEOUT: Duration = Duration::from_millis(500);

impl Replication {
    pub(super) async fn check_master_release(
        &self,
        master: &str,
        log: &MasterLog,
    ) -> Result<(), JoinError> {
        if log.features.is_recent {
            return Ok(());
        }
        let release = match self.release_if_too_old(master).await {
            Some(release) => release,
            None if !log.features.checks_forwarded => release::BEFORE_0_1_5.to_owned(),
            None => return Ok(()),
        };
        Err(JoinError::Refused(release::too_old("it", &release)))
    }

    pub(super) async fn check_slave_release(
        &self,
        peer: SocketAddr,
        broker_id: i64,
    ) -> Result<(), JoinError> {
        let id_in_routes = slave_id_in_routes(broker_id, self.identity.id);
        let asking = async {
            let address = self.other_members().await.remove(&id_in_routes)?;
            self.release_if_too_old(&address).await
        };
        match tokio::time::timeout(SLAVE_CHECK_TIMEOUT, asking).await {
            Ok(Some(release)) => Err(JoinError::Refused(release::too_old(
                &format!("the slave at {}", peer.ip()),
                &release,
            ))),
            _ => Ok(()),
        }
    }

    async fn release_if_too_old(&self, address: &str) -> Option<String> {
        let target = Target::new(address, self.timings.handshake_step);
        let mut stats = self.peers.runtime_info(target).await.ok()?;
        stats
            .remove(MINIMQ_VERSION)
            .filter(|release| release::is_too_old(release))
    }
}

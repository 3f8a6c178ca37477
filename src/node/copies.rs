//! Adjusts the number of copies that each message needs (`minInSyncReplicas`) after `--peers` has changed. The target
//! is a majority of the peers, and the current number is kept in the data folder.
//!
//! The number rises when enough brokers are in sync. It falls only after an administrator has removed the brokers that
//! are no longer in `--peers`, because a shorter list alone may be a mistake.

use std::cmp::Ordering;
use std::time::Duration;

use futures_util::future::select_ok;
use minimq_broker::Membership;
use minimq_client::Client;
use minimq_protocol::report::health::{Impact, Problem, ProblemKind};

use super::roles::Roles;
use super::settings::Settings;

/// Short, because the node's readiness is not updated while it queries the name servers.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct CopiesAdjuster<'s> {
    settings: &'s Settings<'s>,
    /// Asks the name servers. Exists only while the node waits to lower the number of copies.
    client: Option<Client>,
}

impl<'s> CopiesAdjuster<'s> {
    pub(super) fn new(settings: &'s Settings<'s>) -> Self {
        Self {
            settings,
            client: None,
        }
    }

    /// Changes the number of copies if that is due. Returns a problem if an operator has to act. Cancel safe.
    pub(super) async fn adjust(
        &mut self,
        roles: &Roles<'_>,
        member: &Membership,
    ) -> Result<(), Problem> {
        let (folder, majority) = (&self.settings.folder, self.settings.topology.majority());
        let knows_master = member.has_role;
        match folder.copies().cmp(&majority) {
            Ordering::Less if member.in_sync_count >= majority => {}
            Ordering::Greater if knows_master => self.require_unlisted_members_removed().await?,
            _ => return Ok(()),
        }
        self.client = None;
        folder
            .set_copies(majority)
            .map_err(|why| Problem::new(Impact::NotReady, ProblemKind::Disk, why))?;
        roles.apply_min_in_sync_replicas();
        Ok(())
    }

    /// Fails unless the name servers confirm that `--peers` lists every member of the broker set. A member's `brokerId`
    /// is its index in `--peers`.
    async fn require_unlisted_members_removed(&mut self) -> Result<(), Problem> {
        let (set, copies) = (&self.settings.topology.set, self.settings.folder.copies());
        let members = tokio::time::timeout(QUERY_TIMEOUT, self.member_ids()).await;
        let peer_count = self.settings.topology.peers.len() as i64;
        let cause = match members.ok().flatten() {
            Some(ids) => match ids.into_iter().filter(|id| *id >= peer_count).min() {
                None => return Ok(()),
                Some(id) => format!(
                    "--peers leaves out its member {id}. To shrink the set, stop that node and run \
                     `mqadmin cleanBrokerMetadata --brokerName {set} -b {id}`. Otherwise list all machines"
                ),
            },
            None => "no name server of this node's list leads. To shrink the set, stop the nodes that --peers leaves \
                     out. Otherwise list all machines".to_owned(),
        };
        let reason = format!("{set} still needs {copies} copies of each message, because {cause}");
        Err(Problem::new(
            Impact::Warning,
            ProblemKind::Replication,
            reason,
        ))
    }

    /// The set's `brokerId`s. Only the leading name server answers, so the list is never outdated.
    async fn member_ids(&mut self) -> Option<Vec<i64>> {
        let topology = &self.settings.topology;
        if self.client.is_none() {
            self.client = super::setup::connect(self.settings).await.ok();
        }
        let admin = &self.client.as_ref()?.admin();
        let set_names = std::slice::from_ref(&topology.set);
        let calls = topology.name_servers().iter().map(|server| {
            Box::pin(async move { admin.in_sync_sets(&server.address(), set_names).await })
        });
        let (sets, _) = select_ok(calls).await.ok()?;
        let set = sets.replicas_info_table.get(&topology.set)?;
        let members = set.in_sync_replicas.iter().chain(&set.not_in_sync_replicas);
        Some(members.map(|member| member.broker_id).collect())
    }
}

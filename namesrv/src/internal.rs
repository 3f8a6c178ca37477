//! The name server's internal API, for mini-MQ's other crates and tests. It may change in any release.

use std::sync::Arc;

use minimq_common::acl::internal::UserSettings;
use minimq_common::config::Config;
use minimq_protocol::header::ReportMemberRequest;
use minimq_protocol::internal::health::Deployment;
use minimq_protocol::internal::member_health::{HealthSample, UnhealthyMembers};

pub use crate::catalog::LocalCatalogs;
pub use crate::consensus::peers::MAX_PEERS;
pub use crate::consensus::{Ending, Greeting, GreetingError, greet};
pub use crate::server::InNode;
use crate::{NameServer, NamesrvConfig, OnUpdate, Running, StartError, consensus};

/// Options, beyond the configuration keys, for a program that embeds a name server.
pub struct Embedding {
    /// Called when a request has changed settings.
    pub on_update: OnUpdate,
    /// Elections count a broker as lost when it has been silent for this long.
    pub heartbeat_timeout_ms: i64,
    /// The users of a broker on this machine. The name server checks access by them, and its own account counts as an admin.
    pub users: Option<UserSettings>,
    /// The `minimq node` in which the name server runs, if any.
    pub node: Option<InNode>,
    /// The deployment of that node.
    pub deployment: Option<Deployment>,
}

impl Default for Embedding {
    fn default() -> Self {
        Self {
            on_update: Box::new(|_, _| ()),
            heartbeat_timeout_ms: consensus::HEARTBEAT_TIMEOUT_MS,
            users: None,
            node: None,
            deployment: None,
        }
    }
}

/// As [`NameServer::start`], with these choices.
///
/// # Errors
/// [`StartError`].
pub fn start(
    config: Arc<Config<NamesrvConfig>>,
    embedding: Embedding,
) -> Result<Running, StartError> {
    NameServer::start_embedded(config, embedding)
}

/// For the simulation: whether the broker that has just sent the heartbeat `report` may take the role that the
/// committed `set` gives it.
#[must_use]
pub fn may_act_on(
    brokers: &consensus::Brokers,
    report: &ReportMemberRequest<'_>,
    set: &consensus::state::BrokerSet,
) -> bool {
    brokers.may_take_role(report, set)
}

/// For the simulation: updates a member's health from the `vitals` in its heartbeat. Returns whether it is a slow master
/// that has to hand over.
pub fn examine(
    brokers: &mut consensus::Brokers,
    report: &ReportMemberRequest<'_>,
    vitals: HealthSample,
    set: &consensus::state::BrokerSet,
    now: i64,
) -> bool {
    brokers.update_health(report, vitals, set, now)
}

/// For the simulation: the slow and the unreachable members of a set.
#[must_use]
pub fn unhealthy_members(brokers: &consensus::Brokers, set: &str, now: i64) -> UnhealthyMembers {
    brokers.unhealthy_members(set, now)
}

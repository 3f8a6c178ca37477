//! Sets up the broker's access control, which has two independent kinds: RocketMQ 4.x accounts and IP white lists
//! (`aclEnable`; `PlainPermissionManager` of 4.9.8), and ACL 2.0 users and policies (`authenticationEnabled`). The
//! rules themselves are in `minimq_common::acl`.

mod gate;
mod messages;
mod requests;

use std::sync::Arc;
use std::time::Duration;

pub use gate::allowed_send;
pub(crate) use gate::{check, not_supported};
use minimq_common::acl::{
    AccessControl, AclFileError, AclSettings, BROKER_ADMIN_CODES, create_initial_users,
};
use minimq_common::clock::Clock;
use minimq_protocol::code::request;
pub(crate) use requests::{delete_account, get_acl_versions, update_account, update_white_list};

use crate::config::BrokerConfig;
use crate::services::Broker;

/// A withdrawn right has to take effect within 2 s.
const RELOAD_INTERVAL: Duration = Duration::from_millis(500);
/// The folder with additional ACL files, next to `aclFile`.
const EXTRA_ACL_FOLDER: &str = "acl";

/// Creates the initial users on disk, and loads the rules. Returns `None` if access control is off.
///
/// # Errors
/// The first error in any file.
pub(crate) fn open(
    config: &BrokerConfig,
    clock: Clock,
) -> Result<Option<Arc<AccessControl>>, AclFileError> {
    let persist = true;
    prepare_initial_users(config, persist)?;
    let users = config.user_settings().map_err(AclFileError::Wrong)?;
    if !config.broker.acl_enable && users.is_none() {
        return Ok(None);
    }
    let control =
        AccessControl::open_kinds(acl_settings(config), config.broker.acl_enable, users, clock)?;
    if control.is_empty() && config.users.authentication_enabled {
        tracing::warn!(
            "access control is on without users, so nobody passes: set initAuthenticationUser"
        );
    } else if control.is_empty() {
        tracing::warn!("access control is on without accounts and white lists: nobody passes");
    }
    Ok(Some(Arc::new(control)))
}

/// Whether [`open`] would succeed. Writes nothing.
///
/// # Errors
/// The first error in any file.
pub(crate) fn check_files(config: &BrokerConfig) -> Result<(), AclFileError> {
    let persist = false;
    prepare_initial_users(config, persist)?;
    let users = config.user_settings().map_err(AclFileError::Wrong)?;
    AccessControl::read_kinds(
        acl_settings(config),
        config.broker.acl_enable,
        users,
        Clock::system(),
    )
    .map(drop)
}

/// Validates the initial users that the configuration asks for, and saves them if `persist` is set. Warns if the broker
/// will ignore any users or policies.
fn prepare_initial_users(config: &BrokerConfig, persist: bool) -> Result<(), AclFileError> {
    let user_config = &config.users;
    let file = config.users_file();
    let configured = user_config
        .configured_users()
        .map_err(AclFileError::Wrong)?;
    let has_users_to_add = user_config.migrates || !configured.is_empty();
    if !user_config.authentication_enabled && (has_users_to_add || file.exists()) {
        tracing::warn!(
            "the users in {} do not count: set authenticationEnabled=true",
            file.display()
        );
    }
    if user_config.authentication_enabled && !user_config.authorization_enabled {
        tracing::warn!(
            "authorizationEnabled=false: policies do not count, and every user may send, consume and administer"
        );
    }
    let rocketmq_users = file.with_file_name("users");
    if rocketmq_users.is_dir() && !file.exists() {
        tracing::warn!(
            "{} holds users of RocketMQ, which are not read: see `mqadmin copyUser` and `copyAcl`",
            rocketmq_users.display()
        );
    }
    // Do not recreate a replicated users file that this broker has lost, because that would bring back the initial
    // passwords.
    if has_users_to_add && !config.has_lost_users() {
        let accounts_to_migrate = user_config.migrates.then(|| acl_settings(config));
        create_initial_users(&file, &configured, accounts_to_migrate.as_ref(), persist)?;
    }
    Ok(())
}

fn acl_settings(config: &BrokerConfig) -> AclSettings {
    let default_file = config.acl_file.clone();
    let filter_server_account = config.filter_server_access_key.clone();
    AclSettings {
        folder: default_file
            .parent()
            .map(|parent| parent.join(EXTRA_ACL_FOLDER)),
        default_file,
        admin_codes: BROKER_ADMIN_CODES.to_vec(),
        grants: filter_server_account
            .map(|account| (request::REGISTER_FILTER_SERVER, account))
            .into_iter()
            .collect(),
    }
}

/// Reloads the ACL files and the users whenever they change, until the broker stops.
pub(crate) async fn watch_access(broker: Arc<Broker>) {
    if let Some(control) = broker.access.clone() {
        control
            .watch(RELOAD_INTERVAL, broker.stopping.clone())
            .await;
    }
}

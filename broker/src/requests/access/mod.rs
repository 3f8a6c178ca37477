//! Sets up the broker's access control: accounts and IP white lists with `aclEnable` (`PlainPermissionManager` of
//! RocketMQ 4.9.8), and users and policies with `authenticationEnabled`. `gate` and `messages` check each request, and
//! `requests` has the admin requests for accounts. The rules themselves are in `minimq_common::acl`.

mod gate;
mod messages;
mod requests;

use std::sync::Arc;
use std::time::Duration;

use minimq_common::acl::internal::create_initial_users;
use minimq_common::acl::{AccessControl, AclFileError, AclSettings, BROKER_ADMIN_CODES};
use minimq_common::clock::Clock;
use minimq_protocol::code::request;

use crate::config::BrokerConfig;
use crate::services::Broker;

pub use gate::allowed_send;
pub(crate) use gate::allowed_send_from;
pub(crate) use gate::{check, not_supported};
pub(crate) use requests::{delete_account, info, update_account, update_white_list};

/// Interval between checks for changed files. A withdrawn right has to take effect within 2 s.
const RELOAD_INTERVAL: Duration = Duration::from_millis(500);
/// Folder for further files, next to the main file.
const FOLDER: &str = "acl";

/// Reads the rules. `None` if access control is off.
///
/// # Errors
/// The first error in any file.
pub(crate) fn open(
    config: &BrokerConfig,
    clock: Clock,
) -> Result<Option<Arc<AccessControl>>, AclFileError> {
    add_users(config, true)?;
    let users = config.user_settings().map_err(AclFileError::Wrong)?;
    if !config.broker.acl_enable && users.is_none() {
        if let Some(warning) = open_access_warning(config) {
            tracing::warn!("{warning}");
        }
        return Ok(None);
    }
    let control =
        AccessControl::open_kinds(settings(config), config.broker.acl_enable, users, clock)?;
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
    add_users(config, false)?;
    let users = config.user_settings().map_err(AclFileError::Wrong)?;
    AccessControl::read_kinds(
        settings(config),
        config.broker.acl_enable,
        users,
        Clock::system(),
    )
    .map(drop)
}

/// Creates the users that the configuration asks for, or only validates them unless `writes`. Warns about users and
/// policies that have no effect.
fn add_users(config: &BrokerConfig, writes: bool) -> Result<(), AclFileError> {
    let keys = &config.users;
    let file = config.users_file();
    let configured = keys.configured_users().map_err(AclFileError::Wrong)?;
    let adds = keys.migrates || !configured.is_empty();
    if !keys.authentication_enabled && (adds || file.exists()) {
        tracing::warn!(
            "the users in {} do not count: set authenticationEnabled=true and authorizationEnabled=true",
            file.display()
        );
    }
    if keys.authentication_enabled && !keys.authorization_enabled {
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
    // If the file of replicated users was lost, do not recreate it with the initial passwords.
    if adds && !config.has_lost_users() {
        let accounts = keys.migrates.then(|| settings(config));
        create_initial_users(&file, &configured, accounts.as_ref(), writes)?;
    }
    Ok(())
}

fn settings(config: &BrokerConfig) -> AclSettings {
    let default_file = config.acl_file.clone();
    let filter_server = config.filter_server_access_key.clone();
    AclSettings {
        folder: default_file.parent().map(|parent| parent.join(FOLDER)),
        default_file,
        admin_codes: BROKER_ADMIN_CODES.to_vec(),
        grants: filter_server
            .map(|account| (request::REGISTER_FILTER_SERVER, account))
            .into_iter()
            .collect(),
    }
}

/// The warning at a start without access control. There is none while only this machine can reach the port.
fn open_access_warning(config: &BrokerConfig) -> Option<&'static str> {
    let is_exposed = config.bind_ip().is_ok_and(|ip| !ip.is_loopback());
    is_exposed.then_some(
        "access control is off (aclEnable=false) and the ports for clients and slaves are open beyond this machine: whoever reaches them may do everything",
    )
}

/// Applies changes of the files until the broker stops.
pub(crate) async fn watch_access(broker: Arc<Broker>) {
    if let Some(control) = broker.access.clone() {
        control
            .watch(RELOAD_INTERVAL, broker.stopping.clone())
            .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_control_is_off_by_default_and_a_port_open_to_others_gives_a_warning() {
        let mut config = BrokerConfig::default();
        assert!(!config.broker.acl_enable);
        config.bind_address = "0.0.0.0".into();
        assert!(open_access_warning(&config).is_some_and(|line| line.contains("aclEnable")));
        for local in ["127.0.0.1", "::1"] {
            config.bind_address = local.into();
            assert_eq!(open_access_warning(&config), None, "{local}");
        }
    }
}

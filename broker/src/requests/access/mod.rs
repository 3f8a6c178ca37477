//! Access control in front of all requests (`PlainPermissionManager` of RocketMQ 4.9.8), if `aclEnable` is set; the
//! rules themselves are in `minimq_common::acl`. And the requests that change them: 50 to 53.

mod requests;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use minimq_common::acl::internal::provide_users;
use minimq_common::acl::{
    AccessControl, AclError, AclFileError, AclSettings, BROKER_ADMIN_CODES, Need, Request,
    is_declared, needs_of,
};
use minimq_common::clock::Clock;
use minimq_protocol::Command;
use minimq_protocol::body::{BatchAckRequest, HeartbeatData};
use minimq_protocol::code::request;
use minimq_protocol::command::{FieldTexts, UsualSend};
use minimq_protocol::header::{SDK_PEER, SdkCaller, sdk_peer};
use minimq_remoting::Connection;

use crate::config::BrokerConfig;
use crate::services::Broker;

pub(crate) use requests::{delete_account, info, update_account, update_white_list};

/// Interval between checks for changed files.
const WATCH: Duration = Duration::from_secs(5);
/// Folder for further files, next to the main file.
const FOLDER: &str = "acl";

/// The requests that a proxy makes for its clients. An SDK's signature does not cover the request, so it counts for no other one.
const FOR_SDKS: [i32; 11] = [
    request::SEND_MESSAGE_V2,
    request::SEND_BATCH_MESSAGE,
    request::END_TRANSACTION,
    request::RECALL_MESSAGE,
    request::POP_MESSAGE,
    request::ACK_MESSAGE,
    request::BATCH_ACK_MESSAGE,
    request::CHANGE_MESSAGE_INVISIBLETIME,
    request::HEART_BEAT,
    request::UNREGISTER_CLIENT,
    request::DESCRIBE_FOR_SDK,
];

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
        if let Some(warning) = warning_without(config) {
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
/// As there.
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

/// Adds the users that the keys ask for, and warns of users and policies that do not count.
fn add_users(config: &BrokerConfig, writes: bool) -> Result<(), AclFileError> {
    let keys = &config.users;
    let file = config.users_file();
    let configured = keys.configured().map_err(AclFileError::Wrong)?;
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
    let of_rocketmq = file.with_file_name("users");
    if of_rocketmq.is_dir() && !file.exists() {
        tracing::warn!(
            "{} holds users of RocketMQ, which are not read: see `mqadmin copyUser` and `copyAcl`",
            of_rocketmq.display()
        );
    }
    if adds {
        let accounts = keys.migrates.then(|| settings(config));
        provide_users(&file, &configured, accounts.as_ref(), writes)?;
    }
    Ok(())
}

fn settings(config: &BrokerConfig) -> AclSettings {
    let default_file = config.acl_file.clone();
    let filter_server = config.filter_server_access_key.clone();
    AclSettings {
        folder: default_file.parent().map(|parent| parent.join(FOLDER)),
        default_file,
        admin_codes: admin_codes(request::ALL),
        grants: filter_server
            .map(|account| (request::REGISTER_FILTER_SERVER, account))
            .into_iter()
            .collect(),
    }
}

/// Of these codes, those that need an admin account: by their declaration, or because they have none.
fn admin_codes(known: &[(i32, &str)]) -> Vec<i32> {
    let codes = known.iter().map(|(code, _)| *code);
    let undeclared = codes.filter(|code| !is_declared(*code) && !is_for_others(*code));
    undeclared
        .chain(BROKER_ADMIN_CODES.iter().copied())
        .collect()
}

/// Known codes that a broker does not serve. Every account gets "not supported" for them, as clients probe for codes.
fn is_for_others(code: i32) -> bool {
    let of_clients = matches!(code, 39 | 40 | 220 | 221 | 326);
    let of_nobody = matches!(code, 13 | 22 | 23 | 27 | 54 | 209..=214);
    let of_filter_servers = matches!(code, 31_011 | 31_012);
    let of_name_servers = matches!(code, 100..=106 | 205 | 206 | 216 | 219 | 224 | 304 | 311..=313)
        || matches!(
            code,
            318 | 319 | 322 | 327 | 1005 | 1006 | 1011 | 31_020 | 31_023
        );
    of_clients || of_nobody || of_filter_servers || of_name_servers
}

/// The warning at a start without access control. There is none while only this machine can reach the port.
fn warning_without(config: &BrokerConfig) -> Option<&'static str> {
    let beyond = config.bind_ip().is_ok_and(|ip| !ip.is_loopback());
    beyond.then_some(
        "access control is off (aclEnable=false) and the ports for clients and slaves are open beyond this machine: whoever reaches them may do everything",
    )
}

/// Applies changes of the files until the broker stops.
pub(crate) async fn watch_access(broker: Arc<Broker>) {
    if let Some(control) = broker.access.clone() {
        control.watch(WATCH, broker.stopping.clone()).await;
    }
}

/// Reads a send of the usual form, if it may be handled. Every other frame goes through `check`, which tells why it is refused.
pub fn allowed_send(control: &AccessControl, peer: IpAddr, frame: &Bytes) -> Option<UsualSend> {
    let mut texts = FieldTexts::default();
    let send = UsualSend::read_with_texts(frame, &mut texts)?;
    let all = send.ext_fields(&texts);
    let fields = || all.iter().copied();
    let field = |name: &str| Some(fields().find(|(known, _)| *known == name)?.1);
    let checked = Request {
        code: send.code,
        fields,
        body: &send.body,
        peer,
    };
    control.check(&checked, needs_of(send.code, field)?).ok()?;
    drop(all);
    Some(send)
}

/// Whether a request may be handled.
///
/// # Errors
/// Why not, in the order of `PlainPermissionManager`.
pub(crate) fn check(
    control: &AccessControl,
    connection: &Connection,
    command: &Command,
) -> Result<(), AclError> {
    let code = command.code;
    let field = |name: &str| command.ext.get(name);
    let sdk = command
        .ext
        .contains(SDK_PEER)
        .then(|| command.header::<SdkCaller<'_>>().unwrap_or_default());
    let (batch, heartbeat);
    let mut needs = match needs_of(code, field) {
        Some(needs) => needs,
        None if code == request::BATCH_ACK_MESSAGE => {
            batch = BatchAckRequest::from_json(&command.body).unwrap_or_default();
            let items = batch.acks.iter();
            items
                .flat_map(|one| [Need::consume_as(&one.group), Need::subscribe(&one.topic)])
                .collect()
        }
        None => {
            // A body that is no heartbeat needs nothing: its handler refuses it.
            heartbeat = HeartbeatData::from_json(&command.body).unwrap_or_default();
            // The producer group of an SDK is its topic, and its members get the messages of open transactions.
            let producers = heartbeat.producer_data_set.iter().filter(|_| sdk.is_some());
            let topics = producers.map(|producer| Need::publish(&producer.group_name));
            needs_of_heartbeat(&heartbeat).chain(topics).collect()
        }
    };
    let passed = match &sdk {
        Some(caller) if !FOR_SDKS.contains(&code) => Err(AclError::WrongSignature(
            caller.access_key.unwrap_or_default().to_owned(),
        )),
        Some(caller) => {
            if code == request::END_TRANSACTION {
                needs.extend(field("producerGroup").map(Need::publish));
            }
            control.check_sdk(caller, needs)
        }
        None => {
            let checked = Request {
                code,
                fields: || command.ext.iter(),
                body: &command.body,
                peer: connection.peer().ip(),
            };
            control.check(&checked, needs)
        }
    };
    passed.map(drop).inspect_err(|error| {
        let peer = sdk_peer(command).unwrap_or(connection.peer());
        tracing::info!(code, %peer, %error, "refused");
    })
}

fn needs_of_heartbeat(heartbeat: &HeartbeatData) -> impl Iterator<Item = Need<'_>> {
    heartbeat.consumer_data_set.iter().flat_map(|consumer| {
        let topics = consumer.subscription_data_set.iter();
        std::iter::once(Need::consume_as(&consumer.group_name))
            .chain(topics.map(|subscription| Need::subscribe(&subscription.topic)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_that_declares_nothing_needs_an_admin() {
        let codes = admin_codes(&[(30, "declared"), (105, "not served"), (32_000, "new")]);
        assert_eq!(codes, [&[32_000], BROKER_ADMIN_CODES].concat());
    }

    #[test]
    fn access_control_is_off_by_default_and_a_port_open_to_others_gives_a_warning() {
        let mut config = BrokerConfig::default();
        assert!(!config.broker.acl_enable);
        config.bind_address = "0.0.0.0".into();
        assert!(warning_without(&config).is_some_and(|line| line.contains("aclEnable")));
        for local in ["127.0.0.1", "::1"] {
            config.bind_address = local.into();
            assert_eq!(warning_without(&config), None, "{local}");
        }
    }
}

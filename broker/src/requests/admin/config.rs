//! Admin requests that read the broker's configuration and change it at run time (`AdminBrokerProcessor` of RocketMQ
//! 4.9.8).
//!
//! Unlike in RocketMQ, only keys that take effect at once may be changed. An unknown key or invalid value is refused
//! with an error that names it. The configuration file keeps its comments and order.

use std::sync::Arc;

use minimq_common::acl::Rights;
use minimq_common::config::{Reading, Section};
use minimq_common::listen::Listens;
use minimq_common::properties_file::{PropertiesFile, append_pair};
use minimq_protocol::Command;
use minimq_protocol::body::DataVersion;
use minimq_protocol::catalog::broker_keys::{CLUSTER_FIELD, ORIGINS_FIELD, UNSET_FIELD};
use minimq_protocol::code::response;
use minimq_protocol::header::GetBrokerConfigResponse;

use super::super::context::{AuthorizedRequest, Handled, PendingResponse, success};
use crate::base::Refusal;
use crate::config::BrokerConfig;
use crate::services::Broker;
use crate::state::Change;

/// Returns the configuration as a properties file. With `ORIGINS_FIELD`, returns the source of each value instead.
pub(crate) fn get(broker: &Arc<Broker>, request: &Command) -> Handled {
    if request.ext.contains(ORIGINS_FIELD) {
        let origins = broker.catalog.keys.origins();
        return Ok(success(request)
            .with_ext(ORIGINS_FIELD, "true")
            .with_body(origins.to_wire()));
    }
    let version = broker.config.version();
    let version = DataVersion {
        counter: version.counter,
        timestamp: version.timestamp_ms,
    };
    let version = String::from_utf8_lossy(&version.to_wire()).into_owned();
    let header = GetBrokerConfigResponse { version: &version };
    let mut settings = broker.config.export();
    for (key, value) in derived_keys(broker) {
        append_pair(&mut settings, key, &value);
    }
    Ok(success(request).with_header(&header).with_body(settings))
}

/// The effective values of keys that the broker derives from other keys or from the machine. RocketMQ lists them too.
fn derived_keys(broker: &Broker) -> Vec<(&'static str, String)> {
    let keys = &broker.config.get().broker;
    let host = |address: &str| {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        host.trim_matches(['[', ']']).to_owned()
    };
    let home = || std::env::var("ROCKETMQ_HOME").unwrap_or_default();
    let mut derived = Vec::new();
    if keys.broker_ip1.is_none() {
        derived.push(("brokerIP1", host(&broker.identity.address)));
    }
    if keys.broker_ip2.is_none() {
        derived.push(("brokerIP2", host(&broker.identity.ha_address)));
    }
    // The exported configuration has a `haListenPort`, but the broker ignores that setting. Append the real port,
    // because the last line with a key overrides the earlier ones.
    let port = broker.identity.ha_address.rsplit(':').next();
    derived.push(("haListenPort", port.unwrap_or_default().to_owned()));
    if keys.rocketmq_home.is_none() {
        derived.push(("rocketmqHome", home()));
    }
    derived
}

/// Changes this broker's own configuration. With `CLUSTER_FIELD`, changes one key for the whole cluster instead.
pub(crate) fn update(
    broker: &Arc<Broker>,
    request: &Command,
    rights: &Rights,
) -> Result<PendingResponse, Refusal> {
    if request.body.is_empty() {
        return Ok(success(request).into());
    }
    let requested = PropertiesFile::parse(&request.body)
        .map_err(|error| Refusal::error(format!("string2Properties error: {error}")))?;
    if let Some(entry) = requested
        .entries()
        .find(|entry| broker.config.get().is_black_listed(entry.key.trim()))
    {
        tracing::warn!(
            key = entry.key,
            "a change of a key in the black list was refused"
        );
        return Err(Refusal::new(
            response::NO_PERMISSION,
            "Can not update config in black list.",
        ));
    }
    match request.ext.contains(CLUSTER_FIELD) {
        true => update_cluster(broker, AuthorizedRequest::new(request, rights), &requested),
        false => update_locally(broker, request, &requested),
    }
}

/// Sets one broker key in the catalog, or removes it if the value is empty.
fn update_cluster(
    broker: &Arc<Broker>,
    sender: AuthorizedRequest,
    requested: &PropertiesFile,
) -> Result<PendingResponse, Refusal> {
    let [entry] = &Vec::from_iter(requested.entries())[..] else {
        return Err(Refusal::error(format!(
            "a request with {CLUSTER_FIELD} must have exactly one key"
        )));
    };
    let (key, value) = (entry.key.to_owned(), entry.value.trim().to_owned());
    let (broker, request) = (broker.clone(), sender.request.clone());
    Ok(PendingResponse::deferred(&request, async move {
        let value = Some(value.as_str()).filter(|value| !value.is_empty());
        let change = broker
            .catalog
            .change_broker_key(&key, value, &sender)
            .await?;
        Ok(PendingResponse::after(change, success(&sender.request)))
    }))
}

fn update_locally(
    broker: &Broker,
    request: &Command,
    requested: &PropertiesFile,
) -> Result<PendingResponse, Refusal> {
    // Unsetting is a change to the hidden values, with the same checks as any other.
    let is_unset = request.ext.contains(UNSET_FIELD);
    let unset_values = is_unset
        .then(|| broker.catalog.keys.unset_values(requested))
        .transpose()?;
    let requested = unset_values.as_ref().unwrap_or(requested);
    check_changes(broker, requested).map_err(Refusal::error)?;
    let retention_reductions = broker.metadata.reductions_by_settings(requested);
    // Name servers learn `brokerPermission` as part of each topic's permission, and reread a master's topics only when
    // their version changes. So setting this key must also raise the topics' version.
    let sets_permission = !broker.config.get().is_slave()
        && requested
            .entries()
            .any(|entry| entry.key.trim() == "brokerPermission");
    if sets_permission {
        // Test that the journal can be written, by writing the current version again. If it cannot, the request fails
        // before anything has changed.
        let mut writer = broker.log.journal.writer()?;
        writer.write([Change::TopicsVersion(broker.topics.version())])?;
    }
    let apply_changes = || broker.catalog.keys.alter_locally(requested);
    let (update, retention_write) = broker
        .metadata
        .update_with_reductions(&retention_reductions, apply_changes)?;
    if is_unset {
        broker.catalog.keys.unset(requested)?;
    }
    if update.changed("listenPort") {
        tracing::warn!(
            "routes name the new listenPort at once, but the broker keeps the port of its start until it is restarted"
        );
    }
    if !is_unset
        && requested
            .entries()
            .any(|entry| entry.key.trim() == "fileReservedTime")
    {
        // The new value also applies to the existing log, in place of the recorded retention periods.
        broker.log.on_retention_set_by_request();
    }
    if [
        "brokerIP1",
        "listenPort",
        "brokerPermission",
        "remotingAccessAddr",
    ]
    .into_iter()
    .any(|key| update.changed(key))
    {
        broker.registration.changed();
    }
    if sets_permission {
        broker.metadata.force_topic_registration().map_err(|refusal| Refusal {
            remark: format!(
                "the settings are changed, but the name servers keep the old brokerPermission until this request is \
                 repeated: {}",
                refusal.remark
            ).into(),
            ..refusal
        })?;
    }
    Ok(PendingResponse::after(retention_write, success(request))
        .and_registered(update.changed("remotingAccessAddr")))
}

/// Refuses changes that conflict with other keys. The update itself validates each value in isolation.
fn check_changes(broker: &Broker, requested: &PropertiesFile) -> Result<(), String> {
    let before = broker.config.to_arc();
    let mut after = BrokerConfig::clone(&before);
    for entry in requested.entries() {
        let _ = after.set(entry.key, entry.value, Reading::RunTime);
    }
    let host = &after.broker.broker_ip1;
    let port = after.server.listen_port;
    if (host, port) != (&before.broker.broker_ip1, before.server.listen_port) {
        if broker.role.uses_elections() || before.is_slave() {
            return Err("the other members of its set know this broker by its address: change brokerIP1 and listenPort \
                        in its file, and restart it".to_owned());
        }
        if port == 0 && before.server.listen_port != 0 {
            return Err("listenPort=0 cannot be set at run time".to_owned());
        }
        let is_host = |host: &String| {
            host.chars()
                .all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
                || host.parse::<std::net::IpAddr>().is_ok()
        };
        if !host.as_ref().is_none_or(is_host) {
            return Err(
                "brokerIP1 is wrong: expected an IP address or a host name, without a port"
                    .to_owned(),
            );
        }
        if !broker.config.is_given("bindAddress") && after.default_bind_ip() != before.bind_address
        {
            return Err(format!(
                "the broker listens on {}, and this brokerIP1 would change that: set it at the start, or start the \
                 broker with bindAddress",
                before.bind_address
            ));
        }
    }
    broker.metadata.check_retention_keys(&after)?;
    after.check_access_address()?;
    after.check_replica_keys()
}

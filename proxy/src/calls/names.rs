//! Validates the topic and group names in calls, and maps them to the names used at brokers. With
//! `grpcEnableNamespaces`, name `A` in namespace `N` becomes `N%A`, as for classic clients. Access control sees the
//! mapped names.

use std::borrow::Cow;

use minimq_protocol::name;

use crate::calls::call::Call;
use crate::wire::Resource;
use crate::wire::resource::requested_name;
use crate::wire::status::{Refusal, Result, code};

type NameValidator = fn(&str) -> std::result::Result<(), String>;

/// Neither choice is a safe default: ignoring namespaces mixes their messages, and applying them strands the messages
/// that were stored without.
const NAMESPACES_UNDECIDED: &str = "this client has a namespace, but the proxy has no grpcEnableNamespaces: set it to true \
    to keep namespaces apart, or to false if they share their topics and groups";

impl Call {
    /// The topic's name at the brokers. System topics are refused.
    pub(crate) fn topic<'r>(&self, resource: &'r Option<Resource>) -> Result<Cow<'r, str>> {
        self.full_name(resource, check_topic)
            .map_err(|reason| Refusal::new(code::ILLEGAL_TOPIC, reason))
    }

    /// The group's name at the brokers. System groups are refused.
    pub(crate) fn group<'r>(&self, resource: &'r Option<Resource>) -> Result<Cow<'r, str>> {
        self.full_name(resource, check_group)
            .map_err(|reason| Refusal::new(code::ILLEGAL_CONSUMER_GROUP, reason))
    }

    /// The name with its namespace, if one applies. It must be valid both with and without the namespace.
    fn full_name<'r>(
        &self,
        resource: &'r Option<Resource>,
        validate: NameValidator,
    ) -> std::result::Result<Cow<'r, str>, String> {
        let bare_name = requested_name(resource);
        validate(bare_name)?;
        // Both sources of the namespace are needed: RocketMQ's Rust SDK sends no gRPC header for it, and the Node.js
        // SDK leaves it out of most resources.
        let namespace = match resource {
            Some(resource) if !resource.namespace.is_empty() => &resource.namespace,
            _ => &self.namespace,
        };
        if namespace.is_empty() {
            return Ok(bare_name.into());
        }
        match self.context.config.grpc.enable_namespaces {
            Some(true) => {}
            Some(false) => return Ok(bare_name.into()),
            None => return Err(NAMESPACES_UNDECIDED.to_owned()),
        }
        // A `%` in a namespace would be ambiguous: name `C` in `A%B` would equal name `B%C` in `A`.
        if namespace.contains(name::NAMESPACE_SEPARATOR) || name::check_group(namespace).is_err() {
            return Err("a namespace has only the characters |a-zA-Z0-9_- \
                        and counts to the length of each name"
                .to_owned());
        }
        let full = name::with_namespace(bare_name, namespace);
        validate(&full)
            .map_err(|reason| format!("with its namespace, the name is {full}: {reason}"))?;
        Ok(full)
    }
}

fn check_topic(topic: &str) -> std::result::Result<(), String> {
    name::validate_topic(topic).map_err(|error| error.to_string())?;
    if name::is_system_topic(topic) {
        return Err(name::system_topic_remark(topic));
    }
    Ok(())
}

fn check_group(group: &str) -> std::result::Result<(), String> {
    if name::check_group(group).is_ok() && !name::is_system_group(group) {
        return Ok(());
    }
    Err(format!(
        "a group has 1 to {} characters of %|a-zA-Z0-9_- and does not begin with {}",
        name::MAX_GROUP_LEN,
        name::SYSTEM_GROUP_PREFIX
    ))
}

//! The names that a client's topics and groups have at brokers. With `grpcEnableNamespaces` they include its namespace, in the form
//! that classic clients use. Access control sees these names too.

use std::borrow::Cow;
use std::sync::atomic::Ordering;

use minimq_protocol::name;

use crate::calls::call::Call;
use crate::wire::Resource;
use crate::wire::resource::own_name;
use crate::wire::status::{Refusal, Result, code};

type Check = fn(&str) -> std::result::Result<(), String>;

impl Call {
    /// The name at brokers of a topic that clients may use.
    pub(crate) fn topic<'r>(&self, resource: &'r Option<Resource>) -> Result<Cow<'r, str>> {
        self.full_name(resource, check_topic)
            .map_err(|why| Refusal::new(code::ILLEGAL_TOPIC, why))
    }

    /// The name at brokers of a group that clients may use.
    pub(crate) fn group<'r>(&self, resource: &'r Option<Resource>) -> Result<Cow<'r, str>> {
        self.full_name(resource, check_group)
            .map_err(|why| Refusal::new(code::ILLEGAL_CONSUMER_GROUP, why))
    }

    fn full_name<'r>(
        &self,
        resource: &'r Option<Resource>,
        check: Check,
    ) -> std::result::Result<Cow<'r, str>, String> {
        let short = own_name(resource);
        check(short)?;
        // The SDK for Rust sends no header, and the one for Node.js leaves the namespace out of most resources.
        let namespace = match resource {
            Some(resource) if !resource.namespace.is_empty() => &resource.namespace,
            _ => &self.namespace,
        };
        if namespace.is_empty() {
            return Ok(short.into());
        }
        if !self.context.config.grpc.enable_namespaces {
            self.report_ignored(namespace);
            return Ok(short.into());
        }
        // With the separator in it, one namespace could be part of another.
        if namespace.contains(name::NAMESPACE_SEPARATOR) || name::check_group(namespace).is_err() {
            return Err("a namespace has only the characters |a-zA-Z0-9_- and counts to the length of each name".to_owned());
        }
        let full = name::with_namespace(short, namespace);
        check(&full).map_err(|why| format!("with its namespace, the name is {full}: {why}"))?;
        Ok(full)
    }

    fn report_ignored(&self, namespace: &str) {
        let member = &self.session.member;
        if !member.has_ignored_namespace.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                client = member.identity.client_id,
                namespace = format!("{namespace:.127}"),
                "a client's namespace is ignored, so it shares topics and groups with all others: set grpcEnableNamespaces=true"
            );
        }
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

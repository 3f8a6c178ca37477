//! KV configuration: 100, 101, 102, 219, and 217, 218 by value (`KVConfigManager` of RocketMQ 4.9.8).

use std::collections::BTreeSet;

use minimq_protocol::code::response;
use minimq_protocol::header::{
    DeleteKVConfigRequest, GetKVConfigRequest, GetKVConfigResponse, GetKVListByNamespaceRequest,
    PutKVConfigRequest,
};
use minimq_protocol::{Command, HeaderError};

use super::{Answered, Refusal, State, done};
use crate::kv_config::ORDER_TOPIC_CONFIG;

/// In RocketMQ 3.x: returns the keys with a value. In 5.x this code means something else.
pub(super) const GET_KV_CONFIG_BY_VALUE: i32 = 217;
/// In RocketMQ 3.x: deletes the keys with a value.
pub(super) const DELETE_KV_CONFIG_BY_VALUE: i32 = 218;

/// Whether a request 217 or 218 has the meaning of 3.x.
pub(super) fn is_by_value(request: &Command) -> bool {
    request.ext.get("namespace").is_some()
}

impl State {
    pub(super) fn put_kv(&self, request: &Command) -> Answered {
        let header: PutKVConfigRequest<'_> = request.header().map_err(|error| match error {
            HeaderError::Missing {
                field: "namespace" | "key",
            } => Refusal::error("namespace or key is null"),
            error => error.into(),
        })?;
        let value = if header.namespace == ORDER_TOPIC_CONFIG {
            check_order(header.value)?;
            &self.without_inactive_sets(header.key, header.value)?
        } else {
            header.value
        };
        self.kv
            .put(header.namespace, header.key, value)
            .map_err(not_stored)?;
        tracing::info!(
            "KV configuration: {} {} set to {}",
            header.namespace,
            header.key,
            value
        );
        Ok(done(request))
    }

    /// The stock `updateTopic -c -o true` names every set of the cluster, in an order of its own.
    fn without_inactive_sets(&self, topic: &str, order: &str) -> Result<String, Refusal> {
        let catalogs = self.catalogs();
        let closed = catalogs.sets_closed_to(topic);
        let (dropped, kept): (Vec<_>, Vec<_>) = order.split_terminator(';').partition(|part| {
            part.split_once(':')
                .is_some_and(|(set, _)| closed.contains(set))
        });
        if dropped.is_empty() {
            return Ok(order.to_owned());
        }
        if kept.is_empty() {
            return Err(Refusal::error(
                "all sets of the order configuration are draining or retired: name an active one",
            ));
        }
        // The same parts in another order would move keys.
        let has_same_parts = |old: &String| {
            BTreeSet::from_iter(old.split_terminator(';')) == kept.iter().copied().collect()
        };
        let old = self.kv.get(ORDER_TOPIC_CONFIG, topic);
        Ok(old.filter(has_same_parts).unwrap_or_else(|| kept.join(";")))
    }

    pub(super) fn get_kv(&self, request: &Command) -> Answered {
        let header: GetKVConfigRequest<'_> = request.header()?;
        let value = self
            .kv
            .get(header.namespace, header.key)
            .ok_or_else(|| no_item(&header))?;
        Ok(with_value(request, &value))
    }

    pub(super) fn delete_kv(&self, request: &Command) -> Answered {
        let header: DeleteKVConfigRequest<'_> = request.header()?;
        self.kv
            .delete(header.namespace, header.key)
            .map_err(not_stored)?;
        tracing::info!(
            "KV configuration: {} {} deleted",
            header.namespace,
            header.key
        );
        Ok(done(request))
    }

    pub(super) fn list_kv(&self, request: &Command) -> Answered {
        let header: GetKVListByNamespaceRequest<'_> = request.header()?;
        let list = self.kv.list(header.namespace).ok_or_else(|| {
            Refusal::With(
                response::QUERY_NOT_FOUND,
                format!("No config item, Namespace: {}", header.namespace),
            )
        })?;
        Ok(done(request).with_body(list.to_wire()))
    }

    /// The header field `key` holds the value.
    pub(super) fn get_kv_by_value(&self, request: &Command) -> Answered {
        let header: GetKVConfigRequest<'_> = request.header()?;
        let keys = self
            .kv
            .keys_with_value(header.namespace, header.key)
            .ok_or_else(|| no_item(&header))?;
        Ok(with_value(request, &keys))
    }

    /// The header field `key` holds the value.
    pub(super) fn delete_kv_by_value(&self, request: &Command) -> Answered {
        let header: DeleteKVConfigRequest<'_> = request.header()?;
        self.kv
            .delete_value(header.namespace, header.key)
            .map_err(not_stored)?;
        tracing::info!(
            "KV configuration: keys with value {} in {} deleted",
            header.key,
            header.namespace
        );
        Ok(done(request))
    }
}

/// Producers get this value in the route of the topic, and cannot send if they cannot parse it.
fn check_order(value: &str) -> Result<(), Refusal> {
    let is_valid = |item: &str| {
        item.split_once(':').is_some_and(|(broker, queues)| {
            !broker.is_empty() && broker == broker.trim() && queues.parse::<u16>().is_ok()
        })
    };
    match value.split_terminator(';').find(|item| !is_valid(item)) {
        Some(item) => Err(Refusal::error(format!(
            "the order configuration has \"{item:.64}\": expected BROKER:QUEUES, as in broker-a:4;broker-b:4"
        ))),
        None => Ok(()),
    }
}

fn with_value(request: &Command, value: &str) -> Command {
    done(request).with_header(&GetKVConfigResponse { value: Some(value) })
}

fn no_item(header: &GetKVConfigRequest<'_>) -> Refusal {
    let (namespace, key) = (header.namespace, header.key);
    let remark = format!("No config item, Namespace: {namespace} Key: {key}");
    Refusal::With(response::QUERY_NOT_FOUND, remark)
}

fn not_stored(error: crate::kv_config::KvError) -> Refusal {
    tracing::error!("the KV configuration was not changed: {error}");
    Refusal::error(error)
}

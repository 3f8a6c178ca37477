//! Handles the requests about the KV configuration (`KVConfigManager` of RocketMQ 4.9.8).
//!
//! Requests for the namespace `ORDER_TOPIC_CONFIG` are passed to `order.rs`, because order configurations may be stored
//! in a catalog.

use minimq_common::acl::Rights;
use minimq_protocol::code::response;
use minimq_protocol::header::{
    DeleteKVConfigRequest, GetKVConfigRequest, GetKVConfigResponse, GetKVListByNamespaceRequest,
    PutKVConfigRequest,
};
use minimq_protocol::{Command, HeaderError};

use super::access::is_listed_for;
use super::{HandlerResult, Refusal, State, success};
use crate::kv_config::ORDER_TOPIC_CONFIG;

/// In RocketMQ 3.x, this request code returns the keys that have a given value. RocketMQ 5.x reuses it for another
/// request.
pub(super) const GET_KV_CONFIG_BY_VALUE: i32 = 217;
/// In RocketMQ 3.x, this request code deletes the keys that have a given value.
pub(super) const DELETE_KV_CONFIG_BY_VALUE: i32 = 218;

/// Whether a request with code 217 or 218 is a 3.x request. The 5.x requests with these codes have no `namespace`
/// field.
pub(super) fn is_by_value(request: &Command) -> bool {
    request.ext.get("namespace").is_some()
}

impl State {
    pub(super) fn put_kv(&self, request: &Command) -> HandlerResult {
        let header: PutKVConfigRequest<'_> = request.header().map_err(|error| match error {
            HeaderError::Missing {
                field: "namespace" | "key",
            } => Refusal::error("namespace or key is null"),
            error => error.into(),
        })?;
        let value = header.value;
        match header.namespace {
            ORDER_TOPIC_CONFIG => self.validate_and_store_order(header.key, value)?,
            namespace => self
                .kv
                .put(namespace, header.key, value)
                .map_err(log_and_refuse)?,
        }
        tracing::info!(
            "KV configuration: {} {} set to {}",
            header.namespace,
            header.key,
            value
        );
        Ok(success(request))
    }

    pub(super) fn get_kv(&self, request: &Command) -> HandlerResult {
        let header: GetKVConfigRequest<'_> = request.header()?;
        let value = match header.namespace {
            ORDER_TOPIC_CONFIG => self.order_of(header.key),
            namespace => self.kv.get(namespace, header.key),
        };
        let value = value.ok_or_else(|| not_found(&header))?;
        Ok(value_answer(request, &value))
    }

    pub(super) fn delete_kv(&self, request: &Command) -> HandlerResult {
        let header: DeleteKVConfigRequest<'_> = request.header()?;
        match header.namespace {
            ORDER_TOPIC_CONFIG => self.store_order(header.key, None)?,
            namespace => self
                .kv
                .delete(namespace, header.key)
                .map_err(log_and_refuse)?,
        }
        tracing::info!(
            "KV configuration: {} {} deleted",
            header.namespace,
            header.key
        );
        Ok(success(request))
    }

    pub(super) fn list_kv(&self, request: &Command, rights: &Rights) -> HandlerResult {
        let header: GetKVListByNamespaceRequest<'_> = request.header()?;
        let list = match header.namespace {
            ORDER_TOPIC_CONFIG => self.orders().map(|mut orders| {
                orders.table.retain(|topic, _| is_listed_for(rights, topic));
                orders
            }),
            namespace => self.kv.list(namespace),
        };
        let list = list.ok_or_else(|| {
            Refusal::With(
                response::QUERY_NOT_FOUND,
                format!("No config item, Namespace: {}", header.namespace),
            )
        })?;
        Ok(success(request).with_body(list.to_wire()))
    }

    /// Despite its name, the header field `key` holds the value to search for.
    pub(super) fn get_kv_by_value(&self, request: &Command) -> HandlerResult {
        let header: GetKVConfigRequest<'_> = request.header()?;
        let keys = self
            .kv
            .keys_with_value(header.namespace, header.key)
            .ok_or_else(|| not_found(&header))?;
        Ok(value_answer(request, &keys))
    }

    /// Despite its name, the header field `key` holds the value whose keys are deleted.
    pub(super) fn delete_kv_by_value(&self, request: &Command) -> HandlerResult {
        let header: DeleteKVConfigRequest<'_> = request.header()?;
        self.kv
            .delete_value(header.namespace, header.key)
            .map_err(log_and_refuse)?;
        tracing::info!(
            "KV configuration: keys with value {} in {} deleted",
            header.key,
            header.namespace
        );
        Ok(success(request))
    }
}

fn value_answer(request: &Command, value: &str) -> Command {
    success(request).with_header(&GetKVConfigResponse { value: Some(value) })
}

fn not_found(header: &GetKVConfigRequest<'_>) -> Refusal {
    let (namespace, key) = (header.namespace, header.key);
    let remark = format!("No config item, Namespace: {namespace} Key: {key}");
    Refusal::With(response::QUERY_NOT_FOUND, remark)
}

pub(super) fn log_and_refuse(error: crate::kv_config::KvError) -> Refusal {
    tracing::error!("the KV configuration was not changed: {error}");
    Refusal::error(error)
}

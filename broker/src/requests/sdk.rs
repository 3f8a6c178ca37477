//! Handles `DESCRIBE_FOR_SDK`, with which the gRPC proxy fetches the settings of a topic or a consumer group for its
//! client. Creates the topic and the group on first use. Brokers use the same request to copy a group's settings from
//! each other.

use std::sync::Arc;

use minimq_protocol::header::{
    DescribeForSdkRequest, DescribeForSdkResponse, GROUP_SETTINGS, LARGE_BATCH_FIELD, LARGEST_BODY,
    SdkCaller,
};
use minimq_protocol::message::dedup::WINDOW_FIELD;
use minimq_protocol::settings::attributes::DEDUP_WINDOW;
use minimq_protocol::{Command, name};
use tokio::runtime::Handle;

use super::context::{Handled, PendingResponse, RequestContext, account_of, success};
use super::outgoing::copy_missing_group;
use crate::base::Refusal;
use crate::clients::compile_request_filter;
use crate::consume::receive::retry_backoff_ms;
use crate::metadata::Wanted;
use crate::services::Broker;

/// The queue count of an auto-created topic: the default of RocketMQ's producers.
pub(super) const DEFAULT_QUEUES: i32 = 4;
/// Maximum number of retry backoffs in the answer, one for each attempt.
const MAX_BACKOFFS: i32 = 64;

pub(crate) fn serve(cx: &mut RequestContext<'_, '_>, request: Command) -> Result<(), Refusal> {
    if request.ext.contains(GROUP_SETTINGS) {
        cx.run_inline(&request, group_settings)
    } else {
        cx.run_blocking(request, describe)
    }
}

/// Returns a group's full settings to another broker, which lacks the group.
fn group_settings(cx: &RequestContext<'_, '_>, request: &Command) -> Handled {
    let group = request.ext.get("consumerGroup").unwrap_or_default();
    match cx.broker.groups.get(group) {
        Some(settings) => Ok(success(request).with_body(settings.to_wire())),
        None => Err(cx.broker.metadata.group_missing(group)),
    }
}

fn describe(broker: &Arc<Broker>, request: &Command) -> Result<PendingResponse, Refusal> {
    let header: DescribeForSdkRequest<'_> = request.header()?;
    if let Some(expression) = header.exp {
        // Compile the client's filter only to validate it.
        let is_class_filter = false;
        compile_request_filter(
            expression,
            header.exp_type,
            is_class_filter,
            &broker.config.get(),
        )?;
    }
    // If a topic is created below, the answer waits until it is fsynced.
    let durability = broker
        .log
        .capture_durability()
        .with_forced_fsync()
        .allow_without_slave();
    let new_topic = header
        .topic
        .filter(|topic| header.creates && !broker.topics.contains(topic));
    if let Some(topic) = new_topic {
        name::check_topic(topic).map_err(|error| Refusal::error(error.to_string()))?;
        broker.metadata.topic_for_send(Wanted {
            topic,
            default_topic: name::AUTO_CREATE_TOPIC,
            queues: header.new_topic_queues.unwrap_or(DEFAULT_QUEUES),
            unit_mode: false,
        })?;
    }
    let topic = header
        .topic
        .and_then(|topic| broker.topics.get(topic))
        .unwrap_or_default();
    let mut answer = DescribeForSdkResponse {
        message_type: topic.message_type(),
        ..Default::default()
    };
    let backoffs;
    if let Some(group) = header.consumer_group {
        // Without a catalog, an operator may have created the group only on other brokers. Copy its settings from
        // there, rather than create it with the defaults.
        if !broker.groups.contains(group)
            && !broker.catalog.is_enabled()
            && let Ok(caller) = request.header::<SdkCaller<'_>>()
        {
            let copy = copy_missing_group(&broker.metadata, &broker.client, group, &caller);
            Handle::current().block_on(copy)?;
        }
        let settings = broker.metadata.group_or_create(group).ok_or_else(|| {
            let missing = format!(
                "group {group} does not exist: create it with `mqadmin group create {group}`"
            );
            broker.metadata.missing_group_refusal(group, missing)
        })?;
        // An SDK that is told to keep order retries by itself, and makes the dead letter after `attempts`. Any other
        // leaves both to the broker, which also keeps the order of a FIFO topic.
        answer.in_order = settings.consume_message_orderly == Some(true);
        answer.attempts = settings
            .retry_limit(answer.in_order)
            .max(0)
            .saturating_add(1);
        let backoff =
            |attempt| retry_backoff_ms(&settings, &broker.delay_levels, attempt as u32).to_string();
        backoffs = (1..=answer.attempts.min(MAX_BACKOFFS))
            .map(backoff)
            .collect::<Vec<_>>()
            .join(",");
        answer.pauses = Some(&backoffs);
    }
    let max_body_size = broker.config.get().store.max_message_size.to_string();
    let mut answer = success(request)
        .with_header(&answer)
        .with_ext(LARGEST_BODY, &max_body_size);
    if let Some(seconds) = DEDUP_WINDOW.number_in(&topic.attributes) {
        answer.ext.push(WINDOW_FIELD, &seconds.to_string());
    }
    if let Some(topic) = header.topic
        && let Some(bytes) = large_batch_bytes(broker, request, topic)
    {
        answer.ext.push(LARGE_BATCH_FIELD, &bytes.to_string());
    }
    let answer = match new_topic {
        Some(_) => {
            PendingResponse::after(durability.for_change_ending_at(broker.log.end()), answer)
        }
        None => answer.into(),
    };
    // The caller fetches the route next. So it also waits if another request has just created the topic.
    Ok(answer.and_registered(header.creates))
}

/// `None` under a quota of rate: a batch of any size passes it, and all later sends then wait until it is paid for.
fn large_batch_bytes(broker: &Broker, request: &Command, topic: &str) -> Option<i64> {
    let access = broker.access.as_ref();
    let account = access.and_then(|control| account_of(control, request));
    let quotas = broker.quotas.of_sends(topic, account);
    if quotas.is_some_and(|quotas| quotas.limits_rate()) {
        return None;
    }
    let max_message_size = broker.config.get().store.max_message_size;
    // Records take more bytes in the log than in a batch.
    Some(max_message_size.min(broker.store.log().file_size()) / 4)
}

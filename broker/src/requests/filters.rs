//! Admin requests for deployed filters.

use std::collections::HashSet;
use std::sync::Arc;

use minimq_common::acl::{AccessLevel, Rights};
use minimq_protocol::body::{DeployedFilters, FilterAttachment};
use minimq_protocol::code::request;
use minimq_protocol::filter::verdicts::{DRY_RUN, FAILURE, KEPT};
use minimq_protocol::header::{DetachFilterRequest, FilterVersionRequest};
use minimq_protocol::{Command, MessageView};

use super::context::{Handled, RequestContext, success};
use super::outgoing::{HIDDEN_ATTACHMENTS, compiling_modules};
use super::settings::SettingChange;
use crate::base::{Peer, Refusal};
use crate::consume::filters::Filters;
use crate::services::Broker;

pub(super) fn parse_change(_: &Broker, request: &Command) -> Result<SettingChange, Refusal> {
    Ok(match request.code {
        request::DEPLOY_FILTER | request::DELETE_FILTER => {
            let FilterVersionRequest { name, version } = request.header()?;
            let name = name.to_owned();
            match request.code {
                request::DEPLOY_FILTER => SettingChange::DeployFilter { name, version },
                _ => SettingChange::DeleteFilter { name, version },
            }
        }
        request::DETACH_FILTER => {
            let header: DetachFilterRequest<'_> = request.header()?;
            SettingChange::DetachFilter {
                group: header.group.to_owned(),
                topic: header.topic.to_owned(),
            }
        }
        _ => SettingChange::AttachFilter(
            FilterAttachment::from_json(&request.body)
                .map_err(|error| Refusal::error(error.to_string()))?,
        ),
    })
}

/// Keeps only the attachments that the caller may see. Unless the caller may inspect the cluster, also removes the
/// versions of filters that no visible attachment uses.
fn retain_visible(mut body: DeployedFilters, rights: &Rights) -> DeployedFilters {
    body.attached.retain(|entry| {
        rights.sees_group_in_topic(&entry.attachment.group, &entry.attachment.topic)
    });
    if !rights.allows([AccessLevel::Inspect.on_cluster()]) {
        let used: HashSet<_> = body
            .attached
            .iter()
            .map(|entry| &entry.attachment.name)
            .collect();
        body.versions.retain(|entry| used.contains(&entry.name));
    }
    body
}

/// Lists filters and attachments. With `DRY_RUN`, runs an attached filter on the message in the body instead.
pub(super) fn query(cx: &mut RequestContext<'_, '_>, command: Command) -> Result<(), Refusal> {
    if command.ext.contains(DRY_RUN) {
        cx.run_awaiting_peer(Peer::FilterServers, command, |broker, request| {
            Box::pin(dry_run_filter(&broker.filters, request))
        })
    } else {
        cx.run_blocking_with_rights(command, list)
    }
}

/// The group and the topic of a query. Access control has checked that the caller may read their messages.
fn requested_group_and_topic(request: &Command) -> Option<(&str, &str)> {
    request
        .ext
        .get("consumerGroup")
        .zip(request.ext.get("topic"))
}

async fn dry_run_filter(filters: &Filters, request: &Command) -> Handled {
    let (group, topic) = requested_group_and_topic(request)
        .ok_or_else(|| Refusal::error("a trial needs consumerGroup and topic"))?;
    let message = MessageView::parse(request.body.clone())
        .map_err(|error| Refusal::error(format!("a trial needs a record as its body: {error}")))?;
    let evaluation = filters.dry_run(group, topic, message).await?;
    Ok(match evaluation.verdicts.first() {
        Some(is_kept) => success(request).with_ext(KEPT, &is_kept.to_string()),
        None => success(request).with_ext(FAILURE, &evaluation.failure.unwrap_or_default()),
    })
}

fn list(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let mut all = broker.deployed.to_body();
    // Include versions that the cluster has but this broker lacks, because tools derive the next version number from
    // this list.
    all.versions.extend(broker.catalog.missing_modules());
    let compiling = compiling_modules(&broker.filter_servers, &broker.deployed);
    for attached in &mut all.attached {
        attached.compiling = compiling.contains(&attached.attachment.hash);
    }
    let total = all.attached.len();
    let mut body = retain_visible(all, rights);
    let mut answer = success(request);
    let hidden = total - body.attached.len();
    if hidden > 0 {
        answer.ext.push(HIDDEN_ATTACHMENTS, &hidden.to_string());
    }
    // A filter's failures and log lines may quote messages, so return them only for the requested attachment, whose
    // messages the caller may read. Returning them for all attachments would also exceed the frame size.
    let requested = requested_group_and_topic(request);
    for entry in &mut body.attached {
        if requested != Some((&entry.attachment.group, &entry.attachment.topic)) {
            entry.failures = Vec::new();
            entry.log = Vec::new();
        }
    }
    Ok(answer.with_body(body.to_wire()))
}

pub(crate) fn download_module(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let FilterVersionRequest { name, version } = request.header()?;
    let inspect = [AccessLevel::Inspect.on_cluster()];
    let is_visible = || {
        retain_visible(broker.deployed.to_body(), rights)
            .versions
            .iter()
            .any(|entry| entry.name == name)
    };
    if !rights.allows(inspect) && !is_visible() {
        // This always fails, and so returns the standard access error.
        rights.require(inspect)?;
    }
    let (_, module) = broker.filters.find_version(name, version)?;
    Ok(success(request).with_body(module))
}

//! The common write path for changes of topics, groups, quotas and filters. Handlers only parse their request into a
//! `SettingChange`. The change goes to the catalog if the cluster has one, and otherwise directly to the journal.

use std::sync::Arc;

use minimq_common::acl::Rights;
use minimq_protocol::Command;
use minimq_protocol::body::{Attributes, FilterAttachment, SubscriptionGroupConfig, TopicConfig};
use minimq_protocol::catalog::entries::ConsumeMode;
use minimq_protocol::code::request;
use minimq_protocol::refusal::RefusalKind;

use super::context::{
    AuthorizedRequest, PendingResponse, Removal, RequestContext, success, success_default_remark,
};
use crate::base::{Peer, Refusal, may_block};
use crate::log::PendingChange;
use crate::services::Broker;
use crate::state::Change;

/// A requested change. Its attributes are edits: `+key` sets an attribute, and `-key` removes it.
pub(super) enum SettingChange {
    Topics {
        topics: Vec<TopicConfig>,
        /// The broker sets that are to host the topics. `None` means this set.
        sets: Option<Vec<String>>,
    },
    DeleteTopic {
        topic: String,
        at_all_sets: bool,
    },
    Groups(Vec<SubscriptionGroupConfig>),
    DeleteGroup {
        group: String,
        removes_offsets: bool,
    },
    Mode {
        group: String,
        topic: String,
        mode: ConsumeMode,
    },
    Quotas {
        account: String,
        changes: Attributes,
    },
    /// The module is the body of the request.
    DeployFilter {
        name: String,
        version: i32,
    },
    DeleteFilter {
        name: String,
        version: i32,
    },
    AttachFilter(FilterAttachment),
    DetachFilter {
        group: String,
        topic: String,
    },
}

type ParseChange = fn(&Broker, &Command) -> Result<SettingChange, Refusal>;

pub(super) fn serve(
    cx: &mut RequestContext<'_, '_>,
    command: Command,
    parse: ParseChange,
) -> Result<(), Refusal> {
    cx.run_blocking_with_rights(command, move |broker, request, rights| {
        parse(broker, request)?.write(broker, request, rights)
    })
}

impl SettingChange {
    /// Makes the change, and answers when it is durable.
    pub(super) fn write(
        self,
        broker: &Arc<Broker>,
        request: &Command,
        rights: &Rights,
    ) -> Result<PendingResponse, Refusal> {
        let answer = match request.code {
            request::UPDATE_AND_CREATE_TOPIC => success_default_remark(request),
            _ => success(request),
        };
        let sender = AuthorizedRequest::new(request, rights);
        // Only the catalog can change other sets. Without one, `write_to_catalog` refuses a request that names them.
        let names_other_sets = matches!(
            self,
            Self::Topics { sets: Some(_), .. }
                | Self::DeleteTopic {
                    at_all_sets: true,
                    ..
                }
        );
        if !broker.catalog.is_enabled() && !names_other_sets {
            return self.write_to_journal(broker, &sender, answer);
        }
        let broker = broker.clone();
        Ok(PendingResponse::deferred(request, async move {
            self.write_to_catalog(&broker, &sender, answer).await
        }))
    }

    fn write_to_journal(
        self,
        broker: &Broker,
        sender: &AuthorizedRequest,
        answer: Command,
    ) -> Result<PendingResponse, Refusal> {
        let answer_after = |change| PendingResponse::after(change, answer);
        Ok(match self {
            Self::Topics { topics, .. } => {
                broker.metadata.check_topics(&topics)?;
                broker.catalog.check_placements(&topics)?;
                answer_after(broker.metadata.set_topics(topics, &sender.rights)?)
                    .and_groups_discovered()
            }
            Self::DeleteTopic { topic, .. } => {
                answer_after(broker.catalog.delete_local_topic(&topic)?)
                    .and_recorded_in_archive(Removal::Deletion { topic })
            }
            Self::Groups(groups) => {
                let (change, changes_retry_topic) = broker.metadata.set_groups(groups)?;
                answer_after(change).and_registered(changes_retry_topic)
            }
            Self::DeleteGroup {
                group,
                removes_offsets,
            } => answer_after(broker.metadata.delete_group(&group, removes_offsets)?),
            Self::Mode { group, topic, mode } => {
                answer_after(write_consume_mode(broker, &group, &topic, mode)?)
            }
            Self::Quotas { account, changes } => {
                check_account(broker, &account, &changes)?;
                answer_after(broker.quotas.change_account(&account, &changes)?)
            }
            Self::DeployFilter { name, version } => {
                let module = &sender.request.body;
                let version = broker.filters.new_version(name, version, module);
                answer_after(broker.filters.deploy(version, module)?)
            }
            Self::DeleteFilter { name, version } => {
                answer_after(broker.filters.delete(&name, version)?)
            }
            Self::AttachFilter(attachment) => answer_after(broker.filters.attach(attachment)?),
            Self::DetachFilter { group, topic } => {
                answer_after(broker.filters.detach(&group, &topic)?)
            }
        })
    }

    async fn write_to_catalog(
        self,
        broker: &Broker,
        sender: &AuthorizedRequest,
        answer: Command,
    ) -> Result<PendingResponse, Refusal> {
        let catalog = &broker.catalog;
        let answer_after = |change| PendingResponse::after(change, answer.clone());
        // Deploying or attaching a filter blocks a thread until a filter server answers. These permits limit the number
        // of such threads.
        let permits = broker.peer_permits.semaphore(Peer::FilterServers);
        let awaits_registration = true;
        Ok(match self {
            Self::Topics { topics, sets } => {
                let (remark, change) = catalog.set_topics(topics, sets, sender).await?;
                let answer = match remark {
                    Some(remark) => answer.with_remark(remark),
                    None => answer,
                };
                PendingResponse::after(change, answer).and_groups_discovered()
            }
            Self::DeleteTopic { topic, at_all_sets } => {
                let change = match at_all_sets {
                    true => catalog.delete_everywhere(&topic, sender).await?,
                    false => catalog.delete_placement(&topic, sender).await?,
                };
                answer_after(change)
                    .and_registered(awaits_registration)
                    .and_recorded_in_archive(Removal::Deletion { topic })
            }
            Self::Groups(groups) => answer_after(catalog.set_groups(groups, sender).await?)
                .and_registered(awaits_registration),
            Self::DeleteGroup {
                group,
                removes_offsets,
            } => answer_after(
                catalog
                    .delete_group(&group, removes_offsets, sender)
                    .await?,
            ),
            Self::Mode { group, topic, mode } => {
                answer_after(catalog.set_mode(&group, &topic, mode, sender).await?)
            }
            Self::Quotas { account, changes } => {
                let check = || check_account(broker, &account, &changes);
                answer_after(
                    catalog
                        .change_quota(&account, &changes, sender, check)
                        .await?,
                )
            }
            Self::DeployFilter { name, version } => {
                let _permit = permits.acquire().await;
                let module = &sender.request.body;
                let version = may_block(|| broker.filters.new_version(name, version, module));
                answer_after(catalog.deploy_filter(&version, module, sender).await?)
            }
            Self::DeleteFilter { name, version } => {
                answer_after(catalog.delete_filter(&name, version, sender).await?)
            }
            Self::AttachFilter(attachment) => {
                let _permit = permits.acquire().await;
                answer_after(catalog.attach_filter(attachment, sender).await?)
            }
            Self::DetachFilter { group, topic } => {
                answer_after(catalog.detach_filter(&group, &topic, sender).await?)
            }
        })
    }
}

/// `share` is `None` in pull mode. In POP mode, `Some(n)` makes each consumer share queues with `n` others.
fn write_consume_mode(
    broker: &Broker,
    group: &str,
    topic: &str,
    ConsumeMode { share }: ConsumeMode,
) -> Result<PendingChange, Refusal> {
    let durability = broker.log.capture_durability().with_forced_fsync();
    broker.catalog.prepare_mode(group, topic)?;
    let mut writer = broker.log.writer()?;
    writer.write([Change::Mode {
        group: group.into(),
        topic: topic.into(),
        share,
    }])?;
    let mode = if share.is_some() { "POP" } else { "PULL" };
    tracing::info!(group, topic, mode, "consume mode set");
    Ok(durability.for_change_ending_at(writer.end()))
}

fn check_account(broker: &Broker, account: &str, changes: &Attributes) -> Result<(), Refusal> {
    // If the request only removes quotas, the account need not exist any more.
    if !changes.keys().any(|key| key.starts_with('+')) {
        return Ok(());
    }
    let Some(control) = &broker.access else {
        return Err(Refusal::error(
            "access control is off, so no request has an account to which a quota could apply",
        )
        .with_kind(RefusalKind::AccessControlOff));
    };
    if control.has_account(account) {
        return Ok(());
    }
    Err(Refusal::error(format!(
        "there is no account {account:.300}: create it first, with `mqadmin user create` or `updateAclConfig`"
    )))
}

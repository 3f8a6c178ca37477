//! Deploys, deletes, attaches and detaches filters. These changes wait for an fsync even with `ASYNC_FLUSH`.

use std::collections::BTreeSet;

use bytes::Bytes;
use minimq_protocol::body::{FilterAttachment, FilterVersion};
use minimq_protocol::code::response;
use minimq_protocol::name;
use minimq_protocol::refusal::RefusalKind;
use minimq_sql::WhereExpression;
use sha2::{Digest, Sha256};

use super::{Filters, NO_SERVER, capacity};
use crate::base::Refusal;
use crate::log::PendingChange;
use crate::state::{Change, module_changes};

const MIB: i64 = 1 << 20;
/// Maximum size of a module as uploaded. With its request header it must fit into a frame.
const MAX_MODULE_BYTES: i64 = 8 * MIB;
const MAX_ATTACHMENTS: usize = 1_000;
/// Maximum total size of the names and values of an attachment's parameters.
const MAX_PARAMETER_BYTES: usize = 4 << 10;

pub(crate) enum DeploymentPlan {
    /// The version is stored already, or has been deleted from the catalog meanwhile.
    NotNeeded,
    New {
        evicted: Vec<FilterVersion>,
    },
}

fn refuse_if(is_wrong: bool, why: impl FnOnce() -> String) -> Result<(), Refusal> {
    if is_wrong {
        Err(Refusal::error(why()))
    } else {
        Ok(())
    }
}

fn module_conflict_message(name: &str, version: i32) -> String {
    format!(
        "{name}@{version} is another module at this broker: deploy the right one again, as a new version"
    )
}

fn check_expression(attachment: &FilterAttachment, expression: &str) -> Result<(), Refusal> {
    WhereExpression::parse(expression)
        .map_err(|error| Refusal::error(format!("the expression is invalid: {error}")))?;
    // The expression itself is stored as the attachment's only parameter.
    refuse_if(
        attachment.version != 0 || !attachment.hash.is_empty() || attachment.parameters.len() > 1,
        || "an expression has no version, hash or parameters: leave them out".to_owned(),
    )
}

impl Filters {
    pub(crate) fn find_version(
        &self,
        name: &str,
        version: i32,
    ) -> Result<(FilterVersion, Bytes), Refusal> {
        let missing = || {
            Refusal::new(
                response::QUERY_NOT_FOUND,
                format!("no filter {name}@{version} is deployed"),
            )
        };
        self.deployed.version(name, version).ok_or_else(missing)
    }

    /// Plans how to store `new`. Refuses it if it is invalid, conflicts with the stored versions (`all`), or exceeds
    /// the limits.
    pub(crate) fn plan_deployment(
        &self,
        new: &FilterVersion,
        all: &[FilterVersion],
    ) -> Result<DeploymentPlan, Refusal> {
        let FilterVersion {
            name,
            version,
            size,
            ..
        } = new;
        let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter);
        refuse_if(
            !(1..=64).contains(&name.len()) || !name.chars().all(is_allowed) || *version < 1,
            || {
                "a filter's name has 1 to 64 letters, digits, - and _, and its versions begin at 1"
                    .to_owned()
            },
        )?;
        refuse_if(!(1..=MAX_MODULE_BYTES).contains(size), || {
            format!("a module has 1 to {MAX_MODULE_BYTES} bytes, not {size}")
        })?;
        if let Some(existing) = all
            .iter()
            .find(|existing| existing.name == *name && existing.version == *version)
        {
            refuse_if(existing.hash != new.hash, || {
                module_conflict_message(name, *version)
            })?;
            return Ok(DeploymentPlan::NotNeeded);
        }
        let attached = self.deployed.all_attached();
        let attachments = attached.iter().map(|attached| &attached.attachment);
        let used = BTreeSet::from_iter(attachments.map(|used| (&used.name, used.version)));
        let evicted =
            capacity::versions_to_evict(new, all, |old| !used.contains(&(&old.name, old.version)))?;
        Ok(DeploymentPlan::New { evicted })
    }

    pub(crate) fn new_version(&self, name: String, number: i32, module: &[u8]) -> FilterVersion {
        let mut version = FilterVersion::default();
        version.name = name;
        version.version = number;
        version.hash = format!("{:x}", Sha256::digest(module));
        version.size = module.len() as i64;
        version.deployed_timestamp = self.clock.now_ms();
        version
    }

    /// Loads a module on the filter servers, and stores it. Idempotent.
    pub(crate) fn deploy(
        &self,
        version: FilterVersion,
        module: &Bytes,
    ) -> Result<PendingChange, Refusal> {
        // Fail early if this broker cannot write to the journal.
        drop(self.log.writer()?);
        let plan =
            |version: &FilterVersion| self.plan_deployment(version, &self.deployed.versions());
        if let DeploymentPlan::New { .. } = plan(&version)? {
            self.runner.load_everywhere(None, module)?;
        }
        self.store_module(version, module, plan)
    }

    /// Refuses if the disk has reached its usage limit. The journal may still write then, but a large module must not
    /// use up the space that is left for offset commits.
    pub(crate) fn check_disk(&self) -> Result<(), Refusal> {
        match self.store.log_store().gate().shut() {
            Some((minimq_store::Shut::DiskFull, why)) => {
                Err(Refusal::unavailable(RefusalKind::DiskFull, why))
            }
            _ => Ok(()),
        }
    }

    /// Stores a module. `plan` is called under the journal's write lock, so the tables cannot change meanwhile.
    pub(crate) fn store_module(
        &self,
        version: FilterVersion,
        module: &Bytes,
        plan: impl FnOnce(&FilterVersion) -> Result<DeploymentPlan, Refusal>,
    ) -> Result<PendingChange, Refusal> {
        let durability = self.log.capture_durability().with_forced_fsync();
        let mut writer = self.log.writer()?;
        if let DeploymentPlan::New { evicted } = plan(&version)? {
            self.check_disk()?;
            for FilterVersion { name, version, .. } in evicted {
                writer.write([Change::FilterDeleted(name.clone(), version)])?;
                tracing::info!(name, version, "old filter deleted to make room");
            }
            writer.write(module_changes(
                version.clone(),
                module.clone(),
                writer.max_module_part_len(),
            ))?;
            tracing::info!(
                name = version.name,
                version = version.version,
                "filter deployed"
            );
        }
        Ok(durability.for_change_ending_at(writer.end()))
    }

    pub(crate) fn check_unused(&self, name: &str, version: i32) -> Result<(), Refusal> {
        for attached in self.deployed.all_attached() {
            let FilterAttachment { group, topic, .. } = &attached.attachment;
            refuse_if(
                attached.attachment.name == name && attached.attachment.version == version,
                || {
                    format!(
                        "{name}@{version} is in use by group {group} for topic {topic}: detach it, or attach another \
                         version"
                    )
                },
            )?;
        }
        Ok(())
    }

    pub(crate) fn delete(&self, name: &str, version: i32) -> Result<PendingChange, Refusal> {
        let durability = self.log.capture_durability().with_forced_fsync();
        let mut writer = self.log.writer()?;
        self.check_unused(name, version)?;
        let exists = self.deployed.version(name, version).is_some();
        writer.write(exists.then(|| Change::FilterDeleted(name.to_owned(), version)))?;
        Ok(durability.for_change_ending_at(writer.end()))
    }

    /// Validates an attachment. Returns the filter version that it names, and that version's module. Both are empty for
    /// an expression.
    pub(crate) fn validate_attachment(
        &self,
        attachment: &FilterAttachment,
    ) -> Result<(FilterVersion, Bytes), Refusal> {
        let FilterAttachment {
            group,
            topic,
            on_error,
            parameters,
            ..
        } = attachment;
        let names = name::check_group(group).and_then(|()| name::check_topic(topic));
        names.map_err(|error| Refusal::error(error.to_string()))?;
        refuse_if(topic.starts_with(name::RETRY_PREFIX), || {
            "attach the filter to the topic itself: retries are not filtered again".to_owned()
        })?;
        refuse_if(
            name::is_system_group(group)
                || group == name::TOOLS_CONSUMER_GROUP
                || group == name::FILTERSRV_CONSUMER_GROUP,
            || {
                format!(
                    "tools and servers read as group {group}, and must get every message: use a group of your own"
                )
            },
        )?;
        refuse_if(!FilterAttachment::ON_ERROR.contains(&&**on_error), || {
            format!(
                "the error policy is one of {}, not {on_error:?}",
                FilterAttachment::ON_ERROR.join(", ")
            )
        })?;
        let bytes: usize = parameters
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum();
        refuse_if(bytes > MAX_PARAMETER_BYTES, || {
            format!(
                "the names and values of the parameters have at most {MAX_PARAMETER_BYTES} bytes, not {bytes}"
            )
        })?;
        let is_new = self.deployed.attached(group, topic).is_none();
        refuse_if(
            is_new && self.deployed.all_attached().len() >= MAX_ATTACHMENTS,
            || {
                format!(
                    "a broker keeps at most {MAX_ATTACHMENTS} attachments: detach some with `mqadmin filter detach`"
                )
            },
        )?;
        if let Some(expression) = attachment.expression() {
            check_expression(attachment, expression)?;
            return Ok(Default::default());
        }
        let (version, module) = self.find_version(&attachment.name, attachment.version)?;
        refuse_if(
            !attachment.hash.is_empty() && attachment.hash != version.hash,
            || module_conflict_message(&version.name, version.version),
        )?;
        Ok((version, module))
    }

    /// Has the filter servers compile and start the filter before it is attached, so that the group does not have to
    /// wait for that.
    pub(crate) fn preload(
        &self,
        attachment: &FilterAttachment,
        module: &Bytes,
    ) -> Result<(), Refusal> {
        let is_loaded_anywhere = self.runner.load_everywhere(Some(attachment), module)?;
        // A broker without the topic needs no filter server yet. It stores the attachment in case it later gets the
        // topic, or a retry of one of its messages.
        if !is_loaded_anywhere && self.topics.get(&attachment.topic).is_some() {
            return Err(Refusal::error(format!(
                "the group would get nothing: {NO_SERVER}"
            )));
        }
        Ok(())
    }

    pub(crate) fn attach(
        &self,
        mut attachment: FilterAttachment,
    ) -> Result<PendingChange, Refusal> {
        let durability = self.log.capture_durability().with_forced_fsync();
        // Fail early if this broker cannot write to the journal.
        drop(self.log.writer()?);
        let (version, module) = self.validate_attachment(&attachment)?;
        attachment.hash = version.hash;
        // Ids below 2^53 are exact as JSON numbers.
        attachment.id = fastrand::i64(1..1 << 53);
        attachment.attached_timestamp = self.clock.now_ms();
        self.preload(&attachment, &module)?;
        let mut writer = self.log.writer()?;
        // Validate again under the journal's lock: the version may have been deleted during the preload.
        self.validate_attachment(&attachment)?;
        let filter = attachment.filter();
        let group = attachment.group.clone();
        let topic = attachment.topic.clone();
        writer.write([Change::FilterAttached(attachment.into())])?;
        // This settles any disagreement with other sets about the attachment, so the group may get messages again.
        self.missing.forget(&group, &topic);
        tracing::info!(filter, group, topic, "filter attached");
        Ok(durability.for_change_ending_at(writer.end()))
    }

    pub(crate) fn detach(&self, group: &str, topic: &str) -> Result<PendingChange, Refusal> {
        let durability = self.log.capture_durability().with_forced_fsync();

        let mut writer = self.log.writer()?;
        if self.deployed.attached(group, topic).is_some() {
            writer.write([Change::FilterDetached {
                group: group.to_owned(),
                topic: topic.to_owned(),
            }])?;
            tracing::info!(group, topic, "filter detached");
        }
        self.missing.forget(group, topic);
        Ok(durability.for_change_ending_at(writer.end()))
    }
}

//! Deploys, attaches, detaches and deletes filters.

use std::collections::BTreeSet;

use bytes::Bytes;
use minimq_protocol::body::{FilterAttachment, FilterVersion};
use minimq_protocol::code::response;
use minimq_protocol::internal::sql::WhereExpression;
use minimq_protocol::name;
use minimq_protocol::refusal::RefusalKind;
use sha2::{Digest, Sha256};

use crate::base::Refusal;
use crate::log::PendingChange;
use crate::state::{Change, module_changes};

use super::{Filters, NO_SERVER, room};

const MIB: i64 = 1 << 20;
/// The largest module, in the form in which it is given. With its header it must fit a frame.
const LARGEST_MODULE: i64 = 8 * MIB;
const MOST_ATTACHMENTS: usize = 1_000;
/// Bytes of the names and values of an attachment's parameters.
const PARAMETERS: usize = 4 << 10;

/// What it takes to have a version of a filter.
pub(crate) enum Deployment {
    /// It is stored already, or no longer wanted.
    Needless,
    /// It is stored in the place of these versions, which give way to it.
    New { displaced: Vec<FilterVersion> },
}

fn refuse_if(is_wrong: bool, why: impl FnOnce() -> String) -> Result<(), Refusal> {
    if is_wrong {
        Err(Refusal::error(why()))
    } else {
        Ok(())
    }
}

fn other_module(name: &str, version: i32) -> String {
    format!(
        "{name}@{version} is another module at this broker: deploy the right one again, as a new version"
    )
}

fn check_expression(attachment: &FilterAttachment, expression: &str) -> Result<(), Refusal> {
    WhereExpression::parse(expression)
        .map_err(|error| Refusal::error(format!("the expression is invalid: {error}")))?;
    refuse_if(
        attachment.version != 0 || !attachment.hash.is_empty() || attachment.parameters.len() > 1,
        || "an expression has no version, hash or parameters: leave them out".to_owned(),
    )
}

impl Filters {
    pub(crate) fn found(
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

    /// What it takes to add a version to `all`. Refuses one that cannot be added.
    pub(crate) fn plan_deployment(
        &self,
        new: &FilterVersion,
        all: &[FilterVersion],
    ) -> Result<Deployment, Refusal> {
        let FilterVersion {
            name,
            version,
            size,
            ..
        } = new;
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter);
        refuse_if(
            !(1..=64).contains(&name.len()) || !name.chars().all(is_plain) || *version < 1,
            || {
                "a filter's name has 1 to 64 letters, digits, - and _, and its versions begin at 1"
                    .to_owned()
            },
        )?;
        refuse_if(!(1..=LARGEST_MODULE).contains(size), || {
            format!("a module has 1 to {LARGEST_MODULE} bytes, not {size}")
        })?;
        if let Some(known) = all
            .iter()
            .find(|known| known.name == *name && known.version == *version)
        {
            refuse_if(known.hash != new.hash, || other_module(name, *version))?;
            return Ok(Deployment::Needless);
        }
        let attached = self.deployed.all_attached();
        let attachments = attached.iter().map(|attached| &attached.attachment);
        let used = BTreeSet::from_iter(attachments.map(|used| (&used.name, used.version)));
        let displaced =
            room::displaced_by(new, all, |old| !used.contains(&(&old.name, old.version)))?;
        Ok(Deployment::New { displaced })
    }

    pub(crate) fn version_of(&self, name: String, number: i32, module: &[u8]) -> FilterVersion {
        let mut version = FilterVersion::default();
        version.name = name;
        version.version = number;
        version.hash = format!("{:x}", Sha256::digest(module));
        version.size = module.len() as i64;
        version.deployed_timestamp = self.clock.now_ms();
        version
    }

    /// A repeated request changes nothing.
    pub(crate) fn deploy(
        &self,
        version: FilterVersion,
        module: &Bytes,
    ) -> Result<PendingChange, Refusal> {
        drop(self.log.writer()?);
        let plan =
            |version: &FilterVersion| self.plan_deployment(version, &self.deployed.versions());
        if let Deployment::New { .. } = plan(&version)? {
            self.runner.load_everywhere(None, module)?;
        }
        self.store_module(version, module, plan)
    }

    /// The journal may use the room that a full disk keeps for commits, and a module must not take it.
    pub(crate) fn check_disk(&self) -> Result<(), Refusal> {
        match self.store.log_store().gate().shut() {
            Some((minimq_store::Shut::DiskFull, why)) => {
                Err(Refusal::unavailable(RefusalKind::DiskFull, why))
            }
            _ => Ok(()),
        }
    }

    /// Stores a module. `plan` is asked while the tables cannot change.
    pub(crate) fn store_module(
        &self,
        version: FilterVersion,
        module: &Bytes,
        plan: impl FnOnce(&FilterVersion) -> Result<Deployment, Refusal>,
    ) -> Result<PendingChange, Refusal> {
        let durability = self.log.begin_change().synced();
        let mut writer = self.log.writer()?;
        if let Deployment::New { displaced } = plan(&version)? {
            self.check_disk()?;
            for FilterVersion { name, version, .. } in displaced {
                writer.write([Change::FilterDeleted(name.clone(), version)])?;
                tracing::info!(name, version, "old filter deleted to make room");
            }
            writer.write(module_changes(
                version.clone(),
                module.clone(),
                writer.longest_part(),
            ))?;
            tracing::info!(
                name = version.name,
                version = version.version,
                "filter deployed"
            );
        }
        Ok(durability.until(writer.end()))
    }

    pub(crate) fn check_unused(&self, name: &str, version: i32) -> Result<(), Refusal> {
        for one in self.deployed.all_attached() {
            let FilterAttachment { group, topic, .. } = &one.attachment;
            refuse_if(
                one.attachment.name == name && one.attachment.version == version,
                || {
                    format!(
                        "{name}@{version} is in use by group {group} for topic {topic}: detach it, or attach another version"
                    )
                },
            )?;
        }
        Ok(())
    }

    pub(crate) fn delete(&self, name: &str, version: i32) -> Result<PendingChange, Refusal> {
        let durability = self.log.begin_change().synced();
        let mut writer = self.log.writer()?;
        self.check_unused(name, version)?;
        let is_there = self.deployed.version(name, version).is_some();
        writer.write(is_there.then(|| Change::FilterDeleted(name.to_owned(), version)))?;
        Ok(durability.until(writer.end()))
    }

    /// The version that an attachment names, and its module. Both are empty for an expression. Refuses an attachment that is wrong.
    pub(crate) fn checked(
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
        refuse_if(bytes > PARAMETERS, || {
            format!(
                "the names and values of the parameters have at most {PARAMETERS} bytes, not {bytes}"
            )
        })?;
        let is_new = self.deployed.attached(group, topic).is_none();
        refuse_if(
            is_new && self.deployed.all_attached().len() >= MOST_ATTACHMENTS,
            || {
                format!(
                    "a broker keeps at most {MOST_ATTACHMENTS} attachments: detach some with `mqadmin filter detach`"
                )
            },
        )?;
        if let Some(expression) = attachment.expression() {
            check_expression(attachment, expression)?;
            return Ok(Default::default());
        }
        let (version, module) = self.found(&attachment.name, attachment.version)?;
        refuse_if(
            !attachment.hash.is_empty() && attachment.hash != version.hash,
            || other_module(&version.name, version.version),
        )?;
        Ok((version, module))
    }

    /// The filter servers compile and start the filter first, so that the switch does not hold up the group.
    pub(crate) fn preload(
        &self,
        attachment: &FilterAttachment,
        module: &Bytes,
    ) -> Result<(), Refusal> {
        // A broker without the topic keeps the attachment for the day on which it gets the topic, or a retry.
        if !self.runner.load_everywhere(Some(attachment), module)?
            && self.topics.get(&attachment.topic).is_some()
        {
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
        let durability = self.log.begin_change().synced();
        drop(self.log.writer()?);
        let (version, module) = self.checked(&attachment)?;
        attachment.hash = version.hash;
        attachment.id = fastrand::i64(1..1 << 53);
        attachment.attached_timestamp = self.clock.now_ms();
        self.preload(&attachment, &module)?;
        let mut writer = self.log.writer()?;
        self.checked(&attachment)?;
        let filter = attachment.filter();
        let group = attachment.group.clone();
        let topic = attachment.topic.clone();
        writer.write([Change::FilterAttached(attachment.into())])?;
        self.missing.forget(&group, &topic);
        tracing::info!(filter, group, topic, "filter attached");
        Ok(durability.until(writer.end()))
    }

    pub(crate) fn detach(&self, group: &str, topic: &str) -> Result<PendingChange, Refusal> {
        let durability = self.log.begin_change().synced();

        let mut writer = self.log.writer()?;
        if self.deployed.attached(group, topic).is_some() {
            writer.write([Change::FilterDetached {
                group: group.to_owned(),
                topic: topic.to_owned(),
            }])?;
            tracing::info!(group, topic, "filter detached");
        }
        self.missing.forget(group, topic);
        Ok(durability.until(writer.end()))
    }
}

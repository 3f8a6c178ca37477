//! Deploys, deletes, attaches and detaches message filters through the catalog.
//!
//! The catalog has only a module's hash; the brokers store the code.
//!
//! An attachment is applied even if this broker lacks its module. Until the module has been fetched, the master and its
//! slaves hold back the group's messages instead of delivering them unfiltered.

use bytes::Bytes;
use minimq_protocol::body::{FilterAttachment, FilterVersion};
use minimq_protocol::catalog::content::Edits;
use minimq_protocol::catalog::filters::{AttachmentEntry, FilterEntry};
use minimq_protocol::catalog::map::Entry;
use minimq_protocol::catalog::setting::{Kind, Setting};
use sha2::{Digest, Sha256};

use super::apply::Batch;
use super::modules::versions_in;
use super::{Catalog, Requester};
use crate::base::{Refusal, in_thread, may_block};
use crate::consume::filters::DeploymentPlan;
use crate::log::PendingChange;
use crate::state::Change;

/// Number of hash bytes in an attachment id: few enough for a JSON number to represent the id exactly.
const ID_BYTES: usize = 6;

/// Derives an attachment's id from its content, so that the filter servers can load the attachment before the catalog
/// has it. A leading 1 keeps the id from being 0.
fn attachment_id(attachment: &FilterAttachment) -> i64 {
    let name = AttachmentEntry::name(&attachment.group, &attachment.topic);
    let hash = Sha256::digest(name + &AttachmentEntry::of(attachment).encode().0);
    hash[..ID_BYTES]
        .iter()
        .fold(1, |id, byte| id << 8 | i64::from(*byte))
}

fn malformed_name() -> Refusal {
    Refusal::error("this release cannot read the name of the entry: upgrade it")
}

impl Catalog {
    /// Deletes the local module of a filter version if its entry was removed or has a different hash.
    pub(super) fn apply_filter(
        &self,
        name: &str,
        entry: Option<&Entry>,
        batch: &mut Batch<'_>,
    ) -> Result<(), Refusal> {
        // A removed entry gets the default value, whose empty hash matches no module.
        let value: FilterEntry = entry.map(Entry::decode).transpose()?.unwrap_or_default();
        let desired = value.into_version(name).ok_or_else(malformed_name)?;
        let local = self
            .filters
            .deployed
            .version(&desired.name, desired.version);
        if local.is_some_and(|(local, _)| local.hash != desired.hash) {
            batch.push(Change::FilterDeleted(desired.name, desired.version));
        }
        Ok(())
    }

    pub(super) fn apply_attachment(
        &self,
        name: &str,
        entry: Option<&Entry>,
        batch: &mut Batch<'_>,
    ) -> Result<(), Refusal> {
        let value: AttachmentEntry = entry.map(Entry::decode).transpose()?.unwrap_or_default();
        let mut desired = value.into_attachment(name).ok_or_else(malformed_name)?;
        let local = self
            .filters
            .deployed
            .attached(&desired.group, &desired.topic);
        match (entry, local) {
            (None, None) => {}
            (None, Some(_)) => batch.push(Change::FilterDetached {
                group: desired.group,
                topic: desired.topic,
            }),
            (Some(_), Some(local))
                if AttachmentEntry::of(&local.attachment) == AttachmentEntry::of(&desired) => {}
            (Some(_), _) => {
                desired.id = attachment_id(&desired);
                desired.attached_timestamp = self.clock.now_ms();
                batch.push(Change::FilterAttached(desired.into()));
            }
        }
        Ok(())
    }

    pub(super) fn export_filters(&self, settings: &mut Edits) {
        for version in self.filters.deployed.versions() {
            settings.set(
                &FilterEntry::name(&version.name, version.version),
                &FilterEntry::of(&version),
            );
        }
        for attached in self.filters.deployed.all_attached() {
            let attachment = &attached.attachment;
            settings.set(
                &AttachmentEntry::name(&attachment.group, &attachment.topic),
                &AttachmentEntry::of(attachment),
            );
        }
    }

    /// Deploys a filter version. Its module is stored durably at this broker before the catalog refers to it.
    pub(crate) async fn deploy_filter(
        &self,
        version: &FilterVersion,
        module: &Bytes,
        requester: &dyn Requester,
    ) -> Result<PendingChange, Refusal> {
        // Validate against the latest catalog. The closure makes no edits.
        self.change(|catalog, _| self.filters.plan_deployment(version, &versions_in(catalog)))
            .await?;
        if self.lacks_module(version) {
            let (filters, module) = (self.filters.clone(), module.clone());
            // Let the filter servers validate the module. The call blocks, so it needs its own thread: the runtime may
            // have only one.
            in_thread(move || filters.runner.load_everywhere(None, &module).map(drop)).await??;
        }
        let plan = |version: &FilterVersion| Ok(self.plan_local_deployment(version));
        let stored = may_block(|| self.filters.store_module(version.clone(), module, plan));
        stored?.wait(&self.log).await?;
        self.change_authorized(requester, |catalog, edits| {
            if let DeploymentPlan::New { evicted } = self
                .filters
                .plan_deployment(version, &versions_in(catalog))?
            {
                for old in evicted {
                    edits.remove(Kind::Filter, &FilterEntry::name(&old.name, old.version));
                    // Require an unchanged catalog, since another master could be attaching the evicted version
                    // concurrently.
                    edits.needs_same_revision = true;
                }
                edits.set(
                    &FilterEntry::name(&version.name, version.version),
                    &FilterEntry::of(version),
                );
            }
            Ok(())
        })
        .await
    }

    pub(crate) async fn delete_filter(
        &self,
        name: &str,
        version: i32,
        requester: &dyn Requester,
    ) -> Result<PendingChange, Refusal> {
        _ = self
            .change_authorized(requester, |_, edits| {
                self.filters.check_unused(name, version)?;
                edits.remove(Kind::Filter, &FilterEntry::name(name, version));
                // Require an unchanged catalog, since another master could be attaching this version concurrently.
                edits.needs_same_revision = true;
                Ok(())
            })
            .await?;
        // A deployment may have stored the module and then failed to write its catalog entry. Removing the entry would
        // not delete such a module, so delete it here.
        may_block(|| self.filters.delete(name, version)).map_err(Refusal::partly_applied)
    }

    pub(crate) async fn attach_filter(
        &self,
        mut attachment: FilterAttachment,
        requester: &dyn Requester,
    ) -> Result<PendingChange, Refusal> {
        // Fetch the filter's module if this broker lacks it. The closure only reads the latest catalog.
        let (mut versions, _) = self
            .change_journalled(|catalog, _| Ok(versions_in(catalog)))
            .await?;
        versions.retain(|version| {
            version.name == attachment.name
                && version.version == attachment.version
                && self.lacks_module(version)
        });
        self.fetch_modules(versions).await?;
        let (version, module) = self.filters.validate_attachment(&attachment)?;
        attachment.hash.clone_from(&version.hash);
        attachment.id = attachment_id(&attachment);
        let (filters, to_preload) = (self.filters.clone(), attachment.clone());
        in_thread(move || filters.preload(&to_preload, &module)).await??;
        self.change_authorized(requester, |catalog, edits| {
            self.filters.validate_attachment(&attachment)?;
            if attachment.expression().is_none() {
                // Rewrite the version's entry unchanged, so that this edit conflicts with a concurrent deletion of that
                // version.
                let entry_name = FilterEntry::name(&version.name, version.version);
                edits.set(
                    &entry_name,
                    &catalog
                        .get(&entry_name)?
                        .unwrap_or_else(|| FilterEntry::of(&version)),
                );
            }
            let name = AttachmentEntry::name(&attachment.group, &attachment.topic);
            // Keep the fields that this release does not know (`other`).
            let AttachmentEntry { other, .. } = catalog.get(&name)?.unwrap_or_default();
            edits.set(
                &name,
                &AttachmentEntry {
                    other,
                    ..AttachmentEntry::of(&attachment)
                },
            );
            Ok(())
        })
        .await
    }

    pub(crate) async fn detach_filter(
        &self,
        group: &str,
        topic: &str,
        requester: &dyn Requester,
    ) -> Result<PendingChange, Refusal> {
        self.change_authorized(requester, |_, edits| {
            edits.remove(Kind::Attachment, &AttachmentEntry::name(group, topic));
            Ok(())
        })
        .await
    }
}

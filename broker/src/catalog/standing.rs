//! Decides whether this set obeys the catalog that it has read. It obeys only one that continues its own copy: any other could
//! delete what an operator wants to keep, or bring back what is deleted.

use std::sync::Arc;

use minimq_protocol::internal::catalog::content::Content;
use minimq_protocol::internal::catalog::entries::DroppedMarks;
use minimq_protocol::internal::catalog::map::{Update, Version};
use minimq_protocol::internal::catalog::sets::Standing;
use minimq_protocol::internal::catalog::setting::Kind;

use crate::base::Refusal;
use crate::log::Phase;

use super::kinds::is_journalled;
use super::{Catalog, Verdict, Work};

impl Verdict {
    pub(super) fn of(standing: Standing) -> Self {
        Self {
            standing,
            reason: None,
        }
    }

    fn lost(what: &str) -> Self {
        let reason = format!(
            "the name servers have {what}, so settings cannot change: `mqadmin cluster init` rebuilds it from the copies of the sets"
        );
        Self {
            standing: Standing::Lost,
            reason: Some(reason),
        }
    }

    fn outside(set: &str, why: &str) -> Self {
        let reason = format!(
            "{set} does not follow the cluster's catalog, because it {why}: run `mqadmin cluster join {set}`"
        );
        Self {
            standing: Standing::Outside,
            reason: Some(reason),
        }
    }
}

impl Catalog {
    /// One round: takes the leader's answer, and applies it if this set may. Waits for the disk.
    pub(super) fn take_update(&self, work: &mut Work, update: Update) -> Result<(), Refusal> {
        // Until the journal leads, the tables may lack the end of the log.
        drop(self.log.journal.writer()?);
        let was_member = self.view.lock().verdict == Some(Verdict::of(Standing::Member));
        let is_continued = was_member && !update.is_whole;
        work.answers += 1;
        work.has_content = true;
        work.unapplied.extend(
            update
                .entries
                .iter()
                .map(|entry| &entry.key)
                .chain(&update.removed)
                .cloned(),
        );
        Arc::make_mut(&mut self.view.lock().content).update(update);
        let content = self.content();

        if !is_continued {
            self.notice_other_store(work, &content);
        }
        if content.version.revision > 0 && self.is_empty_store() {
            self.enter(&content, content.version.revision)?;
        }
        let verdict = self.judge(&content, is_continued);
        if verdict.standing == Standing::Member {
            return self.obey(work, &content, !is_continued);
        }
        if verdict.standing == Standing::Outside && self.may_take_users_outside(&content.version) {
            self.take_secrets(&content);
        }
        work.unapplied.clear();
        self.conclude(work, verdict);
        Ok(())
    }

    /// Applies what has changed, or all entries.
    pub(super) fn obey(
        &self,
        work: &mut Work,
        content: &Content,
        applies_all: bool,
    ) -> Result<(), Refusal> {
        if applies_all {
            work.unapplied
                .extend(content.entries.keys().cloned().chain(self.copy().keys()));
            // A pending mark is not in the copy, and a rebuilt catalog does not have it either.
            let is_gone = |key: &String| {
                !work.unapplied.contains(key) && !matches!(Kind::split(key), Some((Kind::User, _)))
            };
            self.view.lock().pending.retain(|key, _| !is_gone(key));
        }
        self.take_secrets(content);
        let applied = self.apply(work, content);
        match applied {
            Ok(()) => self.conclude(work, Verdict::of(Standing::Member)),
            // It has not caught up, but may still revoke a user.
            Err(_) => self.view.lock().verdict = Some(Verdict::of(Standing::Member)),
        }
        self.rounds.send_replace(());
        applied
    }

    /// `is_continued`: the content was sound before its last changes.
    fn judge(&self, content: &Content, is_continued: bool) -> Verdict {
        let (set, leader) = (&self.identity.name, &content.version);
        let Some(own) = self.copy().version() else {
            return match leader.revision {
                0 => Verdict::of(Standing::NoCatalog),
                _ => Verdict::outside(set, "is restored or has settings of its own"),
            };
        };
        let is_ahead =
            |version: &Version| version.id == leader.id && version.revision > leader.revision;
        let dropped = content.get::<DroppedMarks>("").ok().flatten();
        if leader.revision == 0 {
            Verdict::lost("lost the cluster's catalog")
        } else if leader.id != own.id {
            Verdict::outside(set, "has a copy of another catalog")
        } else if is_ahead(&own) || self.users_version().as_ref().is_some_and(is_ahead) {
            Verdict::lost("an older catalog than this set")
        } else if !is_continued && self.has_diverged(content, &own) {
            Verdict::lost("a catalog without some changes that this set has applied")
        } else if dropped.is_some_and(|dropped| dropped.revision > own.revision) {
            Verdict::outside(
                set,
                "has missed deletions of topics that the catalog no longer lists",
            )
        } else {
            Verdict::of(Standing::Member)
        }
    }

    /// An older catalog that was changed again may have passed the copy's revision. Its old entries then give it away.
    fn has_diverged(&self, content: &Content, own: &Version) -> bool {
        let mut old_entries = content
            .entries
            .values()
            .filter(|entry| entry.revision <= own.revision);
        old_entries.any(|entry| match Kind::split(&entry.key) {
            // A mark is stored only when it has been applied.
            Some((Kind::Mark, _)) | None => false,
            // So is a broker key, and a master of 0.1.5 stores none. The copy may thus be behind, but never ahead.
            Some((Kind::BrokerKey, _)) => self
                .copy()
                .entry(&entry.key)
                .is_some_and(|stored| stored.revision >= entry.revision && stored != *entry),
            Some((kind, _)) => is_journalled(kind) && !self.copy().has(&entry.key, Some(entry)),
        })
    }

    /// Publishes a verdict, and whom this broker serves with it.
    pub(super) fn conclude(&self, work: &Work, verdict: Verdict) {
        let catch_up = &self.log.catch_up;
        let earlier = self.view.lock().verdict.replace(verdict.clone());
        if let Some(reason) = verdict
            .reason
            .as_ref()
            .filter(|_| earlier.as_ref() != Some(&verdict))
        {
            tracing::warn!("{reason}");
        }
        // At the level of the warning that it withdraws. A node joins by itself.
        if verdict.standing == Standing::Member
            && earlier
                .as_ref()
                .is_some_and(|earlier| earlier.standing == Standing::Outside)
        {
            tracing::warn!(
                "{} follows the cluster's catalog now: no join is needed",
                self.identity.name
            );
        }
        match verdict.standing {
            Standing::NoCatalog => catch_up.withdraw_announcement(),
            Standing::Lost if self.wait_limit().is_some() => self.stop_waiting(work.term),
            _ => {}
        }
        let before = catch_up.advance(work.term, |phase| match (verdict.standing, phase) {
            (Standing::NoCatalog | Standing::Member, _) => Phase::Current,
            (Standing::Outside, Phase::Waiting) => Phase::AdminsOnly,
            (Standing::Outside, Phase::Stale) if earlier.is_none() => Phase::AdminsOnly,
            _ => phase,
        });
        if (before == Phase::AdminsOnly) != (catch_up.state().phase == Phase::AdminsOnly)
            && let Err(refusal) = self.metadata.register_topics_anew()
        {
            tracing::warn!(error = %refusal.remark, "the routes of this set may be outdated");
        }
    }
}

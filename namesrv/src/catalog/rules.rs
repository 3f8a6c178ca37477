//! Validates requests to change a catalog, and turns them into commands for the Raft log. Refused requests never reach
//! the log.

use minimq_protocol::catalog::map::{
    ABSENT, Entry, MAX_CATALOG_BYTES, MAX_COMMAND_BYTES, Proposal, RESERVED_BYTES, Reason, Refusal,
    Staging, Step, Version,
};

use super::state::{Catalog, CatalogCommand, Catalogs, Change, Stored, Writes};

/// The number of catalogs is limited because some answers list every cluster with a catalog in one header field.
pub(super) const MAX_CATALOGS: usize = 64;
const MAX_NAME_BYTES: usize = 255;
/// The highest revision at which a new catalog may start, so that later revisions cannot overflow.
const MAX_FIRST_REVISION: i64 = 1 << 48;
/// Size limit for all catalogs together after an ordinary change. Only deletions, drafts and urgent changes, such as
/// revoking a right, may use the reserve above it.
const USUAL_LIMIT: usize = MAX_CATALOG_BYTES - RESERVED_BYTES;
/// Size limit for a draft. It includes half of the reserve, because a draft may rebuild a catalog that had grown into
/// the reserve. The other half stays free for deletions and urgent changes.
const DRAFT_LIMIT: usize = MAX_CATALOG_BYTES - RESERVED_BYTES / 2;

pub(super) struct Accepted {
    /// `None`: there is nothing to change.
    pub(super) command: Option<CatalogCommand>,
    /// The catalog's version after the command, which is returned to the client.
    pub(super) version: Version,
}

pub(super) fn invalid(remark: impl Into<String>) -> Refusal {
    Refusal::new(Reason::Invalid, remark)
}

pub(super) fn check_name(what: &str, name: &str) -> Result<(), Refusal> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.contains(char::is_control) {
        return Err(invalid(format!(
            "{what} must have 1 to {MAX_NAME_BYTES} bytes, and no control character"
        )));
    }
    Ok(())
}

pub(super) fn check_proposal(
    catalogs: &Catalogs,
    cluster: &str,
    proposal: &Proposal,
) -> Result<Accepted, Refusal> {
    check_command_size(proposal.bytes())?;
    let Some(catalog) = catalogs
        .get(cluster)
        .filter(|catalog| catalog.id == proposal.id)
    else {
        let remark = format!(
            "the name servers do not have this catalog of cluster {cluster}; `mqadmin cluster status` says what to do"
        );
        return Err(Refusal::new(Reason::Lost, remark));
    };
    check_revisions(catalog, proposal)?;
    let mut version = catalog.version();
    let writes = writes_of(proposal, version.revision + 1)?;
    if writes.is_empty() {
        return Ok(Accepted {
            command: None,
            version,
        });
    }
    let growth = catalog.bytes_after(&writes).saturating_sub(catalog.bytes);
    let deletes = proposal
        .remove
        .iter()
        .any(|key| catalog.entries.contains_key(key.as_str()));
    let limit = if deletes || proposal.is_urgent {
        MAX_CATALOG_BYTES
    } else {
        USUAL_LIMIT
    };
    if growth > 0 {
        check_room(catalogs.bytes() + growth, limit)?;
    }
    version.revision += 1;
    Ok(Accepted {
        command: Some(catalogs.command(cluster, Change::Edit(writes))),
        version,
    })
}

fn check_revisions(catalog: &Catalog, proposal: &Proposal) -> Result<(), Refusal> {
    let conflict = |what: &str| {
        Err(Refusal::new(
            Reason::Conflict,
            format!("{what} was changed meanwhile; repeat the command"),
        ))
    };
    if proposal
        .if_revision
        .is_some_and(|seen| seen != catalog.revision)
    {
        return conflict("the catalog");
    }
    for (key, seen) in &proposal.expect {
        let stored = catalog.entries.get(key.as_str());
        if stored.map_or(ABSENT, |stored| stored.revision) != *seen {
            return conflict(key);
        }
    }
    Ok(())
}

fn writes_of(proposal: &Proposal, revision: i64) -> Result<Writes, Refusal> {
    let removed = proposal.remove.iter().map(|key| (key, None));
    let set = proposal.set.iter().map(|(key, value)| (key, Some(value)));
    let mut writes = Writes::new();
    for (key, value) in removed.chain(set) {
        let stored = value.map(|value| Stored {
            revision,
            value: value.0.as_str().into(),
        });
        if !proposal.expect.contains_key(key)
            || writes.insert(key.as_str().into(), stored).is_some()
        {
            return Err(invalid(
                "a proposal must change each key once, and give the revision that it expects",
            ));
        }
    }
    Ok(writes)
}

pub(super) fn check_staging(
    catalogs: &Catalogs,
    cluster: &str,
    staging: &Staging,
) -> Result<Accepted, Refusal> {
    let change = staged_change(catalogs, cluster, staging)?;
    Ok(Accepted {
        command: change.map(|change| catalogs.command(cluster, change)),
        version: staging.version.clone(),
    })
}

/// `None` if the step is a retry of one that is already done.
fn staged_change(
    catalogs: &Catalogs,
    cluster: &str,
    staging: &Staging,
) -> Result<Option<Change>, Refusal> {
    let step = staging
        .step
        .ok_or_else(|| invalid("the step must be begin, add or publish"))?;
    if step != Step::Add && !staging.entries.is_empty() {
        return Err(invalid("only the step add takes entries"));
    }
    let current = catalogs.get(cluster);
    // This draft has been published already.
    if current.is_some_and(|catalog| catalog.id == staging.version.id) {
        return match step {
            Step::Publish => Ok(None),
            Step::Begin | Step::Add => Err(invalid("a new catalog needs a new id")),
        };
    }
    if catalogs.version(cluster) != staging.replaces {
        let remark = format!(
            "the catalog of cluster {cluster} was created or changed meanwhile; repeat the command"
        );
        return Err(Refusal::new(Reason::Conflict, remark));
    }
    let other_catalogs_bytes = catalogs.bytes() - current.map_or(0, |catalog| catalog.bytes);
    let draft = catalogs
        .draft(cluster)
        .filter(|draft| draft.version() == staging.version);
    match (step, draft) {
        (Step::Begin, None) => begin_draft(catalogs, cluster, &staging.version).map(Some),
        (Step::Begin, Some(_)) => Ok(None),
        (Step::Add, Some(draft)) => {
            let writes = staged_writes(staging)?;
            check_room(
                other_catalogs_bytes + draft.bytes_after(&writes),
                DRAFT_LIMIT,
            )?;
            Ok(Some(Change::AddToDraft(writes)))
        }
        (Step::Publish, Some(draft)) => {
            check_room(other_catalogs_bytes + draft.bytes, DRAFT_LIMIT)?;
            Ok(Some(Change::PublishDraft))
        }
        // The name servers hold only one draft for all clusters, and a newer draft has replaced this one.
        (Step::Add | Step::Publish, None) => Err(Refusal::new(
            Reason::Conflict,
            "another `cluster init` has begun at these name servers; repeat the command when that one has ended",
        )),
    }
}

fn begin_draft(catalogs: &Catalogs, cluster: &str, version: &Version) -> Result<Change, Refusal> {
    check_name("the name of a cluster", cluster)?;
    check_name("the id of a catalog", &version.id)?;
    if cluster.contains(',') {
        return Err(invalid(
            "the name of a cluster with a catalog must have no comma; change brokerClusterName",
        ));
    }
    if !(1..=MAX_FIRST_REVISION).contains(&version.revision) {
        return Err(invalid(format!(
            "the first revision must be from 1 to {MAX_FIRST_REVISION}"
        )));
    }
    if catalogs
        .clusters()
        .filter(|other| *other != cluster)
        .count()
        >= MAX_CATALOGS
    {
        let remark = format!(
            "{MAX_CATALOGS} clusters have a catalog here; give this one its own name servers"
        );
        return Err(Refusal::new(Reason::Full, remark));
    }
    Ok(Change::BeginDraft {
        id: version.id.clone(),
        revision: version.revision,
    })
}

fn staged_writes(staging: &Staging) -> Result<Writes, Refusal> {
    check_command_size(staging.entries.iter().map(Entry::bytes).sum())?;
    let initial_revision = staging.version.revision;
    let write = |entry: &Entry| {
        let revision = match entry.revision {
            ABSENT => initial_revision,
            given if (1..=initial_revision).contains(&given) => given,
            _ => {
                return Err(invalid(format!(
                    "the revision of {} must be from 1 to {initial_revision}",
                    entry.key
                )));
            }
        };
        let value = entry.value.0.as_str().into();
        Ok((entry.key.as_str().into(), Some(Stored { revision, value })))
    };
    staging.entries.iter().map(write).collect()
}

fn check_command_size(bytes: usize) -> Result<(), Refusal> {
    if bytes > MAX_COMMAND_BYTES {
        return Err(invalid(format!(
            "a change of the catalog may have {MAX_COMMAND_BYTES} bytes, and this one has {bytes}; make it smaller"
        )));
    }
    Ok(())
}

fn check_room(bytes: usize, limit: usize) -> Result<(), Refusal> {
    if bytes > limit {
        let remark = format!(
            "the catalog is full: all catalogs together may have {limit} bytes, and would have {bytes}; delete topics, \
             groups or users that are not needed"
        );
        return Err(Refusal::new(Reason::Full, remark));
    }
    Ok(())
}

//! Changes to a cluster that has a catalog.
//!
//! Most changes are sent to the proposer. `init`, `join` and `fence` write directly to the name servers.

pub mod applied;
pub mod fence;
pub mod init;
pub mod join;
pub mod merge;
pub mod topics;

use minimq_client::Error;
use minimq_protocol::catalog::content::{Content, Edits};
use minimq_protocol::catalog::map::{Reason, Version};

use self::applied::{ApplyOutcome, ChangedEntries, wait_until_applied};
use crate::connection::context::Context;
use crate::connection::reachability::Needs;
use crate::connection::target::Target;
use crate::failure::Failure;
use crate::queries::catalog::{client, read};

const MAX_ATTEMPTS: usize = 20;

/// Changes a setting by calling `send` with a broker's address. With a catalog, sends only to the proposer, and waits
/// until the sets have applied the `changed` entries. Without a catalog, sends to each broker of `target`;
/// `required_role` says whether those must be masters.
pub async fn change_setting(
    cx: &Context,
    target: &Target,
    required_role: Needs,
    changed: ChangedEntries<'_>,
    send: impl AsyncFn(&str) -> Result<(), Error>,
) -> Result<ApplyOutcome, Failure> {
    if let Some(catalog) = target.catalog(cx).await? {
        send(&catalog.proposer).await?;
        return Ok(wait_until_applied(cx, &catalog, changed).await);
    }
    let brokers = target.addrs(cx, required_role).await?;
    let (done, failures) = cx.fan_out(&brokers, |addr| send(addr)).await?;
    Ok(ApplyOutcome {
        brokers: done.into_iter().map(|(addr, ())| addr.to_owned()).collect(),
        failures,
    })
}

/// Reads the catalog, lets `edit` fill in the edits, and proposes them unless this is a dry run. Starts again after a
/// conflict with a concurrent change.
pub async fn edit_catalog(
    cx: &Context,
    cluster: &str,
    mut edit: impl FnMut(&Content, &mut Edits) -> Result<(), Failure>,
) -> Result<Version, Failure> {
    let client = client(cx, cluster);
    'attempts: for _ in 0..MAX_ATTEMPTS {
        let content = read(cx, cluster).await?;
        let mut edits = Edits::default();
        edit(&content, &mut edits)?;
        if cx.dry_run {
            return Ok(content.version);
        }
        let mut version = content.version.clone();
        // The edits are split into several proposals only if they exceed the size limit of one proposal.
        for proposal in content.proposals(edits) {
            match client.propose(&proposal).await {
                Err(refusal) if refusal.reason == Reason::Conflict => continue 'attempts,
                answer => version = answer?,
            }
        }
        return Ok(version);
    }
    Err(Failure::Refused(
        "others keep changing the same entries of the catalog: repeat the command".to_owned(),
    ))
}

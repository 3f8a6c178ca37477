//! `mqadmin cluster fence`, which fences a site or opens it again.

use std::time::Duration;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::cluster_or_only;
use minimq_ops::failure::{Failure, FailureKind};
use minimq_ops::operations::catalog::fence::{Fence, set_fence, sets_behind_fence};
use minimq_ops::output::report::{Report, warn};
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};

/// The pause between the attempts of `--wait`. It is short, because a site that comes back after an outage serves
/// clients until it is fenced.
const RETRY_AFTER: Duration = Duration::from_millis(200);

pub(crate) const FENCE: CommandSpec = CommandSpec {
    name: "cluster fence",
    about: "Stop sends, deliveries and timers at this site, or allow them again",
    example: "cluster fence --undo",
    confirmation: Some("decides whether this site serves applications. Never let two sites serve"),
    run: &Run::of(fence),
};

#[derive(Args)]
struct FenceArgs {
    /// The cluster; needed only if there are several
    #[arg(short, long = "clusterName", alias = "cluster")]
    cluster: Option<String>,
    /// Opens the site again
    #[arg(long)]
    undo: bool,
    /// Acts only if the site's catalog has this id, which `cluster status` and `standby promote` print
    #[arg(long, value_name = "ID")]
    catalog: Option<String>,
    /// Retries until the site answers and is fenced
    #[arg(long, requires = "catalog", conflicts_with = "undo")]
    wait: bool,
}

async fn fence(cx: &Context, args: &FenceArgs) -> Outcome {
    let mut outcome = attempt(cx, args).await;
    if !args.wait {
        return outcome;
    }
    let mut last_printed = String::new();
    loop {
        let why = match &outcome {
            Ok(report) if report.failures().is_empty() => break,
            Err(failure) if failure.kind() == FailureKind::Usage => break,
            Ok(report) => report.failures().join("; "),
            Err(failure) => failure.describe(),
        };
        if why != last_printed {
            warn(&format!("waiting: {why}"));
            last_printed = why;
        }
        tokio::time::sleep(RETRY_AFTER).await;
        outcome = attempt(&cx.reconnect().await?, args).await;
    }
    outcome
}

async fn attempt(cx: &Context, args: &FenceArgs) -> Result<Report, Failure> {
    let cluster = cluster_or_only(cx, args.cluster.as_deref()).await?;
    let (fence, state) = if args.undo {
        (Fence::Down, "open")
    } else {
        (Fence::Up, "fenced")
    };
    let version = set_fence(cx, &cluster, args.catalog.as_deref(), fence).await?;
    let report =
        Report::new(json!({ "cluster": cluster, "catalog": version.id, "fenced": !args.undo }));
    let site = format!("the site of catalog {}", version.id);
    if cx.dry_run {
        return Ok(report.line(format!("{site} would be {state}")));
    }
    // Wait for the sets to apply the change. Each set that has not is a failure.
    let failures = sets_behind_fence(cx, &cluster, &version).await?;
    let success_line = failures.is_empty().then(|| format!("{site} is {state}"));
    Ok(report.lines(success_line).with_failures(failures))
}

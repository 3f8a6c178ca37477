//! `quota list` lists the rate limits of topics, groups and accounts with their usage, and `quota set` changes
//! those of an account.

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::reachability::Needs;
use minimq_ops::connection::target::Target;
use minimq_ops::failure::Failure;
use minimq_ops::operations::catalog::applied::{ApplyOutcome, ChangedEntries};
use minimq_ops::operations::catalog::change_setting;
use minimq_ops::output::columns::{Column, formatted_cell, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::queries::quotas::{Quota, quotas_at, totals_note};
use minimq_protocol::body::attribute_changes;
use minimq_protocol::catalog::setting::Kind;
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const LIST: CommandSpec = CommandSpec {
    name: "quota list",
    about: "List the quotas of topics, groups and accounts, and who is being limited",
    example: "quota list",
    confirmation: None,
    run: &Run::of(status),
};

#[derive(Args)]
#[command(mut_arg("broker", |arg| arg.help(Target::BROKER_OR_ALL)))]
#[command(mut_arg("cluster", |arg| arg.help("All brokers of this cluster")))]
struct QuotaStatusArgs {
    #[command(flatten)]
    target: Target,
}

#[derive(Args)]
pub(crate) struct UpdateAccountQuotaArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    /// The user, or the access key in plain_acl.yml
    #[arg(short = 'u', long)]
    pub(crate) account: String,
    /// Comma-separated changes: +key=value sets a quota, -key removes it. Keys: send.rate, send.bytes, consume.rate
    #[arg(short, long)]
    pub(crate) attributes: String,
}

const COLUMNS: &[Column<Quota>] = &[
    ("Broker", "broker", |quota| {
        formatted_cell(&*quota.broker, quota.broker_label())
    }),
    ("", "addr", |quota| plain_cell(&*quota.addr)),
    ("Kind", "kind", |quota| plain_cell(&*quota.usage.kind)),
    ("Name", "name", |quota| plain_cell(&*quota.usage.name)),
    ("Quota", "quota", |quota| plain_cell(&*quota.usage.quota)),
    ("Limit/s", "limit", |quota| plain_cell(quota.usage.limit)),
    ("Used/s", "rate", |quota| {
        formatted_cell(quota.usage.rate, format!("{:.1}", quota.used()))
    }),
    ("", "storedBytes", |quota| plain_cell(quota.usage.stored)),
    ("Limiting", "limiting", |quota| {
        formatted_cell(
            quota.is_limiting(),
            if quota.is_limiting() { "yes" } else { "no" },
        )
    }),
    ("Limited", "limited", |quota| {
        plain_cell(quota.usage.limited)
    }),
    ("Dropped", "dropped", |quota| {
        plain_cell(quota.usage.dropped)
    }),
];

async fn status(cx: &Context, args: &QuotaStatusArgs) -> Outcome {
    let (quotas, failures) = if args.target.broker.is_some() {
        // `registered` only supplies the brokers' names. Ignore errors: a broker given by its address must work without
        // a name server.
        let registered = cx.list_brokers(None).await.unwrap_or_default();
        quotas_at(cx, &args.target.members(cx).await?, &registered).await?
    } else {
        let cluster = args.target.cluster.as_deref();
        // Called only to report each set without a master, so that the user knows that the list is incomplete.
        cx.masters(cluster).await?;
        let registered = cx.list_brokers(cluster).await?;
        let addrs: Vec<String> = registered
            .iter()
            .map(|broker| broker.addr.clone())
            .collect();
        quotas_at(cx, &addrs, &registered).await?
    };
    Ok(Report::default()
        .columns(&quotas, COLUMNS)
        .lines(totals_note(&quotas).map(str::to_owned))
        .with_failures(failures))
}

pub(crate) async fn update_account(cx: &Context, args: &UpdateAccountQuotaArgs) -> Outcome {
    let account = &args.account;
    let changes = &args.attributes;
    // Only checks the syntax; the brokers get the text as it was typed.
    attribute_changes(changes).map_err(Failure::Usage)?;
    let send = async |addr: &str| cx.admin.update_account_quota(addr, account, changes).await;
    let changed_entries = ChangedEntries::Kinds(&[Kind::AccountQuota]);
    let ApplyOutcome {
        brokers: done,
        failures,
    } = change_setting(cx, &args.target, Needs::Master, changed_entries, send).await?;
    Ok(Report::new(json!({ "account": account, "brokers": done }))
        .lines(
            done.iter()
                .map(|addr| format!("changed the quotas of {account} at {addr}")),
        )
        .with_failures(failures))
}

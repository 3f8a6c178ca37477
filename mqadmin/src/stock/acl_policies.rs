//! The commands for the policies of RocketMQ 5's access control (ACL 2.0), which allow or deny a user's actions on
//! resources. Names and options match RocketMQ 5.5's mqadmin; `user check` is our addition.

use std::collections::BTreeSet;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::reachability::Needs;
use minimq_ops::connection::target::Target;
use minimq_ops::failure::Failure;
use minimq_ops::options::values::List;
use minimq_ops::output::columns::{Cell, formatted_cell, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::queries::settings::policy_type;
use minimq_protocol::body::{AclInfo, PolicyEntryInfo, PolicyInfo};

use super::user_copies::{Direction, copy_acls};
use super::users::{change_everywhere, check_exists};
use crate::broker::diagnostics::flatten_answers;
use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::views::replaced_acl_entries::replacement_warnings;

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "createAcl",
        about: "Allow or deny actions of a user on topics, groups or the cluster",
        example: "createAcl -c DefaultCluster -s User:billing -r Topic:Orders,Group:billing -a Sub -d Allow",
        confirmation: None,
        run: &Run::of(async |cx, args: &EntryArgs| merge_entries(cx, args, "create acl").await),
    },
    CommandSpec {
        name: "updateAcl",
        about: "Replace a user's entries for some resources",
        example: "updateAcl -c DefaultCluster -s User:billing -r Topic:Orders -a Pub,Sub -d Allow",
        confirmation: None,
        run: &Run::of(async |cx, args: &EntryArgs| merge_entries(cx, args, "update acl").await),
    },
    CommandSpec {
        name: "deleteAcl",
        about: "Remove a user's entry for one resource, or all its entries",
        example: "deleteAcl -c DefaultCluster -s User:billing -r Topic:Orders",
        confirmation: Some("deletes entries of the user's policies"),
        run: &Run::of(delete),
    },
    CommandSpec {
        name: "getAcl",
        about: "Show the policies of a user",
        example: "getAcl -c DefaultCluster -s User:billing",
        confirmation: None,
        run: &Run::of(get),
    },
    CommandSpec {
        name: "listAcl",
        about: "List the policies of all users",
        example: "listAcl -c DefaultCluster -r Orders",
        confirmation: None,
        run: &Run::of(list_acls),
    },
    CommandSpec {
        name: "copyAcl",
        about: "Add the policies of one broker to those of another",
        example: "copyAcl -f broker-a -t broker-b",
        confirmation: None,
        run: &Run::of(async |cx, args: &CopyAclArgs| {
            copy_acls(cx, &args.direction, args.subjects.as_ref()).await
        }),
    },
];

pub(crate) const CHECK: CommandSpec = CommandSpec {
    name: "user check",
    about: "Say whether a user may do something, and by which rule",
    example: "user check billing Sub Topic:Orders",
    confirmation: None,
    run: &Run::of(check),
};

#[derive(Args)]
#[command(mut_arg("cluster", |arg| arg.help(Target::WITH_SLAVES)))]
struct EntryArgs {
    #[command(flatten)]
    target: Target,
    /// The user, as User:NAME
    #[arg(short, long)]
    subject: String,
    /// The resources, such as Topic:Orders, Group:billing-*, Cluster:NAME or *, separated by ,
    #[arg(short, long)]
    resources: List,
    /// Pub, Sub, Create, Update, Delete, Get, List or All, separated by ,
    #[arg(short, long)]
    actions: List,
    /// Allow or Deny
    #[arg(short, long)]
    decision: String,
    /// Only for clients at these addresses or CIDR blocks, separated by ,
    #[arg(short = 'i', long = "sourceIp")]
    source_ip: Option<List>,
    /// Custom or Default; Default entries apply only if no Custom entry matches
    #[arg(long = "policyType", default_value = "Custom")]
    policy_type: String,
}

#[derive(Args)]
#[command(mut_arg("cluster", |arg| arg.help(Target::WITH_SLAVES)))]
struct DeleteAclArgs {
    #[command(flatten)]
    target: Target,
    /// The user, as User:NAME
    #[arg(short, long)]
    subject: String,
    /// The resource whose entry is removed [default: all entries]
    #[arg(short, long)]
    resources: Option<String>,
    /// Custom or Default; Default entries apply only if no Custom entry matches [default: Custom]
    #[arg(long = "policyType")]
    policy_type: Option<String>,
}

#[derive(Args)]
#[command(mut_arg("cluster", |arg| arg.help("All masters of this cluster [default: of all clusters]")))]
pub(crate) struct GetAclArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    /// The user, as User:NAME
    #[arg(short, long)]
    pub(crate) subject: String,
}

#[derive(Args)]
#[command(mut_arg("cluster", |arg| arg.help("All masters of this cluster [default: of all clusters]")))]
struct ListAclArgs {
    #[command(flatten)]
    target: Target,
    /// Only subjects that contain this text
    #[arg(short, long)]
    subject: Option<String>,
    /// Only resources that contain this text
    #[arg(short, long)]
    resource: Option<String>,
}

#[derive(Args)]
struct CopyAclArgs {
    #[command(flatten)]
    direction: Direction,
    /// Only these subjects, separated by ,
    #[arg(short, long)]
    subjects: Option<List>,
}

#[derive(Args)]
#[command(mut_arg("cluster", |arg| arg.help("All masters of this cluster [default: of all clusters]")))]
struct AclCheckArgs {
    /// A user, or an account of plain_acl.yml
    user: String,
    /// Pub, Sub, Create, Update, Delete, Get or List
    action: String,
    /// Topic:NAME, Group:NAME or Cluster:NAME
    resource: String,
    #[command(flatten)]
    target: Target,
    /// The client's address; without it, rules limited to addresses are ignored
    #[arg(short = 'i', long = "sourceIp")]
    source_ip: Option<String>,
}

/// `operation` names the command in the report.
async fn merge_entries(cx: &Context, args: &EntryArgs, operation: &str) -> Outcome {
    let mut entry = PolicyEntryInfo::default();
    entry.actions = args.actions.0.clone();
    entry.source_ips = args.source_ip.clone().unwrap_or_default().0;
    entry.decision = args.decision.clone();
    let mut policy = PolicyInfo::default();
    policy.policy_type = Some(args.policy_type.clone());
    for resource in args.resources.0.iter().cloned() {
        entry.resource = resource;
        policy.entries.push(entry.clone());
    }
    let mut acl = AclInfo::default();
    acl.subject = args.subject.clone();
    acl.policies.push(policy);
    // A new entry replaces the existing one for its resource. Read the existing entries first, to warn about those that
    // will be replaced.
    let brokers = args.target.settings_sources(cx, Needs::AnyMember).await?;
    let mut warnings = BTreeSet::new();
    for existing in cx
        .map_concurrently(&brokers, |addr| cx.admin.acl(addr, &acl.subject))
        .await
    {
        let existing = existing.map(Vec::from_iter);
        warnings.extend(replacement_warnings(existing, std::slice::from_ref(&acl)));
    }
    let report = change_everywhere(cx, &args.target, operation, async |addr| {
        cx.admin.update_acl(addr, &acl).await
    })
    .await?;
    Ok(report.with_warnings(warnings))
}

async fn delete(cx: &Context, args: &DeleteAclArgs) -> Outcome {
    let subject = &args.subject;
    let policy = args.policy_type.as_deref().unwrap_or("Custom");
    let resource = args.resources.as_deref();
    if resource.is_none() && args.policy_type.is_some() {
        return Err(Failure::Usage(
            "--policyType needs -r: without it, the entries of both policies are deleted"
                .to_owned(),
        ));
    }
    if let Some(resource) = resource {
        let what = format!("an entry of {subject} for {resource} (see `mqadmin user describe`)");
        check_exists(cx, &args.target, &what, async |addr| {
            let acl = cx.admin.acl(addr, subject).await?.unwrap_or_default();
            let mut entries = acl.policies.iter().flat_map(|policy| &policy.entries);
            Ok(entries.any(|entry| entry.resource == resource))
        })
        .await?;
    }
    change_everywhere(
        cx,
        &args.target,
        "delete acl",
        async |addr| match resource {
            Some(resource) => {
                cx.admin
                    .delete_acl_entry(addr, subject, policy, resource)
                    .await
            }
            None => cx.admin.delete_acl(addr, subject).await,
        },
    )
    .await
}

pub(crate) async fn get(cx: &Context, args: &GetAclArgs) -> Outcome {
    let brokers = args.target.masters_or_all(cx).await?;
    let (answers, failures) = cx
        .fan_out(&brokers, |addr| cx.admin.acl(addr, &args.subject))
        .await?;
    Ok(acl_table(&flatten_answers(answers, Option::into_iter)).with_failures(failures))
}

async fn list_acls(cx: &Context, args: &ListAclArgs) -> Outcome {
    let brokers = args.target.masters_or_all(cx).await?;
    let (answers, failures) = cx
        .fan_out(&brokers, |addr| {
            cx.admin
                .acls(addr, args.subject.as_deref(), args.resource.as_deref())
        })
        .await?;
    Ok(acl_table(&flatten_answers(answers, Vec::into_iter)).with_failures(failures))
}

struct Row<'a> {
    addr: &'a str,
    subject: &'a str,
    policy_type: &'a str,
    entry: &'a PolicyEntryInfo,
}

fn acl_table(acls: &[(&str, AclInfo)]) -> Report {
    let mut rows = Vec::new();
    for (addr, acl) in acls {
        for policy in &acl.policies {
            rows.extend(policy.entries.iter().map(|entry| Row {
                addr,
                subject: &acl.subject,
                policy_type: policy_type(policy),
                entry,
            }));
        }
    }
    Report::default().columns(
        &rows,
        &[
            ("#Subject", "subject", |row| plain_cell(row.subject)),
            ("#PolicyType", "policyType", |row| {
                plain_cell(row.policy_type)
            }),
            ("#Resource", "resource", |row| {
                plain_cell(&*row.entry.resource)
            }),
            ("#Actions", "actions", |row| in_brackets(&row.entry.actions)),
            ("#SourceIp", "sourceIps", |row| {
                in_brackets(&row.entry.source_ips)
            }),
            ("#Decision", "decision", |row| {
                plain_cell(&*row.entry.decision)
            }),
            ("#Addr", "addr", |row| plain_cell(row.addr)),
        ],
    )
}

fn in_brackets(items: &[String]) -> Cell {
    formatted_cell(items, format!("[{}]", items.join(",")))
}

async fn check(cx: &Context, args: &AclCheckArgs) -> Outcome {
    let brokers = args.target.masters_or_all(cx).await?;
    let (verdicts, failures) = cx
        .fan_out(&brokers, |addr| {
            cx.admin.check_access(
                addr,
                &args.user,
                &args.action,
                &args.resource,
                args.source_ip.as_deref(),
            )
        })
        .await?;
    let report = Report::default().columns(
        &verdicts,
        &[
            ("#Addr", "addr", |(addr, _)| plain_cell(*addr)),
            ("#Result", "allowed", |(_, verdict)| {
                formatted_cell(
                    verdict.allowed,
                    if verdict.allowed { "allowed" } else { "denied" },
                )
            }),
            ("#Rule", "rule", |(_, verdict)| plain_cell(&*verdict.rule)),
        ],
    );
    Ok(report.with_failures(failures))
}

//! The policies of ACL 2.0, with the commands and options of the stock tool of 5.5, and `aclCheck`.

use std::collections::BTreeSet;

use minimq_protocol::body::{AclInfo, PolicyEntryInfo, PolicyInfo};

use super::access::list;
use super::internals::{chosen, parts};
use super::replaced_entries::replaced_entries;
use super::user_copies::copy_acls;
use super::users::{BROKER, FROM, MASTERS, MEMBERS, TO, change_everywhere, check_exists};
use crate::columns::{Cell, same, shown};
use crate::command::{CommandSpec, Kind, Opt, Outcome, long, optional, required, word};
use crate::context::Context;
use crate::failure::Failure;
use crate::report::Report;

const SUBJECT: Opt = required('s', "subject", "The user, as User:NAME");
const POLICY: Opt = long(
    "policyType",
    Kind::Default("Custom"),
    "Custom, or Default, whose entries count only if no Custom one fits",
);
const ENTRY: &[Opt] = &[
    BROKER,
    MEMBERS,
    SUBJECT,
    required(
        'r',
        "resources",
        "Such as Topic:Orders, Group:billing-*, Cluster:NAME or *, separated by ,",
    ),
    required(
        'a',
        "actions",
        "Pub, Sub, Create, Update, Delete, Get, List or All, separated by ,",
    ),
    required('d', "decision", "Allow or Deny"),
    optional(
        'i',
        "sourceIp",
        "Only for clients at these addresses or CIDR blocks, separated by ,",
    ),
    POLICY,
];

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "createAcl",
        about: "Allow or deny actions of a user on topics, groups or the cluster",
        example: "createAcl -c DefaultCluster -s User:billing -r Topic:Orders,Group:billing -a Sub -d Allow",
        options: ENTRY,
        danger: None,
        run: |cx| Box::pin(merge(cx, "create acl")),
    },
    CommandSpec {
        name: "updateAcl",
        about: "Replace a user's entries for some resources, as createAcl does",
        example: "updateAcl -c DefaultCluster -s User:billing -r Topic:Orders -a Pub,Sub -d Allow",
        options: ENTRY,
        danger: None,
        run: |cx| Box::pin(merge(cx, "update acl")),
    },
    CommandSpec {
        name: "deleteAcl",
        about: "Remove a user's entry for one resource, or all its entries",
        example: "deleteAcl -c DefaultCluster -s User:billing -r Topic:Orders",
        options: &[
            BROKER,
            MEMBERS,
            SUBJECT,
            optional(
                'r',
                "resources",
                "The resource of the entry [default: all entries]",
            ),
            POLICY,
        ],
        danger: Some("deletes entries of the user's policies"),
        run: |cx| Box::pin(delete(cx)),
    },
    CommandSpec {
        name: "getAcl",
        about: "Show the policies of a user",
        example: "getAcl -c DefaultCluster -s User:billing",
        options: &[BROKER, MASTERS, SUBJECT],
        danger: None,
        run: |cx| Box::pin(get(cx)),
    },
    CommandSpec {
        name: "listAcl",
        about: "List the policies of all users",
        example: "listAcl -c DefaultCluster -r Orders",
        options: &[
            BROKER,
            MASTERS,
            optional('s', "subject", "Only subjects that contain this"),
            optional('r', "resource", "Only resources that contain this"),
        ],
        danger: None,
        run: |cx| Box::pin(list_acls(cx)),
    },
    CommandSpec {
        name: "copyAcl",
        about: "Add the policies of one broker to those of another",
        example: "copyAcl -f broker-a -t broker-b",
        options: &[
            FROM,
            TO,
            optional('s', "subjects", "Only these subjects, separated by ,"),
        ],
        danger: None,
        run: |cx| Box::pin(copy_acls(cx)),
    },
    CommandSpec {
        name: "aclCheck",
        about: "Say whether a user may do something, and by which rule",
        example: "aclCheck billing Sub Topic:Orders",
        options: &[
            word("USER", "A user, or an account of plain_acl.yml"),
            word("ACTION", "Pub, Sub, Create, Update, Delete, Get or List"),
            word("RESOURCE", "Topic:NAME, Group:NAME or Cluster:NAME"),
            BROKER,
            MASTERS,
            optional(
                'i',
                "sourceIp",
                "The client's address; without it, rules with addresses do not count",
            ),
        ],
        danger: None,
        run: |cx| Box::pin(check(cx)),
    },
];

async fn merge(cx: &Context, what: &str) -> Outcome {
    let mut entry = PolicyEntryInfo::default();
    entry.actions = list(cx, "actions").unwrap_or_default();
    entry.source_ips = list(cx, "sourceIp").unwrap_or_default();
    entry.decision = cx.text("decision")?.to_owned();
    let mut policy = PolicyInfo::default();
    policy.policy_type = Some(cx.text("policyType")?.to_owned());
    for resource in list(cx, "resources").unwrap_or_default() {
        entry.resource = resource;
        policy.entries.push(entry.clone());
    }
    let mut acl = AclInfo::default();
    acl.subject = cx.text("subject")?.to_owned();
    acl.policies.push(policy);
    let brokers = cx.brokers_and_slaves().await?;
    let mut warnings = BTreeSet::new();
    for before in cx
        .all(&brokers, |addr| cx.admin.acl(addr, &acl.subject))
        .await
    {
        let before = before.map(Vec::from_iter);
        warnings.extend(replaced_entries(before, std::slice::from_ref(&acl)));
    }
    let report =
        change_everywhere(cx, what, async |addr| cx.admin.update_acl(addr, &acl).await).await?;
    Ok(report.with_warnings(warnings))
}

async fn delete(cx: &Context) -> Outcome {
    let subject = cx.text("subject")?;
    let policy = cx.text("policyType")?;
    let resource = cx.optional("resources");
    if resource.is_none() && cx.was_given("policyType") {
        return Err(Failure::Usage(
            "--policyType needs -r: without it, the entries of both policies are deleted"
                .to_owned(),
        ));
    }
    if let Some(resource) = resource {
        let what = format!("an entry of {subject} for {resource} (see getAcl)");
        check_exists(cx, &what, async |addr| {
            let acl = cx.admin.acl(addr, subject).await?.unwrap_or_default();
            let mut entries = acl.policies.iter().flat_map(|policy| &policy.entries);
            Ok(entries.any(|entry| entry.resource == resource))
        })
        .await?;
    }
    change_everywhere(cx, "delete acl", async |addr| match resource {
        Some(resource) => {
            cx.admin
                .delete_acl_entry(addr, subject, policy, resource)
                .await
        }
        None => cx.admin.delete_acl(addr, subject).await,
    })
    .await
}

async fn get(cx: &Context) -> Outcome {
    let subject = cx.text("subject")?;
    let brokers = chosen(cx).await?;
    let (done, missing) = cx
        .each(&brokers, |addr| cx.admin.acl(addr, subject))
        .await?;
    Ok(table(&parts(done, Option::into_iter)).missing(missing))
}

async fn list_acls(cx: &Context) -> Outcome {
    let brokers = chosen(cx).await?;
    let (done, missing) = cx
        .each(&brokers, |addr| {
            cx.admin
                .acls(addr, cx.optional("subject"), cx.optional("resource"))
        })
        .await?;
    Ok(table(&parts(done, Vec::into_iter)).missing(missing))
}

struct Row<'a> {
    addr: &'a str,
    subject: &'a str,
    policy_type: &'a str,
    entry: &'a PolicyEntryInfo,
}

fn table(acls: &[(&str, AclInfo)]) -> Report {
    let mut rows = Vec::new();
    for (addr, acl) in acls {
        for policy in &acl.policies {
            let policy_type = policy.policy_type.as_deref().unwrap_or("Custom");
            rows.extend(policy.entries.iter().map(|entry| Row {
                addr,
                subject: &acl.subject,
                policy_type,
                entry,
            }));
        }
    }
    Report::default().columns(
        &rows,
        &[
            ("#Subject", "subject", |row| same(row.subject)),
            ("#PolicyType", "policyType", |row| same(row.policy_type)),
            ("#Resource", "resource", |row| same(&*row.entry.resource)),
            ("#Actions", "actions", |row| in_brackets(&row.entry.actions)),
            ("#SourceIp", "sourceIps", |row| {
                in_brackets(&row.entry.source_ips)
            }),
            ("#Decision", "decision", |row| same(&*row.entry.decision)),
            ("#Addr", "addr", |row| same(row.addr)),
        ],
    )
}

fn in_brackets(items: &[String]) -> Cell {
    shown(items, format!("[{}]", items.join(",")))
}

async fn check(cx: &Context) -> Outcome {
    let user = cx.text("USER")?;
    let action = cx.text("ACTION")?;
    let resource = cx.text("RESOURCE")?;
    let brokers = chosen(cx).await?;
    let (verdicts, missing) = cx
        .each(&brokers, |addr| {
            cx.admin
                .check_access(addr, user, action, resource, cx.optional("sourceIp"))
        })
        .await?;
    let report = Report::default().columns(
        &verdicts,
        &[
            ("#Addr", "addr", |(addr, _)| same(*addr)),
            ("#Result", "allowed", |(_, verdict)| {
                shown(
                    verdict.allowed,
                    if verdict.allowed { "allowed" } else { "denied" },
                )
            }),
            ("#Rule", "rule", |(_, verdict)| same(&*verdict.rule)),
        ],
    );
    Ok(report.missing(missing))
}

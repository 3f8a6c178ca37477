//! Access control: accounts and white lists of brokers.

use std::io::BufRead;

use minimq_common::user_text;
use minimq_protocol::body::PlainAccessConfig;
use serde_json::json;

use crate::columns::{same, shown};
use crate::command::{CommandSpec, Outcome, optional, required};
use crate::context::Context;
use crate::failure::Failure;
use crate::queries::replication::absent_members;
use crate::report::Report;

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "updateAclConfig",
        about: "Create an account on brokers, or change its secret and permissions",
        example: "updateAclConfig -c DefaultCluster -a billing -s secret123 -t Orders=SUB",
        options: &[
            optional('b', "brokerAddr", "The broker, name or host:port"),
            optional(
                'c',
                "clusterName",
                "All brokers of this cluster, with slaves",
            ),
            required('a', "accessKey", "The account"),
            required(
                's',
                "secretKey",
                "Its secret, at least 7 characters; - reads it from standard input",
            ),
            optional(
                'w',
                "whiteRemoteAddress",
                "Addresses from which it needs no signature",
            ),
            optional('i', "defaultTopicPerm", "DENY, PUB, SUB or PUB|SUB"),
            optional('u', "defaultGroupPerm", "DENY, PUB, SUB or PUB|SUB"),
            optional('t', "topicPerms", "topicA=DENY,topicB=SUB"),
            optional('g', "groupPerms", "groupA=DENY,groupB=SUB"),
            optional('m', "admin", "true or false"),
        ],
        danger: None,
        run: |cx| Box::pin(update(cx)),
    },
    CommandSpec {
        name: "deleteAclConfig",
        about: "Remove an account from brokers",
        example: "deleteAclConfig -c DefaultCluster -a billing",
        options: &[
            optional('b', "brokerAddr", "The broker, name or host:port"),
            optional(
                'c',
                "clusterName",
                "All brokers of this cluster, with slaves",
            ),
            required('a', "accessKey", "The account"),
        ],
        danger: Some("deletes the account"),
        run: |cx| Box::pin(delete(cx)),
    },
    CommandSpec {
        name: "clusterAclConfigVersion",
        about: "Show which version of the access rules each broker has",
        example: "clusterAclConfigVersion -c DefaultCluster",
        options: &[
            optional('b', "brokerAddr", "The broker, name or host:port"),
            optional('c', "clusterName", "All masters of this cluster"),
        ],
        danger: None,
        run: |cx| Box::pin(versions(cx)),
    },
    CommandSpec {
        name: "updateGlobalWhiteAddr",
        about: "Set the addresses whose requests brokers accept without a signature",
        example: "updateGlobalWhiteAddr -c DefaultCluster -g 10.0.0.*,127.0.0.1",
        options: &[
            optional('b', "brokerAddr", "The broker, name or host:port"),
            optional(
                'c',
                "clusterName",
                "All brokers of this cluster, with slaves",
            ),
            required(
                'g',
                "globalWhiteRemoteAddresses",
                "Addresses, separated by ,",
            ),
            optional('p', "aclFileFullPath", "The rules file they are written to"),
        ],
        danger: None,
        run: |cx| Box::pin(white_addresses(cx)),
    },
];

pub(super) fn list(cx: &Context, long: &str) -> Option<Vec<String>> {
    cx.verbatim(long)
        .map(|text| text.split(',').map(|item| item.trim().to_owned()).collect())
}

/// Reads the secret. `-` means standard input, so that the secret is not visible in the list of processes.
pub(super) fn secret(cx: &Context, long: &str) -> Result<String, Failure> {
    let text = cx.text(long)?;
    if text != "-" {
        return Ok(text.to_owned());
    }
    let mut line = String::new();
    user_text::reader(std::io::stdin())
        .and_then(|mut input| input.read_line(&mut line))
        .map_err(|error| Failure::io("cannot read the secret", error))?;
    match line.trim() {
        "" => Err(Failure::Usage(
            "there is no secret on standard input".to_owned(),
        )),
        secret => Ok(secret.to_owned()),
    }
}

/// Describes an account without its secret.
fn describe(account: &PlainAccessConfig) -> String {
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let list = |values: &Option<Vec<String>>| values.clone().unwrap_or_default().join(",");
    format!(
        "PlainAccessConfig [accessKey={}, whiteRemoteAddress={}, defaultTopicPerm={}, defaultGroupPerm={}, topicPerms=[{}], groupPerms=[{}], admin={}]",
        text(&account.access_key),
        text(&account.white_remote_address),
        text(&account.default_topic_perm),
        text(&account.default_group_perm),
        list(&account.topic_perms),
        list(&account.group_perms),
        account.admin
    )
}

/// The brokers that get a change, and a line for each that misses it. Accounts are not copied between brokers, so a
/// member that misses a change brings the old rules back when it is elected.
pub(super) async fn targets(cx: &Context) -> Result<(Vec<String>, Vec<String>), Failure> {
    let brokers = cx.brokers_and_slaves().await?;
    if cx.optional("brokerAddr").is_some() {
        return Ok((brokers, Vec::new()));
    }
    let not_reached = |who| {
        format!("{who} was not reached and keeps its old rules: repeat the command when it is back")
    };
    let mut absent: Vec<String> = match absent_members(cx, cx.optional("clusterName")).await {
        Ok(members) => members.into_iter().map(not_reached).collect(),
        Err(failure) => vec![format!(
            "cannot tell whether every member was reached: {}",
            failure.describe()
        )],
    };
    // A member that registers between the two questions is in neither answer.
    let late = cx.brokers_and_slaves().await?.into_iter();
    absent.extend(late.filter(|addr| !brokers.contains(addr)).map(not_reached));
    Ok((brokers, absent))
}

async fn update(cx: &Context) -> Outcome {
    let account = PlainAccessConfig {
        access_key: Some(cx.text("accessKey")?.to_owned()),
        secret_key: Some(secret(cx, "secretKey")?),
        white_remote_address: cx
            .verbatim("whiteRemoteAddress")
            .map(|list| list.trim().to_owned()),
        default_topic_perm: cx.optional("defaultTopicPerm").map(str::to_owned),
        default_group_perm: cx.optional("defaultGroupPerm").map(str::to_owned),
        topic_perms: list(cx, "topicPerms"),
        group_perms: list(cx, "groupPerms"),
        admin: match cx.optional("admin") {
            Some(_) => cx.boolean("admin")?,
            None => false,
        },
    };
    let (brokers, absent) = targets(cx).await?;
    let (done, missing) = cx
        .each(&brokers, |addr| cx.admin.set_account(addr, &account))
        .await?;
    let addrs: Vec<&str> = done.iter().map(|(addr, ())| *addr).collect();
    let lines = addrs
        .iter()
        .map(|addr| format!("create or update plain access config to {addr} success."));
    Ok(
        Report::new(json!({ "accessKey": account.access_key, "brokers": addrs }))
            .lines(lines)
            .line(describe(&account))
            .missing(missing)
            .missing(absent),
    )
}

async fn delete(cx: &Context) -> Outcome {
    let key = cx.text("accessKey")?;
    let (brokers, absent) = targets(cx).await?;
    let (done, missing) = cx
        .each(&brokers, |addr| cx.admin.delete_account(addr, key))
        .await?;
    let addrs: Vec<&str> = done.iter().map(|(addr, ())| *addr).collect();
    let lines = addrs
        .iter()
        .map(|addr| format!("delete plain access config account from {addr} success."));
    Ok(Report::new(json!({ "accessKey": key, "brokers": addrs }))
        .lines(lines)
        .line(format!("account's accesskey is:{key}"))
        .missing(missing)
        .missing(absent))
}

async fn versions(cx: &Context) -> Outcome {
    let brokers = cx.brokers().await?;
    let (done, missing) = cx
        .each(&brokers, |addr| cx.admin.access_version(addr))
        .await?;
    let mut versions = Vec::new();
    for (_, found) in &done {
        let files = found.files.0.iter();
        let before = versions.len();
        versions.extend(files.map(|(file, version)| (found, file.as_str(), version)));
        if versions.len() == before {
            versions.push((found, "", &found.version));
        }
    }
    let report = Report::default().columns(
        &versions,
        &[
            ("#Cluster Name", "cluster", |(found, ..)| {
                same(&*found.cluster)
            }),
            ("#Broker Name", "broker", |(found, ..)| {
                same(&*found.broker_name)
            }),
            ("#Broker Addr", "addr", |(found, ..)| {
                same(&*found.broker_addr)
            }),
            ("#AclFilePath", "file", |(_, file, _)| same(*file)),
            ("#AclConfigVersionNum", "counter", |(.., version)| {
                same(version.counter)
            }),
            ("#AclLastUpdateTime", "timestamp", |(.., version)| {
                shown(
                    version.timestamp,
                    crate::text::time_or_na(version.timestamp),
                )
            }),
        ],
    );
    let scope = match cx.optional("brokerAddr") {
        Some(_) => "broker",
        None => "cluster",
    };
    Ok(report
        .line(format!(
            "get {scope}'s plain access config version success."
        ))
        .missing(missing))
}

async fn white_addresses(cx: &Context) -> Outcome {
    let addresses = cx.text("globalWhiteRemoteAddresses")?;
    let file = cx.optional("aclFileFullPath");
    let (brokers, absent) = targets(cx).await?;
    let (done, missing) = cx
        .each(&brokers, |addr| {
            cx.admin.set_global_white_addrs(addr, addresses, file)
        })
        .await?;
    let addrs: Vec<&str> = done.iter().map(|(addr, ())| *addr).collect();
    let lines = addrs
        .iter()
        .map(|addr| format!("update global white remote addresses to {addr} success."));
    Ok(
        Report::new(json!({ "addresses": addresses, "brokers": addrs }))
            .lines(lines)
            .missing(missing)
            .missing(absent),
    )
}

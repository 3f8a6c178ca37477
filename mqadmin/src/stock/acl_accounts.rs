//! The commands for RocketMQ 4's access control (ACL 1.0): accounts, the global IP white list, and the version of each
//! broker's rules.

use std::io::BufRead;

use clap::Args;
use minimq_client::Error;
use minimq_common::user_text;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;
use minimq_ops::failure::Failure;
use minimq_ops::options::values::{List, OrEmpty};
use minimq_ops::output::columns::{formatted_cell, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::process;
use minimq_ops::queries::replication::absent_members;
use minimq_protocol::body::PlainAccessConfig;
use serde_json::{Value, json};

use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "updateAclConfig",
        about: "Create an account on brokers, or change its secret and permissions",
        example: "updateAclConfig -c DefaultCluster -a billing -s secret123 -t Orders=SUB",
        confirmation: None,
        run: &Run::of(update),
    },
    CommandSpec {
        name: "deleteAclConfig",
        about: "Remove an account from brokers",
        example: "deleteAclConfig -c DefaultCluster -a billing",
        confirmation: Some("deletes the account"),
        run: &Run::of(delete),
    },
    CommandSpec {
        name: "clusterAclConfigVersion",
        about: "Show which version of the access rules each broker has",
        example: "clusterAclConfigVersion -c DefaultCluster",
        confirmation: None,
        run: &Run::of(versions),
    },
    CommandSpec {
        name: "updateGlobalWhiteAddr",
        about: "Set the addresses whose requests brokers accept without a signature",
        example: "updateGlobalWhiteAddr -c DefaultCluster -g 10.0.0.*,127.0.0.1",
        confirmation: None,
        run: &Run::of(update_white_addresses),
    },
];

#[derive(Args)]
#[command(mut_arg("cluster", |arg| arg.help(Target::WITH_SLAVES)))]
struct UpdateAclConfigArgs {
    #[command(flatten)]
    target: Target,
    /// The account
    #[arg(short, long = "accessKey")]
    access_key: String,
    /// The account's secret, at least 7 characters; - reads it from standard input
    #[arg(short, long = "secretKey")]
    secret_key: String,
    /// Addresses from which the account needs no signature
    #[arg(short, long = "whiteRemoteAddress")]
    white_remote_address: Option<OrEmpty>,
    /// The permission for unlisted topics: DENY, PUB, SUB or PUB|SUB
    #[arg(short = 'i', long = "defaultTopicPerm")]
    default_topic_perm: Option<String>,
    /// The permission for unlisted groups: DENY, PUB, SUB or PUB|SUB
    #[arg(short = 'u', long = "defaultGroupPerm")]
    default_group_perm: Option<String>,
    /// Permissions per topic, such as topicA=DENY,topicB=SUB
    #[arg(short, long = "topicPerms")]
    topic_perms: Option<OrEmpty>,
    /// Permissions per group, such as groupA=DENY,groupB=SUB
    #[arg(short, long = "groupPerms")]
    group_perms: Option<OrEmpty>,
    /// Whether the account is an admin: true or false
    #[arg(short = 'm', long)]
    admin: Option<bool>,
}

#[derive(Args)]
#[command(mut_arg("cluster", |arg| arg.help(Target::WITH_SLAVES)))]
struct DeleteAclConfigArgs {
    #[command(flatten)]
    target: Target,
    /// The account
    #[arg(short, long = "accessKey")]
    access_key: String,
}

#[derive(Args)]
#[command(mut_arg("cluster", |arg| arg.help(Target::WITH_SLAVES)))]
struct UpdateGlobalWhiteAddrArgs {
    #[command(flatten)]
    target: Target,
    /// Addresses, separated by ,
    #[arg(short = 'g', long = "globalWhiteRemoteAddresses")]
    addresses: String,
    /// The rules file to write the addresses to
    #[arg(short = 'p', long = "aclFileFullPath")]
    file: Option<String>,
}

/// `-` reads the secret from standard input, which keeps it out of the list of processes.
pub(super) fn read_secret(text: &str) -> Result<String, Failure> {
    if text != "-" {
        return Ok(text.to_owned());
    }
    let mut line = String::new();
    user_text::reader(process::standard_input())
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
        "PlainAccessConfig [accessKey={}, whiteRemoteAddress={}, defaultTopicPerm={}, defaultGroupPerm={}, \
         topicPerms=[{}], groupPerms=[{}], admin={}]",
        text(&account.access_key),
        text(&account.white_remote_address),
        text(&account.default_topic_perm),
        text(&account.default_group_perm),
        list(&account.topic_perms),
        list(&account.group_perms),
        account.admin
    )
}

/// Returns the addresses of the brokers to change, and a warning for each broker that will miss the change. Accounts
/// are not replicated, so a slave that misses a change brings the old rules back when it is elected master.
async fn brokers_to_change(
    cx: &Context,
    target: &Target,
) -> Result<(Vec<String>, Vec<String>), Failure> {
    let brokers = target.members(cx).await?;
    if target.broker.is_some() {
        return Ok((brokers, Vec::new()));
    }
    let not_reached = |member| {
        format!(
            "{member} was not reached and keeps its old rules: repeat the command when it is back"
        )
    };
    let mut warnings: Vec<String> = match absent_members(cx, target.cluster.as_deref()).await {
        Ok(members) => members.into_iter().map(not_reached).collect(),
        Err(failure) => vec![format!(
            "cannot tell whether every member was reached: {}",
            failure.describe()
        )],
    };
    // A broker that has registered meanwhile is in neither `brokers` nor `warnings`, so list the members again.
    let members_now = target.members(cx).await?.into_iter();
    warnings.extend(
        members_now
            .filter(|addr| !brokers.contains(addr))
            .map(not_reached),
    );
    Ok((brokers, warnings))
}

async fn change_rules(
    cx: &Context,
    target: &Target,
    line_prefix: &str,
    json: Value,
    change: impl AsyncFn(&str) -> Result<(), Error>,
) -> Outcome {
    let (brokers, warnings) = brokers_to_change(cx, target).await?;
    let (answers, failures) = cx.fan_out(&brokers, |addr| change(addr)).await?;
    let addrs = Vec::from_iter(answers.iter().map(|(addr, ())| *addr));
    Ok(Report::new(json)
        .with_field("brokers", json!(addrs))
        .lines(
            addrs
                .iter()
                .map(|addr| format!("{line_prefix} {addr} success.")),
        )
        .with_failures(failures)
        .with_failures(warnings))
}

async fn update(cx: &Context, args: &UpdateAclConfigArgs) -> Outcome {
    let account = PlainAccessConfig {
        access_key: Some(args.access_key.clone()),
        secret_key: Some(read_secret(&args.secret_key)?),
        white_remote_address: args.white_remote_address.as_deref().map(str::to_owned),
        default_topic_perm: args.default_topic_perm.clone(),
        default_group_perm: args.default_group_perm.clone(),
        topic_perms: args.topic_perms.as_deref().map(|text| List::from(text).0),
        group_perms: args.group_perms.as_deref().map(|text| List::from(text).0),
        admin: args.admin.unwrap_or(false),
    };
    let json = json!({ "accessKey": account.access_key });
    let set = async |addr: &str| cx.admin.set_account(addr, &account).await;
    let line_prefix = "create or update plain access config to";
    let report = change_rules(cx, &args.target, line_prefix, json, set).await?;
    Ok(report.line(describe(&account)))
}

async fn delete(cx: &Context, args: &DeleteAclConfigArgs) -> Outcome {
    let key = &args.access_key;
    let json = json!({ "accessKey": key });
    let delete = async |addr: &str| cx.admin.delete_account(addr, key).await;
    let line_prefix = "delete plain access config account from";
    let report = change_rules(cx, &args.target, line_prefix, json, delete).await?;
    Ok(report.line(format!("account's accesskey is:{key}")))
}

async fn versions(cx: &Context, target: &Target) -> Outcome {
    let brokers = target.masters(cx).await?;
    let (answers, failures) = cx
        .fan_out(&brokers, |addr| cx.admin.access_version(addr))
        .await?;
    let mut versions = Vec::new();
    for (_, acl) in &answers {
        let files = acl.files.0.iter();
        let rows_before = versions.len();
        versions.extend(files.map(|(file, version)| (acl, file.as_str(), version)));
        // A broker that reports no versions per file gets one row with its overall version.
        if versions.len() == rows_before {
            versions.push((acl, "", &acl.version));
        }
    }
    let report = Report::default().columns(
        &versions,
        &[
            ("#Cluster Name", "cluster", |(acl, ..)| {
                plain_cell(&*acl.cluster)
            }),
            ("#Broker Name", "broker", |(acl, ..)| {
                plain_cell(&*acl.broker_name)
            }),
            ("#Broker Addr", "addr", |(acl, ..)| {
                plain_cell(&*acl.broker_addr)
            }),
            ("#AclFilePath", "file", |(_, file, _)| plain_cell(*file)),
            ("#AclConfigVersionNum", "counter", |(.., version)| {
                plain_cell(version.counter)
            }),
            ("#AclLastUpdateTime", "timestamp", |(.., version)| {
                formatted_cell(
                    version.timestamp,
                    minimq_ops::output::text::time_or_na(version.timestamp),
                )
            }),
        ],
    );
    let scope = match target.broker.as_deref() {
        Some(_) => "broker",
        None => "cluster",
    };
    Ok(report
        .line(format!(
            "get {scope}'s plain access config version success."
        ))
        .with_failures(failures))
}

async fn update_white_addresses(cx: &Context, args: &UpdateGlobalWhiteAddrArgs) -> Outcome {
    let (addresses, file) = (&args.addresses, args.file.as_deref());
    let json = json!({ "addresses": addresses });
    let set = async |addr: &str| cx.admin.set_global_white_addrs(addr, addresses, file).await;
    let line_prefix = "update global white remote addresses to";
    change_rules(cx, &args.target, line_prefix, json, set).await
}

//! `kvList` and `aclList`, which list a name server's key-value pairs and a broker's ACL accounts.

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::output::columns::{Cell, Column, formatted_cell, json_rows, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::queries::answers::is_unsupported_request;
use minimq_protocol::body::PlainAccessConfig;
use serde_json::json;

use super::diagnostics::MastersArgs;
use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "kvList",
        about: "List the keys and values of a namespace on the name servers",
        example: "kvList -s ORDER_TOPIC_CONFIG",
        confirmation: None,
        run: &Run::of(list_key_values),
    },
    CommandSpec {
        name: "aclList",
        about: "List the accounts of brokers with their permissions, without secrets",
        example: "aclList -b broker-a",
        confirmation: None,
        run: &Run::of(list_accounts),
    },
];

#[derive(Args)]
struct KvListArgs {
    /// The namespace
    #[arg(short = 's', long)]
    namespace: String,
}

async fn list_key_values(cx: &Context, args: &KvListArgs) -> Outcome {
    let table = cx.admin.list_kv(&args.namespace).await?;
    Ok(Report::new(json!(table)).text_columns(
        &table,
        &[
            ("Key", |(key, _)| plain_cell(key.as_str())),
            ("Value", |(_, value)| plain_cell(value.as_str())),
        ],
    ))
}

async fn list_accounts(cx: &Context, args: &MastersArgs) -> Outcome {
    let brokers = args.target.masters_or_all(cx).await?;
    let result = cx
        .fan_out(&brokers, |addr| cx.admin.access_rules(addr))
        .await;
    let (answers, failures) = match result {
        Err(Failure::Client(error)) if is_unsupported_request(&error) => {
            return Err(Failure::Refused(format!(
                "{}: only RocketMQ brokers of 4.6.0 to 4.9.7 give their accounts away; others keep them to their file \
                 (`mqadmin clusterAclConfigVersion` shows where)",
                Failure::from(error).describe()
            )));
        }
        other => other?,
    };
    let (mut rows, mut json) = (Vec::new(), Vec::new());
    for (addr, rules) in answers {
        let white_list = rules.global_white_addrs.unwrap_or_default();
        let accounts = rules.plain_access_configs.into_iter().flatten();
        let broker_rows: Vec<_> = accounts.map(|account| (addr.to_owned(), account)).collect();
        json.push(json!({
            "addr": addr,
            "globalWhiteAddrs": white_list,
            "accounts": json_rows(&broker_rows, ACCOUNT_COLUMNS),
        }));
        rows.extend(broker_rows);
    }
    let report = Report::default().columns(&rows, ACCOUNT_COLUMNS);
    Ok(report.with_json(json.into()).with_failures(failures))
}

/// Each row is the address of a broker and one of its accounts.
const ACCOUNT_COLUMNS: &[Column<(String, PlainAccessConfig)>] = &[
    ("Address", "", |(addr, _)| plain_cell(addr.as_str())),
    ("Account", "accessKey", |(_, account)| {
        plain_cell(account.access_key.clone())
    }),
    ("Admin", "admin", |(_, account)| plain_cell(account.admin)),
    ("White Address", "whiteRemoteAddress", |(_, account)| {
        plain_cell(account.white_remote_address.clone())
    }),
    ("Topics", "defaultTopicPerm", |(_, account)| {
        plain_cell(account.default_topic_perm.clone())
    }),
    ("Groups", "defaultGroupPerm", |(_, account)| {
        plain_cell(account.default_group_perm.clone())
    }),
    ("Topic Perms", "topicPerms", |(_, account)| {
        permissions(account.topic_perms.as_deref())
    }),
    ("Group Perms", "groupPerms", |(_, account)| {
        permissions(account.group_perms.as_deref())
    }),
];

fn permissions(list: Option<&[String]>) -> Cell {
    formatted_cell(list, list.unwrap_or_default().join(","))
}

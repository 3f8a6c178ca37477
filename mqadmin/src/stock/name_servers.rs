//! The commands that change the name servers' key-value store, and read or change the name servers' own settings.

use std::collections::BTreeMap;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::output::report::Report;
use minimq_ops::queries::parse_properties;
use serde_json::json;

use super::brokers::config_report;
use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "updateKvConfig",
        about: "Set a key in a namespace on the name servers",
        example: "updateKvConfig -s ORDER_TOPIC_CONFIG -k Orders -v broker-a:4",
        confirmation: None,
        run: &Run::of(put),
    },
    CommandSpec {
        name: "deleteKvConfig",
        about: "Remove a key from a namespace on the name servers",
        example: "deleteKvConfig -s ORDER_TOPIC_CONFIG -k Orders",
        confirmation: None,
        run: &Run::of(delete),
    },
    CommandSpec {
        name: "getNamesrvConfig",
        about: "Show the settings of each name server",
        example: "getNamesrvConfig -n 127.0.0.1:9876",
        confirmation: None,
        run: &Run::of(async |cx, (): &()| get_config(cx).await),
    },
    CommandSpec {
        name: "updateNamesrvConfig",
        about: "Change a setting of the running name servers",
        example: "updateNamesrvConfig -k orderMessageEnable -v true",
        confirmation: None,
        run: &Run::of(update_config),
    },
];

#[derive(Args)]
struct UpdateKvConfigArgs {
    /// The namespace
    #[arg(short = 's', long)]
    namespace: String,
    /// The key
    #[arg(short, long)]
    key: String,
    /// The value
    #[arg(short, long)]
    value: String,
}

#[derive(Args)]
struct DeleteKvConfigArgs {
    /// The namespace
    #[arg(short = 's', long)]
    namespace: String,
    /// The key
    #[arg(short, long)]
    key: String,
}

#[derive(Args)]
struct UpdateNamesrvConfigArgs {
    /// The key
    #[arg(short, long)]
    key: String,
    /// Its new value
    #[arg(short, long)]
    value: String,
}

async fn put(cx: &Context, args: &UpdateKvConfigArgs) -> Outcome {
    cx.admin
        .put_kv(&args.namespace, &args.key, &args.value)
        .await?;
    Ok(Report::done(
        "create or update kv config to namespace success.",
    ))
}

async fn delete(cx: &Context, args: &DeleteKvConfigArgs) -> Outcome {
    let namespace = &args.namespace;
    let key = &args.key;
    let is_unknown = matches!(cx.admin.get_kv(namespace, key).await, Ok(None));
    let warning = is_unknown.then(|| {
        format!("namespace {namespace} had no key {key}; `mqadmin kvList` shows its keys")
    });
    cx.admin.delete_kv(namespace, key).await?;
    Ok(Report::done("delete kv config from namespace success.").with_warnings(warning))
}

async fn get_config(cx: &Context) -> Outcome {
    let servers = cx.admin.name_servers();
    let (answers, failures) = cx
        .fan_out(&servers, |server| cx.admin.name_server_config(server))
        .await?;
    let cluster_members = [];
    Ok(config_report(answers, &cluster_members).with_failures(failures))
}

async fn update_config(cx: &Context, args: &UpdateNamesrvConfigArgs) -> Outcome {
    let (key, value) = (&args.key, &args.value);
    let settings = BTreeMap::from([(key.to_owned(), value.to_owned())]);
    let servers = cx.admin.name_servers();
    let (answers, failures) = cx
        .fan_out(&servers, |server| async {
            // The name server accepts unknown keys without an error, so check the key first.
            let has_key =
                parse_properties(&cx.admin.name_server_config(server).await?).contains_key(key);
            if has_key {
                cx.admin
                    .update_name_server_config(server, &settings)
                    .await?;
            }
            Ok(has_key)
        })
        .await?;
    let (updated, without_key): (Vec<_>, Vec<_>) =
        answers.into_iter().partition(|(_, has_key)| *has_key);
    if updated.is_empty() {
        return Err(Failure::NotFound(format!(
            "the name servers have no key {key}; `mqadmin getNamesrvConfig` shows those they have"
        )));
    }
    let failures = failures.into_iter().chain(
        without_key
            .iter()
            .map(|(server, _)| format!("{server}: has no key {key}")),
    );
    let servers: Vec<&str> = updated.iter().map(|(server, _)| *server).collect();
    Ok(
        Report::new(json!({ "key": key, "value": value, "nameServers": servers }))
            .line(format!(
                "update name server config success![{}]",
                servers.join(", ")
            ))
            .line(format!("{key} : {value}"))
            .with_failures(failures),
    )
}

//! `mqadmin cluster clients`: who is connected, with which user and which library.

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::output::columns::{Column, formatted_cell, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::queries::clients::{ClientSummary, connected, group_list};
use minimq_ops::wording;

use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const CLIENTS: CommandSpec = CommandSpec {
    name: "cluster clients",
    about: "List the connected clients with their users, libraries and groups",
    example: "cluster clients",
    confirmation: None,
    run: &Run::of(list),
};

#[derive(Args)]
struct ClientsArgs {
    /// Only this cluster
    #[arg(short, long = "clusterName", alias = "cluster")]
    cluster: Option<String>,
}

const COLUMNS: &[Column<ClientSummary>] = &[
    ("User", "user", |client| {
        formatted_cell(
            client.user.as_deref(),
            client.user.as_deref().unwrap_or("-").to_owned(),
        )
    }),
    ("Host", "host", |client| plain_cell(&*client.host)),
    ("Client", "clientId", |client| plain_cell(&*client.id)),
    ("Language", "language", |client| {
        formatted_cell(&*client.language, client.language.to_lowercase())
    }),
    ("Version", "version", |client| {
        formatted_cell(&*client.version, wording::version(&client.version))
    }),
    ("Produces As", "producerGroups", |client| {
        formatted_cell(
            Vec::from_iter(client.producer_groups.clone()),
            group_list(&client.producer_groups),
        )
    }),
    ("Consumes As", "consumerGroups", |client| {
        formatted_cell(
            Vec::from_iter(client.consumer_groups.clone()),
            group_list(&client.consumer_groups),
        )
    }),
];

async fn list(cx: &Context, args: &ClientsArgs) -> Outcome {
    let brokers = cx.members(args.cluster.as_deref()).await?;
    let addrs = Vec::from_iter(brokers.into_iter().map(|broker| broker.addr));
    let (clients, failures) = connected(cx, &addrs).await?;
    Ok(Report::default()
        .columns(&clients, COLUMNS)
        .with_failures(failures))
}

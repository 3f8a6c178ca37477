//! The verbs of `mqadmin transaction`, with which an operator decides in place of a producer.

use clap::Args;
use minimq_client::TransactionState;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::output::columns::{Column, formatted_cell, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_protocol::body::{MASTER_ID, WaitingMessage};
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::syntax::noun::{Noun, Verb, positional};

/// Maximum number of transactions that one command handles at each broker set.
const MAX_PER_SET: usize = 1000;

pub(crate) const NOUN: Noun = Noun {
    name: "transaction",
    synonyms: &["transactions"],
    verbs: &[
        Verb::Command(CommandSpec {
            name: "transaction list",
            about: "List a topic's open transactions, the oldest first",
            example: "transaction list Orders --group payments",
            confirmation: None,
            run: &Run::of(list),
        }),
        Verb::Command(CommandSpec {
            name: "transaction commit",
            about: "Commit open transactions in place of their producer",
            example: "transaction commit Orders --key order-17",
            confirmation: Some("delivers the messages, whatever their producer has done"),
            run: &Run::of(async |cx, args: &Selection| {
                end(cx, args, TransactionState::Commit).await
            }),
        }),
        Verb::Command(CommandSpec {
            name: "transaction rollback",
            about: "Roll back open transactions in place of their producer",
            example: "transaction rollback Orders --group payments",
            confirmation: Some("keeps the messages from ever being delivered"),
            run: &Run::of(async |cx, args: &Selection| {
                end(cx, args, TransactionState::Rollback).await
            }),
        }),
    ],
};

#[derive(Args)]
#[command(mut_arg("topic", positional))]
struct Selection {
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// Only the transactions of this producer group
    #[arg(short, long)]
    group: Option<String>,
    /// Only the transactions whose message has this key or id
    #[arg(short, long)]
    key: Option<String>,
}

struct Open {
    master: String,
    message: WaitingMessage,
}

const COLUMNS: &[Column<Open>] = &[
    ("Sent", "born", |Open { message, .. }| {
        formatted_cell(message.born_timestamp, text::time(message.born_timestamp))
    }),
    ("Broker", "broker", |open| {
        plain_cell(open.message.broker_name.as_str())
    }),
    ("Producer Group", "producerGroup", |open| {
        plain_cell(open.message.producer_group.as_deref())
    }),
    ("Message ID", "id", |open| {
        plain_cell(open.message.id.as_str())
    }),
    ("Broker's ID", "offsetId", |open| {
        plain_cell(open.message.offset_id.as_str())
    }),
    ("Keys", "keys", |Open { message, .. }| {
        formatted_cell(
            Vec::from_iter(message.keys.split_whitespace()),
            &message.keys,
        )
    }),
];

/// Returns the transactions, and a line for each broker set whose list is missing or incomplete.
async fn fetch(cx: &Context, selection: &Selection) -> Result<(Vec<Open>, Vec<String>), Failure> {
    let topic = &selection.topic;
    let (group, key) = (selection.group.as_deref(), selection.key.as_deref());
    cx.record_unreached_sets_of_topic(topic).await?;
    let route = cx.admin.topic_route(topic).await?;
    let (mut found, mut error_lines) = (Vec::new(), Vec::new());
    for set in &route.data.broker_datas {
        let name = &set.broker_name;
        let Some(master) = set.broker_addrs.get(&MASTER_ID) else {
            error_lines.push(format!(
                "{name} has no master, and only a master lists transactions"
            ));
            continue;
        };
        match cx
            .admin
            .open_transactions_at(master, topic, group, key, MAX_PER_SET)
            .await
        {
            Ok(messages) => {
                if messages.len() == MAX_PER_SET {
                    error_lines.push(format!(
                        "{name} may have more than these {MAX_PER_SET} transactions"
                    ));
                }
                found.extend(messages.into_iter().map(|message| Open {
                    master: master.clone(),
                    message,
                }));
            }
            Err(error) if route.data.broker_datas.len() == 1 => return Err(error.into()),
            Err(error) => error_lines.push(format!("{name}: {}", Failure::from(error).describe())),
        }
    }
    found.sort_by_key(|open| open.message.born_timestamp);
    Ok((found, error_lines))
}

async fn list(cx: &Context, selection: &Selection) -> Outcome {
    let (found, error_lines) = fetch(cx, selection).await?;
    Ok(Report::default()
        .columns(&found, COLUMNS)
        .with_failures(error_lines))
}

async fn end(cx: &Context, selection: &Selection, state: TransactionState) -> Outcome {
    if selection.key.is_none() && selection.group.is_none() {
        return Err(Failure::Usage(
            "choose the transactions with --key or --group".to_owned(),
        ));
    }
    let (found, mut error_lines) = fetch(cx, selection).await?;
    if found.is_empty() && error_lines.is_empty() {
        return Err(Failure::NotFound(format!(
            "no such transaction is open: see `mqadmin transaction list {}`",
            text::quoted(&selection.topic)
        )));
    }
    let mut ended = Vec::new();
    for Open { master, message } in &found {
        match cx.admin.end_transaction(master, message, state).await {
            Ok(()) => ended.push(&message.id),
            Err(error) => error_lines.push(format!(
                "{}: {}",
                message.id,
                Failure::from(error).describe()
            )),
        }
    }
    let verb = if cx.dry_run { "would be" } else { "is" };
    let outcome = if state == TransactionState::Commit {
        "committed"
    } else {
        "rolled back"
    };
    let lines = ended.iter().map(|id| format!("{id} {verb} {outcome}"));
    Ok(Report::new(json!({ "ended": ended }))
        .lines(lines)
        .with_failures(error_lines))
}

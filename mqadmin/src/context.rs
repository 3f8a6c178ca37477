//! The verbs of `mqadmin context`.

use std::future::ready;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::credentials;
use minimq_ops::connection::tls::TlsKeys;
use minimq_ops::failure::Failure;
use minimq_ops::options::saved_contexts::{ContextFolder, SavedContext};
use minimq_ops::output::columns::{Column, formatted_cell, plain_cell};
use minimq_ops::output::report::Report;

use crate::syntax::command::{CommandSpec, Mode, Outcome, Run};
use crate::syntax::noun::{Noun, Verb};

pub(crate) const NOUN: Noun = Noun {
    name: "context",
    synonyms: &["contexts", "ctx", "profile"],
    verbs: &[
        Verb::Command(CommandSpec {
            name: "context list",
            about: "List the saved contexts",
            example: "context list",
            confirmation: None,
            run: &Run::offline(async |cx, (): &()| ready(list(cx)).await),
        }),
        Verb::Command(CommandSpec {
            name: "context describe",
            about: "Show a context without its secret",
            example: "context describe staging",
            confirmation: None,
            run: &Run::offline(async |cx, args: &DescribeArgs| ready(describe(cx, args)).await),
        }),
        Verb::Command(CommandSpec {
            name: "context add",
            about: "Save name servers, an account and TLS settings under a name",
            example: "context add staging -n mq.example.com:9876 --credentials tools.yml --tls",
            confirmation: None,
            run: &Run::in_mode(Mode::SavesCredentials, async |cx, args: &AddArgs| {
                ready(add(cx, args)).await
            }),
        }),
        Verb::Command(CommandSpec {
            name: "context use",
            about: "Use a context whenever no name server is given",
            example: "context use staging",
            confirmation: None,
            run: &Run::offline(async |cx, args: &NameArgs| ready(select(cx, args)).await),
        }),
        Verb::Command(CommandSpec {
            name: "context unset",
            about: "Stop using a context",
            example: "context unset",
            confirmation: None,
            run: &Run::offline(async |cx, (): &()| ready(unset(cx)).await),
        }),
        Verb::Command(CommandSpec {
            name: "context delete",
            about: "Delete a saved context",
            example: "context delete staging",
            confirmation: Some("deletes the context with its secret"),
            run: &Run::offline(async |cx, args: &NameArgs| ready(delete(cx, args)).await),
        }),
    ],
};

#[derive(Args)]
struct NameArgs {
    /// The context
    name: String,
}

#[derive(Args)]
struct DescribeArgs {
    /// The context [default: the one in use]
    name: Option<String>,
}

#[derive(Args)]
struct AddArgs {
    /// The name under which to save -n and the account and TLS options
    name: String,
    /// Overwrites all settings of an existing context of this name
    #[arg(long)]
    replace: bool,
}

struct ContextRow {
    saved: SavedContext,
    is_current: bool,
}

const COLUMNS: &[Column<ContextRow>] = &[
    ("Context", "name", |row| plain_cell(&*row.saved.name)),
    ("Name Servers", "nameServers", |row| {
        plain_cell(&*row.saved.name_servers)
    }),
    ("Account", "accessKey", |row| {
        plain_cell(
            row.saved
                .account
                .as_ref()
                .map(|account| &*account.access_key),
        )
    }),
    ("TLS", "tls", |row| plain_cell(!row.saved.tls.is_empty())),
    ("In Use", "current", |row| {
        formatted_cell(row.is_current, if row.is_current { "*" } else { "" })
    }),
];

/// Refuses the global option `--context`, which would be ignored here.
fn user_context_folder(cx: &Context) -> Result<ContextFolder, Failure> {
    if cx.common.context.is_some() {
        return Err(Failure::Usage(
            "--context has no effect here: put the name after the verb".to_owned(),
        ));
    }
    ContextFolder::of_user()
}

/// `NAMESRV_ADDR` takes precedence over the current context.
fn override_warning() -> Option<String> {
    let servers = minimq_common::names::from_environment()?;
    Some(format!(
        "commands go to NAMESRV_ADDR ({servers}) until you unset it or give --context"
    ))
}

fn list(cx: &Context) -> Outcome {
    let folder = user_context_folder(cx)?;
    let current = folder.current()?;
    let (mut rows, mut failures) = (Vec::new(), Vec::new());
    for name in folder.names()? {
        match folder.read(&name) {
            Ok(saved) => rows.push(ContextRow {
                saved,
                is_current: current == Some(name),
            }),
            Err(failure) => failures.push(failure.describe()),
        }
    }
    Ok(Report::default()
        .columns(&rows, COLUMNS)
        .with_warnings(current.and(override_warning()))
        .with_failures(failures))
}

fn describe(cx: &Context, args: &DescribeArgs) -> Outcome {
    let folder = user_context_folder(cx)?;
    let current = folder.current()?;
    let name = args.name.as_ref().or(current.as_ref()).ok_or_else(|| {
        Failure::NotFound(
            "no context is in use; `mqadmin context list` shows the contexts".to_owned(),
        )
    })?;
    let row = ContextRow {
        saved: folder.read(name)?,
        is_current: current.as_ref() == Some(name),
    };
    let warning = override_warning().filter(|_| row.is_current);
    Ok(Report::default()
        .columns(&[row], COLUMNS)
        .line(format!("File: {}", folder.path_of(name)?.display()))
        .with_warnings(warning))
}

fn add(cx: &Context, AddArgs { name, replace }: &AddArgs) -> Outcome {
    let folder = user_context_folder(cx)?;
    let Some(name_servers) = cx.common.name_servers.clone() else {
        return Err(Failure::Usage(
            "give the context's name servers with -n HOST:PORT".to_owned(),
        ));
    };
    if folder.path_of(name)?.exists() && !replace {
        return Err(Failure::Refused(format!(
            "context {name} already exists: --replace replaces it"
        )));
    }
    let saved = SavedContext {
        name: name.clone(),
        name_servers,
        account: credentials::explicit_account(&cx.common)?,
        tls: TlsKeys::from_args(&cx.common)?.to_saved()?,
    };
    let account = match &saved.account {
        Some(account) => format!("with the account {}", account.access_key),
        None => "without an account".to_owned(),
    };
    let message =
        format!("context {name} is saved {account}; `mqadmin context use {name}` selects it");
    write_unless_dry_run(cx, &message, || folder.save(&saved))
}

fn select(cx: &Context, NameArgs { name }: &NameArgs) -> Outcome {
    let folder = user_context_folder(cx)?;
    let message = format!(
        "context {name} is in use: {}",
        folder.read(name)?.name_servers
    );
    Ok(
        write_unless_dry_run(cx, &message, || folder.set_current(Some(name)))?
            .with_warnings(override_warning()),
    )
}

fn unset(cx: &Context) -> Outcome {
    let folder = user_context_folder(cx)?;
    write_unless_dry_run(cx, "no context is in use", || folder.set_current(None))
}

fn delete(cx: &Context, NameArgs { name }: &NameArgs) -> Outcome {
    let folder = user_context_folder(cx)?;
    // Fails if there is no such context, also in a dry run.
    folder.existing_path(name)?;
    write_unless_dry_run(cx, &format!("context {name} is deleted"), || {
        folder.delete(name)
    })
}

fn write_unless_dry_run(
    cx: &Context,
    message: &str,
    write: impl FnOnce() -> Result<(), Failure>,
) -> Outcome {
    if cx.dry_run {
        return Ok(Report::done(format!(
            "nothing is changed. Without --dry-run: {message}"
        )));
    }
    write()?;
    Ok(Report::done(message))
}

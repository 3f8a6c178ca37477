//! `mqadmin export`, `diff` and `apply`.

use std::path::PathBuf;

use clap::Args;
use minimq_ops::cluster_file::{apply, diff, export};

use crate::syntax::command::{CommandSpec, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "export",
        about: "Print the topics, groups, filters, users and quotas as a YAML file",
        example: "export > cluster.yaml",
        confirmation: None,
        run: &Run::of(async |cx, cluster: &ClusterArgs| export(cx, cluster.name.as_deref()).await),
    },
    CommandSpec {
        name: "diff",
        about: "Check a cluster file, and show what apply would change",
        example: "diff -f cluster.yaml",
        confirmation: None,
        run: &Run::of(async |cx, args: &FileArgs| {
            diff(cx, &args.path, args.cluster.name.as_deref()).await
        }),
    },
    CommandSpec {
        name: "apply",
        about: "Create and change what a cluster file names, and leave the rest alone",
        example: "apply -f cluster.yaml",
        confirmation: None,
        run: &Run::of(async |cx, args: &ApplyArgs| {
            let FileArgs { path, cluster } = &args.file;
            apply(cx, path, cluster.name.as_deref(), args.allow_loss).await
        }),
    },
];

#[derive(Args)]
struct ClusterArgs {
    /// The cluster, if there are several
    #[arg(short = 'c', long = "clusterName")]
    name: Option<String>,
}

#[derive(Args)]
struct FileArgs {
    /// The cluster file
    #[arg(short = 'f', long = "file")]
    path: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Args)]
struct ApplyArgs {
    #[command(flatten)]
    file: FileArgs,
    /// Allows changes that can lose messages, such as fewer queues, shorter retention or another filter
    #[arg(long)]
    allow_loss: bool,
}
